//! Wycheproof's vectors, without the parameters that AWS KMS does not offer.

use std::fmt::Debug;

use keyward_crypto::{
    CryptoError, Key, PublicKey, canonicalize, check_public_key, wrap_for_import,
};
use keyward_model::{Algorithm, KeySpec, KeyUsage, MessageType, WrappingAlgorithm};
use wycheproof::{HashFunction, Mgf, TestResult};

use crate::common::*;

/// Checks the results of one vector set. Panics on drop if no vector of the set has succeeded.
struct VectorSet {
    name: String,
    accepted: usize,
    rejected: usize,
}

impl VectorSet {
    fn new(name: impl Debug) -> Self {
        Self { name: format!("{name:?}"), accepted: 0, rejected: 0 }
    }

    /// Checks that the operation has succeeded or failed as expected, and returns its output.
    fn check<T>(
        &mut self,
        id: usize,
        expected: TestResult,
        result: Result<T, CryptoError>,
    ) -> Option<T> {
        match (expected, &result) {
            (TestResult::Invalid, Ok(_)) => panic!("{} accepts vector {id}", self.name),
            (TestResult::Valid, Err(error)) | (_, Err(error @ CryptoError::Library(_))) => {
                panic!("{}, vector {id}: {error}", self.name)
            }
            (_, Ok(_)) => self.accepted += 1,
            (_, Err(_)) => self.rejected += 1,
        }
        result.ok()
    }

    fn check_output(
        &mut self,
        id: usize,
        expected: TestResult,
        result: Result<impl AsRef<[u8]>, CryptoError>,
        output: &[u8],
    ) {
        if let Some(actual) = self.check(id, expected, result) {
            assert_eq!(actual.as_ref(), output, "{}, vector {id}", self.name);
        }
    }
}

impl Drop for VectorSet {
    fn drop(&mut self) {
        println!("{}: {} accepted, {} rejected", self.name, self.accepted, self.rejected);
        assert!(std::thread::panicking() || self.accepted > 0, "{} has no vectors", self.name);
    }
}

/// Verifies a group of signatures as RAW and, where the algorithm allows it, as DIGEST. This is a
/// macro because each Wycheproof module has its own types.
macro_rules! verify_group {
    ($set:ident, $group:ident, $spec:expr, $algorithm:expr) => {
        let key = PublicKey::parse($spec, &$group.der);
        for test in &$group.tests {
            let verify = |message_type, message: &[u8]| {
                key.as_ref().map_err(|error| *error)?.verify(
                    $algorithm,
                    message_type,
                    message,
                    &test.sig,
                )
            };
            $set.check(test.tc_id, test.result, verify(MessageType::Raw, &test.msg));
            if let Some(digest) = digest($algorithm, &test.msg) {
                $set.check(test.tc_id, test.result, verify(MessageType::Digest, &digest));
            }
        }
    };
}

fn rsa_spec(bits: usize) -> Option<KeySpec> {
    KeySpec::named(&format!("RSA_{bits}"))
}

#[test]
fn rsa_pkcs1() {
    use wycheproof::rsa_pkcs1_verify::{TestName::*, TestSet};
    for (algorithm, names) in [
        (Algorithm::RsaPkcs1Sha256, [Rsa2048Sha256, Rsa3072Sha256, Rsa4096Sha256]),
        (Algorithm::RsaPkcs1Sha384, [Rsa2048Sha384, Rsa3072Sha384, Rsa4096Sha384]),
        (Algorithm::RsaPkcs1Sha512, [Rsa2048Sha512, Rsa3072Sha512, Rsa4096Sha512]),
    ] {
        for name in names {
            let mut set = VectorSet::new(name);
            for group in TestSet::load(name).unwrap().test_groups {
                verify_group!(set, group, rsa_spec(group.key_size).unwrap(), algorithm);
            }
        }
    }
}

#[test]
fn rsa_pss() {
    use wycheproof::rsa_pss_verify::{TestName::*, TestSet};
    for name in [
        RsaPss2048Sha256Mgf1SaltLen32,
        RsaPss2048Sha384Mgf1SaltLen48,
        RsaPss3072Sha256Mgf1SaltLen32,
        RsaPss4096Sha256Mgf1SaltLen32,
        RsaPss4096Sha384Mgf1SaltLen48,
        RsaPss4096Sha512Mgf1SaltLen64,
        RsaPssmisc,
    ] {
        let mut set = VectorSet::new(name);
        for mut group in TestSet::load(name).unwrap().test_groups {
            let (algorithm, salt_size) = match group.hash {
                HashFunction::Sha2_256 => (Algorithm::RsaPssSha256, 32),
                HashFunction::Sha2_384 => (Algorithm::RsaPssSha384, 48),
                HashFunction::Sha2_512 => (Algorithm::RsaPssSha512, 64),
                _ => continue,
            };
            // A signature with another salt length or another MGF1 hash must not verify.
            if group.salt_size != salt_size || group.mgf_hash != Some(group.hash) {
                group.tests.iter_mut().for_each(|test| test.result = TestResult::Invalid);
            }
            verify_group!(set, group, rsa_spec(group.key_size).unwrap(), algorithm);
        }
    }
}

#[test]
fn rsa_oaep() {
    use wycheproof::rsa_oaep::{TestName::*, TestSet};
    for name in [
        Rsa2048Sha1Mgf1Sha1,
        Rsa2048Sha256Mgf1Sha256,
        Rsa3072Sha256Mgf1Sha256,
        Rsa4096Sha256Mgf1Sha256,
        RsaMisc,
    ] {
        let mut set = VectorSet::new(name);
        for group in TestSet::load(name).unwrap().test_groups {
            let algorithm = match (group.hash, group.mgf, group.mgf_hash) {
                (HashFunction::Sha1, Mgf::Mgf1, HashFunction::Sha1) => Algorithm::RsaOaepSha1,
                (HashFunction::Sha2_256, Mgf::Mgf1, HashFunction::Sha2_256) => {
                    Algorithm::RsaOaepSha256
                }
                _ => continue,
            };
            let Some(spec) = rsa_spec(group.key_size) else { continue };
            let key = Key::parse(spec, &canonicalize(spec, &group.pkcs8).unwrap()).unwrap();
            for test in group.tests.iter().filter(|test| test.label.is_empty()) {
                let result = key.decrypt(algorithm, &test.ct);
                assert!(matches!(result, Ok(_) | Err(CryptoError::InvalidCiphertext)));
                set.check_output(test.tc_id, test.result, result, &test.pt);
            }
        }
    }
}

#[test]
fn ecdsa() {
    use wycheproof::ecdsa::{TestName::*, TestSet};
    for (name, spec) in [
        (EcdsaSecp256r1Sha256, KeySpec::P256),
        (EcdsaSecp384r1Sha384, KeySpec::P384),
        (EcdsaSecp521r1Sha512, KeySpec::P521),
        (EcdsaSecp256k1Sha256, KeySpec::Secp256k1),
    ] {
        let mut set = VectorSet::new(name);
        for group in TestSet::load(name).unwrap().test_groups {
            verify_group!(set, group, spec, spec.algorithms(KeyUsage::SignVerify)[0]);
        }
    }
}

#[test]
fn ecdh() {
    use wycheproof::ecdh::{TestName::*, TestSet};
    for (name, spec) in [
        (EcdhSecp256r1, KeySpec::P256),
        (EcdhSecp384r1, KeySpec::P384),
        (EcdhSecp521r1, KeySpec::P521),
    ] {
        let mut set = VectorSet::new(name);
        for test in TestSet::load(name).unwrap().test_groups.iter().flat_map(|group| &group.tests) {
            let result =
                ec_key(spec, &test.private_key).unwrap().derive_shared_secret(&test.public_key);
            assert_eq!(check_public_key(spec, &test.public_key).err(), result.clone().err());
            set.check_output(test.tc_id, test.result, result, &test.shared_secret);
        }
    }
}

#[test]
fn ed25519() {
    use wycheproof::eddsa::{TestName::Ed25519, TestSet};
    let mut set = VectorSet::new(Ed25519);
    for group in TestSet::load(Ed25519).unwrap().test_groups {
        verify_group!(set, group, KeySpec::Ed25519, Algorithm::Ed25519);
    }
}

#[test]
fn hmac() {
    use wycheproof::mac::{TestName::*, TestSet};
    for (name, spec, tag_bytes) in [
        (HmacSha224, KeySpec::Hmac224, 28),
        (HmacSha256, KeySpec::Hmac256, 32),
        (HmacSha384, KeySpec::Hmac384, 48),
        (HmacSha512, KeySpec::Hmac512, 64),
    ] {
        let mut set = VectorSet::new(name);
        let algorithm = spec.algorithms(KeyUsage::GenerateVerifyMac)[0];
        for test in TestSet::load(name).unwrap().test_groups.iter().flat_map(|group| &group.tests) {
            let Ok(key) = Key::parse(spec, &test.key) else { continue };
            let expected =
                if test.tag.len() == tag_bytes { test.result } else { TestResult::Invalid };
            set.check(test.tc_id, expected, key.verify_mac(algorithm, &test.msg, &test.tag));
        }
    }
}

#[test]
fn aes_kwp() {
    use wycheproof::keywrap::{TestName::AesKeyWrapWithPadding, TestSet};
    let mut set = VectorSet::new(AesKeyWrapWithPadding);
    let wrapping_key = key(KeySpec::Rsa2048);
    let (algorithm, spki) =
        (WrappingAlgorithm::RsaAesKeyWrapSha1, wrapping_key.public_key().unwrap());
    let groups = TestSet::load(AesKeyWrapWithPadding).unwrap().test_groups;
    for test in groups.iter().filter(|group| group.key_size == 256).flat_map(|group| &group.tests) {
        set.check_output(test.tc_id, test.result, unwrap_kwp(&test.key, &test.ct), &test.pt);
        if test.result == TestResult::Valid {
            let wrapped =
                wrap_for_import(algorithm, spki, &test.pt, &FixedEntropy(test.key.to_vec()));
            assert_eq!(wrapped.unwrap()[256..], test.ct[..]);
        }
    }
}

const ML_DSA: [KeySpec; 3] = [KeySpec::MlDsa44, KeySpec::MlDsa65, KeySpec::MlDsa87];
const ML_KEM: [KeySpec; 3] = [KeySpec::MlKem512, KeySpec::MlKem768, KeySpec::MlKem1024];

#[test]
fn ml_dsa_verify() {
    use wycheproof::mldsa_verify::{TestName::*, TestSet};
    for (spec, name) in ML_DSA.into_iter().zip([MlDsa44Verify, MlDsa65Verify, MlDsa87Verify]) {
        let mut set = VectorSet::new(name);
        for mut group in TestSet::load(name).unwrap().test_groups {
            group.tests.retain(|test| test.ctx.as_ref().is_none_or(|context| context.is_empty()));
            verify_group!(set, group, spec, Algorithm::MlDsa);
        }
    }
}

#[test]
fn ml_dsa_sign() {
    use wycheproof::mldsa_sign::{TestName::*, TestSet};
    for (spec, name) in ML_DSA.into_iter().zip([MlDsa44SignSeed, MlDsa65SignSeed, MlDsa87SignSeed])
    {
        let mut sets = [MessageType::Raw, MessageType::ExternalMu]
            .map(|kind| (kind, VectorSet::new((name, kind))));
        for group in TestSet::load(name).unwrap().test_groups {
            let material = pkcs8(spec, &der(0x80, &group.privseed.unwrap()));
            let Ok(key) = Key::parse(spec, &material) else {
                assert!(group.tests.iter().all(|test| test.result.must_fail()));
                continue;
            };
            assert!(group.privkey_pkcs8.is_none_or(|expected| *expected == material));
            for test in group.tests {
                let entropy = FixedEntropy(test.rnd.map_or(vec![0; 32], |rnd| rnd.to_vec()));
                let raw = test.msg.filter(|_| test.ctx.is_none_or(|context| context.is_empty()));
                for ((kind, set), message) in sets.iter_mut().zip([raw, test.mu]) {
                    let Some(message) = message else { continue };
                    let result = key.sign(Algorithm::MlDsa, *kind, &message, &entropy);
                    set.check_output(test.tc_id, test.result, result, &test.sig);
                    key.verify(Algorithm::MlDsa, *kind, &message, &test.sig).unwrap();
                }
            }
        }
    }
}

fn for_ml_kem_vectors(
    names: [wycheproof::mlkem::TestName; 3],
    run: impl Fn(&mut VectorSet, KeySpec, wycheproof::mlkem::Test),
) {
    for (spec, name) in ML_KEM.into_iter().zip(names) {
        let mut set = VectorSet::new(name);
        for group in wycheproof::mlkem::TestSet::load(name).unwrap().test_groups {
            group.tests.into_iter().for_each(|test| run(&mut set, spec, test));
        }
    }
}

#[test]
fn ml_kem_key_generation() {
    use wycheproof::mlkem::TestName::*;
    let names = [MlKem512KeyGenSeed, MlKem768KeyGenSeed, MlKem1024KeyGenSeed];
    for_ml_kem_vectors(names, |set, spec, test| {
        let both = sequence(&[der(4, &test.seed.unwrap()), der(4, &test.decaps_key.unwrap())]);
        let result = Key::parse(spec, &pkcs8(spec, &both)).map(|key| raw_public_key(&key).to_vec());
        set.check_output(test.tc_id, test.result, result, &test.encaps_key.unwrap());
    });
}

#[test]
fn ml_kem_encapsulate() {
    use wycheproof::mlkem::TestName::*;
    for_ml_kem_vectors([MlKem512Encaps, MlKem768Encaps, MlKem1024Encaps], |set, spec, test| {
        let result = PublicKey::parse(spec, &spki(spec, &test.encaps_key.unwrap()))
            .and_then(|key| key.encapsulate(&FixedEntropy(test.msg.unwrap().to_vec())));
        if let Some((secret, ciphertext)) = set.check(test.tc_id, test.result, result) {
            assert_eq!(*secret, *test.shared_secret.unwrap());
            assert_eq!(ciphertext, *test.ct.unwrap());
        }
    });
}

#[test]
fn ml_kem_decapsulate() {
    use wycheproof::mlkem::TestName::*;
    for_ml_kem_vectors([MlKem512, MlKem768, MlKem1024], |set, spec, test| {
        let result = Key::parse(spec, &pkcs8(spec, &der(0x80, &test.seed.unwrap())))
            .and_then(|key| key.decapsulate(&test.ct.unwrap()));
        set.check_output(test.tc_id, test.result, result, &test.shared_secret.unwrap());
    });
}
