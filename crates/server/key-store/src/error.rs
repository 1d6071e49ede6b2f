//! Why a store fails.

/// The longest [`StoreError::detail`], in characters.
const DETAIL_CHARS_MAX: usize = 300;

/// The kinds of failure, from which the service derives AWS's errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The node's settings do not allow the module or the address.
    NotAllowed,
    /// The token is not present, or the proxy does not accept connections or is unhealthy.
    Unreachable,
    /// The store did not respond in time.
    Timeout,
    /// The store has too many calls.
    Busy,
    /// The proxy's certificate is not trusted, or the handshake failed.
    Tls,
    /// The store has rejected the PIN or the access key.
    Credentials,
    /// The token has locked its user out.
    LockedOut,
    /// The token has no user.
    NoUser,
    /// A root or another store is logged in to the token, so that it would not check the PIN.
    LoggedIn,
    /// The token has ended the login, for example because it was pulled.
    LoggedOut,
    /// The proxy denies this request.
    AccessDenied,
    /// The module does not load, the name fits several tokens, or the proxy has another path.
    Configuration,
    /// The store has no such key.
    KeyNotFound,
    /// The key is disabled, or may not be used for this.
    KeyUnusable,
    /// The store lacks the mechanism or the key spec.
    Unsupported,
    /// The ciphertext is not authentic.
    InvalidCiphertext,
    /// The response is malformed, too large or wrong.
    InvalidResponse,
    /// The store reports a failure of its own.
    Internal,
}

/// A failed call to a store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct StoreError {
    /// The kind of failure.
    pub fault: Fault,
    /// The cause. It may name paths and addresses, so it is only for operators.
    pub detail: String,
}

impl StoreError {
    /// Creates an error. `detail` may quote a store, so it is shortened and loses control characters.
    #[must_use]
    pub fn new(fault: Fault, detail: impl AsRef<str>) -> Self {
        let printable = detail.as_ref().chars().filter(|c| !c.is_control());
        Self { fault, detail: printable.take(DETAIL_CHARS_MAX).collect() }
    }
}
