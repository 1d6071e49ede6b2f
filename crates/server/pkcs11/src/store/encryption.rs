//! AES-256-GCM in the token.

use std::time::Duration;

use keyward_hsm::GCM_NONCE_BYTES;
use keyward_key_store::{Fault, StoreCiphertext, StoreError};

use super::Result;
use super::error::invalid_response;
use super::queue::now;
use super::worker::Worker;
use crate::gcm;
use crate::module::{Error, ObjectHandle};

/// The number of attempts to decrypt. A ciphertext counts as invalid if every attempt fails like a
/// forgery, although the key passes a test after each failure.
const DECRYPT_ATTEMPTS: usize = 6;
/// After a token has rejected a valid ciphertext as if it were forged, its general errors do not
/// count as evidence of forgery for this long.
const DISTRUST: Duration = Duration::from_secs(60);

fn not_authentic() -> StoreError {
    StoreError::new(Fault::InvalidCiphertext, "the token rejects the ciphertext")
}

impl Worker<'_> {
    /// Checks with a round trip that the key works, and learns who makes the IV.
    pub(super) fn test_encryption(&self, key: ObjectHandle) -> Result<gcm::Iv> {
        match self.checked(gcm::detect(self.session, key, &*self.login.place.entropy)) {
            Ok(iv) => Ok(*self.login.iv.get_or_init(|| iv)),
            // No ciphertext of a caller is involved.
            Err(error) if error.fault == Fault::InvalidCiphertext => {
                Err(invalid_response("a ciphertext that it cannot decrypt"))
            }
            Err(error) => Err(error),
        }
    }

    pub(super) fn encrypt(
        &self,
        key: ObjectHandle,
        plaintext: &[u8],
        aad: &[u8],
    ) -> Result<StoreCiphertext> {
        let style = match self.login.iv.get() {
            Some(style) => *style,
            None => self.test_encryption(key)?,
        };
        let mut fresh = [0; GCM_NONCE_BYTES];
        self.login.place.entropy.fill(&mut fresh);
        let sealed = self.checked(gcm::encrypt(self.session, key, style, fresh, aad, plaintext))?;
        let parts = sealed.split_at_checked(style.bytes()).and_then(|(iv, rest)| {
            let (ciphertext, &tag) = rest.split_last_chunk()?;
            let (iv, ciphertext) = (iv.to_vec(), ciphertext.to_vec());
            Some(StoreCiphertext { iv, metadata: Vec::new(), ciphertext, tag })
        });
        parts.ok_or_else(|| invalid_response("a ciphertext of the wrong length"))
    }

    pub(super) fn decrypt(
        &self,
        key: ObjectHandle,
        sealed: &StoreCiphertext,
        aad: &[u8],
    ) -> Result<Vec<u8>> {
        let style = gcm::Iv::ALL.into_iter().find(|style| style.bytes() == sealed.iv.len());
        let style = style.filter(|_| sealed.metadata.is_empty()).ok_or_else(not_authentic)?;
        let joined = [&sealed.iv[..], &sealed.ciphertext, &sealed.tag].concat();
        let attempt = |aad: &[u8]| gcm::decrypt(self.session, key, style, aad, &joined);
        let (mut verdict, mut seemed_forged) = (not_authentic(), false);
        for _ in 0..DECRYPT_ATTEMPTS {
            let result = attempt(aad);
            let code = result.as_ref().err().and_then(Error::return_value);
            match self.checked(result) {
                Ok(mut plaintext) => {
                    if seemed_forged {
                        *self.login.misjudged_at.lock() = Some(now());
                    }
                    return Ok(std::mem::take(&mut *plaintext));
                }
                // Many tokens return a general error for a wrong tag or a wrong length of the IV.
                Err(error) if matches!(error.fault, Fault::Internal | Fault::Unsupported) => {
                    let forged = attempt(&aad.iter().map(|byte| !byte).collect::<Vec<_>>());
                    seemed_forged = forged.err().and_then(|it| it.return_value()) == code;
                    if !seemed_forged
                        || self.login.misjudged_at.lock().is_some_and(|at| now() < at + DISTRUST)
                    {
                        verdict = error;
                    }
                    self.test_encryption(key)?;
                }
                Err(error) => return Err(error),
            }
        }
        Err(verdict)
    }
}
