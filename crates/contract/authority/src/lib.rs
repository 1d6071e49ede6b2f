//! The Region's built-in certificate authority. Its private key is sealed and part of the
//! replicated state. A node opens it for one signature at a time. Callers send a signing request,
//! so their private keys never reach a server.
//!
//! **Invariant:** no I/O and no stored state. Which certificates are registered or revoked is
//! decided in `crates/server/service`.
//!
//! # Files
//! * `authority.rs` issues certificates, for the keys of signing requests (`request.rs`).
//! * `public_key.rs` issues certificates for keys without a signing request.
//! * `identity.rs` reads what a certificate identifies.
//! * `succession.rs` connects the current authority with those that it has replaced.

mod authority;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod identity;
mod kmip;
mod public_key;
mod request;
mod succession;

pub use authority::{
    AttestedRegion, Authority, AuthorityError, CERTIFICATE_BACKDATED_MS, IssuedCertificate,
    NODE_CERTIFICATE_MS, has_bound_serial, validity_days, verify_attestation,
};
pub use identity::{Issuer, NODE_URN, REGION_URN, SNAPSHOT_URN, Subject, fingerprint, subject_of};
pub use kmip::KmipHolder;
pub use public_key::{Registered, is_serial_of, is_usable_key};
pub use request::{
    RequestError, requested_key, requested_key_sha256, signing_request, signing_request_for,
};
pub use succession::{is_authority_of, succession_chain};
