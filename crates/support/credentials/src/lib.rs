//! The AWS credentials with which Keyward signs for another service: a backup store, a root's KMS, or
//! the AWS port of a Region (`docs/reference/aws-credentials.md`).
//!
//! **Invariants:** no metadata service is asked, and no message quotes a value of a file, of a
//! variable or of a program. `tests/clients/test_aws_credentials.py` compares the choice with botocore's.
//!
//! # Files
//! * `profiles.rs` reads AWS's two files, and `plan.rs` decides where the keys come from.
//! * `sts.rs` gets a session, `process.rs` runs a program, and `provider.rs` keeps and renews the result.
//! * `endpoint.rs` sends a request to a service of AWS's kind.

mod endpoint;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod keys;
mod plan;
mod process;
mod profiles;
mod provider;
mod sts;

use keyward_input::InputError;

pub use self::endpoint::{Endpoint, shown};
pub use self::keys::Keys;
pub use self::plan::{Origin, profile_region};
pub use self::provider::Provider;
pub use self::sts::Service;

/// Why there are no credentials.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// A file is missing or unreadable.
    #[error(transparent)]
    File(#[from] InputError),
    /// The settings name no credentials, or contradict each other.
    #[error("{0}")]
    Settings(String),
    /// STS or a program has refused.
    #[error("{0}")]
    Refused(String),
    /// STS or a program may respond later.
    #[error("{0}")]
    Unavailable(String),
}
