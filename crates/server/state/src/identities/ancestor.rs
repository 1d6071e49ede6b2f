//! The credentials from which a session derives.

use keyward_model::Timestamp;
use serde::{Deserialize, Serialize};

use super::session::PrincipalRef;
use crate::ids::Fingerprint;

/// A principal, and the credential with which it asked for a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestor {
    /// The principal.
    pub principal: PrincipalRef,
    /// The credential with which this ancestor has called.
    pub credential: Credential,
    /// The value of [`crate::CertificatesPart::disablings_of`] at that time. A higher one ends the session.
    pub disablings: u64,
    /// The latest end of anything that derives from the credential, in Region time.
    pub ends: Timestamp,
}

/// What a caller has proved its identity with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Credential {
    /// The access key or the session with this id.
    AccessKey(String),
    /// A certificate of the family whose first certificate has this serial number.
    Certificate(Vec<u8>),
    /// A certificate of this outside authority.
    Outside(Fingerprint),
}
