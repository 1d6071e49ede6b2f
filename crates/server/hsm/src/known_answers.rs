//! Known-answer tests, which a node runs before it uses a KMS key.

use crate::error::HsmError;
use crate::provider::{CryptoProvider, RingProvider};

const MESSAGE: [u8; 7] = *b"keyward";
// The answers come from another implementation, OpenSSL.
const GCM: &str = "6cb3b03e2b25a5f2316b02f8f856b845cea4183d50d3ca";
const HMAC: &str = "7220af1d7fad53e9984bca54c27daffaf81277af81fb2b27053296d863e79044";
const SHA: &str = "68aaf8f25203624910057ad568ca8585dc21d4a094a561269b010c0eb795e63e";

/// Tests each algorithm of KMS keys. Blocks.
///
/// # Errors
/// [`HsmError::WrongAnswer`].
pub fn test_algorithms() -> Result<(), HsmError> {
    test_primitives(&RingProvider)
        .and_then(|()| keyward_crypto::test_algorithms())
        .map_err(HsmError::WrongAnswer)
}

pub(crate) fn test_primitives(crypto: &dyn CryptoProvider) -> Result<(), &'static str> {
    let (key, nonce, mut data, mut mac) = ([1; 32], [2; 12], MESSAGE, [0; 32]);
    let has_gcm = crypto.aes_256_gcm_seal(&key, &nonce, b"aad", &mut data).is_ok_and(|tag| {
        let mut copy = data;
        hex::encode([&data[..], &tag].concat()) == GCM
            && crypto.aes_256_gcm_open(&key, &nonce, b"other", &mut copy, &tag).is_err()
            && crypto.aes_256_gcm_open(&key, &nonce, b"aad", &mut data, &tag).is_ok()
            && data == MESSAGE
    });
    has_gcm.ok_or("AES-256-GCM")?;
    crypto.hmac_sha256(&key, &[&MESSAGE], &mut mac);
    (hex::encode(mac) == HMAC).ok_or("HMAC-SHA-256")?;
    (hex::encode(crypto.sha256(&[&MESSAGE])) == SHA).ok_or("SHA-256")
}
