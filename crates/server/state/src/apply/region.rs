//! Initializing a Region, invitations, roots and domain keys.

use std::collections::BTreeMap;

use keyward_model::{DomainKeyId, ErrorCode, KmsError, NodeId, PrincipalArn, Timestamp};
use keyward_sealed::{RootCopy, RootId, SealedDomainKey};

use super::{DONE, Tx};
use crate::command::{Initialization, Outcome, Reply};
use crate::rows::{
    DiskCounter, DomainKey, Invitation, InvitationId, PrincipalKinds, Purpose, RegionFacts, Root,
};

/// The most roots of one node.
const ROOTS_PER_NODE_MAX: usize = keyward_sealed::ROOTS_MAX;
/// The most invitations, including used and expired ones.
const INVITATIONS_MAX: usize = 1000;
/// How long an expired invitation is kept, so that a late node learns why it is rejected.
const INVITATION_KEPT_MS: i64 = 7 * Timestamp::DAY_MS;

/// The most by which one command advances the clock: ten years, longer than any period that is
/// rehearsed.
const CLOCK_ADVANCE_MAX_MS: i64 = 3650 * Timestamp::DAY_MS;

impl Tx<'_> {
    pub(super) fn initialize_region(&mut self, initialization: &Initialization) -> Outcome {
        if let Some(facts) = &self.state.region {
            return Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                format!("this Region was already initialized, as {}", facts.region),
            ));
        }
        self.put_root(Root { id: initialization.root.clone(), node: initialization.node });
        self.put_domain_key(DomainKey {
            sealed: initialization.domain_key.clone(),
            created: self.now,
        });
        self.put_region(RegionFacts {
            region: initialization.region.clone(),
            region_id: initialization.region_id,
            initialized: self.now,
            timers: initialization.timers,
            purpose: initialization.purpose,
            ca_certificate: initialization.ca_certificate.clone(),
            ca_private_key: initialization.ca_private_key.clone(),
            active_domain_key: initialization.domain_key.id,
            version: initialization.version,
            has_retired: false,
        });
        if let Some(public_key) = &initialization.recovery_key {
            self.set_recovery_key(public_key, &initialization.ca_certificate)?;
        }
        self.put_key_uses_since(self.now);
        let is_recorded = initialization.version >= crate::RegionVersion::GUARDS;
        let by = crate::Holders::default().with(is_recorded.then_some(&initialization.operator));
        for (fingerprint, certificate) in &initialization.authorities {
            self.add_authority(*fingerprint, certificate, &by)?;
        }
        let kinds = PrincipalKinds { operator: true, ..PrincipalKinds::default() };
        self.create_principal(
            &initialization.operator,
            kinds,
            Some(&initialization.operator_certificate),
        )
    }

    pub(super) fn advance_clock(&mut self, milliseconds: i64) -> Outcome {
        let purpose = self.state.region.as_ref().map(|facts| facts.purpose).unwrap_or_default();
        if purpose == Purpose::Production {
            return Err(KmsError::new(
                ErrorCode::UnsupportedOperationException,
                "the clock of a production Region cannot be advanced: rehearse in a Region that \
                 `keyward dev up` creates",
            ));
        }
        if !(0..=CLOCK_ADVANCE_MAX_MS).contains(&milliseconds) {
            return Err(KmsError::validation(format!(
                "the clock advances by 0 to {} days at a time, never backwards",
                CLOCK_ADVANCE_MAX_MS / Timestamp::DAY_MS
            )));
        }
        let offset = self.state.clock_offset_ms.saturating_add(milliseconds);
        // Region time minus the offset is real time, which must never go backwards. So Region time
        // advances by the same amount as the offset.
        let moved = offset - self.state.clock_offset_ms;
        self.put_clock_offset(offset);
        let later = |time: Timestamp| Timestamp(time.0.saturating_add(moved));
        self.put_times(later(self.state.date()), later(self.state.time));
        Ok(Reply::ClockOffset(offset))
    }

    pub(super) fn invite(&mut self, id: InvitationId, valid_ms: i64, by: &PrincipalArn) -> Outcome {
        let oldest_expiry = self.date().0 - INVITATION_KEPT_MS;
        self.remove_invitations(|one| one.expires.0 < oldest_expiry);
        if self.state.invitations.len() >= INVITATIONS_MAX {
            return Err(KmsError::new(
                ErrorCode::LimitExceededException,
                format!(
                    "there are {INVITATIONS_MAX} invitations, the most allowed: wait until some end"
                ),
            ));
        }
        // The id must never have belonged to a node of this Region.
        let taken = self
            .state
            .roots
            .values()
            .map(|root| root.node)
            .chain(self.state.counters.keys().copied())
            .chain(self.state.invitations.values().map(|invitation| invitation.node));
        let node = taken.max().unwrap_or(0) + 1;
        let expires = Timestamp(self.date().0 + valid_ms);
        self.put_invitation(Invitation {
            id,
            node,
            expires,
            by: by.clone(),
            used_by_address: None,
            used_by_key: None,
        });
        Ok(Reply::Invited { node, expires })
    }

    /// Removes the invitations that match. One whose node was admitted is kept: it allows the node
    /// to vote, and the node may ask for that late.
    pub(super) fn remove_invitations(&mut self, matches: impl Fn(&Invitation) -> bool) {
        let is_admitted = |node| self.state.roots_of(node).next().is_some();
        let invitations = self.state.invitations.values();
        let old: Vec<Invitation> = invitations
            .filter(|invitation| matches(invitation) && !is_admitted(invitation.node))
            .cloned()
            .collect();
        if old.is_empty() {
            return;
        }
        let mut counters = BTreeMap::clone(&self.state.counters);
        for invitation in old {
            self.remove_invitation(&invitation.id);
            if invitation.used_by_address.is_some() {
                // The node's machine has a certificate with this id, so no other node may get the
                // id.
                counters.entry(invitation.node).or_default();
            }
        }
        self.put_counters(counters);
    }

    pub(super) fn use_invitation(
        &mut self,
        id: &InvitationId,
        address: &str,
        key: Option<crate::Fingerprint>,
    ) -> Outcome {
        let reject = |reason: String| {
            Err(KmsError::new(
                ErrorCode::AccessDeniedException,
                format!("{reason}: ask an operator for a new one (`keyward cluster invite`)"),
            ))
        };
        let Some(invitation) = self.state.invitations.get(id).cloned() else {
            return reject("this Region does not know the invitation, or has ended it".to_owned());
        };
        if let Some(other) = &invitation.used_by_address {
            // The node has missed the first response.
            if other == address && key.is_some() && key == invitation.used_by_key {
                return Ok(Reply::Node(invitation.node));
            }
            return reject(format!("the invitation was already used by the node at {other}"));
        }
        if invitation.expires <= self.date() {
            return reject("the invitation has expired".to_owned());
        }
        let node = invitation.node;
        let used_by_address = Some(address.to_owned());
        self.put_invitation(Invitation { used_by_address, used_by_key: key, ..invitation });
        Ok(Reply::Node(node))
    }

    /// Removes the lost nodes and their roots. Their ids are never given to other nodes.
    pub(super) fn recover(
        &mut self,
        history: [u8; 16],
        lost_nodes: &BTreeMap<NodeId, String>,
    ) -> Outcome {
        let mut lost = BTreeMap::clone(&self.state.lost);
        lost.extend(lost_nodes.iter().map(|(node, address)| (*node, address.clone())));
        let mut counters = BTreeMap::clone(&self.state.counters);
        for node in lost_nodes.keys() {
            counters.entry(*node).or_default();
            let roots: Vec<Root> = self.state.roots_of(*node).cloned().collect();
            for root in roots {
                self.delete_root(&root);
            }
        }
        self.put_counters(counters);
        self.put_recovery(history, lost);
        self.note_new_history(crate::HistoryCause::Recovery);
        DONE
    }

    /// Records disk counters. A recorded counter never decreases.
    pub(super) fn record_disk_counters(
        &mut self,
        received: &BTreeMap<NodeId, DiskCounter>,
    ) -> Outcome {
        let mut counters = BTreeMap::clone(&self.state.counters);
        for (node, counter) in received {
            let known = counters.entry(*node).or_default();
            if counter.counter > known.counter {
                *known = *counter;
            }
        }
        self.put_counters(counters);
        DONE
    }

    pub(super) fn register_root(&mut self, root: &RootId, node: NodeId) -> Outcome {
        if let Some(known) = self.state.roots.get(root) {
            if known.node == node {
                return DONE;
            }
            return Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                format!("root {root} belongs to node {}: a root is never shared", known.node),
            ));
        }
        if self.state.roots_of(node).count() >= ROOTS_PER_NODE_MAX {
            return Err(KmsError::new(
                ErrorCode::LimitExceededException,
                format!("node {node} has {ROOTS_PER_NODE_MAX} roots, the most allowed"),
            ));
        }
        self.put_root(Root { id: root.clone(), node });
        DONE
    }

    pub(super) fn remove_node_roots(&mut self, node: NodeId) -> Outcome {
        // The node's id is never given to another node.
        let mut counters = BTreeMap::clone(&self.state.counters);
        counters.entry(node).or_default();
        self.put_counters(counters);
        let roots: Vec<Root> = self.state.roots_of(node).cloned().collect();
        if roots.len() == self.state.roots.len() && !roots.is_empty() {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                format!(
                    "node {node} has the last root: without that root no key can be opened again"
                ),
            ));
        }
        for root in roots {
            self.delete_root(&root);
        }
        self.remove_node_certificate(node);
        DONE
    }

    pub(super) fn retire_node(&mut self, node: NodeId) -> Outcome {
        self.remove_node_roots(node)?;
        // The node knew their ids, and their machines would take it for a member.
        self.remove_invitations(|_| true);
        if let Some(facts) = self.state.region.clone() {
            self.put_region(RegionFacts { has_retired: true, ..RegionFacts::clone(&facts) });
        }
        DONE
    }

    /// A node that has retired from a merged state knows the key of the restored authority too.
    pub(super) fn keep_retirements(&mut self, later: &crate::State) {
        if let (Some(own), Some(later)) = (self.state.region.clone(), &later.region)
            && later.has_retired
            && later.ca_certificate == own.ca_certificate
            && own.version >= crate::RegionVersion::RETIREMENT
        {
            self.put_region(RegionFacts { has_retired: true, ..RegionFacts::clone(&own) });
        }
    }

    pub(super) fn remove_registered_root(&mut self, id: &RootId) -> Outcome {
        let Some(root) = self.state.roots.get(id).cloned() else { return DONE };
        let others: Vec<RootId> = self
            .state
            .roots_of(root.node)
            .filter(|other| other.id != *id)
            .map(|other| other.id.clone())
            .collect();
        if others.is_empty() {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                format!("{id} is the last root of node {}: add another one first", root.node),
            ));
        }
        let missing = self.state.domain_keys.values().find(|key| {
            let copies = &key.sealed.copies;
            copies.iter().any(|copy| copy.root == *id)
                && copies.iter().all(|copy| !others.contains(&copy.root))
        });
        if let Some(key) = missing {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                format!(
                    "no other root of node {} has a copy of domain key {} yet: try again when `keyward \
                     root list` shows one",
                    root.node, key.sealed.id
                ),
            ));
        }
        self.delete_root(&root);
        DONE
    }

    fn delete_root(&mut self, root: &Root) {
        let keys: Vec<DomainKey> =
            self.state.domain_keys.values().map(|k| DomainKey::clone(k)).collect();
        for mut key in keys {
            let before = key.sealed.copies.len();
            key.sealed.copies.retain(|copy| copy.root != root.id);
            if key.sealed.copies.is_empty() {
                // No node can open this key any more. Nothing is sealed under it, because it was
                // never active: a key becomes active only when each node has a copy.
                self.remove_domain_key(key.sealed.id);
            } else if key.sealed.copies.len() < before {
                self.put_domain_key(key);
            }
        }
        self.remove_root(root);
    }

    pub(super) fn add_domain_key(&mut self, sealed: &SealedDomainKey) -> Outcome {
        if self.state.domain_keys.contains_key(&sealed.id) {
            return DONE;
        }
        // A root that was removed meanwhile must not be able to open the key. A new root gets its
        // copy once the root is registered.
        let mut sealed = sealed.clone();
        sealed.copies.retain(|copy| self.state.roots.contains_key(&copy.root));
        if sealed.copies.is_empty() {
            return Err(KmsError::new(
                ErrorCode::AccessDeniedException,
                format!("domain key {} is sealed for no registered root", sealed.id),
            ));
        }
        self.put_domain_key(DomainKey { sealed, created: self.now });
        DONE
    }

    fn known_domain_key(&self, id: DomainKeyId) -> Result<DomainKey, KmsError> {
        self.state.domain_keys.get(&id).map(|k| DomainKey::clone(k)).ok_or_else(|| {
            KmsError::new(ErrorCode::NotFoundException, format!("domain key {id} does not exist"))
        })
    }

    pub(super) fn add_root_copy(&mut self, id: DomainKeyId, copy: &RootCopy) -> Outcome {
        let mut key = self.known_domain_key(id)?;
        if !self.state.roots.contains_key(&copy.root) {
            return Err(KmsError::new(
                ErrorCode::AccessDeniedException,
                format!("root {} is not registered: an operator adds its node first", copy.root),
            ));
        }
        if key.sealed.copies.iter().all(|known| known.root != copy.root) {
            key.sealed.copies.push(copy.clone());
            self.put_domain_key(key);
        }
        DONE
    }

    pub(super) fn activate_domain_key(&mut self, id: DomainKeyId) -> Outcome {
        let key = self.known_domain_key(id)?;
        // One copy per node is enough: the node's other roots get theirs when they are reachable.
        if let Some(node) = self.state.node_without(&key.sealed) {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                format!("node {node} has no copy of domain key {id} yet"),
            ));
        }
        let Some(facts) = self.state.region.as_deref() else { return DONE };
        let facts = RegionFacts { active_domain_key: id, ..facts.clone() };
        self.put_region(facts);
        DONE
    }
}
