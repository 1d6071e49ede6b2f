//! Searches the memory of the whole process for key material outside the arena.
//!
//! All randomness is a known pattern, so every key is known. The search patterns are computed byte
//! by byte or stored inverted, since the search would otherwise find them. There is a single test,
//! in a process of its own.

#![allow(clippy::unwrap_used, reason = "helpers of a test")]

mod common;

use std::hint::black_box;
use std::path::Path;
use std::sync::Arc;

use common::memory::{PatternEntropy, occurrences, pattern};
use common::{block_on, hpke_key_and_nonce};
use hpke::kem::DhP256HkdfSha256;
use hpke::{Deserializable, Kem};
use keyward_env::Entropy;
use keyward_hsm::{
    ARENA_BYTES_MIN, ArenaConfig, ArgonParams, CanonicalContext, Export, FileRoot, Hsm, HsmConfig,
    ParsedCiphertext, PassphraseRoot, RingProvider, RootId, Sealed, SecretVec, counter_hmac_sha256,
};
use keyward_model::KeyId;

/// The message key that results from the pattern, with each byte inverted.
const MESSAGE_KEY_INVERTED: [u8; 32] = [
    0x6f, 0xd9, 0x46, 0xfe, 0x80, 0x39, 0x93, 0x79, 0x64, 0x47, 0x2d, 0x55, 0xad, 0x3b, 0xdb, 0x8a,
    0x5d, 0xf5, 0x69, 0x9b, 0x5d, 0xab, 0xa2, 0xb2, 0xbe, 0x4c, 0xb7, 0x86, 0x00, 0x30, 0xd9, 0x5f,
];

/// The key that HPKE seals the domain key with, with each byte inverted.
const HPKE_KEY_INVERTED: [u8; 32] = [
    0x4a, 0xa7, 0x77, 0x49, 0x94, 0x65, 0xa0, 0xde, 0xb9, 0xc7, 0x0e, 0x32, 0xea, 0x6f, 0x7b, 0xdb,
    0x57, 0xfa, 0xcb, 0xad, 0x5e, 0xab, 0x59, 0x6c, 0xc4, 0xea, 0x08, 0xce, 0x63, 0xb3, 0xda, 0x5c,
];

/// The key with which the root wraps domain keys, with each byte inverted.
const WRAP_KEY_INVERTED: [u8; 32] = [
    0xff, 0xb4, 0xd8, 0xb7, 0xb7, 0x8b, 0x3a, 0xe9, 0x5b, 0x48, 0xa0, 0xb8, 0x2e, 0xb4, 0xb6, 0xee,
    0x60, 0xfd, 0x5f, 0x32, 0x2b, 0x58, 0xaf, 0x5b, 0x9f, 0x62, 0xf9, 0x33, 0xb5, 0x27, 0x95, 0xb5,
];

/// Runs `work` far down the stack, so that the search does not overwrite what it leaves there.
#[inline(never)]
fn deep_in_the_stack<T>(work: &dyn Fn() -> T) -> T {
    let mut gap = [0u8; 64 << 10];
    black_box(&mut gap);
    let result = black_box(work)();
    black_box(&mut gap);
    result
}

fn check_that_a_passphrase_leaves_no_copy(path: &Path) {
    let byte = |i| !pattern(black_box(i));
    let passphrase = SecretVec::new((0..32).map(byte).collect());
    let argon = ArgonParams { memory_kib: 19_456, passes: 2, lanes: 1 };
    let create =
        || PassphraseRoot::create(path, &passphrase, argon, Arc::new(PatternEntropy), true);
    deep_in_the_stack(&create).unwrap();
    assert_eq!(occurrences(byte), 1, "the caller's passphrase");
}

#[test]
fn keys_are_in_their_slots_and_nowhere_else() {
    let dir = tempfile::tempdir().unwrap();
    check_that_a_passphrase_leaves_no_copy(&dir.path().join("root.params"));
    let path = dir.path().join("root.key");
    let entropy: Arc<dyn Entropy> = Arc::new(PatternEntropy);
    drop(FileRoot::create(&path, Arc::clone(&entropy), true).unwrap());
    let root = FileRoot::open(&path, Arc::clone(&entropy), true).unwrap();
    let arena = ArenaConfig { bytes: ARENA_BYTES_MIN, grows: false, allow_unlocked: true };
    let config = HsmConfig { cache_max_entries: 16, arena };
    let hsm = Hsm::new(Arc::new(root), entropy, &config).unwrap();

    let sealed = deep_in_the_stack(&|| block_on(hsm.generate_domain_key())).unwrap();
    assert_eq!(occurrences(|i| !WRAP_KEY_INVERTED[i]), 1, "the root's key, after wrapping");
    hsm.forget_domain_key(sealed.id);
    deep_in_the_stack(&|| block_on(hsm.open_domain_key(&sealed))).unwrap();
    assert_eq!(occurrences(|i| !WRAP_KEY_INVERTED[i]), 1, "the root's key, after unwrapping");
    let (secret, request) = hsm.reseal_request();
    let message = hsm
        .export(&AnyRoot, Export::DomainKey { id: sealed.id, node: 2, request: &request })
        .unwrap();
    // Checked immediately, since later calls scrub the same part of the stack.
    assert_eq!(occurrences(|i| !HPKE_KEY_INVERTED[i]), 0, "the HPKE key, after sealing");
    hsm.forget_domain_key(sealed.id);
    block_on(hsm.import_domain_key(sealed.id, &secret, &message)).unwrap();
    assert_eq!(occurrences(|i| !HPKE_KEY_INVERTED[i]), 0, "the HPKE key, after opening");
    let key = KeyId::from_random([1; 16]);
    let (material, token) = hsm.generate_backing_key(sealed.id, key).unwrap();
    hsm.check(Sealed::Material(key, material), &token).unwrap();
    let backing = hsm.unseal(key, material, &token).unwrap();
    let context = CanonicalContext::new([("k", "v")]).unwrap();
    let blob = hsm.encrypt(&backing, b"plaintext", &context).unwrap();
    let parsed = ParsedCiphertext::parse(&blob).unwrap();
    drop(hsm.decrypt(&backing, &parsed, &context).unwrap());

    // One domain key and one backing key are open. The root key itself is not kept, only the
    // wrapping key that is derived from it.
    assert_eq!(occurrences(pattern), 2, "copies of root, domain or backing keys");
    // HMAC's padded keys (FIPS 198-1, section 4) would also reveal the key.
    assert_eq!(occurrences(|i| pattern(i) ^ 0x36), 0, "inner padded keys");
    assert_eq!(occurrences(|i| pattern(i) ^ 0x5c), 0, "outer padded keys");
    assert_eq!(
        occurrences(|i| !MESSAGE_KEY_INVERTED[i]),
        0,
        "message keys, also as a key schedule"
    );

    drop(backing);
    hsm.evict(&material);
    hsm.forget_domain_key(sealed.id);
    assert_eq!(occurrences(pattern), 0, "keys that were dropped");

    // Evicted keys must be wiped as well.
    block_on(hsm.open_domain_key(&sealed)).unwrap();
    for number in 0..=255 {
        let key = KeyId::from_random([number; 16]);
        let (material, token) = hsm.generate_backing_key(sealed.id, key).unwrap();
        drop(hsm.unseal(key, material, &token).unwrap());
    }
    let stats = hsm.cache_stats();
    assert!(stats.evictions >= 240 && stats.keys <= 16, "{stats:?}");
    assert_eq!(occurrences(pattern), 1 + stats.keys, "the domain key and keys in the cache");
    hsm.forget_domain_key(sealed.id);
    drop(hsm);
    assert_eq!(occurrences(pattern), 0, "keys of a dropped HSM");

    // Checks that the constants above are the keys that were used. This comes last, since it leaves
    // the keys in memory.
    let ikm: [u8; 32] = std::array::from_fn(pattern);
    let mut message_key = [0; 32];
    counter_hmac_sha256(
        &RingProvider,
        &ikm,
        b"keyward message key v1",
        &ikm[..16],
        &mut message_key,
    );
    assert_eq!(message_key.map(|b| !b), MESSAGE_KEY_INVERTED);
    let (private, _) = DhP256HkdfSha256::derive_keypair(&ikm);
    let encapped = <DhP256HkdfSha256 as Kem>::EncappedKey::from_bytes(&message[..65]).unwrap();
    let shared = DhP256HkdfSha256::decap(&private, None, &encapped).unwrap();
    let root = request.root.as_str().as_bytes();
    let info = [b"keyward reseal v1\0", &sealed.id.bytes()[..], root].concat();
    let (key, _) = hpke_key_and_nonce(&shared.0, &info);
    assert_eq!(key.map(|b| !b), HPKE_KEY_INVERTED);
}

struct AnyRoot;

impl keyward_sealed::Admissions for AnyRoot {
    fn has_root(&self, _: u64, _: &RootId) -> bool {
        true
    }
}
