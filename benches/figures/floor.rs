//! The work that a call needs in any implementation of Keyward's promises: hashes, encryption, and a
//! record on disk. Nothing is parsed, looked up, decided, counted or formatted. An echo server that
//! does this work is a *floor* for the cost of a call.

use std::fs::File;
use std::hint::black_box;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use keyward_env::{Entropy, Env, OsEntropy, RealEnv};
use parking_lot::Mutex;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use ring::hmac::{self, HMAC_SHA256};

/// A little less than the audit record of an Encrypt has.
const RECORD: [u8; 1100] = [b'x'; 1100];
/// As in a node, which promises 100 ms.
const SYNC_INTERVAL: Duration = Duration::from_millis(50);

/// The records that are not written yet.
static RECORDS: Mutex<Vec<u8>> = Mutex::new(Vec::new());

/// Writes and syncs the records of this process from now on.
pub fn write_records_to(dir: &Path) {
    let (mut file, mut batch) = (File::create(dir.join("records")).expect("a file"), Vec::new());
    RealEnv.spawn(RealEnv.blocking(move || {
        loop {
            RealEnv.block_for(SYNC_INTERVAL);
            std::mem::swap(&mut batch, &mut RECORDS.lock());
            if !batch.is_empty() {
                file.write_all(&batch).and_then(|()| file.sync_data()).expect("written");
                batch.clear();
            }
        }
    }));
}

/// Hashes a record, and adds it to the next write.
pub fn record() {
    black_box(digest(&SHA256, black_box(&RECORD)));
    RECORDS.lock().extend_from_slice(&RECORD);
}

/// Draws a nonce, derives a message key, encrypts 32 bytes, and records that.
pub fn encrypt() {
    let (mut nonce, mut message) = ([0; 16], [7; 32]);
    OsEntropy.fill(&mut nonce);
    let key = hmac::sign(&hmac::Key::new(HMAC_SHA256, &[1; 32]), &nonce);
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key.as_ref()).expect("a key"));
    let (iv, header) = (Nonce::assume_unique_for_key([0; 12]), Aad::from([0; 66]));
    black_box(key.seal_in_place_separate_tag(iv, header, &mut message).is_ok());
    record();
}

/// Computes the two hashes and the MAC of SigV4, over texts of the usual lengths.
pub fn check_signature(body: &[u8]) {
    black_box((digest(&SHA256, body), digest(&SHA256, &RECORD[..235])));
    black_box(hmac::sign(&hmac::Key::new(HMAC_SHA256, &[1; 32]), &RECORD[..134]));
}
