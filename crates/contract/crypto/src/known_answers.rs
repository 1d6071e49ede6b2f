//! Known-answer tests of each algorithm.
//!
//! A line of `known_answers.txt` has a key spec and a test key, or an algorithm and its answer for the
//! key above it. The answers come from another implementation, the Python package `cryptography`.

use keyward_model::{Algorithm, KeySpec, KeyUsage};

use crate::Key;
use crate::round_trip::{MESSAGE, message_type};

const ANSWERS: &str = include_str!("known_answers.txt");

/// Tests each algorithm of asymmetric and HMAC keys. The error is the name of what has failed.
pub fn test_algorithms() -> Result<(), &'static str> {
    test(ANSWERS)
}

fn test(answers: &str) -> Result<(), &str> {
    let mut key = None;
    for line in answers.lines() {
        let (name, digits) = line.split_once(' ').ok_or(line)?;
        let bytes = hex::decode(digits).map_err(|_| name)?;
        if let Some(spec) = KeySpec::named(name) {
            key = Some(Key::parse(spec, &bytes).map_err(|_| name)?);
            continue;
        }
        let (key, algorithm) = key.as_ref().zip(Algorithm::named(name)).ok_or(name)?;
        if !matches!(agrees(key, algorithm, &bytes), Ok(true)) {
            return Err(name);
        }
    }
    Ok(())
}

/// Checks the deterministic operation, such as decryption, against a known answer. A round trip
/// then checks its randomized counterpart.
fn agrees(key: &Key, algorithm: Algorithm, answer: &[u8]) -> crate::Result<bool> {
    let knows_answer = match key.usage_of(algorithm)? {
        KeyUsage::GenerateVerifyMac => return Ok(key.mac(algorithm, MESSAGE)? == answer),
        KeyUsage::KeyAgreement => {
            return Ok(*key.derive_shared_secret(key.public()?.spki())? == answer);
        }
        KeyUsage::EncryptDecrypt => *key.decrypt(algorithm, answer)? == MESSAGE,
        KeyUsage::SignVerify => {
            key.verify(algorithm, message_type(algorithm), MESSAGE, answer).is_ok()
        }
        KeyUsage::EncapsulateDecapsulate => {
            let (secret, ciphertext) = answer.split_at(32);
            *key.decapsulate(ciphertext)? == secret
        }
    };
    Ok(knows_answer && key.round_trip(algorithm)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answers_are_right() {
        assert_eq!(test_algorithms(), Ok(()));
    }

    #[test]
    fn a_wrong_answer_of_any_algorithm_fails() {
        let of_spec =
            |spec: &'static KeySpec| KeyUsage::ALL.iter().flat_map(|usage| spec.algorithms(*usage));
        let names: std::collections::BTreeSet<_> =
            KeySpec::ALL.iter().flat_map(of_spec).map(|it| it.name()).collect();
        for name in names.into_iter().filter(|name| *name != Algorithm::SymmetricDefault.name()) {
            let at = ANSWERS.find(&format!("\n{name} ")).expect(name) + name.len() + 20;
            let mut wrong = ANSWERS.to_owned();
            wrong.replace_range(at..=at, if &ANSWERS[at..=at] == "0" { "1" } else { "0" });
            assert_eq!(test(&wrong), Err(name));
        }
    }
}
