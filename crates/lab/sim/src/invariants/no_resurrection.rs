//! **A deleted key never comes back** (invariant 4). No node that has applied the deletion has the
//! key, even after restarts, replays, snapshots and old disks. The key's tombstone stays. And the
//! Region deletes only keys whose deletion was requested.
//!
//! [`ReferenceModel::check_state`] checks that no call succeeds with such a key.

use std::collections::BTreeMap;

use keyward_model::KeyId;

use crate::cluster::Cluster;
use crate::reference_model::{ObservedKeyState, ReferenceModel};
use keyward_check::{OperationOutcome, Step, WriteId};

/// A deleted key.
#[derive(Debug)]
struct DeletedKey {
    /// The index of the log entry at which the deletion was seen first: that of the deletion, or a
    /// later one.
    applied: u64,
    /// The key in the reference model, and the write that stands for its deletion.
    key: Option<(usize, WriteId)>,
    /// The aliases that the Region deleted with the key, and the writes that stand for that.
    aliases: Vec<(usize, WriteId)>,
    /// Whether every node has applied the deletion. Calls that start later must not see the key.
    everywhere: bool,
}

/// The deleted keys that were seen so far.
#[derive(Debug, Default)]
pub struct NoResurrection {
    deleted: BTreeMap<KeyId, DeletedKey>,
    /// The step of the last check.
    checked: Step,
}

impl NoResurrection {
    pub(super) fn check(&mut self, cluster: &Cluster, model: &mut ReferenceModel) {
        let step = cluster.world.step();
        let state_of = |index| cluster.running(index).map(|running| running.kms.node().state());
        let states: Vec<_> = cluster.machines().map(state_of).collect();
        let members = cluster.members();
        for state in states.iter().flatten() {
            for tombstone in state.deleted_after(0) {
                if !self.deleted.contains_key(&tombstone.key) {
                    let deleted = self.first_seen(tombstone.key, state.applied, step, model);
                    self.deleted.insert(tombstone.key, deleted);
                }
            }
        }
        for (key, deleted) in &mut self.deleted {
            for (index, state) in states.iter().enumerate() {
                let Some(state) = state.as_ref().filter(|s| s.applied >= deleted.applied) else {
                    continue;
                };
                if state.key(key).is_some() || state.tombstone(key).is_none() {
                    let node = cluster.id(index);
                    let tombstone = state.tombstone(key).is_some();
                    model.add_violation(format!(
                        "RESURRECTION of key {key}: node {node} at entry {} has the key: {}, its tombstone: \
                         {tombstone}; it was deleted at entry {}",
                        state.applied,
                        state.key(key).is_some(),
                        deleted.applied
                    ));
                }
            }
            let applied = |state: &Option<_>| {
                state.as_ref().is_some_and(|s: &std::sync::Arc<keyward_state::State>| {
                    s.applied >= deleted.applied
                })
            };
            if !deleted.everywhere && members.iter().all(|index| applied(&states[*index])) {
                deleted.everywhere = true;
                if let Some((key, write)) = deleted.key {
                    model.keys[key].state.ended(write, OperationOutcome::Acknowledged(step));
                }
                for (alias, write) in &deleted.aliases {
                    model.aliases[*alias].ended(*write, OperationOutcome::Acknowledged(step));
                }
            }
        }
        self.checked = step;
    }

    fn first_seen(
        &self,
        id: KeyId,
        applied: u64,
        step: Step,
        model: &mut ReferenceModel,
    ) -> DeletedKey {
        let text = id.to_string();
        let mut deleted = DeletedKey { applied, key: None, aliases: Vec::new(), everywhere: false };
        model.counters.deleted += 1;
        if model.scheduled_in_stores.contains(&text) {
            return deleted;
        }
        // Clients know all keys but those whose creation had an unknown outcome. No client can have
        // requested the deletion of such a key.
        let Some(key) = model.keys.iter().position(|key| key.id == text) else {
            model.add_violation(format!("A KEY WAS DELETED that no client knows: {text}"));
            return deleted;
        };
        let state = &model.keys[key].state;
        if let Err(why) = state.check_read(&ObservedKeyState::Pending, self.checked, step) {
            model.add_violation(format!("A KEY WAS DELETED WITHOUT A REQUEST: {text}: {why}"));
        }
        deleted.key = Some((key, model.keys[key].state.begin(ObservedKeyState::Absent, step)));
        model.keys[key].deleted_since = Some(step);
        for alias in 0..model.aliases.len() {
            let history = &mut model.aliases[alias];
            if history.check_read(&Some(key), self.checked, step).is_err() {
                continue;
            }
            // The alias was deleted together with the key, unless it may have pointed at another
            // key.
            let others = (0..model.keys.len()).filter(|other| *other != key).map(Some);
            let elsewhere =
                others.chain([None]).any(|to| history.check_read(&to, self.checked, step).is_ok());
            let write = history.begin(None, step);
            if !elsewhere {
                deleted.aliases.push((alias, write));
            }
        }
        deleted
    }
}
