//! Stale and foreign disks: copies of a machine's data directories, and replacing its disks with
//! them.

use std::sync::Arc;
use std::time::Duration;

use keyward_model::NodeId;
use keyward_raft::StartError;
use keyward_state::{DiskCounter, MemStore, Store, StoreFaults, Table, codec};

use super::{AuditDisk, Cluster, CrashKind, INITIAL_NODES, MachineRole};
use crate::plan::Plan;
use crate::runtime::HARNESS;

/// The number of copies that are kept of each machine's data directories.
const COPIES_MAX: usize = 6;
/// The minimum age of a copy that counts as stale. A node sends the others its disk counter, which
/// grows with every write. They have saved it within this time, and might not recognize a younger
/// copy.
const COPY_AGE_MIN: Duration = Duration::from_secs(3);
/// How often a supervisor checks whether its process has ended.
const SUPERVISOR_INTERVAL: Duration = Duration::from_millis(300);
/// The key of the disk counter in a log (`crates/server/raft/src/disk.rs`).
const COUNTER: &[u8] = b"counter";
/// The key of the node's id in a log (`crates/server/raft/src/log_store.rs`).
const IDENTITY: &[u8] = b"identity";

/// A copy of a machine's data directories.
#[derive(Clone)]
pub struct DiskCopy {
    node: NodeId,
    at: Duration,
    log: MemStore,
    state: MemStore,
}

impl DiskCopy {
    /// Returns whether a node has ever opened these directories. Until then, they belong to no node.
    #[must_use]
    pub fn is_claimed(&self) -> bool {
        matches!(self.log.get(Table::LogMeta, IDENTITY), Ok(Some(_)))
    }

    /// Returns the node, and copies of its log and its state.
    #[must_use]
    pub fn into_stores(self) -> (NodeId, MemStore, MemStore) {
        (self.node, self.log.copied(), self.state.copied())
    }
}

/// Why the Region does not accept a node, or why the node does not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The disk lacks something that the node had acknowledged.
    StaleDisk(String),
    /// The data directory belongs to another node.
    ForeignDisk,
    /// The disk cannot be read or written.
    Storage(String),
    /// No root can be opened. The process is restarted until one can.
    RootsUnavailable,
    /// The audit trail cannot be written. The process is restarted until it can.
    AuditTrailUnavailable(String),
    /// The binary is too old for the stores. The process is restarted on the new one.
    NewerSchema,
    /// Another reason.
    Other(String),
}

impl From<StartError> for Rejection {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Excluded(why) => Self::StaleDisk(why),
            StartError::ForeignDirectory { .. } => Self::ForeignDisk,
            StartError::Storage(error) => Self::Storage(error.to_string()),
            other => Self::Other(other.to_string()),
        }
    }
}

impl From<String> for Rejection {
    fn from(why: String) -> Self {
        Self::Other(why)
    }
}

impl From<&str> for Rejection {
    fn from(why: &str) -> Self {
        Self::Other(why.to_owned())
    }
}

fn counter_of(log: &MemStore) -> u64 {
    let row = log.get(Table::LogMeta, COUNTER).ok().flatten();
    row.and_then(|row| codec::decode(&row).ok()).unwrap_or(0)
}

impl Cluster {
    /// Copies the data directories of machine `index`, even while its node writes to them.
    pub fn copy_disks(&self, index: usize) {
        let at = self.world.now();
        let machine = &mut self.machines.lock()[index];
        let copy = DiskCopy {
            node: machine.id,
            at,
            log: machine.log.copied(),
            state: machine.state.copied(),
        };
        machine.copies.push_back(copy);
        if machine.copies.len() > COPIES_MAX {
            // The oldest copy stays, so that some stale disks are nearly as old as the machine.
            drop(machine.copies.remove(1));
        }
    }

    /// Returns true if the nodes of all other machines would reject the node of this machine with
    /// this disk counter.
    fn others_would_reject(&self, index: usize, counter: u64) -> bool {
        let node = self.id(index);
        let mark = DiskCounter { boot: u64::MAX, counter };
        self.members().into_iter().filter(|other| *other != index).all(|other| {
            !self.is_frozen(other)
                && self
                    .running(other)
                    .is_some_and(|running| running.kms.node().check_disk(node, mark).is_err())
        })
    }

    /// Returns a copy of machine `index` that the other nodes would recognize as stale. `nth`
    /// chooses one of these copies, and wraps around.
    #[must_use]
    pub fn stale_copy(&self, index: usize, nth: usize) -> Option<DiskCopy> {
        let (now, node) = (self.world.now(), self.id(index));
        let copies = self.machines.lock()[index].copies.clone();
        let stale: Vec<DiskCopy> = copies
            .into_iter()
            .filter(|copy| copy.node == node && copy.at + COPY_AGE_MIN < now)
            .filter(|copy| self.others_would_reject(index, counter_of(&copy.log)))
            .collect();
        if stale.is_empty() { None } else { stale.get(nth % stale.len()).cloned() }
    }

    /// Returns true if the other nodes would notice that the disk of machine `index` was wiped.
    #[must_use]
    pub fn would_notice_wiping(&self, index: usize) -> bool {
        self.others_would_reject(index, 0)
    }

    /// Copies what machine `index` has on its disks now.
    #[must_use]
    pub fn copy_of(&self, index: usize) -> DiskCopy {
        let machine = &self.machines.lock()[index];
        let (log, state) = (machine.log.copied(), machine.state.copied());
        DiskCopy { node: machine.id, at: self.world.now(), log, state }
    }

    /// Cuts the machine's power, and replaces its data directories with a copy. `None` leaves them
    /// empty. `must_reject` says whether the Region must reject the node that starts on them.
    pub fn swap_disks(self: &Arc<Self>, index: usize, copy: Option<&DiskCopy>, must_reject: bool) {
        self.kill(index, CrashKind::PowerCut);
        let machine = &mut self.machines.lock()[index];
        machine.log = copy.map_or_else(MemStore::default, |copy| copy.log.copied());
        machine.state = copy.map_or_else(MemStore::default, |copy| copy.state.copied());
        machine.must_reject = must_reject;
        machine.rejection = None;
    }

    /// Gives a stopped machine the stores of a node. It keeps its roots.
    pub fn install(&self, index: usize, node: NodeId, log: MemStore, state: MemStore) {
        let machine = &mut self.machines.lock()[index];
        if machine.id != node {
            machine.audit = AuditDisk::default();
        }
        (machine.id, machine.log, machine.state) = (node, log, state);
    }

    /// Returns a further machine for a copy of this Region, with the roots of the first one. It
    /// reaches this Region's nodes and the other Regions, even while this Region's links are cut.
    #[must_use]
    pub fn machine_for_copy(&self, seed: u64) -> Option<Arc<Self>> {
        let (region, inter_region) = (self.region.clone(), self.inter_region.clone());
        let new = Self::of_region(seed, &Plan::calm(seed, 1), &self.world, region, inter_region);
        let mut copy = Self {
            network: Arc::clone(&self.network),
            wall_clocks: Arc::clone(&self.wall_clocks),
            first_address: INITIAL_NODES,
            timers: self.timers,
            ..Arc::into_inner(new)?
        };
        let ((record, devices), machine) = (self.record_store(0), &mut copy.machines.get_mut()[0]);
        (machine.record_store, machine.root_devices) = (record.copied(), devices);
        Some(Arc::new(copy))
    }

    /// Wipes the machine and assigns it to a new node.
    pub fn reset_machine(self: &Arc<Self>, index: usize, id: NodeId) {
        self.swap_disks(index, None, false);
        if let Some(upgrade) = &self.upgrade {
            upgrade.lock().prepare_join(index, id);
        }
        let machine = &mut self.machines.lock()[index];
        machine.id = id;
        machine.role = MachineRole::Member;
        machine.record_store = MemStore::default();
        machine.audit = AuditDisk::default();
        machine.copies.clear();
        machine.last_error.clear();
    }

    pub(super) fn start_failed(self: &Arc<Self>, index: usize, why: Rejection) {
        if matches!(why, Rejection::RootsUnavailable | Rejection::AuditTrailUnavailable(_))
            || why == Rejection::NewerSchema
            || self.disk_is_broken(index)
        {
            return self.restart_soon(index, CrashKind::Kill);
        }
        let (must_reject, id) = {
            let machine = &mut self.machines.lock()[index];
            machine.rejection = Some(why.clone());
            (machine.must_reject, machine.id)
        };
        if !must_reject {
            self.failures.lock().push((id, format!("node {id} did not start: {why:?}")));
        }
    }

    /// Breaks the disk of machine `index`: it is full, or fails to sync. The node stops when it
    /// notices, and is restarted until it runs.
    pub fn break_disk(self: &Arc<Self>, index: usize, faults: StoreFaults) {
        self.set_disk_faults(index, faults);
        let this = Arc::clone(self);
        drop(self.world.spawn_in(HARNESS, async move {
            while this.disk_is_broken(index) {
                crate::sleep(SUPERVISOR_INTERVAL).await;
                let disks_work = {
                    let machine = &this.machines.lock()[index];
                    !machine.log.is_broken() && !machine.state.is_broken()
                };
                match this.running(index).map(|running| running.kms.node().fatal_error()) {
                    Some(Some(_)) => this.restart_soon(index, CrashKind::Kill),
                    Some(None) if disks_work => this.machines.lock()[index].disk_failed = false,
                    _ => {}
                }
            }
        }));
    }

    /// Stalls the disk of machine `index` for `lasts`.
    pub fn stall_disk(&self, index: usize, lasts: Duration) {
        self.world.stall_disk(self.machines.lock()[index].clock, lasts);
    }

    /// Repairs the disk of machine `index`. Its node may not have noticed yet.
    pub fn repair_disk(&self, index: usize) {
        if self.disk_is_broken(index) {
            self.set_disk_faults(index, StoreFaults::default());
        }
    }

    fn set_disk_faults(&self, index: usize, faults: StoreFaults) {
        let machine = &mut self.machines.lock()[index];
        machine.disk_failed = true;
        machine.log.set_faults(faults);
        machine.state.set_faults(faults);
    }

    /// Returns true from the failure of the disk of machine `index` until its node runs on a
    /// working disk again.
    #[must_use]
    pub fn disk_is_broken(&self, index: usize) -> bool {
        self.machines.lock()[index].disk_failed
    }

    /// Returns the number of snapshots that nodes have received and installed on the current disks.
    #[must_use]
    pub fn installed_snapshots(&self) -> u64 {
        self.machines.lock().iter().map(|machine| machine.state.installs()).sum()
    }

    /// Makes a block of the log store or of the state store unreadable. Kills the process, because
    /// it might not read the block again.
    pub fn corrupt_disk(self: &Arc<Self>, index: usize, in_log: bool) {
        self.kill(index, CrashKind::Kill);
        let machine = &mut self.machines.lock()[index];
        let store = if in_log { &machine.log } else { &machine.state };
        store.set_faults(StoreFaults { corrupt: true, ..StoreFaults::default() });
        machine.must_reject = true;
        machine.rejection = None;
    }

    /// Notes the last error of an operator who works on machine `index`.
    pub fn set_last_error(&self, index: usize, last_error: String) {
        self.machines.lock()[index].last_error = last_error;
    }

    /// Returns true while the Region must reject the node of machine `index`.
    #[must_use]
    pub fn must_reject(&self, index: usize) -> bool {
        self.machines.lock()[index].must_reject
    }

    /// Returns why the node of machine `index` was rejected, at its start or later.
    #[must_use]
    pub fn rejection(&self, index: usize) -> Option<Rejection> {
        let rejection = self.machines.lock()[index].rejection.clone();
        rejection
            .or_else(|| self.running(index)?.kms.node().fatal_error().map(Rejection::StaleDisk))
    }
}
