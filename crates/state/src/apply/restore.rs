//! Restoring a Region from a backup: how its state changes before the first node starts. This is
//! not a command, because the restored Region has no log yet.

use std::collections::{BTreeMap, BTreeSet};

use keyward_model::{
    DomainKeyId, ErrorCode, KeyId, KeyMaterialId, KeyState, KmsError, NodeId, PrincipalArn,
    Timestamp,
};
use keyward_sealed::{RootCopy, RootId};

use super::{EndedAccess, Tx};
use crate::multi_region::HistoryId;
use crate::rows::{DomainKey, Key, PrincipalKinds, Root, Tombstone};
use crate::state::State;
use crate::store::Batch;

/// How a restored Region differs from its backup.
#[derive(Clone, Debug, Default)]
pub struct RestorePlan {
    /// The id of the Region's new history. A Region begins one whenever it is restored, because it
    /// may have lost changes that other Regions know.
    pub history: HistoryId,
    /// The id of the restored Region's only node. No node of the Region ever had this id.
    pub node: NodeId,
    /// The nodes that the Region had before, and their addresses. They count as lost.
    pub lost: BTreeMap<NodeId, String>,
    /// The roots of the new node. All other roots are removed.
    pub roots: Vec<RootId>,
    /// Copies of domain keys, sealed for the roots in `roots` that have no copy in the backup.
    pub copies: Vec<(DomainKeyId, RootCopy)>,
    /// Tombstones of keys that were deleted after the backup. The restored Region deletes these
    /// keys. The number is zero if only a log has the deletion.
    pub deleted: Vec<Tombstone>,
    /// Imported materials that were deleted after the backup ([`State::imports_deleted_later`]).
    pub deleted_materials: Vec<(KeyId, KeyMaterialId)>,
    /// States of the Region that are not older than the backup. What they have revoked stays
    /// revoked.
    pub later: Vec<State>,
    /// A new operator, with the serial number and the expiry of its certificate.
    pub operator: Option<(PrincipalArn, (Vec<u8>, Timestamp))>,
}

/// Changes `state` as the plan says, and adds the changed rows to `batch`. Sessions, approvals,
/// invitations and break-glass seals always end, scheduled deletions are cancelled, and custom key
/// stores are disconnected.
///
/// # Errors
/// There is a domain key that none of the node's roots can open.
pub fn restore(
    state: &mut State,
    batch: &mut Batch,
    plan: &RestorePlan,
) -> Result<EndedAccess, KmsError> {
    let now = state.time;
    let mut tx = Tx { state, batch, now };
    let mut certainly_deleted = BTreeSet::new();
    for tombstone in &plan.deleted {
        tx.keep_deleted(tombstone)?;
        match tombstone.number {
            0 => tx.leave_in_token(tombstone.key),
            _ => drop(certainly_deleted.insert(tombstone.key)),
        }
    }
    for (key, material) in &plan.deleted_materials {
        if let Some(key) = tx.state.key(key) {
            tx.remove_import(Key::clone(key), *material);
        }
    }
    tx.replace_roots(plan)?;
    // A node with a counter and without a root counts as removed (`State::was_removed`).
    let mut disk_counters = BTreeMap::clone(&tx.state.counters);
    // An invitation may have been used since the backup.
    for node in plan.lost.keys().chain(tx.state.invitations.values().map(|one| &one.node)) {
        disk_counters.entry(*node).or_default();
    }
    tx.put_counters(disk_counters);
    tx.remove_invitations(|_| true);
    let mut lost = BTreeMap::clone(&tx.state.lost);
    lost.extend(plan.lost.iter().map(|(node, address)| (*node, address.clone())));
    tx.put_recovery(plan.history, lost);
    let mut ended = EndedAccess::default();
    tx.end_temporary_access(&mut ended)?;
    tx.disconnect_restored_stores(&mut ended);
    tx.cancel_restored_deletions(&mut ended)?;
    for later in &plan.later {
        tx.keep_revoked(later, &mut ended);
        tx.keep_store_restrictions(later, &certainly_deleted);
        // A recovery key that was replaced may be in the wrong hands.
        if let Some(known) = tx.state.recovery_key.clone()
            && later.recovery_key.as_ref().is_none_or(|key| key.public_key != known.public_key)
        {
            tx.remove_recovery_key(&known.public_key)?;
        }
    }
    if let Some((arn, certificate)) = &plan.operator {
        let kinds = PrincipalKinds { operator: true, ..PrincipalKinds::default() };
        tx.create_principal(arn, kinds, Some(certificate))?;
    }
    Ok(ended)
}

impl Tx<'_> {
    /// Deletes a key that was deleted after the backup. Keeps its tombstone even if the key is not
    /// in the backup.
    fn keep_deleted(&mut self, tombstone: &Tombstone) -> Result<(), KmsError> {
        // `tombstone` returns `None` while the key exists.
        if self.state.tombstone(&tombstone.key).is_some() {
            return Ok(());
        }
        let mut materials = tombstone.materials.clone();
        if let Some(key) = self.state.key(&tombstone.key).cloned() {
            let restored = key.materials.iter().map(|material| material.id);
            materials.extend(restored.filter(|id| !tombstone.materials.contains(id)));
            self.record_replica_deletion(&tombstone.key)?;
            let key = Key::clone(&key);
            self.remove_key(&key);
        }
        let number = self.state.deletion_count() + 1;
        self.put_tombstone(Tombstone { number, materials, ..tombstone.clone() });
        Ok(())
    }

    /// Cancels all scheduled deletions. Each may have been cancelled since the backup, and its date
    /// may have passed.
    fn cancel_restored_deletions(&mut self, ended: &mut EndedAccess) -> Result<(), KmsError> {
        let scheduled = self.state.keys().filter(|key| {
            matches!(key.state, KeyState::PendingDeletion | KeyState::PendingReplicaDeletion)
        });
        ended.spared_keys = scheduled.map(|key| key.id).collect();
        ended.spared_keys.iter().try_for_each(|key| self.cancel_deletion(*key).map(drop))
    }

    /// Makes the new node's roots the only roots of the Region.
    fn replace_roots(&mut self, plan: &RestorePlan) -> Result<(), KmsError> {
        for id in &plan.roots {
            self.put_root(Root { id: id.clone(), node: plan.node });
        }
        let ids: Vec<DomainKeyId> = self.state.domain_keys.keys().copied().collect();
        for id in ids {
            let Some(key) = self.state.domain_keys.get(&id).map(|key| DomainKey::clone(key)) else {
                continue;
            };
            let mut key = key;
            key.sealed.copies.retain(|copy| plan.roots.contains(&copy.root));
            let new_copies = plan.copies.iter().filter(|(of, _)| *of == id).map(|(_, copy)| copy);
            for copy in new_copies {
                if key.sealed.copies.iter().all(|known| known.root != copy.root) {
                    key.sealed.copies.push(copy.clone());
                }
            }
            if key.sealed.copies.is_empty() && self.state.is_pending_domain_key(&key) {
                self.remove_domain_key(id);
                continue;
            }
            if key.sealed.copies.is_empty() {
                return Err(KmsError::new(
                    ErrorCode::KeyUnavailableException,
                    format!("domain key {id} is sealed for none of the available roots"),
                ));
            }
            self.put_domain_key(key);
        }
        let others: Vec<Root> = self.state.roots.values().cloned().collect();
        for root in others.iter().filter(|root| !plan.roots.contains(&root.id)) {
            self.remove_root(root);
        }
        Ok(())
    }
}

impl State {
    /// Returns the imported materials of this state that were deleted after their import.
    /// `deletions` has the time of each material's last deletion.
    #[must_use]
    pub fn imports_deleted_later(
        &self,
        deletions: &BTreeMap<KeyMaterialId, Timestamp>,
    ) -> Vec<(KeyId, KeyMaterialId)> {
        let imports = self.keys().flat_map(|key| key.imports.iter().map(|import| (key.id, import)));
        let deleted = imports.filter_map(|(key, (material, import))| {
            (*deletions.get(material)? >= import.imported?).then_some((key, *material))
        });
        deleted.collect()
    }

    /// Returns a node id that no node of the Region can have had. It exceeds all ids in this state
    /// by at least `distance`, because nodes may have joined after the state was saved.
    #[must_use]
    pub fn unused_node_id(&self, distance: u64) -> NodeId {
        let invited = self.invitations.values().map(|invitation| invitation.node);
        let rooted = self.roots.values().map(|root| root.node);
        let known = self.counters.keys().chain(self.lost.keys()).copied();
        known.chain(invited).chain(rooted).max().unwrap_or(0) + distance.max(1)
    }

    /// Finds a key that exists although it was deleted. No sequence of commands leads to such a
    /// state, so the rows are damaged. A replica that was created again after a deletion does not
    /// count: its generation is higher than the deleted one.
    #[must_use]
    pub fn resurrected_key(&self) -> Option<KeyId> {
        let own_region = self.region.as_ref().map(|facts| &facts.region);
        let is_new_replica = |id: &KeyId| {
            self.multi_region(id).is_some_and(|row| {
                row.replication.as_ref().is_some_and(|replication| {
                    own_region.is_none_or(|region| {
                        row.deleted_generation(region) < replication.generation
                    })
                })
            })
        };
        self.deleted_after(0)
            .map(|tombstone| tombstone.key)
            .find(|id| self.key(id).is_some() && !is_new_replica(id))
    }

    /// Returns all keys, in no particular order.
    pub fn keys(&self) -> impl Iterator<Item = &std::sync::Arc<Key>> {
        self.keys.values()
    }
}
