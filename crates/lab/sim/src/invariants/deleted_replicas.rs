//! **A deleted replica never comes back.** Each time a key is replicated to a Region, the replica
//! gets a higher generation. Once a Region has deleted a replica, it never has a replica of that
//! generation or an earlier one again, whatever other Regions report. A Region with old disks may
//! have one until it hears from the others; `regions_agree.rs` checks that at the end. And a Region
//! deletes only keys whose deletion was requested there.

use std::collections::BTreeMap;

use keyward_model::KeyId;
use keyward_state::State;

use crate::regions::MultiRegionModel;

/// The observed generations of a key in one Region.
#[derive(Debug, Default)]
struct ReplicaHistory {
    /// The highest generation that existed, and the index of the log entry at which it was seen
    /// first.
    existed: Option<(u64, u64)>,
    /// The highest generation that was deleted, and the index of the log entry at which the
    /// deletion was seen first.
    deleted: Option<(u64, u64)>,
}

/// What the Regions have shown so far.
#[derive(Debug, Default)]
pub struct DeletedReplicas {
    keys: BTreeMap<(usize, KeyId), ReplicaHistory>,
}

impl DeletedReplicas {
    /// Forgets what a Region has shown, because it comes back with an old copy of its disks. It has
    /// to learn from the others what it has deleted since the copy was made.
    pub(super) fn forget(&mut self, number: usize) {
        self.keys.retain(|(region, _), _| *region != number);
    }

    /// Checks one node of the Region with index `number`.
    pub(super) fn check(&mut self, number: usize, state: &State, model: &mut MultiRegionModel) {
        for row in state.multi_region_keys() {
            let shown = self.keys.entry((number, row.key)).or_default();
            let Some(here) = &row.replication else {
                let existed = shown.existed.filter(|(_, applied)| *applied <= state.applied);
                let deleted = existed.map(|(generation, _)| generation);
                if deleted > shown.deleted.map(|(generation, _)| generation) {
                    shown.deleted = deleted.map(|generation| (generation, state.applied));
                    model.counters.replicas_deleted += 1;
                    if !model.deletion_requested.contains(&(number, row.key)) {
                        model.add_violation(format!(
                            "A KEY WAS DELETED WITHOUT A REQUEST: {} in Region {number}",
                            row.key
                        ));
                    }
                }
                continue;
            };
            if let Some((generation, applied)) = shown.deleted
                && state.applied >= applied
                && here.generation <= generation
            {
                model.add_violation(format!(
                    "RESURRECTION of {} in Region {number}: generation {} at entry {}; {generation} was deleted \
                     at entry {applied}",
                    row.key, here.generation, state.applied
                ));
            }
            if shown.existed.is_none_or(|(generation, _)| generation < here.generation) {
                shown.existed = Some((here.generation, state.applied));
            }
        }
    }
}
