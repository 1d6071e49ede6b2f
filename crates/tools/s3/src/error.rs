//! Errors of the store, and S3 errors that `s3s` does not define.

use std::io;

use http::StatusCode;
use s3s::{S3Error, S3ErrorCode, s3_error};

/// Why the store failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("the disk of the data directory is full: delete objects or add space")]
    Full,
    #[error("{0}")]
    Io(io::Error),
    #[error("stored data is damaged: {0}; restore the whole data directory from a backup")]
    Damaged(String),
    /// The request is at fault, not the store.
    #[error(transparent)]
    Rejected(#[from] S3Error),
}

pub type StoreResult<T = ()> = Result<T, StoreError>;

impl From<io::Error> for StoreError {
    fn from(error: io::Error) -> Self {
        use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
        match error.kind() {
            StorageFull | QuotaExceeded | FileTooLarge => Self::Full,
            _ => Self::Io(error),
        }
    }
}

/// Logs the details, which clients do not get.
impl From<StoreError> for S3Error {
    fn from(error: StoreError) -> Self {
        let public = match error {
            StoreError::Rejected(error) => return error,
            StoreError::Full => custom(
                StatusCode::INSUFFICIENT_STORAGE,
                "InsufficientStorage",
                "The server's disk is full. Delete objects, or ask the operator for more space.",
            ),
            StoreError::Io(_) => {
                s3_error!(InternalError, "The server's disk failed. See the server's log.")
            }
            StoreError::Damaged(_) => s3_error!(
                InternalError,
                "The stored data is damaged. Restore it from a backup. The server's log has details."
            ),
        };
        tracing::error!("{error}");
        public
    }
}

/// Returns an error with any code.
pub fn custom(status: StatusCode, code: &str, message: impl Into<String>) -> S3Error {
    let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), message.into());
    error.set_status_code(status);
    error
}

pub fn not_implemented(feature: impl std::fmt::Display) -> S3Error {
    s3_error!(NotImplemented, "This server does not support {feature}.")
}

pub fn no_such_bucket() -> S3Error {
    s3_error!(NoSuchBucket, "The specified bucket does not exist.")
}

pub fn no_such_key() -> S3Error {
    s3_error!(NoSuchKey, "The specified key does not exist.")
}

pub fn no_such_upload() -> S3Error {
    s3_error!(NoSuchUpload, "The upload does not exist. It may have been aborted or completed.")
}

/// Formats an error and all of its causes.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
