//! The public part of the Region's recovery key (`docs/decisions/0026-recovery-keys.md`).

use keyward_model::Timestamp;
use keyward_sealed::SealedToken;
use serde::{Deserialize, Serialize};

use crate::rows::DomainKey;
use crate::state::State;

/// The key to which every snapshot is sealed, besides the roots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryKey {
    /// An uncompressed P-256 point.
    #[serde(with = "crate::codec::Requires::<7>")]
    pub public_key: Vec<u8>,
    /// When the key was set.
    pub set: Timestamp,
    /// The certificate of the Region's authority at that time, DER. The private part pins it.
    pub authority: Vec<u8>,
    /// The private key of that authority, sealed. It endorses the authority of each later snapshot,
    /// however often the Region has replaced its authority since.
    pub authority_key: SealedToken,
}

impl DomainKey {
    /// Returns whether this key waits to replace the `active` one. Nothing is sealed under such a
    /// key, and some nodes may lack it.
    #[must_use]
    pub fn is_pending(&self, active: &Self) -> bool {
        self.created > active.created
    }
}

impl State {
    /// Returns whether a domain key waits to become the active one ([`DomainKey::is_pending`]).
    #[must_use]
    pub fn is_pending_domain_key(&self, key: &DomainKey) -> bool {
        let active =
            self.region.as_ref().and_then(|it| self.domain_keys.get(&it.active_domain_key));
        active.is_some_and(|active| key.is_pending(active))
    }
}
