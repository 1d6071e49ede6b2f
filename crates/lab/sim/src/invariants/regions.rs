//! Invariants of several Regions, which are checked on every running node during the run.

use std::sync::Arc;

use keyward_model::Region;
use keyward_state::State;

use super::deleted_replicas::DeletedReplicas;
use super::material_replication::MaterialReplication;
use super::one_primary::OnePrimary;
use crate::regions::Regions;

/// The latest state that any node of each Region has shown.
#[derive(Debug, Default)]
pub struct Latest(Vec<(Region, Option<Arc<State>>)>);

impl Latest {
    /// Stores a state, if it is later than the last one of the same Region.
    fn update(&mut self, number: usize, state: &Arc<State>) {
        let known = &mut self.0[number].1;
        if known.as_ref().is_none_or(|known| known.applied < state.applied) {
            *known = Some(Arc::clone(state));
        }
    }

    /// Iterates over the states, by the name of the Region.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Region, &Arc<State>)> {
        self.0.iter().filter_map(|(name, state)| state.as_ref().map(|state| (name, state)))
    }
}

/// The invariants of several Regions.
#[derive(Debug, Default)]
pub struct RegionInvariants {
    latest: Latest,
    /// The last applied entry of each node at its last check.
    checked: Vec<Vec<u64>>,
    one_primary: OnePrimary,
    material_replication: MaterialReplication,
    deleted_replicas: DeletedReplicas,
}

impl RegionInvariants {
    /// Forgets what a Region has shown, because it comes back with old disks.
    pub fn forget(&mut self, number: usize) {
        self.latest.0[number].1 = None;
        self.checked[number].fill(0);
        self.deleted_replicas.forget(number);
    }

    /// Checks what can be decided only after all Regions agree.
    pub fn check_final(&self, regions: &Regions) {
        self.one_primary.check_losses(&self.latest, &mut regions.model.lock());
    }

    /// Checks every node whose state has changed since the last check.
    pub fn check(&mut self, regions: &Regions) {
        let mut model = regions.model.lock();
        if self.checked.is_empty() {
            self.latest.0 = regions.clusters.iter().map(|c| (c.region().clone(), None)).collect();
            self.checked = regions.clusters.iter().map(|c| vec![0; c.size()]).collect();
        }
        let mut changed = false;
        for (number, cluster) in regions.clusters.iter().enumerate() {
            for index in cluster.machines() {
                let Some(running) = cluster.running(index) else { continue };
                let state = running.kms.node().state();
                if std::mem::replace(&mut self.checked[number][index], state.applied)
                    == state.applied
                {
                    continue;
                }
                changed = true;
                self.latest.update(number, &state);
                self.one_primary.check(cluster.region(), &state, &mut model);
                self.deleted_replicas.check(number, &state, &mut model);
            }
        }
        if changed {
            self.material_replication.check(&self.latest, &mut model);
        }
    }
}
