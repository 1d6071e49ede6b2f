//! Restoring a Region from a backup: how its state changes before the first node starts. This is
//! not a command, because the restored Region has no log yet.
//!
//! * `sources.rs` reads what else is left of the Region, and `timeline.rs` orders it, if need be with
//!   `guesses.rs`.
//! * `keys.rs` merges its keys, with `materials.rs` and `attachments.rs`. `objects.rs` merges their objects.
//! * `entities.rs` merges IAM entities, and `revocations.rs` the other restrictions.
//! * `going_back.rs` keeps only the material and the restrictions of a later state.
//! * `operators.rs` adds an operator, and `rehearsal.rs` isolates a test copy.
//! * `stores.rs` disconnects and merges custom key stores.

mod attachments;
mod entities;
mod going_back;
pub(crate) mod guesses;
pub(crate) mod keys;
mod materials;
mod objects;
mod operators;
pub(crate) mod rehearsal;
pub(crate) mod revocations;
pub(crate) mod sources;
mod stores;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::lineage::{HistoryId, JournalPosition};
use keyward_model::{
    CustomKeyStoreId, DomainKeyId, ErrorCode, KeyId, KeyMaterialId, KeyState, KmsError, NodeId,
    PrincipalArn, RegionVersion, Timestamp,
};
use keyward_sealed::{RootCopy, RootId, SealedToken};

use self::rehearsal::RehearsalAuthority;
use self::revocations::EndedAccess;
use self::timeline::Timeline;
use crate::backups::lineage::TrailEnd;
use crate::cluster::history::{HistoryCause, HistoryStart};
use crate::cluster::rows::{DomainKey, Root};
use crate::keys::rows::{Key, Tombstone};
use crate::state::State;
use crate::store::Batch;
use crate::stores::rows::KeyStore;
use crate::tx::Tx;

/// How a restored Region differs from its backup. Begin with [`RestorePlan::from_sources`].
#[derive(Clone, Debug, Default)]
pub struct RestorePlan {
    /// The id of the Region's new history. A Region begins one whenever it is restored, because it
    /// may have lost changes that other Regions know.
    pub history: HistoryId,
    /// When the restore takes place, in Region time.
    pub began: Timestamp,
    /// The id of the restored Region's only node. No node of the Region ever had this id.
    pub node: NodeId,
    /// The nodes that the Region had before, and their addresses. They count as lost.
    pub lost: BTreeMap<NodeId, String>,
    /// The roots of the new node. All other roots are removed.
    pub roots: Vec<RootId>,
    /// Copies of domain keys, sealed for the roots in `roots` that have no copy in the backup. The
    /// state of [`preview_restore`] shows which are needed.
    pub copies: Vec<(DomainKeyId, RootCopy)>,
    /// Tombstones of keys that were deleted after the backup. The restored Region deletes these
    /// keys. The number is zero if only a log has the deletion.
    pub deleted: Vec<Tombstone>,
    /// Imported materials that were deleted after the backup.
    pub deleted_materials: Vec<(KeyId, KeyMaterialId)>,
    /// Other states of the Region, from any time and any history. Their keys are merged, and what
    /// they have revoked stays revoked.
    pub later: Vec<State>,
    /// The journal position of the state in `later` that lacks some of its changes, if there is
    /// one.
    pub incomplete: Option<JournalPosition>,
    /// Further journal positions whose changes the nodes' states in `later` contain.
    pub passed: Vec<JournalPosition>,
    /// The sealed tokens of the materials in `later` that the backup lacks. Each is known to open.
    pub tokens: BTreeMap<(KeyId, KeyMaterialId), SealedToken>,
    /// The sources' custom key stores that the backup lacks. Each credential is known to open.
    pub key_stores: BTreeMap<CustomKeyStoreId, Arc<KeyStore>>,
    /// Keys that come back disabled, because audit records show that their state is outdated.
    pub disabled: BTreeSet<KeyId>,
    /// The last record of each audit trail that was searched for the keys in `disabled`.
    pub trail_ends: Vec<TrailEnd>,
    /// A new operator, with the serial number and the expiry of its certificate.
    pub operator: Option<(PrincipalArn, (Vec<u8>, Timestamp))>,
    /// Makes the Region a rehearsal, with this authority.
    pub rehearsal: Option<RehearsalAuthority>,
    /// Whether a backup at whose version the Region would pause gets the oldest version that is served.
    pub raises_version: bool,
}

impl RestorePlan {
    /// Returns the newest of the backup and the other states.
    #[must_use]
    pub fn newest<'a>(&'a self, backup: &'a State) -> &'a State {
        Timeline::new(backup, &self.later).newest()
    }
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
    let mut tx = Tx::new(state, batch, now);
    let start = tx.start();
    tx.replace_roots(plan)?;
    let ended = tx.restore_contents(plan)?;
    tx.check_restore(&start);
    match tx.state.domain_keys.values().find(|key| key.sealed.copies.is_empty()) {
        Some(key) => Err(unsealable(key.sealed.id)),
        None => Ok(ended),
    }
}

/// Returns what [`restore`] would make of `backup`, except for the roots. So the new node's root need
/// not exist yet.
///
/// # Errors
/// The rows contradict each other.
pub fn preview_restore(
    backup: &State,
    plan: &RestorePlan,
) -> Result<(State, EndedAccess), KmsError> {
    let (mut state, batch) = (backup.clone(), &mut Batch::default());
    let ended = Tx::new(&mut state, batch, backup.time).restore_contents(plan)?;
    Ok((state, ended))
}

fn unsealable(id: DomainKeyId) -> KmsError {
    let message = format!("domain key {id} is sealed for none of the available roots");
    KmsError::new(ErrorCode::KeyUnavailableException, message)
}

impl Tx<'_, State> {
    fn restore_contents(&mut self, plan: &RestorePlan) -> Result<EndedAccess, KmsError> {
        let unchanged = self.before_change();
        let is_required = plan.newest(self.state).journal().is_required;
        self.backups().restore_journal(is_required && plan.rehearsal.is_none());
        let mut certainly_deleted = BTreeSet::new();
        for tombstone in &plan.deleted {
            self.keep_deleted(tombstone)?;
            match tombstone.number {
                0 => self.leave_in_token(tombstone.key),
                _ => drop(certainly_deleted.insert(tombstone.key)),
            }
        }
        for (key, material) in &plan.deleted_materials {
            if let Some(key) = self.state.key(key).map(|key| Key::clone(key)) {
                self.keys().remove_import(key, *material);
            }
        }
        let backup = self.state.clone();
        let timeline = Timeline::new(&backup, &plan.later);
        // Before the merge, so that the rows of later sources fit. The timeline needs the backup as it was.
        if plan.raises_version {
            self.cluster().raise_version(RegionVersion::OLDEST_SERVED);
        }
        self.give_up_nodes(plan);
        let mut ended = EndedAccess::default();
        self.end_temporary_access(&mut ended)?;
        self.cluster().clear_fault_rules(None)?;
        for later in timeline.news() {
            self.keep_revoked(later, &mut ended)?;
            self.keep_clients_removed(later, &mut ended);
            self.keep_store_restrictions(later, &certainly_deleted);
            self.records().keep_authors(later);
            self.cluster().keep_retirements(later);
        }
        if !plan.later.is_empty() {
            self.merge_entities(&timeline, &mut ended);
            self.merge_keys(&timeline, plan, &mut ended)?;
            self.merge_objects(&timeline, &mut ended.merged);
            self.keep_port_certificate(timeline.newest());
            entities::list_lost_callers(&timeline, &mut ended);
        }
        self.disconnect_restored_stores(&mut ended);
        self.cancel_restored_deletions(&mut ended)?;
        for id in &plan.disabled {
            if let Some(key) = self.state.key(id)
                && matches!(key.state, KeyState::Enabled | KeyState::Updating)
            {
                let key = Key { state: KeyState::Disabled, ..Key::clone(key) };
                self.keys().put_key(key);
                ended.merged.closed_keys.insert(*id);
            }
        }
        let mut cause = HistoryCause::Restore;
        if let Some(authority) = &plan.rehearsal {
            self.isolate(authority)?;
            cause = HistoryCause::Rehearsal;
        } else {
            ended.has_exposed_secrets = self.replace_restored_secrets(plan)?;
        }
        if let Some(operator) = &plan.operator {
            self.replace_operators(operator, self.state.stamp_at(plan.began), &mut ended)?;
        }
        self.record_history_start(cause, self.state.stamp_at(plan.began));
        if let Some(start) = self.state.history_start.clone() {
            let parent = Some((backup.history_id(), backup.time));
            self.cluster()
                .put_history_start(HistoryStart { parent, ..HistoryStart::clone(&start) });
        }
        if backup.version() < RegionVersion::GUARDS && self.state.version() >= RegionVersion::GUARDS
        {
            self.budgets().make_room_for_present_rows();
        }
        let is_whole = ended.merged.lost_keys.is_empty()
            && ended.merged.lost_materials.is_empty()
            && ended.merged.lost_objects.is_empty();
        // Only a source's own line of history counts as merged, not the states that it had merged
        // itself: it did not take over their revocations of rows that it lacked.
        for source in plan.later.iter().filter(|_| is_whole) {
            if Some(source.journal().head()) != plan.incomplete {
                self.backups().note_merged(source);
            }
        }
        let passed = plan.passed.iter().copied().filter(|_| is_whole);
        self.backups().note_restored(passed.chain([backup.journal().head()]));
        let read = plan.later.iter().flat_map(|it| it.read_trail_ends());
        self.backups().note_trail_ends(read.chain(plan.trail_ends.iter().copied()));
        self.backups().raise_rank(plan.later.iter().filter_map(|it| it.rank()).max().unwrap_or(0));
        // The new operator has this stamp.
        self.now = self.now.max(self.state.stamp_at(plan.began));
        self.record_change(&unchanged, (plan.history, 0), None);
        Ok(ended)
    }

    /// Begins the new history, in which all former nodes are lost.
    fn give_up_nodes(&mut self, plan: &RestorePlan) {
        // A node with a counter and without a root counts as removed (`State::was_removed`).
        let mut disk_counters = BTreeMap::clone(&self.state.counters);
        // An invitation may have been used since the backup.
        for node in plan.lost.keys().chain(self.state.invitations.values().map(|one| &one.node)) {
            disk_counters.entry(*node).or_default();
        }
        self.cluster().put_counters(disk_counters);
        self.cluster().remove_invitations(|_| true);
        let mut lost = BTreeMap::clone(&self.state.lost);
        lost.extend(plan.lost.iter().map(|(node, address)| (*node, address.clone())));
        self.put_recovery(plan.history, lost);
    }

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
            self.keys().record_replica_deletion(&tombstone.key)?;
            let key = Key::clone(&key);
            self.keys().remove_key(&key);
        }
        let number = self.state.deletion_count() + 1;
        self.keys().put_tombstone(Tombstone { number, materials, ..tombstone.clone() });
        Ok(())
    }

    /// Cancels all scheduled deletions. Each may have been cancelled since the backup, and its date
    /// may have passed.
    fn cancel_restored_deletions(&mut self, ended: &mut EndedAccess) -> Result<(), KmsError> {
        let scheduled = self.state.keys().filter(|key| {
            matches!(key.state, KeyState::PendingDeletion | KeyState::PendingReplicaDeletion)
        });
        for key in scheduled.map(|key| key.id).collect::<Vec<_>>() {
            self.keys().cancel_deletion(key)?;
            ended.spared_keys.insert(key);
        }
        Ok(())
    }

    /// Makes the new node's roots the only roots of the Region.
    fn replace_roots(&mut self, plan: &RestorePlan) -> Result<(), KmsError> {
        let disks = &self.state.disks;
        let were_fresh = self.state.roots.values().all(|root| disks.fresh.contains(&root.node));
        for id in &plan.roots {
            let root = Root { id: id.clone(), node: plan.node };
            match were_fresh {
                true => self.cluster().add_root(root),
                // The machine may still have the root and the data of a former node.
                false => self.cluster().put_root(root),
            }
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
                self.cluster().remove_domain_key(id);
                continue;
            }
            if key.sealed.copies.is_empty() {
                return Err(unsealable(id));
            }
            self.cluster().put_domain_key(key);
        }
        let others: Vec<Root> = self.state.roots.values().cloned().collect();
        for root in others.iter().filter(|root| !plan.roots.contains(&root.id)) {
            self.cluster().remove_root(root);
        }
        Ok(())
    }
}
