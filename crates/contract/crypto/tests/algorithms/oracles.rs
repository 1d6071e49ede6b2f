//! The time of a failure must not reveal its cause, if the cause depends on a secret.

use std::hint::black_box;

use keyward_crypto::wrap_for_import;
use keyward_env::OsEntropy;
use keyward_model::{Algorithm, KeySpec, WrappingAlgorithm};

use crate::common::key;
use crate::instructions;
use crate::timing::{altered, assert_same_time};

#[test]
fn verification_hides_which_byte_of_a_mac_is_wrong() {
    // The longest MAC, because `==` compares 32 bytes with one instruction.
    let (key, algorithm) = (key(KeySpec::Hmac512), Algorithm::HmacSha512);
    let mac = key.mac(algorithm, b"message").unwrap();
    let (first_wrong, last_wrong) = (altered(&mac, 0), altered(&mac, 63));
    let verify = |wrong: &[u8]| assert!(key.verify_mac(algorithm, b"message", wrong).is_err());
    let compare = |wrong: &[u8]| assert!(black_box(&mac[..]) != black_box(wrong));
    let counts = instructions::count([
        &|| verify(&first_wrong),
        &|| verify(&last_wrong),
        &|| compare(&first_wrong),
        &|| compare(&last_wrong),
    ]);
    let Some([first, last, first_compared, last_compared]) = counts else { return };
    assert_ne!(first_compared, last_compared, "the count does not find a comparison with `==`");
    assert_eq!(first, last, "the instructions depend on which byte is wrong");
}

mod timing {
    use super::*;

    #[test]
    #[should_panic(expected = "the times differ")]
    fn the_measurement_finds_a_comparison_that_ends_early() {
        let inputs = [altered(&[0; 64], 0), altered(&[0; 64], 63)];
        assert_same_time([&inputs[0], &inputs[1]], 100, |mac| {
            mac.iter().any(|b| black_box(*b) != 0)
        });
    }

    /// Manger's attack needs to know whether the first byte of the padded message is zero.
    #[test]
    fn oaep_hides_the_first_byte_of_the_padding() {
        let key = key(KeySpec::Rsa2048);
        // The first byte is zero, but the hash is another one. Any change makes the byte random.
        let zero = key.encrypt(Algorithm::RsaOaepSha1, b"message").unwrap();
        assert_same_time([&zero, &altered(&zero, 200)], 1, |ciphertext| {
            key.decrypt(Algorithm::RsaOaepSha256, ciphertext).is_err()
        });
    }

    #[test]
    fn an_import_hides_whether_oaep_or_the_key_wrap_has_failed() {
        let (key, algorithm) = (key(KeySpec::Rsa2048), WrappingAlgorithm::RsaAesKeyWrapSha256);
        // Long material, so that omitting the key wrap would show.
        let wrapped = wrap_for_import(algorithm, key.public_key().unwrap(), &[7; 5000], &OsEntropy);
        let wrapped = wrapped.unwrap();
        assert_same_time([&altered(&wrapped, 200), &altered(&wrapped, 300)], 1, |wrapped| {
            key.unwrap_import(algorithm, wrapped).is_err()
        });
    }

    #[test]
    fn verification_takes_as_long_for_any_wrong_byte_of_a_mac() {
        let (key, algorithm) = (key(KeySpec::Hmac256), Algorithm::HmacSha256);
        let mac = key.mac(algorithm, b"message").unwrap();
        assert_same_time([&altered(&mac, 0), &altered(&mac, 31)], 20, |mac| {
            key.verify_mac(algorithm, b"message", mac).is_err()
        });
    }
}
