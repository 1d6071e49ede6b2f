//! **A Decrypt with a wrong context, a wrong key or a changed bit always fails** (invariant 6). The
//! error does not say whether context, material or ciphertext was wrong.

use keyward_api::Response;
use keyward_model::{ErrorCode, KmsError};

/// What is wrong with a Decrypt call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecryptMistake {
    /// The encryption context.
    Context,
    /// The key that the caller names.
    Key,
    /// One bit of the ciphertext, including its header.
    Bit,
}

/// Checks the response to an invalid Decrypt call.
///
/// # Errors
/// Returns what is wrong with the response.
pub fn check(wrong: DecryptMistake, result: &Result<Response, KmsError>) -> Result<(), String> {
    let error = match result {
        Ok(_) => return Err(format!("DECRYPTED with a wrong {wrong:?}")),
        Err(error) => error,
    };
    let fits = match error.code {
        // The key or the node cannot be used now. This is checked before the ciphertext.
        ErrorCode::DependencyTimeoutException
        | ErrorCode::KeyUnavailableException
        | ErrorCode::DisabledException
        | ErrorCode::KMSInvalidStateException
        // The key is deleted, or the changed header names a key that never existed.
        | ErrorCode::AccessDeniedException => true,
        ErrorCode::NotFoundException | ErrorCode::IncorrectKeyException => {
            wrong == DecryptMistake::Key
        }
        ErrorCode::InvalidCiphertextException => {
            let same = KmsError::invalid_ciphertext();
            if error.message != same.message {
                return Err(format!("THE ERROR TELLS MORE of a wrong {wrong:?}: {error:?}"));
            }
            wrong != DecryptMistake::Key
        }
        _ => false,
    };
    if fits { Ok(()) } else { Err(format!("A WRONG ERROR for a wrong {wrong:?}: {error:?}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successful_decrypt_and_a_detailed_error_are_found() {
        assert!(
            check(
                DecryptMistake::Bit,
                &Ok(keyward_api::Response::from(keyward_api::EnableKeyResponse {}))
            )
            .unwrap_err()
            .starts_with("DECRYPTED")
        );
        let invalid_ciphertext = || Err(KmsError::invalid_ciphertext());
        assert!(check(DecryptMistake::Bit, &invalid_ciphertext()).is_ok());
        assert!(check(DecryptMistake::Context, &invalid_ciphertext()).is_ok());
        assert!(check(DecryptMistake::Key, &invalid_ciphertext()).is_err());
        let code = ErrorCode::InvalidCiphertextException;
        let more = Err(KmsError::new(code, "the context does not fit"));
        assert!(
            check(DecryptMistake::Context, &more).unwrap_err().starts_with("THE ERROR TELLS MORE")
        );
        let incorrect = || Err(KmsError::new(ErrorCode::IncorrectKeyException, ""));
        assert!(check(DecryptMistake::Key, &incorrect()).is_ok());
        assert!(check(DecryptMistake::Context, &incorrect()).is_err());
        let internal = Err(KmsError::new(ErrorCode::KMSInternalException, ""));
        assert!(check(DecryptMistake::Bit, &internal).is_err());
    }
}
