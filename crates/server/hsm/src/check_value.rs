//! Check values, which reveal that a cached backing key has changed since it was unsealed. They
//! detect faults of memory, and are no defence against somebody who can write to it.

use keyward_env::Entropy;
use keyward_model::{KeyFamily, KeyId, KeyMaterialId, KeyUsage};

use crate::arena::{SLOT_BYTES, Secret};
use crate::material::BACKING_KEY_BYTES;
use crate::provider::{CryptoProvider, RingProvider, SHA_256_BYTES};

const _: () = assert!(SLOT_BYTES == 2 * BACKING_KEY_BYTES);

/// Returns the ids in the header of a ciphertext, folded into one value.
fn folded(key: KeyId, material: KeyMaterialId) -> [u8; BACKING_KEY_BYTES] {
    let (mut folded, id, mut at) = (*material.bytes(), key.bytes(), 0);
    while at < id.len() {
        folded[at] ^= id[at];
        at += 1;
    }
    folded[id.len()] ^= u8::from(key.is_multi_region());
    folded
}

/// Stores the check value of a symmetric key: the key XOR its ids. A hash would cost each Encrypt
/// far more. The value is as secret as the key, so it stays in the other half of the key's slot.
pub(crate) fn store(secret: &mut Secret, key: KeyId, material: KeyMaterialId) {
    let slot = secret.slot_mut();
    for (at, id) in folded(key, material).into_iter().enumerate() {
        slot[BACKING_KEY_BYTES + at] = slot[at] ^ id;
    }
}

/// Returns whether a symmetric key and its ids fit the value of [`store`]. It takes constant time,
/// and copies the key nowhere.
pub(crate) fn fits(secret: &Secret, key: KeyId, material: KeyMaterialId) -> bool {
    let (slot, ids) = (secret.slot(), folded(key, material));
    let (mut difference, mut at) = (0, 0);
    // Without optimisation, an iterator would cost several times as much.
    while at < BACKING_KEY_BYTES {
        difference |= slot[at] ^ slot[BACKING_KEY_BYTES + at] ^ ids[at];
        at += 1;
    }
    difference == 0 && secret.len() == BACKING_KEY_BYTES
}

/// Makes an encapsulation repeatable. Its shared secret is never used.
struct NoEntropy;

impl Entropy for NoEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(0);
    }
}

/// Returns the check value of an asymmetric or HMAC key. It covers the expanded form of an HMAC key,
/// the public key that callers get, and for ML-KEM the expanded form that encapsulates. Only a round
/// trip covers private keys.
pub(crate) fn of_parsed_key(key: &keyward_crypto::Key) -> Option<[u8; SHA_256_BYTES]> {
    let output = match key.spec().family() {
        KeyFamily::Hmac => {
            key.mac(*key.spec().algorithms(KeyUsage::GenerateVerifyMac).first()?, &[]).ok()?
        }
        KeyFamily::MlKem => key.encapsulate(&NoEntropy).ok()?.1,
        KeyFamily::Aes | KeyFamily::Rsa | KeyFamily::Ecc | KeyFamily::MlDsa => Vec::new(),
    };
    Some(RingProvider.sha256(&[key.public_key().unwrap_or_default(), &output]))
}
