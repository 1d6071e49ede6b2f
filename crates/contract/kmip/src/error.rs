//! Why an operation fails.

use std::fmt;

use keyward_model::{ErrorCode, KmsError, Reason};

/// The standard's reasons for a failure (KMIP 1.4, section 9.1.3.2.29).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are the standard's names")]
pub enum ResultReason {
    ItemNotFound = 0x01,
    ResponseTooLarge = 0x02,
    AuthenticationNotSuccessful = 0x03,
    InvalidMessage = 0x04,
    OperationNotSupported = 0x05,
    InvalidField = 0x07,
    FeatureNotSupported = 0x08,
    CryptographicFailure = 0x0a,
    IllegalOperation = 0x0b,
    PermissionDenied = 0x0c,
    KeyFormatTypeNotSupported = 0x10,
    KeyCompressionTypeNotSupported = 0x11,
    Sensitive = 0x16,
    NotExtractable = 0x17,
    GeneralFailure = 0x100,
}

/// A failed operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KmipError {
    /// The machine-readable reason.
    pub reason: ResultReason,
    /// A human-readable description of the cause and the fix.
    pub message: String,
    /// The code, if a call of the key service has failed. Such a call has its audit record already.
    pub code: Option<ErrorCode>,
}

impl ResultReason {
    /// Returns an error with this reason.
    pub fn because(self, message: impl Into<String>) -> KmipError {
        KmipError { reason: self, message: message.into(), code: None }
    }
}

impl From<KmsError> for KmipError {
    fn from(error: KmsError) -> Self {
        let reason = match (error.code, error.reason()) {
            (_, Reason::Sensitive) => ResultReason::Sensitive,
            (_, Reason::NotExtractable) => ResultReason::NotExtractable,
            (_, Reason::NameTaken) => ResultReason::InvalidField,
            (ErrorCode::NotFoundException, _) => ResultReason::ItemNotFound,
            (ErrorCode::UnrecognizedClientException, _) => {
                ResultReason::AuthenticationNotSuccessful
            }
            (ErrorCode::ValidationException, _) => ResultReason::InvalidField,
            (ErrorCode::InvalidCiphertextException, _) => ResultReason::CryptographicFailure,
            (ErrorCode::UnsupportedOperationException, _) => ResultReason::FeatureNotSupported,
            (
                ErrorCode::AccessDeniedException
                | ErrorCode::DisabledException
                | ErrorCode::KMSInvalidStateException
                | ErrorCode::InvalidKeyUsageException,
                _,
            ) => ResultReason::PermissionDenied,
            _ => ResultReason::GeneralFailure,
        };
        Self { reason, message: error.to_string(), code: Some(error.code) }
    }
}

impl fmt::Display for KmipError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for KmipError {}
