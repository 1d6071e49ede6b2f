//! Tests of faulty memory, and of inputs that only a faulty or malicious root or member could produce.

use super::*;
use crate::known_answers::test_primitives;
use crate::provider::CryptoFailure;
use crate::root::MemoryRoot;
use crate::testing::{SeededEntropy, block_on};

impl Hsm {
    pub(super) fn reseal_token(
        &self,
        sealed: &SealedToken,
        key: KeyId,
        material: KeyMaterialId,
        domain: DomainKeyId,
    ) -> Result<SealedToken, HsmError> {
        Ok(self.seal_plain(domain, key, &self.open_token(key, material, sealed)?)?.1)
    }

    pub(super) fn open_lasting_secret(
        &self,
        sealed: &SealedToken,
        label: &str,
    ) -> Result<Secret, HsmError> {
        self.open_with_binding(sealed, TokenBinding::Secret(label), sealed.sealed_bytes()?)
    }
}

fn hsm(seed: u64) -> Arc<Hsm> {
    let entropy = SeededEntropy::shared(seed);
    let root = MemoryRoot::new(&seed.to_be_bytes(), Arc::clone(&entropy), true).unwrap();
    let arena = ArenaConfig { bytes: ARENA_BYTES_MIN, grows: false, allow_unlocked: true };
    let config = HsmConfig { cache_max_entries: 64, arena };
    Hsm::new(Arc::new(root), entropy, &config).unwrap()
}

#[test]
fn a_copy_that_contains_another_key_is_not_accepted_as_the_domain_key() {
    let hsm = hsm(1);
    let claimed = DomainKeyId::new([9; 16]);
    for bytes in [DOMAIN_KEY_BYTES, DOMAIN_KEY_BYTES - 1, DOMAIN_KEY_BYTES + 1] {
        let impostor = hsm.arena.zeroed(bytes).unwrap();
        let sealed = block_on(hsm.root().wrap(&impostor, &wrap_aad(claimed))).unwrap();
        let copies = vec![RootCopy { root: hsm.root_id(), sealed }];
        let result = block_on(hsm.open_domain_key(&SealedDomainKey { id: claimed, copies }));
        assert!(matches!(result, Err(HsmError::WrongDomainKey(id)) if id == claimed));
    }
    assert!(!hsm.has_domain_key(claimed));
}

#[test]
fn a_member_cannot_send_another_key_under_the_id_of_a_domain_key() {
    let hsm = hsm(1);
    let claimed = DomainKeyId::new([9; 16]);
    let (secret, request) = hsm.reseal_request();
    let export = |key: &[u8]| reseal::export(&*hsm.entropy, claimed, key, &request).unwrap();
    let import = |message: &[u8]| block_on(hsm.import_domain_key(claimed, &secret, message));
    for bytes in [DOMAIN_KEY_BYTES - 1, DOMAIN_KEY_BYTES, DOMAIN_KEY_BYTES + 1] {
        let result = import(&export(&vec![7; bytes]));
        assert!(matches!(result, Err(HsmError::WrongDomainKey(id)) if id == claimed));
    }
    // Keys that do not fit a slot return an error instead of a panic.
    for bytes in [0, 65, 300] {
        assert!(matches!(import(&export(&vec![7; bytes])), Err(HsmError::Arena(_))));
    }
    assert!(!hsm.has_domain_key(claimed));
}

/// Returns the ids and the token of a new key.
fn sealed_key(hsm: &Hsm, plain: &PlainMaterial) -> (KeyId, KeyMaterialId, SealedToken) {
    let domain = block_on(hsm.generate_domain_key()).unwrap().id;
    let key = KeyId::from_random([1; 16]);
    let (material, token) = hsm.seal_plain(domain, key, plain).unwrap();
    (key, material, token)
}

#[test]
fn a_key_with_any_flipped_bit_gives_no_result_and_is_unsealed_again() {
    let (hsm, context) = (hsm(1), CanonicalContext::new([]).unwrap());
    let (key, material, token) = sealed_key(&hsm, &hsm.symmetric_material(&[7; 32]).unwrap());
    let unseal = || hsm.unseal(key, material, &token).unwrap();
    let blob = hsm.encrypt(&unseal(), b"data", &context).unwrap();
    let blob = ParsedCiphertext::parse(&blob).unwrap();
    let damage = |bit| {
        hsm.faults.of_memory.store(0, Ordering::Relaxed);
        drop(unseal());
        hsm.cache.change(&material, |key| key.flip(bit));
        hsm.cache.get(&material).unwrap()
    };
    for bit in 0..BackingKey::BITS {
        let damaged = damage(bit);
        // Two calls can hold the same key.
        for _ in 0..2 {
            let result = hsm.encrypt(&damaged, b"data", &context);
            assert!(matches!(result, Err(HsmError::DamagedKey { .. })), "bit {bit}");
            assert_eq!(hsm.decrypt(&unseal(), &blob, &context).unwrap().expose(), b"data");
        }
        assert_eq!(hsm.cache_stats().damaged, bit as u64 + 1);
    }
    // The caller must not hear that a good ciphertext is invalid.
    for bit in [0, BackingKey::BITS - 1] {
        let result = hsm.decrypt(&damage(bit), &blob, &context);
        assert!(matches!(result, Err(HsmError::DamagedKey { .. })), "bit {bit}");
        assert!(hsm.cache.get(&material).is_none());
    }
}

#[test]
fn a_changed_public_key_is_not_used_and_is_unsealed_again() {
    for spec in [KeySpec::MlKem512, KeySpec::Rsa2048, KeySpec::P256] {
        let hsm = hsm(1);
        let generate = || PlainMaterial::generate(spec, &*hsm.entropy).unwrap();
        let (key, material, token) = sealed_key(&hsm, &generate());
        hsm.unseal(key, material, &token).unwrap();
        let other = generate().parse().unwrap();
        hsm.parsed_keys.change(&material, |key| *key.parsed_mut() = other);
        let damaged = hsm.parsed_keys.get(&material).unwrap();
        assert!(matches!(hsm.public_key(&damaged), Err(HsmError::DamagedKey { .. })));
        assert_eq!(hsm.cache_stats().damaged, 1);
        assert!(hsm.public_key(&hsm.unseal(key, material, &token).unwrap()).is_ok());
    }
}

#[test]
fn a_damaged_domain_key_seals_nothing_and_opens_again() {
    let hsm = hsm(1);
    let sealed = block_on(hsm.generate_domain_key()).unwrap();
    let (id, key) = (sealed.id, KeyId::from_random([1; 16]));
    let token = hsm.seal_labeled(id, "label", b"secret").unwrap();
    let material = hsm.symmetric_material(&[7; 32]).unwrap();
    let uses: [&dyn Fn() -> Option<HsmError>; 6] = [
        &|| hsm.seal_plain(id, key, &material).err(),
        &|| hsm.seal_labeled(id, "label", b"secret").err(),
        &|| hsm.open_secret(&token, "label").err(),
        &|| hsm.open_lasting_secret(&token, "label").err(),
        &|| hsm.export_domain_key(id, &hsm.reseal_request().1).err(),
        &|| block_on(hsm.copy_for_root(id, &hsm.root_id())).err(),
    ];
    for (number, error) in uses.into_iter().enumerate() {
        hsm.faults.of_memory.store(0, Ordering::Relaxed);
        Arc::get_mut(hsm.domains.write().get_mut(&id).unwrap()).unwrap().expose_mut()[number] ^= 1;
        assert!(matches!(error(), Some(HsmError::DamagedDomainKey(_))), "use {number}");
        assert_eq!(hsm.cache_stats().damaged, number as u64 + 1);
        block_on(hsm.open_domain_key(&sealed)).unwrap();
        assert!(error().is_none(), "use {number}");
    }
}

#[test]
fn a_check_value_is_wiped_with_its_key() {
    let hsm = hsm(1);
    let (key, material, token) = sealed_key(&hsm, &hsm.symmetric_material(&[7; 32]).unwrap());
    let slot = hsm.unseal(key, material, &token).unwrap().secret().unwrap().slot().as_ptr();
    hsm.evict(&material);
    let next = hsm.arena.zeroed(SLOT_BYTES).unwrap();
    assert_eq!((next.slot().as_ptr(), next.slot()), (slot, &[0; SLOT_BYTES]));
}

/// The id binds a ciphertext to one key material (`docs/decisions/0002-ciphertext-format.md`),
/// so it is checked even if the token's own tag is right.
#[test]
fn a_token_that_contains_another_material_than_it_names_is_rejected() {
    let hsm = hsm(1);
    let domain = block_on(hsm.generate_domain_key()).unwrap().id;
    let (key, claimed) = (KeyId::from_random([1; 16]), KeyMaterialId::new([5; 32]));
    let sealer = hsm.domain_key(domain).unwrap();
    let binding = TokenBinding::BackingKey(key, claimed);
    let seal = |plaintext: &[u8]| {
        token::seal(&*hsm.crypto, domain, &sealer, &hsm.salt(), binding, plaintext).unwrap()
    };
    let result = hsm.unseal(key, claimed, &seal(&[7; BACKING_KEY_BYTES]));
    assert!(matches!(result, Err(HsmError::WrongMaterial(id)) if id == claimed));
    for bytes in [0, BACKING_KEY_BYTES - 1, BACKING_KEY_BYTES + 1] {
        let result = hsm.unseal(key, claimed, &seal(&vec![7; bytes]));
        assert!(matches!(result, Err(HsmError::TokenFormat(_))), "{bytes}");
    }
    assert_eq!(hsm.cache_stats().keys, 0);
}

#[test]
fn a_changed_hmac_key_gives_no_result_and_a_private_key_is_replaced_within_five_seconds() {
    for (spec, algorithm, seconds) in [
        (KeySpec::Hmac256, Algorithm::HmacSha256, 0),
        (KeySpec::Rsa2048, Algorithm::RsaOaepSha256, 5),
        (KeySpec::P256, Algorithm::EcdsaSha256, 5),
        (KeySpec::P521, Algorithm::Ecdh, 5),
        (KeySpec::Ed25519, Algorithm::Ed25519Ph, 5),
        (KeySpec::MlDsa44, Algorithm::MlDsa, 5),
        (KeySpec::MlKem512, Algorithm::MlKem, 5),
    ] {
        let hsm = hsm(1);
        let generate = || PlainMaterial::generate(spec, &*hsm.entropy).unwrap();
        let (key, material, token) = sealed_key(&hsm, &generate());
        let call = |second| {
            let key = hsm.unseal(key, material, &token).unwrap();
            // Most kinds of key reject this operation, and are checked all the same.
            match hsm.operate(
                &key,
                algorithm,
                &crate::KeyOperation::Encapsulate,
                Duration::from_secs(second),
            ) {
                Err(HsmError::Algorithm(_)) => Ok(()),
                result => result.map(drop),
            }
        };
        assert!(call(0).is_ok() && call(10).is_ok(), "{spec}");
        let other = generate().parse().unwrap();
        hsm.parsed_keys.change(&material, |key| key.parsed_mut().replace_secret(other));
        assert!(matches!(call(10 + seconds), Err(HsmError::DamagedKey { .. })), "{spec}");
        assert!(call(20).is_ok() && call(30).is_ok(), "{spec}");
        assert_eq!(hsm.cache_stats().damaged, 1);
        assert_eq!(
            hsm.faults.of_memory.load(Ordering::Relaxed),
            u64::from(spec != KeySpec::Rsa2048)
        );

        let (before, other) =
            (hsm.faults.of_memory.load(Ordering::Relaxed), generate().parse().unwrap());
        hsm.unseal(key, material, &token).unwrap().note_sound();
        hsm.parsed_keys.change(&material, |key| key.parsed_mut().replace_secret(other));
        assert!(matches!(call(40), Err(HsmError::DamagedKey { .. })), "{spec}");
        assert_eq!(hsm.faults.of_memory.load(Ordering::Relaxed), before + 1);
    }
}

#[test]
fn the_third_fault_of_memory_ends_the_use_of_keys() {
    let (hsm, context) = (hsm(1), CanonicalContext::empty());
    let (key, material, token) = sealed_key(&hsm, &hsm.symmetric_material(&[7; 32]).unwrap());
    let encrypt = || hsm.encrypt(&*hsm.unseal(key, material, &token)?, b"data", &context);
    for bit in 0..3 {
        encrypt().unwrap();
        hsm.cache.change(&material, |key| key.flip(bit));
        assert!(matches!(encrypt(), Err(HsmError::DamagedKey { .. })));
    }
    assert!(matches!(encrypt(), Err(HsmError::FaultyMemory)));
}

/// Flips a bit of each plaintext before it is encrypted.
struct Flipping;

impl CryptoProvider for Flipping {
    fn aes_256_gcm_seal(
        &self,
        key: &[u8; 32],
        nonce: &[u8; 12],
        aad: &[u8],
        data: &mut [u8],
    ) -> Result<[u8; 16], CryptoFailure> {
        data[0] ^= 1;
        RingProvider.aes_256_gcm_seal(key, nonce, aad, data)
    }

    fn aes_256_gcm_open(
        &self,
        key: &[u8; 32],
        nonce: &[u8; 12],
        aad: &[u8],
        data: &mut [u8],
        tag: &[u8; 16],
    ) -> Result<(), CryptoFailure> {
        RingProvider.aes_256_gcm_open(key, nonce, aad, data, tag)
    }

    fn hmac_sha256(&self, key: &[u8], parts: &[&[u8]], tag: &mut [u8; 32]) {
        RingProvider.hmac_sha256(key, parts, tag);
    }

    fn sha256(&self, parts: &[&[u8]]) -> [u8; 32] {
        RingProvider.sha256(parts)
    }
}

#[test]
fn a_faulty_cipher_fails_its_test_and_gives_no_token() {
    assert_eq!(
        (test_primitives(&RingProvider), test_primitives(&Flipping)),
        (Ok(()), Err("AES-256-GCM"))
    );
    let mut hsm = hsm(1);
    let domain = block_on(hsm.generate_domain_key()).unwrap().id;
    Arc::get_mut(&mut hsm).unwrap().crypto = Arc::new(Flipping);
    let result = hsm.generate_backing_key(domain, KeyId::from_random([1; 16]));
    assert!(matches!(result, Err(HsmError::WrongMaterial(_))));
}
