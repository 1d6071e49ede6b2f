//! AWS's errors for the faults of stores. No text here quotes a store or names a path or an address,
//! because callers read it.

use keyward_key_store::{Fault, StoreError};
use keyward_model::{
    ConnectionErrorCode, CustomKeyStoreId, CustomKeyStoreType, ErrorCode, KmsError, Reason,
};

use CustomKeyStoreType::{CloudHsm, External};

/// Why a call got no result from a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The store was disconnected while the call was in progress.
    Disconnected,
    /// This node has not finished connecting.
    Connecting,
    /// Too many calls wait for the store.
    Full,
    /// The store has failed its last health check, so the call was not sent.
    Down(Fault),
    /// The store has failed this call.
    Call(Fault),
}

impl Failure {
    /// Returns the outcome in metrics.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Disconnected | Self::Connecting | Self::Down(_) => "down",
            Self::Full | Self::Call(Fault::Busy) => "throttled",
            Self::Call(Fault::Timeout) => "timeout",
            Self::Call(Fault::InvalidResponse) => "invalid_response",
            Self::Call(fault) if concerns_one_call(fault) => "rejected",
            Self::Call(_) => "error",
        }
    }

    fn text(self, store_type: CustomKeyStoreType) -> &'static str {
        match self {
            Self::Disconnected => "it was disconnected",
            Self::Connecting => "this node is still connecting to it: try again",
            Self::Full => "too many calls wait for it: try again later",
            Self::Down(fault) | Self::Call(fault) => explain(store_type, fault),
        }
    }

    /// Returns the error of a call that uses a key, or the store's random generator.
    pub(crate) fn of_use(
        self,
        store: CustomKeyStoreId,
        store_type: CustomKeyStoreType,
    ) -> KmsError {
        let code = match (self, store_type) {
            (Self::Call(Fault::InvalidCiphertext), CloudHsm) => {
                return KmsError::invalid_ciphertext();
            }
            (Self::Full, _) | (Self::Call(Fault::Busy), CloudHsm) => ErrorCode::ThrottlingException,
            (Self::Connecting, _) => ErrorCode::KeyUnavailableException,
            (_, External)
            | (Self::Disconnected | Self::Call(Fault::KeyNotFound | Fault::KeyUnusable), _) => {
                ErrorCode::KMSInvalidStateException
            }
            (Self::Call(Fault::Unsupported), _) => ErrorCode::UnsupportedOperationException,
            (Self::Call(Fault::Timeout), _) => ErrorCode::DependencyTimeoutException,
            _ => ErrorCode::KeyUnavailableException,
        };
        let why = self.text(store_type);
        KmsError::new(code, format!("The call to custom key store {store} failed: {why}."))
            .about(Reason::StoreTrouble, store)
    }

    /// Returns the error of CreateKey.
    pub(crate) fn of_creation(
        self,
        store: CustomKeyStoreId,
        store_type: CustomKeyStoreType,
    ) -> KmsError {
        let code = match (self, store_type) {
            (Self::Full, _) => ErrorCode::ThrottlingException,
            (Self::Call(Fault::KeyNotFound), External) => ErrorCode::XksKeyNotFoundException,
            (Self::Call(Fault::KeyUnusable), External) => {
                ErrorCode::XksKeyInvalidConfigurationException
            }
            (Self::Call(Fault::AccessDenied), External) => ErrorCode::KMSInvalidStateException,
            (Self::Call(Fault::Unsupported), CloudHsm) => ErrorCode::UnsupportedOperationException,
            (Self::Connecting, _) | (Self::Call(Fault::Timeout), CloudHsm) => {
                ErrorCode::DependencyTimeoutException
            }
            _ => ErrorCode::CustomKeyStoreInvalidStateException,
        };
        let why = self.text(store_type);
        KmsError::new(code, format!("No key was created in custom key store {store}: {why}."))
            .about(Reason::StoreTrouble, store)
    }
}

/// Returns whether a fault says nothing about the health of the store.
pub(super) fn concerns_one_call(fault: Fault) -> bool {
    use Fault as F;
    matches!(
        fault,
        F::AccessDenied
            | F::KeyNotFound
            | F::KeyUnusable
            | F::Unsupported
            | F::InvalidCiphertext
            | F::Busy
    )
}

/// Returns the cause and the fix, as a clause.
pub(super) fn explain(store_type: CustomKeyStoreType, fault: Fault) -> &'static str {
    match (store_type, fault) {
        (CloudHsm, Fault::NotAllowed) => {
            "a node may not load the HSM's module: an operator must add it to \
             key_stores.allowed_modules"
        }
        (CloudHsm, Fault::Configuration) => {
            "the HSM's module does not load, or its label is not unique: ask an operator"
        }
        (CloudHsm, Fault::Unreachable | Fault::Tls) => "the HSM is not present or not reachable",
        (CloudHsm, Fault::Timeout) => "the HSM did not respond in time",
        (CloudHsm, Fault::Busy) => "the HSM has too many calls: try again later",
        (CloudHsm, Fault::Credentials) => {
            "the HSM has rejected the KeyStorePassword, and no node will try it again: disconnect \
             the store, update the password, and connect it"
        }
        (CloudHsm, Fault::LockedOut) => {
            "the HSM has locked its user out: unlock the user, disconnect the store, update the \
             password, and connect it"
        }
        (CloudHsm, Fault::NoUser) => "the HSM has no user: set its user PIN",
        (CloudHsm, Fault::LoggedIn) => {
            "a root or another store is logged in to the HSM: give the store a token of its own"
        }
        (CloudHsm, Fault::LoggedOut) => "the HSM has ended the login: try again",
        (CloudHsm, Fault::AccessDenied | Fault::KeyUnusable) => {
            "the HSM does not allow this use of the key"
        }
        (CloudHsm, Fault::KeyNotFound) => {
            "the key is missing from the HSM: restore it from a backup of the HSM"
        }
        (CloudHsm, Fault::Unsupported) => "the HSM lacks this key spec or algorithm",
        (CloudHsm, Fault::InvalidResponse | Fault::InvalidCiphertext) => {
            "the HSM has returned a wrong result"
        }
        (CloudHsm, Fault::Internal) => "the HSM has failed: an operator finds the cause in the log",
        (External, Fault::NotAllowed) => {
            "nodes may not call the proxy's address: an operator must add it to \
             key_stores.allowed_addresses"
        }
        (External, Fault::Configuration) => {
            "the proxy does not serve this endpoint and URI path: correct them"
        }
        (External, Fault::Unreachable) => "the proxy or its key manager is not reachable",
        (External, Fault::Timeout) => {
            "the proxy did not respond in time: if it needs longer, an operator must raise \
             key_stores.proxy_timeout_ms"
        }
        (External, Fault::Busy) => "the proxy has throttled the request: try again later",
        (External, Fault::Tls) => {
            "the TLS handshake failed: the proxy needs a certificate for its name from an \
             authority that the nodes trust, which an operator sets in key_stores.ca_file"
        }
        (
            External,
            Fault::Credentials
            | Fault::LockedOut
            | Fault::NoUser
            | Fault::LoggedIn
            | Fault::LoggedOut,
        ) => "the proxy has rejected the authentication credential: update it",
        (External, Fault::AccessDenied) => "the proxy has denied access: check its rules",
        (External, Fault::KeyNotFound) => {
            "the proxy cannot find the external key: check its id, or restore it"
        }
        (External, Fault::KeyUnusable) => {
            "the external key must be an enabled AES_256 key that encrypts and decrypts"
        }
        (External, Fault::Unsupported) => "the proxy does not support the request",
        (External, Fault::InvalidCiphertext) => {
            "the proxy has rejected the ciphertext: it was altered, or the external key was replaced"
        }
        (External, Fault::InvalidResponse) => {
            "the proxy's response is malformed, too large or wrong: an operator finds which in the \
             node's log"
        }
        (External, Fault::Internal) => "the proxy has reported an internal error",
    }
}

/// Returns the ConnectionErrorCode of a store that has failed to connect.
pub(super) fn connection_code(store_type: CustomKeyStoreType, fault: Fault) -> ConnectionErrorCode {
    use ConnectionErrorCode as C;
    match (store_type, fault) {
        (_, Fault::Credentials) => C::InvalidCredentials,
        (CloudHsm, Fault::NotAllowed | Fault::Configuration) => C::ClusterNotFound,
        (CloudHsm, Fault::Unreachable) => C::InsufficientCloudhsmHsms,
        (CloudHsm, Fault::Timeout | Fault::Tls) => C::NetworkErrors,
        (CloudHsm, Fault::LockedOut) => C::UserLockedOut,
        (CloudHsm, Fault::NoUser) => C::UserNotFound,
        (CloudHsm, Fault::LoggedIn) => C::UserLoggedIn,
        (CloudHsm, _) => C::InternalError,
        (External, Fault::NotAllowed | Fault::Unreachable | Fault::Busy) => C::XksProxyNotReachable,
        (External, Fault::Timeout) => C::XksProxyTimedOut,
        (External, Fault::Tls) => C::XksProxyInvalidTlsConfiguration,
        (External, Fault::AccessDenied) => C::XksProxyAccessDenied,
        (External, Fault::Configuration) => C::XksProxyInvalidConfiguration,
        (External, _) => C::XksProxyInvalidResponse,
    }
}

/// Explains a ConnectionErrorCode, on a node that has not seen its cause.
pub(super) fn explain_code(
    store_type: CustomKeyStoreType,
    code: ConnectionErrorCode,
) -> &'static str {
    use ConnectionErrorCode as C;
    let fault = match code {
        C::ClusterNotFound => {
            return "the HSM is not registered for this account, or the nodes may not or cannot \
                    load its module: ask an operator to check the registration and \
                    key_stores.allowed_modules";
        }
        C::XksProxyNotReachable => {
            return "the proxy or its key manager is not reachable, or its address is not in \
                    key_stores.allowed_addresses";
        }
        C::InvalidCredentials => Fault::Credentials,
        C::InsufficientCloudhsmHsms => Fault::Unreachable,
        C::NetworkErrors | C::XksProxyTimedOut => Fault::Timeout,
        C::InternalError => Fault::Internal,
        C::UserLockedOut => Fault::LockedOut,
        C::UserNotFound => Fault::NoUser,
        C::UserLoggedIn => Fault::LoggedIn,
        C::XksProxyAccessDenied => Fault::AccessDenied,
        C::XksProxyInvalidResponse => Fault::InvalidResponse,
        C::XksProxyInvalidConfiguration => Fault::Configuration,
        C::XksProxyInvalidTlsConfiguration => Fault::Tls,
    };
    explain(store_type, fault)
}

/// Returns the cause of a failure, with the setting that may remove it. Only for operators.
pub(super) fn operator_detail(store_type: CustomKeyStoreType, error: &StoreError) -> String {
    match (store_type, error.fault) {
        (External, Fault::Tls) => format!("{error} (see key_stores.ca_file)"),
        (External, Fault::Timeout) => format!("{error} (see key_stores.proxy_timeout_ms)"),
        _ => error.detail.clone(),
    }
}

/// Explains a ConnectionErrorCode to an operator, on a node that has not seen its cause.
pub(super) fn operator_detail_of_code(
    store_type: CustomKeyStoreType,
    code: ConnectionErrorCode,
) -> String {
    let cause = match code {
        ConnectionErrorCode::ClusterNotFound => {
            "check that key_stores.allowed_modules has the module on each node, that it loads, and \
             that the label is unique"
        }
        ConnectionErrorCode::InternalError => "the store has failed",
        code => explain_code(store_type, code),
    };
    format!(
        "{cause}. The exact cause is in the log of the node that tried to connect. To see it here, \
         have the store's owner disconnect and connect it, and call the leader"
    )
}

/// Returns the error of CreateCustomKeyStore or UpdateCustomKeyStore.
pub(super) fn of_proxy_check(fault: Fault) -> KmsError {
    let code = match fault {
        Fault::NotAllowed | Fault::Unreachable | Fault::Timeout | Fault::Busy | Fault::Tls => {
            ErrorCode::XksProxyUriUnreachableException
        }
        Fault::Credentials => ErrorCode::XksProxyIncorrectAuthenticationCredentialException,
        Fault::Configuration | Fault::AccessDenied => {
            ErrorCode::XksProxyInvalidConfigurationException
        }
        _ => ErrorCode::XksProxyInvalidResponseException,
    };
    KmsError::new(code, format!("The proxy's health check failed: {}.", explain(External, fault)))
}
