//! Regions of mixed versions (`--upgrade`). A Region starts at the previous Region version, on old
//! binaries. An operator restarts its nodes on the new binary and back, and tries to finalize.

mod certificates;
mod edge;
mod operator;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use keyward_model::NodeId;
use keyward_state::RegionVersion;
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::counters::Counters;
use crate::invariants::versions;
use crate::rng::SimRng;
use crate::runtime::{HARNESS, JoinHandle};

pub use certificates::holder_of;
pub use edge::Edge;
pub use operator::Course;

/// The version that a Region starts at, which is the newest one of the old binary.
pub const OLD_VERSION: RegionVersion = RegionVersion::OLDEST_SERVED;
/// The most violations that are kept for one Region.
const VIOLATIONS_MAX: usize = 5;

/// The binary that is installed on a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Binary {
    /// The release of [`OLD_VERSION`], as [`Edge`] models it.
    Old,
    /// This build.
    New,
}

/// The run that an upgrade is part of.
pub trait Run: Send + Sync + 'static {
    /// Returns all Regions.
    fn clusters(&self) -> &[Arc<Cluster>];
    /// Returns true once the faults have ended.
    fn is_healed(&self) -> bool;
    /// Lets the invariants see every node, before one is stopped.
    fn check_nodes(&self);
}

/// The upgrade of a Region, shared by its machines and its operator.
pub type SharedUpgrade = Arc<Mutex<Upgrade>>;

/// What is known about the upgrade of a Region.
#[derive(Debug, Default)]
pub struct Upgrade {
    /// The binary of each machine, and how often it has changed.
    binaries: Vec<(Binary, u32)>,
    /// The nodes that have ever started on the new binary.
    pub upgraded: BTreeSet<NodeId>,
    /// A call to finalize is in flight.
    calling: bool,
    /// An earlier call may have proposed `FinalizeUpgrade`.
    proposed: bool,
    /// A call that raised the version was acknowledged.
    pub acknowledged: bool,
    /// The lowest applied index at which a node has shown the new version.
    pub finalized_at: Option<u64>,
    /// How often the Region came back with old disks.
    pub restores: u32,
    /// How many machines have begun to join.
    joins: u32,
    /// The operator has chosen the binaries that the run ends with.
    concluded: bool,
    /// What happened.
    pub counters: Counters,
    /// Violated invariants.
    pub violations: Vec<String>,
}

impl Upgrade {
    /// Returns the upgrade of a Region whose machines all have the old binary.
    #[must_use]
    pub fn shared(machines: usize) -> SharedUpgrade {
        let binaries = vec![(Binary::Old, 0); machines];
        Arc::new(Mutex::new(Self { binaries, ..Self::default() }))
    }

    /// Returns the binary of machine `index`.
    #[must_use]
    pub fn binary(&self, index: usize) -> Binary {
        self.binaries[index].0
    }

    /// Installs a binary. The machine's process must not handle any more messages.
    fn install(&mut self, index: usize, binary: Binary) {
        let (installed, changes) = &mut self.binaries[index];
        *changes += u32::from(*installed != binary);
        *installed = binary;
    }

    /// Prepares a wiped machine for the node `id`. Every other one gets the old binary.
    pub fn prepare_join(&mut self, index: usize, id: NodeId) {
        self.joins += 1;
        if !self.concluded && id.is_multiple_of(2) {
            self.install(index, Binary::Old);
        }
    }

    /// Returns false as long as `FinalizeUpgrade` cannot have been proposed.
    #[must_use]
    pub fn allows_new_formats(&self) -> bool {
        self.calling || self.proposed
    }

    /// Notes that the Region comes back with old disks, which may have the old version.
    pub fn forget(&mut self) {
        self.restores += 1;
        (self.acknowledged, self.finalized_at) = (false, None);
    }

    /// Records a violated invariant.
    pub fn add_violation(&mut self, what: String) {
        if self.violations.len() < VIOLATIONS_MAX && !self.violations.contains(&what) {
            self.violations.push(what);
        }
    }
}

impl Cluster {
    /// Returns the newest Region version that the binary of machine `index` can run.
    #[must_use]
    pub fn newest_version(&self, index: usize) -> RegionVersion {
        let upgrade = self.upgrade.as_ref().map(|upgrade| upgrade.lock());
        let old = upgrade.filter(|upgrade| upgrade.binary(index) == Binary::Old);
        old.map_or(RegionVersion::NEWEST, |_| OLD_VERSION)
    }

    /// Adds what happened in the Region's upgrade to the results of the run.
    pub fn report_upgrade(&self, counters: &mut Counters, violations: &mut Vec<String>) {
        let Some(upgrade) = &self.upgrade else { return };
        let upgrade = upgrade.lock();
        counters.add(&upgrade.counters);
        violations.extend(upgrade.violations.iter().map(|v| format!("{v} ({})", self.region())));
    }
}

/// Starts the upgrade of each Region that has one. Each operator takes one of `courses`. Returns
/// the tasks, which end soon after the faults.
pub fn start(
    run: Arc<dyn Run>,
    mut rng: SimRng,
    courses: &[Course],
    faults: Duration,
) -> Vec<JoinHandle<()>> {
    let mut tasks = Vec::new();
    for cluster in run.clusters() {
        let Some(upgrade) = &cluster.upgrade else { continue };
        let region = || UpgradedRegion {
            run: Arc::clone(&run),
            cluster: Arc::clone(cluster),
            upgrade: Arc::clone(upgrade),
        };
        let world = &cluster.world;
        drop(world.spawn_in(HARNESS, versions::watch(Arc::clone(cluster), Arc::clone(upgrade))));
        let course = rng.pick(courses);
        tasks.push(world.spawn_in(HARNESS, region().operate(rng.fork(), course, faults)));
        tasks.push(world.spawn_in(HARNESS, region().change_certificates(rng.fork())));
    }
    tasks
}

/// A Region that is being upgraded.
#[derive(Clone)]
struct UpgradedRegion {
    run: Arc<dyn Run>,
    cluster: Arc<Cluster>,
    upgrade: SharedUpgrade,
}
