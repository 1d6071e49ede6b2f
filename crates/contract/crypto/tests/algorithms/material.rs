//! Generation, validation and the canonical form of key material.

use crypto_bigint::U2048;
use keyward_crypto::CryptoError::{InvalidKeyMaterial, InvalidPublicKey};
use keyward_crypto::{Key, canonicalize, check_public_key, generate, wrap_for_import};
use keyward_env::OsEntropy;
use keyward_model::{KeyFamily, KeySpec, KeyUsage, MessageType, WrappingAlgorithm};
use pkcs8::PrivateKeyInfoRef;
use pkcs8::der::asn1::{AnyRef, BitStringRef, UintRef};
use pkcs8::der::{Decode, Encode};

use crate::common::*;

fn private_key(spec: KeySpec) -> &'static [u8] {
    PrivateKeyInfoRef::from_der(material(spec)).unwrap().private_key.as_bytes()
}

#[track_caller]
fn assert_same_key(spec: KeySpec, imported: &[u8]) {
    assert_eq!(*canonicalize(spec, imported).unwrap(), material(spec), "{spec}");
}

#[track_caller]
fn assert_rejected(spec: KeySpec, imported: &[u8]) {
    assert_eq!(canonicalize(spec, imported).err(), Some(InvalidKeyMaterial), "{spec}");
}

#[test]
fn generated_material_is_canonical() {
    specs().for_each(|spec| assert_same_key(spec, material(spec)));
}

#[test]
fn entropy_determines_all_keys_except_rsa() {
    for spec in specs().filter(|spec| spec.family() != KeyFamily::Rsa) {
        let from = |byte| generate(spec, &FixedEntropy(vec![byte; 66])).unwrap();
        assert_eq!(from(7), from(7));
        assert_ne!(from(7), from(8));
    }
    for out_of_range in [0, 0xff] {
        assert!(generate(KeySpec::P256, &FixedEntropy(vec![out_of_range; 32])).is_err());
    }
}

#[test]
fn other_specs_and_trailing_bytes_are_rejected() {
    let asymmetric = || specs().filter(|spec| spec.is_asymmetric());
    for spec in asymmetric() {
        let public = key(spec).public_key().unwrap().to_vec();
        for other in asymmetric().filter(|&other| other != spec) {
            assert_rejected(other, material(spec));
            assert_eq!(check_public_key(other, &public), Err(InvalidPublicKey));
        }
        assert_rejected(spec, private_key(spec));
        assert_rejected(spec, &[material(spec), &[0]].concat());
        assert_rejected(spec, &pkcs8(spec, &[private_key(spec), &[0]].concat()));
        assert_eq!(check_public_key(spec, &[public, vec![0]].concat()), Err(InvalidPublicKey));
    }
}

#[test]
fn hmac_keys_have_the_lengths_of_aws() {
    for (spec, allowed) in [
        (KeySpec::Hmac224, 28..=64),
        (KeySpec::Hmac256, 32..=64),
        (KeySpec::Hmac384, 48..=128),
        (KeySpec::Hmac512, 64..=128),
    ] {
        for length in 0..200 {
            assert_eq!(canonicalize(spec, &vec![1; length]).is_ok(), allowed.contains(&length));
        }
    }
}

#[test]
fn rsa_primes_and_exponent_are_normalized() {
    let spec = KeySpec::Rsa2048;
    let fields = Vec::from_der(private_key(spec)).unwrap();
    let fields = <[UintRef<'_>; 9]>::try_from(fields)
        .unwrap()
        .map(|field| U2048::from_be_hex(&format!("{:0>512}", hex::encode(field.as_bytes()))));
    let encode = |fields: [U2048; 9]| {
        pkcs8(
            spec,
            &sequence(
                &fields.map(|field| UintRef::new(&field.to_be_bytes()).unwrap().to_der().unwrap()),
            ),
        )
    };
    let [zero, n, e, d, p, q, dp, dq, q_inverse] = fields;
    let p_inverse = p.invert_odd_mod(&q.to_odd().unwrap()).unwrap();
    assert_same_key(spec, &encode([zero, n, e, d, q, p, dq, dp, p_inverse]));
    let half_phi = (n - p - q + U2048::ONE).shr(1);
    assert_same_key(spec, &encode([zero, n, e, d + half_phi, p, q, dp, dq, q_inverse]));

    assert_rejected(spec, &encode([zero, n, zero, d, zero, zero, zero, zero, zero]));
    for index in 0..fields.len() {
        let mut inconsistent = fields;
        inconsistent[index] += U2048::from_u8(2);
        assert_rejected(spec, &encode(inconsistent));
    }
}

#[test]
fn ec_public_key_is_optional_but_must_match() {
    for spec in [KeySpec::P256, KeySpec::P384, KeySpec::P521, KeySpec::Secp256k1] {
        let scalar = Vec::<AnyRef<'_>>::from_der(private_key(spec)).unwrap()[1].value();
        let with = |optional| pkcs8(spec, &sequence(&[der(2, &[1]), der(4, scalar), optional]));
        let point = raw_public_key(&key(spec)).to_vec();
        let compressed =
            |parity| der(0xa1, &der(3, &[&[0, 2 + parity], &point[1..=scalar.len()]].concat()));
        let parity = point.last().unwrap() & 1;
        assert_same_key(spec, &with(Vec::new()));
        assert_same_key(spec, &with(compressed(parity)));
        assert_rejected(spec, &with(compressed(parity ^ 1)));
    }
}

#[test]
fn public_key_in_pkcs8_v2_must_match() {
    let (spec, key) = (KeySpec::Ed25519, key(KeySpec::Ed25519));
    let mut info = PrivateKeyInfoRef::from_der(material(spec)).unwrap();
    info.public_key = BitStringRef::from_bytes(raw_public_key(&key)).ok();
    assert_same_key(spec, &info.to_der().unwrap());
    info.public_key = BitStringRef::from_bytes(&[1; 32]).ok();
    assert_rejected(spec, &info.to_der().unwrap());
}

#[test]
fn expanded_key_must_match_its_seed() {
    let spec = KeySpec::MlDsa44;
    let seed = &private_key(spec)[2..];
    let key = ml_dsa::ExpandedSigningKey::<ml_dsa::MlDsa44>::from_seed(seed.try_into().unwrap());
    #[expect(deprecated, reason = "other tools export this format")]
    let expanded = der(4, &key.to_expanded());
    assert_same_key(spec, &pkcs8(spec, &sequence(&[der(4, seed), expanded.clone()])));
    assert_rejected(spec, &pkcs8(spec, &expanded));
    assert_rejected(spec, &pkcs8(spec, &sequence(&[der(4, &[0; 32]), expanded])));
}

/// The first byte of an input selects the key.
#[test]
fn fuzz_keys_signatures_and_ciphertexts() {
    let slow = [KeySpec::Rsa3072, KeySpec::Rsa4096];
    let keys: Vec<Key> = specs().filter(|spec| !slow.contains(spec)).map(key).collect();
    let wrapping = WrappingAlgorithm::RsaAesKeyWrapSha256;
    let mut samples = Vec::new();
    for (index, key) in (0u8..).zip(&keys) {
        let public = key.public_key().unwrap_or_default();
        let mut inputs = vec![material(key.spec()).to_vec(), public.to_vec()];
        inputs.extend(wrap_for_import(wrapping, public, b"material", &OsEntropy));
        inputs.extend(key.encapsulate(&OsEntropy).map(|(_, ciphertext)| ciphertext));
        for &algorithm in key.spec().algorithms(KeyUsage::SignVerify) {
            inputs.extend(key.sign(algorithm, MessageType::Raw, b"message", &OsEntropy));
        }
        samples.extend(inputs.into_iter().map(|input| [vec![index], input].concat()));
    }
    crate::fuzz::fuzz(&samples, |input| {
        let Some((&index, input)) = input.split_first() else { return };
        let key = &keys[usize::from(index) % keys.len()];
        if let Ok(canonical) = canonicalize(key.spec(), input) {
            assert_eq!(canonicalize(key.spec(), &canonical), Ok(canonical));
        }
        for &algorithm in key.spec().algorithms(KeyUsage::SignVerify) {
            let _ = key.verify(algorithm, MessageType::Raw, b"message", input);
        }
        let _ = check_public_key(key.spec(), input);
        let _ = key.derive_shared_secret(input);
        let _ = key.decapsulate(input);
        let _ = key.unwrap_import(wrapping, input);
    });
}
