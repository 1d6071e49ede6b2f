//! The kinds of root that a node can have. The options of each kind are one type, which is a section of the
//! configuration and the options of `keyward root add`, and which opens the root.
//!
//! # Files
//! * `spec.rs` lists the kinds, and has those that need only files.
//! * `pkcs11.rs`, `tpm.rs` and `aws_kms.rs` have the others. `blocking.rs` keeps them off the async threads.

#![allow(missing_docs, reason = "the help texts document the options")]

mod aws_kms;
mod blocking;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod pkcs11;
mod spec;
mod tpm;

pub use aws_kms::{AwsKmsOptions, Needs};
pub use pkcs11::Pkcs11Options;
pub use spec::{
    FileOptions, OpenedRoot, PassphraseOptions, PeersOptions, RootSpec, ShamirOptions, ShamirParts,
};
pub use tpm::TpmOptions;
