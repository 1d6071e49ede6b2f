//! NIST's vectors. `nist.txt` describes the format and names the sources.

use aws_lc_rs::digest::{SHA256, digest};
use keyward_crypto::{CryptoError, Key, PublicKey, generate};
use keyward_model::{Algorithm, KeySpec, KeyUsage, MessageType};

use crate::common::{FixedEntropy, ec_key, unwrap_kwp};

fn vectors<const FIELDS: usize>(kind: &str) -> Vec<[&'static str; FIELDS]> {
    let vectors: Vec<_> = include_str!("nist.txt")
        .lines()
        .filter_map(|line| line.strip_prefix(kind))
        .map(|line| line.split_whitespace().collect::<Vec<_>>().try_into().unwrap())
        .collect();
    assert!(!vectors.is_empty(), "no vectors for {kind}");
    vectors
}

fn bytes(text: &str) -> Vec<u8> {
    hex::decode(text).unwrap()
}

fn spec(name: &str) -> KeySpec {
    KeySpec::named(name).unwrap()
}

#[test]
fn signatures() {
    for [name, algorithm, message_type, spki, message, signature, expected] in vectors("verify") {
        let key = PublicKey::parse(spec(name), &bytes(spki)).unwrap();
        let algorithm = Algorithm::named(algorithm).unwrap();
        let message_type = MessageType::named(message_type).unwrap();
        let result = key.verify(algorithm, message_type, &bytes(message), &bytes(signature));
        let error = (expected == "invalid").then_some(CryptoError::InvalidSignature);
        assert_eq!(result.err(), error, "{name} {algorithm}");
    }
}

#[test]
fn hmac() {
    for [name, key, message, tag] in vectors("mac") {
        let key = Key::parse(spec(name), &bytes(key)).unwrap();
        let algorithm = key.spec().algorithms(KeyUsage::GenerateVerifyMac)[0];
        assert_eq!(key.mac(algorithm, &bytes(message)), Ok(bytes(tag)), "{name}");
    }
}

#[test]
fn ecdh() {
    for [name, scalar, peer, secret] in vectors("ecdh") {
        let key = ec_key(spec(name), &bytes(scalar)).unwrap();
        assert_eq!(*key.derive_shared_secret(&bytes(peer)).unwrap(), bytes(secret), "{name}");
    }
}

#[test]
fn key_generation() {
    for [name, seed, spki_hash] in vectors("keygen") {
        let material = generate(spec(name), &FixedEntropy(bytes(seed))).unwrap();
        let key = Key::parse(spec(name), &material).unwrap();
        assert_eq!(hex::encode(digest(&SHA256, key.public_key().unwrap())), spki_hash, "{name}");
    }
}

#[test]
fn encapsulation() {
    for [name, spki, m, expected, ciphertext_hash] in vectors("encapsulate") {
        let key = PublicKey::parse(spec(name), &bytes(spki)).unwrap();
        let (secret, ciphertext) = key.encapsulate(&FixedEntropy(bytes(m))).unwrap();
        assert_eq!(hex::encode(secret), expected, "{name}");
        assert_eq!(hex::encode(digest(&SHA256, &ciphertext)), ciphertext_hash, "{name}");
    }
}

#[test]
fn aes_kwp() {
    for [aes_key, ciphertext, expected] in vectors("unwrap") {
        let result = unwrap_kwp(&bytes(aes_key), &bytes(ciphertext));
        assert_eq!(result.map_or("invalid".to_owned(), hex::encode), expected);
    }
}
