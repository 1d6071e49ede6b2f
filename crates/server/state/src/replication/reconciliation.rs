//! Changes that were lost in a promotion: recording them, and an operator's decision about them.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_api::Operation;
use keyward_model::{AccountId, ErrorCode, KeyId, KeyMaterialId, KmsError, Timestamp};
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::keys::apply::multi_region::order_materials;
use crate::keys::multi_region::{Epoch, ReplicationState, SharedProperties, Version};
use crate::keys::rows::{Key, Rotation};
use crate::outcome::{DONE, Outcome};
use crate::replication::ReplicationPart;
use crate::tables::{Indexed, table};
use crate::tx::Tx;

/// The most reports about one key that wait for a decision. A further report replaces the newest.
const REPORTS_PER_KEY_MAX: usize = 32;

/// Changes of a primary key that its Region had acknowledged, and that were lost when another
/// Region was promoted. An operator decides about them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reconciliation {
    /// The key's id.
    pub key: KeyId,
    /// The account that owns the key.
    pub account: AccountId,
    /// The shared properties with the lost changes.
    pub lost: Box<SharedProperties>,
    /// The version that replaced the lost changes.
    pub winner: Version,
    /// The last version of the lost epoch that is still part of the key. `None` if nothing of that
    /// epoch is.
    pub base: Option<Version>,
    /// When this Region noticed the loss.
    pub noticed: Timestamp,
}

table! {
    /// Changes that were lost in promotions and wait for a decision.
    ReconciliationsTable: Reconciliations = 14, "reconciliations" in replication::ReplicationPart, since OLDEST,
    backup AtOnce, restore Keeps, link Changes, budget Ignores;
    row Reconciliation, key (KeyId, Option<Epoch>) as reconciliation_row;
    key_of |entry| (entry.key, Some(entry.lost.version.epoch.clone()));
    index |part, entry| part.index_reconciliation(Arc::new(entry));
    fn put_reconciliation;
}

fn reconciliation_row((key, epoch): &(KeyId, Option<Epoch>)) -> Vec<u8> {
    epoch.as_ref().map_or_else(|| key.bytes().to_vec(), |epoch| codec::row_key(&(key, epoch)))
}

impl ReplicationPart {
    /// Returns the changes of a key that were lost in promotions and wait for a decision: one entry
    /// per superseded epoch, oldest first.
    pub fn reconciliations_of(&self, key: &KeyId) -> impl Iterator<Item = &Arc<Reconciliation>> {
        self.reconciliations.get(key).into_iter().flat_map(BTreeMap::values)
    }

    /// Returns the oldest entry of [`Self::reconciliations_of`].
    #[must_use]
    pub fn reconciliation(&self, key: &KeyId) -> Option<&Arc<Reconciliation>> {
        self.reconciliations_of(key).next()
    }

    /// Returns the lost changes of all keys.
    pub fn reconciliations(&self) -> impl Iterator<Item = &Arc<Reconciliation>> {
        self.reconciliations.values().flat_map(BTreeMap::values)
    }

    /// Returns the number of keys that have lost changes.
    #[must_use]
    pub fn keys_to_reconcile(&self) -> usize {
        self.reconciliations.size()
    }

    pub(super) fn index_reconciliation(&mut self, entry: Arc<Reconciliation>) {
        let mut of_key = self.reconciliations.get(&entry.key).cloned().unwrap_or_default();
        let key = entry.key;
        of_key.insert(entry.lost.version.epoch.clone(), entry);
        self.reconciliations.insert_mut(key, of_key);
    }
}

impl Tx<'_, ReplicationPart> {
    /// Records the changes of this Region that a higher epoch does not include, so that an operator
    /// can decide about them. `own` is the state of this Region, and `shared` that of the higher
    /// epoch.
    pub(super) fn record_lost_changes(
        &mut self,
        key: &Key,
        own: &ReplicationState,
        shared: &SharedProperties,
    ) {
        // This Region may have accepted an offer that was then withdrawn, and so have begun an
        // epoch without changes. Nothing is lost if the higher epoch includes the version from
        // which that epoch began.
        let unchanged = own.lineage.last().filter(|_| own.version.sequence == 0);
        let nothing_lost = shared.lineage.includes(&own.version)
            || unchanged.is_some_and(|began_from| shared.lineage.includes(began_from));
        let is_same = shared.rotation == key.rotation
            && shared.current == key.current_material().id
            && shared.pending == key.pending_material().map(|material| material.id)
            && own.related.keys().all(|region| shared.related.contains_key(region));
        if nothing_lost || is_same {
            return;
        }
        let Some(view) = self.state.view_of(&key.id) else { return };
        let Some(lost) = view.shared else { return };
        // The oldest reports stay: a Region that is promoted again and again must not fill the
        // disk.
        let known: Vec<_> = self.state.reconciliations_of(&key.id).cloned().collect();
        if let Some(newest) = known.last().filter(|_| known.len() >= REPORTS_PER_KEY_MAX) {
            self.remove_reconciliation(newest);
        }
        self.put_reconciliation(Reconciliation {
            key: key.id,
            account: key.account,
            lost,
            winner: shared.version.clone(),
            base: shared.lineage.of_epoch(&own.version.epoch).cloned(),
            noticed: self.now,
        });
    }

    /// Removes the report about that epoch, or the oldest one, after an operator's decision.
    pub(crate) fn resolve_reconciliation(&mut self, id: KeyId, epoch: Option<&Epoch>) -> Outcome {
        let is_meant = |entry: &&Arc<Reconciliation>| {
            epoch.is_none_or(|epoch| entry.lost.version.epoch == *epoch)
        };
        let Some(entry) = self.state.reconciliations_of(&id).find(is_meant).cloned() else {
            return Err(KmsError::new(
                ErrorCode::NotFoundException,
                format!("no lost change of {id} waits for a decision"),
            ));
        };
        self.remove_reconciliation(&entry);
        DONE
    }

    /// Applies lost changes to the primary key.
    pub(crate) fn apply_reconciliation(
        &mut self,
        id: KeyId,
        rotation: Rotation,
        current: KeyMaterialId,
    ) -> Outcome {
        let key = self.state.key_for(Operation::RotateKeyOnDemand, id)?;
        self.state.check_primary(&key)?;
        // Replicas may not have imported the lost material, and could not encrypt with it.
        if key.key_type.origin.stays_in_region() && key.current_material().id != current {
            return Err(KmsError::unsupported(format!(
                "a lost rotation to imported material cannot be applied to {}: discard it, then \
                 import new material and rotate the key",
                self.state.key_arn(&key)
            )));
        }
        if key.pending_material().is_some_and(|pending| pending.id != current) {
            return Err(KmsError::new(
                ErrorCode::ConflictException,
                format!(
                    "a rotation of {} is under way; try again when it is done",
                    self.state.key_arn(&key)
                ),
            ));
        }
        let Some(lost) = key.material(&current) else {
            return Err(KmsError::new(
                ErrorCode::ConflictException,
                format!(
                    "material {current} of {} has not reached this Region yet: try again",
                    self.state.key_arn(&key)
                ),
            ));
        };
        let mut changed = Key::clone(&key);
        changed.rotation =
            Rotation { on_demand: rotation.on_demand.max(key.rotation.on_demand), ..rotation };
        // If the key was rotated since, it does not go back to the earlier material.
        let encrypting = key.current_material();
        let pending = (lost.introduced > encrypting.introduced).then_some(current);
        (changed.materials, changed.current) =
            order_materials(changed.materials, encrypting.id, pending);
        self.keys().put_key(changed);
        DONE
    }

    fn remove_reconciliation(&mut self, entry: &Reconciliation) {
        self.batch.delete::<ReconciliationsTable>(&ReconciliationsTable::KEY_OF(entry));
        let mut left = self.state.reconciliations.get(&entry.key).cloned().unwrap_or_default();
        left.remove(&entry.lost.version.epoch);
        // Earlier versions stored one report per key, in a row that is named by the key's id alone.
        // Delete that row, and store the remaining reports under their present names.
        self.batch.delete::<ReconciliationsTable>(&(entry.key, None));
        for other in left.values() {
            self.batch.put::<ReconciliationsTable>(other);
        }
        if left.is_empty() {
            self.state.reconciliations.remove_mut(&entry.key);
        } else {
            self.state.reconciliations.insert_mut(entry.key, left);
        }
    }
}
