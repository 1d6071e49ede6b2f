//! The public part of the Region's recovery key (`docs/decisions/0026-recovery-keys.md`).

use std::sync::Arc;

use keyward_model::{ErrorCode, KmsError, Timestamp};
use keyward_sealed::SealedToken;
use serde::{Deserialize, Serialize};

use super::rows::DomainKey;
use crate::cluster::ClusterPart;
use crate::outcome::{DONE, Outcome};
use crate::tables::meta_row;
use crate::tx::Tx;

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

meta_row! {
    RecoveryKeyRow: "recovery_key" in cluster::ClusterPart, since RECOVERY_KEYS, backup AtOnce;
    fn put_recovery_key(RecoveryKey) = |part, row| part.rows.recovery_key = Some(Arc::new(row))
}

impl DomainKey {
    /// Returns whether this key waits to replace the `active` one. Nothing is sealed under such a
    /// key, and some nodes may lack it.
    #[must_use]
    pub fn is_pending(&self, active: &Self) -> bool {
        self.created > active.created
    }
}

impl ClusterPart {
    /// Returns whether a domain key waits to become the active one ([`DomainKey::is_pending`]).
    #[must_use]
    pub fn is_pending_domain_key(&self, key: &DomainKey) -> bool {
        let active =
            self.region.as_ref().and_then(|it| self.domain_keys.get(&it.active_domain_key));
        active.is_some_and(|active| key.is_pending(active))
    }
}

impl Tx<'_, ClusterPart> {
    pub(crate) fn set_recovery_key(&mut self, public_key: &[u8], authority: &[u8]) -> Outcome {
        let Some(facts) = self.state.region.clone() else { return DONE };
        let known = self.state.recovery_key.as_ref();
        if known.is_some_and(|it| it.public_key == public_key && it.authority == authority) {
            return DONE;
        }
        if facts.ca_certificate != authority {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                "the Region has just replaced its authority: create the recovery key again",
            ));
        }
        self.put_recovery_key(RecoveryKey {
            public_key: public_key.to_vec(),
            set: self.now,
            authority: facts.ca_certificate.clone(),
            authority_key: facts.ca_private_key.clone(),
        });
        DONE
    }

    pub(crate) fn remove_recovery_key(&mut self, public_key: &[u8]) -> Outcome {
        if self.state.rows.recovery_key.take_if(|known| known.public_key == public_key).is_some() {
            self.batch.delete::<RecoveryKeyRow>(&());
        }
        DONE
    }
}
