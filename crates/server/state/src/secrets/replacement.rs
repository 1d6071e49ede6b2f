//! The replacement of the secrets that a stolen disk or an old snapshot opens: its progress, and
//! what it leaves to people (`docs/operate/emergencies.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::lineage::HistoryId;
use keyward_model::{DomainKeyId, NodeId, Region, Timestamp};
use keyward_sealed::{SealedDomainKey, SealedToken};
use serde::{Deserialize, Serialize};

use crate::cluster::rows::DomainKey;
use crate::identities::rows::AccessKey;
use crate::keys::replica_deletion::DeletionSecret;
use crate::keys::rows::Key;
use crate::links::rows::RegionKey;
use crate::secrets::SecretsPart;
use crate::stores::rows::KeyStore;
use crate::tables::meta_row;

/// The last replacement of the Region's secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretReplacement {
    /// A Region numbers its replacements from 1.
    #[serde(with = "crate::codec::Requires::<10>")]
    pub number: u64,
    /// The history in which it began.
    pub history: HistoryId,
    /// When an operator began the replacement.
    pub began: Timestamp,
    /// The public parts of the recovery keys that this and earlier replacements have removed.
    pub exposed_recovery_keys: Vec<Vec<u8>>,
    /// The first domain key that was generated since it began.
    pub domain_key: Option<DomainKeyId>,
    /// When the [`NewSecrets`] took effect.
    pub replaced: Option<Timestamp>,
    /// The serial numbers of the nodes' certificates at that time.
    pub node_certificates: BTreeMap<NodeId, Vec<u8>>,
    /// Whether all earlier sessions have ended.
    pub has_ended_sessions: bool,
    /// The ids of the linked Regions which have answered that they have the new peer bundle.
    pub regions_with_bundle: BTreeSet<[u8; 16]>,
    /// The recovery key for which a snapshot was saved since.
    pub snapshot_for: Option<Vec<u8>>,
    /// When no step was left.
    pub completed: Option<Timestamp>,
}

meta_row! {
    SecretReplacementRow: "secret_replacement" in secrets::SecretsPart, since HISTORIES, backup AtOnce;
    fn put_secret_replacement(SecretReplacement) =
        |part, row| part.replacement = Some(Arc::new(row))
}

/// What replaces the exposed secrets. They take effect together, so that the new authority never
/// attests the exposed transfer key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSecrets {
    /// The certificate of the authority that is replaced, DER.
    pub former_ca_certificate: Vec<u8>,
    /// The certificate of the new authority, DER.
    pub ca_certificate: Vec<u8>,
    /// The sealed private key of the new certificate authority.
    pub ca_private_key: SealedToken,
    /// The transfer key.
    pub region_key: RegionKey,
    /// The secret that proves deletions.
    pub deletion_secret: DeletionSecret,
}

/// A change that ends the power of exposed secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretsCommand {
    /// Begins the replacement with this number, unless it has begun. Removes the recovery key.
    Begin {
        /// One more than the number of the last replacement.
        number: u64,
    },
    /// Continues the replacement with this number, if it is still the open one.
    Continue {
        /// The number of the replacement.
        number: u64,
        /// What has happened.
        progress: ReplacementProgress,
    },
    /// Trusts the authority that a linked Region has announced, unless an operator has added
    /// another one meanwhile. The announcement may then be that of a thief.
    ReplacePeerAuthority {
        /// The linked Region.
        region: Region,
        /// The authority that has authenticated the announcement, DER.
        former: Vec<u8>,
        /// The announced authority, DER.
        certificate: Vec<u8>,
    },
}

/// A step that advances a replacement of secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplacementProgress {
    /// Adds the new domain key.
    AddDomainKey(SealedDomainKey),
    /// Replaces the secrets, and ends the invitations.
    Replace(Box<NewSecrets>),
    /// Ends some of the earlier sessions.
    EndSessions,
    /// The Region with this id has the new peer bundle.
    RegionHasBundle([u8; 16]),
    /// A snapshot was saved for the recovery key with this public part.
    SnapshotSaved(Vec<u8>),
    /// Completes the replacement, if no step is left.
    Complete,
}

/// A step that a replacement still needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplacementStep {
    /// The new domain key is not active. It may wait for a node to fetch it.
    DomainKey(Option<NodeId>),
    /// The [`NewSecrets`] have not taken effect.
    Secrets,
    /// This node has not renewed its certificate.
    NodeCertificate(NodeId),
    /// Earlier sessions are left.
    Sessions,
    /// This Region does not have the new peer bundle.
    PeerBundle(Region),
    /// The Region has no recovery key.
    RecoveryKey,
    /// No snapshot was saved for the recovery key.
    Snapshot,
}

impl SecretReplacement {
    /// Returns the replacement's domain key. A restore or a removal can drop one that is not active.
    #[must_use]
    pub fn new_domain_key<'a>(&self, state: &'a SecretsPart) -> Option<&'a Arc<DomainKey>> {
        state.domain_keys.get(&self.domain_key?)
    }

    /// Returns whether a domain key is the replacement's, or a later one.
    fn is_new(&self, state: &SecretsPart, id: DomainKeyId) -> bool {
        let pair = self.new_domain_key(state).zip(state.domain_keys.get(&id));
        pair.is_some_and(|(first, key)| first.sealed.id == id || key.created > first.created)
    }

    /// Returns whether a secret is sealed under a domain key that was not exposed.
    pub(crate) fn protects(&self, state: &SecretsPart, secret: &SealedToken) -> bool {
        secret.domain_key_id().is_some_and(|id| self.is_new(state, id))
    }

    /// Returns whether a node has yet to replace its TLS key, which the exposed root opens.
    #[must_use]
    pub fn awaits_key_of(&self, state: &SecretsPart, node: NodeId) -> bool {
        state.version() >= keyward_model::RegionVersion::SEALED_NODE_KEYS
            && self.node_certificates.contains_key(&node)
            && state.replaced_keys(node).all(|it| it.secrets != Some(self.number))
    }

    /// Returns the steps that are left, in their order.
    #[must_use]
    pub fn open_steps(&self, state: &SecretsPart) -> Vec<ReplacementStep> {
        let mut steps = Vec::new();
        if self.completed.is_some() {
            return steps;
        }
        if self.replaced.is_none() {
            if !state.region.as_ref().is_some_and(|it| self.is_new(state, it.active_domain_key)) {
                let key = self.new_domain_key(state);
                let node = key.and_then(|key| state.node_without(&key.sealed));
                steps.push(ReplacementStep::DomainKey(node));
            }
            steps.push(ReplacementStep::Secrets);
        }
        if !self.has_ended_sessions {
            steps.push(ReplacementStep::Sessions);
        }
        for (node, serial) in &self.node_certificates {
            let is_same = state.node_certificates.get(node).is_some_and(|it| it.serial == *serial);
            if (is_same || self.awaits_key_of(state, *node))
                && state.roots_of(*node).next().is_some()
            {
                steps.push(ReplacementStep::NodeCertificate(*node));
            }
        }
        let waiting =
            state.peer_regions().filter(|peer| !self.regions_with_bundle.contains(&peer.region_id));
        steps.extend(waiting.map(|peer| ReplacementStep::PeerBundle(peer.region.clone())));
        // `Replace` removes the recovery key, so a later one pins the new authority.
        match state.recovery_key.as_ref().filter(|_| self.replaced.is_some()) {
            None => steps.extend([ReplacementStep::RecoveryKey, ReplacementStep::Snapshot]),
            Some(key) if self.snapshot_for.as_ref() != Some(&key.public_key) => {
                steps.push(ReplacementStep::Snapshot);
            }
            Some(_) => {}
        }
        steps
    }

    fn is_exposed(&self, created: Timestamp) -> bool {
        self.replaced.is_none_or(|replaced| created <= replaced)
    }

    /// Returns this Region's sessions whose tokens may be exposed: a receipt has them for a while.
    /// Of other Regions' sessions, the state has only the hash of the token.
    pub(crate) fn exposed_sessions<'a>(
        &'a self,
        state: &'a SecretsPart,
    ) -> impl Iterator<Item = &'a Arc<AccessKey>> {
        let sessions = state.sessions().expiries.keys().filter_map(|(_, id)| state.access_key(id));
        sessions.filter(move |key| {
            state.foreign_replication(key).is_none()
                && !key.is_expired(state.date())
                && !self.protects(state, &key.secret)
        })
    }

    /// Returns the exposed access keys, including those of linked Regions.
    pub fn exposed_access_keys<'a>(
        &'a self,
        state: &'a SecretsPart,
    ) -> impl Iterator<Item = &'a Arc<AccessKey>> {
        // The ids of sessions sort after the others.
        let lasting = state.access_keys().values().take_while(|key| key.session.is_none());
        lasting
            .filter(move |key| self.is_exposed(key.created) && state.access_key(&key.id).is_some())
    }

    /// Returns the custom key stores that still have the exposed credential.
    pub fn exposed_key_stores<'a>(
        &'a self,
        state: &'a SecretsPart,
    ) -> impl Iterator<Item = &'a Arc<KeyStore>> {
        state.key_stores().filter(move |store| !self.protects(state, &store.credential))
    }

    /// Returns the keys whose current material is exposed. That of a key in a custom key store is
    /// useless without the store.
    pub fn exposed_keys<'a>(
        &'a self,
        state: &'a SecretsPart,
    ) -> impl Iterator<Item = &'a Arc<Key>> {
        state.by_id().values().filter(move |key| {
            key.store.is_none()
                && !key.materials.is_empty()
                && self.is_exposed(key.current_material().introduced)
        })
    }
}

impl SecretsPart {
    /// Returns the replacement of secrets that is not complete.
    #[must_use]
    pub fn open_replacement(&self) -> Option<&Arc<SecretReplacement>> {
        self.replacement.as_ref().filter(|row| row.completed.is_none())
    }

    /// Returns whether a secret is sealed under a domain key that an operator has declared exposed.
    #[must_use]
    pub fn is_exposed(&self, secret: &SealedToken) -> bool {
        let is_known = secret.domain_key_id().is_some_and(|id| self.domain_keys.contains_key(&id));
        is_known && self.replacement.as_ref().is_some_and(|row| !row.protects(self, secret))
    }

    /// Returns whether a replacement has removed the recovery key with this public part.
    #[must_use]
    pub fn is_exposed_recovery_key(&self, public_key: &[u8]) -> bool {
        let mut exposed = self.replacement.iter().flat_map(|row| &row.exposed_recovery_keys);
        exposed.any(|known| known == public_key)
    }
}
