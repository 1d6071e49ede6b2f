//! The errors of a PKCS#11 root. No text contains a PIN.

use std::path::{Path, PathBuf};
use std::time::Duration;

use keyward_hsm::{RootError, RootId};

use crate::module::Error;

/// A PKCS#11 token or module rejected a request, is unavailable or is misconfigured.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Pkcs11Error {
    /// The module's library cannot be loaded or initialized.
    #[error(
        "{} cannot be used as a PKCS#11 module: {reason}; check that it is the right file, and \
         that the node's user may read the module's configuration and use its tokens or devices",
        module.display()
    )]
    Module {
        /// The library.
        module: PathBuf,
        /// The error of the loader or the module.
        reason: String,
    },
    /// The token is not present.
    #[error("no token with {0} is present: connect it, or list the tokens with `pkcs11-tool -L`")]
    TokenMissing(String),
    /// Several tokens match.
    #[error("several tokens have {0}: name one of them by both token_label and token_serial")]
    TokenAmbiguous(String),
    /// A token with the root's label and another serial number rejected the PIN.
    #[error(
        "the token with the serial number {0:?} has the root's label but rejected its PIN, so it is \
         not tried again: connect the root's token. If this is that token, restored, correct the \
         PIN file, remove the serial number from `refused` in roots.toml, and restart the node"
    )]
    TokenRefused(String),
    /// This process uses the token for a custom key store.
    #[error(
        "the token {0:?} is used by a custom key store, whose users know its PIN: give the root a \
         token of its own"
    )]
    TokenOfStore(String),
    /// The root key is not in the token.
    #[error("the token has no key with the label {0:?}: create the root first")]
    KeyMissing(String),
    /// The token already has a key with this label.
    #[error(
        "the token already has a key with the label {0:?}: a root is never overwritten; use \
         another label"
    )]
    KeyExists(String),
    /// Several keys match.
    #[error("the token has several keys with the label {0:?}: give the root's key a unique label")]
    KeyAmbiguous(String),
    /// The key does not have the attributes of a root key.
    #[error("the key with the label {label:?} cannot be a root: {requirement}")]
    KeyUnsuitable {
        /// The key's label.
        label: String,
        /// The attribute that the key must have.
        requirement: &'static str,
    },
    /// The token contains another key than the root's.
    #[error(
        "the key with the label {label:?} is root {found} instead of {expected}: connect the \
         original token"
    )]
    KeyChanged {
        /// The key's label.
        label: String,
        /// The root that was expected.
        expected: RootId,
        /// The root that the key is now.
        found: RootId,
    },
    /// The key and the token have no usable wrapping mechanism in common.
    #[error(
        "no mechanism works for the key with the label {label:?} ({reasons}): `keyward root probe` \
         shows what the token can do"
    )]
    NoMechanism {
        /// The key's label.
        label: String,
        /// Why each mechanism failed.
        reasons: String,
    },
    /// The secret's length does not suit the mechanism.
    #[error("the secret has {bytes} bytes: AES key wrap requires a multiple of 8")]
    SecretLength {
        /// The actual length.
        bytes: usize,
    },
    /// The PIN is empty or too long.
    #[error("the PIN has {bytes} bytes: 1 to 64 are allowed")]
    PinLength {
        /// The actual length.
        bytes: usize,
    },
    /// The token already rejected this PIN.
    #[error(
        "the token rejected this PIN, so it is not tried again: write the right PIN to the PIN \
         file, or restart with `pin_retry = true` if this PIN is right now"
    )]
    PinRejected,
    /// A wrong PIN was entered since the last login. It may have been this PIN, before a restart.
    #[error(
        "a wrong PIN was entered since the last login, perhaps this PIN before a restart, so this \
         PIN is not tried: check the PIN and restart once with `pin_retry = true`, or log in once \
         with another tool"
    )]
    PinCountLow,
    /// One more wrong PIN would lock the token.
    #[error(
        "one more wrong PIN would lock the token, so no PIN is tried: log in once with another \
         tool, which resets the count"
    )]
    PinFinalTry,
    /// The token is locked.
    #[error("the token's PIN is locked: the token's security officer must set a new one")]
    PinLocked,
    /// All threads are busy and the queue is full.
    #[error(
        "{queued} calls already wait for the token, which is too slow or hangs: check the token"
    )]
    Busy {
        /// Number of queued calls.
        queued: usize,
    },
    /// Another failure. Later calls try again.
    #[error("the token failed: {0}")]
    Failed(String),
    /// The token failed recently, and calls fail until the backoff ends.
    #[error("the token failed recently, and is tried again in {} ms: {reason}", wait.as_millis())]
    BackingOff {
        /// Time until the next attempt.
        wait: Duration,
        /// The error of the last attempt.
        reason: String,
    },
}

impl Pkcs11Error {
    /// Returns the cause of a root's error, if that is a token or its module.
    #[must_use]
    pub fn within(error: &RootError) -> Option<&Self> {
        match error {
            RootError::Driver(error) => error.downcast_ref(),
            _ => None,
        }
    }

    pub(crate) fn of_module(module: &Path, error: &Error) -> Self {
        Self::Module { module: module.to_owned(), reason: error.to_string() }
    }
}

impl From<Pkcs11Error> for RootError {
    fn from(error: Pkcs11Error) -> Self {
        Self::Driver(Box::new(error))
    }
}

/// An error in a session.
pub(super) enum SessionError {
    /// The session, the token or the module failed. A new session may work.
    Broken(Pkcs11Error),
    /// A new session would fail in the same way.
    Permanent(RootError),
}

impl SessionError {
    pub(super) fn broken(reason: &str) -> Self {
        Self::Broken(Pkcs11Error::Failed(reason.to_owned()))
    }

    pub(super) fn of_token(&self) -> Option<&Pkcs11Error> {
        match self {
            Self::Broken(error) => Some(error),
            Self::Permanent(error) => Pkcs11Error::within(error),
        }
    }

    /// Returns a text for a list of attempts.
    pub(super) fn reason(&self) -> String {
        match self {
            Self::Broken(Pkcs11Error::Failed(reason)) => reason.clone(),
            Self::Broken(error) => error.to_string(),
            Self::Permanent(RootError::UnwrapFailed(_) | RootError::RoundTripMismatch(_)) => {
                "the token does not unwrap what it has wrapped".to_owned()
            }
            Self::Permanent(error) => error.to_string(),
        }
    }
}

impl From<Error> for SessionError {
    fn from(error: Error) -> Self {
        Self::Broken(Pkcs11Error::Failed(error.to_string()))
    }
}

impl From<Pkcs11Error> for SessionError {
    fn from(error: Pkcs11Error) -> Self {
        Self::Permanent(error.into())
    }
}

impl From<RootError> for SessionError {
    fn from(error: RootError) -> Self {
        Self::Permanent(error)
    }
}

impl From<SessionError> for RootError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Broken(error) => error.into(),
            SessionError::Permanent(error) => error,
        }
    }
}
