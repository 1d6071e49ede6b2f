//! Secrets that do not fit an arena slot: plaintexts of messages, the CA's private key.

use zeroize::Zeroize;

/// Secret bytes on the heap. The whole allocation is wiped on drop. The memory is not locked, since
/// these bytes live for one call only. Long-lived keys are in the locked arena instead. A
/// `SecretVec` cannot be printed, cloned or serialized.
pub struct SecretVec(Vec<u8>);

impl SecretVec {
    /// Takes ownership of `bytes`. Reserve the vector's full capacity before you write a secret
    /// into it: a reallocation leaves a copy behind.
    #[must_use]
    pub fn new(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    pub(crate) fn zeroed(len: usize) -> Self {
        Self(vec![0; len])
    }

    /// Returns the bytes. The caller must wipe any copy of them.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn expose_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }

    /// Returns the bytes for a response that is about to be sent. They are no longer wiped on drop.
    #[must_use]
    pub fn into_unprotected(mut self) -> Vec<u8> {
        std::mem::take(&mut self.0)
    }

    /// Returns the number of bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns true if there are no bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Drop for SecretVec {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn into_unprotected_keeps_the_bytes() {
        let secret = SecretVec::new(b"hunter2".to_vec());
        assert_eq!(secret.expose(), b"hunter2");
        assert_eq!(secret.len(), 7);
        assert!(!secret.is_empty());
        assert_eq!(secret.into_unprotected(), b"hunter2");
    }
}
