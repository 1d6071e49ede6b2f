//! **No key is deleted early.** A key is deleted only after its date has passed on the wall clocks
//! of a majority of machines, and callers were told this date.

use std::collections::BTreeSet;

use keyward_model::KeyId;

use crate::cluster::Cluster;
use crate::reference_model::ReferenceModel;

/// The deletions that were seen so far.
#[derive(Debug, Default)]
pub struct DeletionDates {
    seen: BTreeSet<KeyId>,
}

impl DeletionDates {
    pub(super) fn check(&mut self, cluster: &Cluster, model: &mut ReferenceModel) {
        for index in cluster.machines() {
            let Some(running) = cluster.running(index) else { continue };
            let state = running.kms.node().state();
            for tombstone in state.deleted_after(0) {
                if !self.seen.insert(tombstone.key) {
                    continue;
                }
                let now_ms = cluster.wall_clocks.true_ms() + state.clock_offset_ms;
                let past = |machine: &usize| {
                    now_ms + cluster.wall_clocks.recent_lead_ms(*machine) >= tombstone.due.0
                };
                let machines = cluster.members();
                let passed = machines.iter().filter(|machine| past(machine)).count();
                let id = tombstone.key.to_string();
                if passed <= machines.len() / 2 {
                    model.add_violation(format!(
                        "DELETED EARLY: key {id} was due in {} ms, and {passed} of {} clocks had reached \
                         that time",
                        tombstone.due.0 - now_ms,
                        machines.len()
                    ));
                }
                let known = model.keys.iter().find(|key| key.id == id);
                if let Some(key) = known.filter(|key| {
                    key.state.is_certain() && !key.dates_ms.contains(&tombstone.due.0)
                }) {
                    let dates_ms = key.dates_ms.clone();
                    model.add_violation(format!(
                        "DELETED ON ANOTHER DATE: key {id} was due at {}, and callers were told {dates_ms:?}",
                        tombstone.due.0
                    ));
                }
            }
        }
    }
}
