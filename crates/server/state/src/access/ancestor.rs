//! The credentials from which a session derives.

use std::collections::BTreeMap;

use keyward_model::Timestamp;
use serde::{Deserialize, Serialize};

use super::PrincipalRef;
use crate::multi_region::HistoryId;
use crate::rows::{DisableCount, Fingerprint};
use crate::state::State;

/// A principal, and the credential with which it asked for a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestor {
    /// The principal.
    pub principal: PrincipalRef,
    /// Its credential.
    pub credential: Credential,
    /// The value of [`State::disablings_of`] at that time. A higher one ends the session.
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

fn total(counts: &BTreeMap<HistoryId, DisableCount>) -> u64 {
    counts.values().map(|count| count.total).fold(0, u64::saturating_add)
}

impl State {
    /// Returns how often a principal and its credential were ever disabled. `None` if one of them
    /// is deleted, disabled or revoked now. Allocates nothing.
    #[must_use]
    pub fn disablings_of(&self, of: &PrincipalRef, credential: &Credential) -> Option<u64> {
        let principal = self
            .principal_of(&of.home, &of.arn)
            .filter(|one| one.created == of.created && !one.is_disabled())?;
        let of_credential = match credential {
            Credential::AccessKey(id) => {
                let key = self.access_key(id).filter(|key| key.active)?;
                key.replication
                    .as_ref()
                    .map_or(key.local_disablings, |of| total(&of.disable_counts))
            }
            Credential::Certificate(family) => {
                let mut records = principal.certificates.iter();
                records.find(|(serial, one)| !one.revoked && one.family_or(serial) == family)?;
                0
            }
            Credential::Outside(fingerprint) => {
                let authority =
                    self.authority(fingerprint, &of.home).filter(|one| self.trusts(one));
                total(&authority?.removal_counts)
            }
        };
        Some(total(&principal.disable_counts).saturating_add(of_credential))
    }
}
