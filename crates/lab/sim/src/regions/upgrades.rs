//! Upgrades of several Regions. Each one has its own operator, so they finalize at different times,
//! or never.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use keyward_state::RegionVersion;

use super::{Regions, RegionsPlan};
use crate::cluster::Cluster;
use crate::rng::{RngStream, SimRng};
use crate::runtime::JoinHandle;
use crate::upgrade::Course::{Finalizes, GoesBack, StaysMixed, StaysOld};
use crate::upgrade::{self, Course, Run};

/// The plans from which the operator of a Region draws one.
const COURSES: &[Course] =
    &[Finalizes, Finalizes, Finalizes, Finalizes, GoesBack, StaysMixed, StaysOld];

impl Run for Regions {
    fn clusters(&self) -> &[Arc<Cluster>] {
        &self.clusters
    }

    fn is_healed(&self) -> bool {
        self.healed.load(Ordering::Relaxed)
    }

    fn check_nodes(&self) {
        self.check();
    }
}

impl Regions {
    /// Starts the upgrades, if the run has any. Returns their tasks.
    pub(super) fn start_upgrades(
        self: &Arc<Self>,
        seed: u64,
        plan: &RegionsPlan,
    ) -> Vec<JoinHandle<()>> {
        let rng = SimRng::new(seed, RngStream::Upgrades);
        upgrade::start(Arc::<Self>::clone(self), rng, COURSES, plan.faults)
    }

    /// Counts the pairs of Regions by the versions that their upgrades have ended with.
    pub(super) fn count_upgraded_links(&self) {
        let upgraded = (0..self.clusters.len()).filter(|n| self.clusters[*n].upgrade.is_some());
        let states = upgraded.filter_map(|number| self.leaders_state(number));
        let (new, old): (Vec<_>, Vec<_>) =
            states.partition(|state| state.version() == RegionVersion::NEWEST);
        let (new, old) = (new.len() as u64, old.len() as u64);
        let counters = &mut self.model.lock().counters;
        counters.mixed_links += new * old;
        counters.finalized_links += new * new.saturating_sub(1) / 2;
    }
}
