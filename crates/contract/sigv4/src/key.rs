//! Signing keys.

use ring::hmac;
use zeroize::Zeroizing;

/// A key for the signatures of one access key, on one day, in one Region, for one service. It
/// is wiped when dropped.
pub struct SigningKey {
    /// The credential scope of Signature Version 4.
    pub scope: String,
    key: Zeroizing<[u8; 32]>,
}

impl SigningKey {
    /// Derives the key from the secret of an access key and a credential scope.
    #[must_use]
    pub fn derive(secret: &[u8], scope: &str) -> Self {
        let mut first = Zeroizing::new(Vec::with_capacity(4 + secret.len()));
        first.extend_from_slice(b"AWS4");
        first.extend_from_slice(secret);
        let mut key = Zeroizing::new([0; 32]);
        for (number, part) in scope.split('/').enumerate() {
            let previous = if number == 0 { first.as_slice() } else { key.as_slice() };
            let tag = hmac::sign(&hmac_key(previous), part.as_bytes());
            key.copy_from_slice(tag.as_ref());
        }
        Self { scope: scope.to_owned(), key }
    }

    /// Creates the key from the bytes that [`Self::expose`] returned.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; 32], scope: &str) -> Self {
        Self { scope: scope.to_owned(), key: Zeroizing::new(*bytes) }
    }

    /// Returns the bytes of the key. The caller must wipe any copy of them.
    #[must_use]
    pub fn expose(&self) -> &[u8; 32] {
        &self.key
    }

    /// Returns a signature in hexadecimal digits.
    #[must_use]
    pub fn sign(&self, string_to_sign: &[u8]) -> String {
        hex::encode(hmac::sign(&hmac_key(self.key.as_slice()), string_to_sign))
    }

    /// Verifies a signature in constant time.
    #[must_use]
    pub fn verify(&self, string_to_sign: &[u8], signature: &[u8; 32]) -> bool {
        hmac::verify(&hmac_key(self.key.as_slice()), string_to_sign, signature).is_ok()
    }
}

fn hmac_key(key: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, key)
}
