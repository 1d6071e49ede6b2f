//! Invariants, one in each file. Some are checked on every running node every few milliseconds of
//! simulated time, some as responses leave, and some at the end of a run.

pub mod acknowledged;
mod audit;
mod audit_heads;
pub mod ciphertexts;
mod consistent_rows;
mod deleted_replicas;
mod deletion_dates;
pub mod health;
pub mod invalid_decrypts;
pub mod invalid_input;
mod linearizability;
mod material_replication;
mod no_resurrection;
pub mod no_secrets;
mod one_primary;
mod one_vote;
mod permissions;
mod purged_material;
mod quotas;
mod region_time;
mod regions;
pub mod regions_agree;
pub mod retries;
mod revoked_access;
mod roots;
pub mod versions;

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::cluster::Cluster;
use crate::reference_model::ReferenceModel;
use crate::simulation::Simulation;

pub use audit::AuditTrails;
use deletion_dates::DeletionDates;
pub use linearizability::{Commands, PendingCommand};
use no_resurrection::NoResurrection;
use one_vote::OneVote;
pub use permissions::ObservedResponse;
use purged_material::PurgedMaterial;
pub use quotas::QuotaMeters;
use region_time::RegionTimeCheck;
pub use regions::RegionInvariants;
pub use revoked_access::AccessKind;
pub use roots::RootAvailability;

/// The pause between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// All invariants that are checked during a run.
#[derive(Default)]
pub struct Invariants {
    rules: Mutex<NodeInvariants>,
    meters: Mutex<QuotaMeters>,
    trails: Mutex<AuditTrails>,
    /// Tracks the nodes whose callers get failures.
    pub outages: health::Outages,
}

#[derive(Debug, Default)]
struct NodeInvariants {
    region_time: RegionTimeCheck,
    deletion_dates: DeletionDates,
    no_resurrection: NoResurrection,
    purged_material: PurgedMaterial,
    one_vote: OneVote,
    audit_heads: audit_heads::AuditHeads,
    quotas: invalid_input::RequestedQuotas,
}

impl Invariants {
    /// Returns the quotas, and the calls that they admitted.
    pub fn meters(&self) -> MutexGuard<'_, QuotaMeters> {
        self.meters.lock()
    }

    /// Returns the completed calls, to compare with the audit trails.
    pub fn trails(&self) -> MutexGuard<'_, AuditTrails> {
        self.trails.lock()
    }

    /// Checks all audit trails at the end. Returns the records of machine `index`.
    pub fn check_trails(
        &self,
        cluster: &Cluster,
        index: usize,
        model: &mut ReferenceModel,
    ) -> Vec<u8> {
        self.rules.lock().audit_heads.check_final(cluster, model);
        let mut records = Vec::new();
        self.trails().check_final(
            |index| cluster.audit_disk(index),
            model,
            |machine, line| {
                if machine == index {
                    records.extend_from_slice(line.as_bytes());
                }
            },
        );
        records
    }

    /// Checks that no secret is in the rows of machine `index`, in its audit `records`, or in any
    /// error.
    pub fn check_secrets(
        &self,
        cluster: &Cluster,
        (index, records): (usize, Vec<u8>),
        model: &mut ReferenceModel,
    ) {
        let mut texts = cluster.rows(index);
        texts.push((format!("the audit records of node {}", cluster.id(index)), records));
        let generated_keys = cluster.generated_keys();
        no_secrets::check(generated_keys.iter().map(<[u8; 32]>::as_slice), &texts, model);
    }

    /// Checks every node now.
    pub fn check(&self, cluster: &Cluster, model: &mut ReferenceModel) {
        let mut rules = self.rules.lock();
        rules.region_time.check(cluster, model);
        rules.deletion_dates.check(cluster, model);
        rules.no_resurrection.check(cluster, model);
        rules.purged_material.collect_tokens(cluster, model);
        rules.one_vote.check(cluster, model);
        rules.audit_heads.check(cluster, model);
        roots::check(cluster, model);
        let mut meters = self.meters();
        meters.observe(cluster);
        rules.quotas.check(cluster, &meters, model);
    }

    /// Checks which keys have been deleted since the last check.
    pub fn check_deletions(&self, cluster: &Cluster, model: &mut ReferenceModel) {
        let mut rules = self.rules.lock();
        rules.deletion_dates.check(cluster, model);
        rules.no_resurrection.check(cluster, model);
    }

    /// Checks all admitted calls against the quotas, at the end.
    pub fn check_quotas(&self, cluster: &Cluster, model: &mut ReferenceModel) {
        self.meters().check_final(cluster, model);
    }

    /// Checks the disks after every node has reported that it has purged all deleted keys.
    pub fn check_final(&self, cluster: &Cluster, model: &mut ReferenceModel) {
        self.check(cluster, model);
        consistent_rows::violation(cluster).into_iter().for_each(|it| model.add_violation(it));
        self.rules.lock().purged_material.check_final(cluster, model);
    }
}

/// Checks all nodes at regular intervals.
pub async fn watch(sim: std::sync::Arc<Simulation>) {
    loop {
        sim.invariants.check(&sim.cluster, &mut sim.model.lock());
        crate::sleep(POLL_INTERVAL).await;
    }
}
