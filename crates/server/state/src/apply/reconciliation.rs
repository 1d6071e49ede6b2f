//! Changes that were lost in a promotion: recording them, and an operator's decision about them.

use std::sync::Arc;

use keyward_api::Operation;
use keyward_model::{ErrorCode, KeyId, KeyMaterialId, KmsError};

use super::multi_region::order_materials;
use super::{DONE, Tx};
use crate::command::Outcome;
use crate::multi_region::{Epoch, Reconciliation, ReplicationState, SharedProperties};
use crate::rows::{Key, Rotation};

/// The most reports about one key that wait for a decision. A further report replaces the newest.
const REPORTS_PER_KEY_MAX: usize = 32;

impl Tx<'_> {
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
    pub(super) fn resolve_reconciliation(&mut self, id: KeyId, epoch: Option<&Epoch>) -> Outcome {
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
    pub(super) fn apply_reconciliation(
        &mut self,
        id: KeyId,
        rotation: Rotation,
        current: KeyMaterialId,
    ) -> Outcome {
        let key = self.key_for(Operation::RotateKeyOnDemand, id)?;
        self.check_primary(&key)?;
        // Replicas may not have imported the lost material, and could not encrypt with it.
        if key.key_type.origin.stays_in_region() && key.current_material().id != current {
            return Err(KmsError::unsupported(format!(
                "a lost rotation to imported material cannot be applied to {}: discard it, then \
                 import new material and rotate the key",
                self.key_arn(&key)
            )));
        }
        if key.pending_material().is_some_and(|pending| pending.id != current) {
            return Err(KmsError::new(
                ErrorCode::ConflictException,
                format!(
                    "a rotation of {} is under way; try again when it is done",
                    self.key_arn(&key)
                ),
            ));
        }
        let Some(lost) = key.material(&current) else {
            return Err(KmsError::new(
                ErrorCode::ConflictException,
                format!(
                    "material {current} of {} has not reached this Region yet: try again",
                    self.key_arn(&key)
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
        self.put_key(changed);
        DONE
    }
}
