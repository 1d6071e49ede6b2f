//! **An upgrade is safe** (invariant 11). Until `FinalizeUpgrade` is proposed, no row has a new
//! schema. The Region's version never decreases, and the new one has no member that was always old.
//! In the end, each link has the lower version of its Regions. `upgrade/` checks messages and calls.

use std::sync::Arc;
use std::time::Duration;

use keyward_model::Region;
use keyward_state::{State, Store, Table, codec};

use super::POLL_INTERVAL;
use crate::cluster::{Cluster, CrashKind};
use crate::upgrade::{OLD_VERSION, SharedUpgrade, holder_of};

/// The pause between two checks of all rows.
const ROWS_INTERVAL: Duration = Duration::from_millis(500);

/// Describes a row of machine `index` that the old binary cannot read, if there is one.
#[must_use]
pub fn new_row(cluster: &Cluster, index: usize) -> Option<String> {
    let (state, log) = (cluster.state_store(index), cluster.log_store(index));
    // Sealed tokens have no schema.
    let in_state = Table::STATE.into_iter().filter(|table| *table != Table::Tokens);
    let mut tables = in_state.map(|table| (&state, table)).chain(Table::LOG.map(|t| (&log, t)));
    let (_, table) = tables.find(|(store, table)| {
        let mut found = false;
        let scanned = store.scan(*table, &mut |_, row| {
            found |= codec::version_of(row) > OLD_VERSION;
            Ok(())
        });
        scanned.is_ok() && found
    })?;
    Some(format!("a row in table {} of node {}", table.name(), cluster.id(index)))
}

/// Checks that no machine has a new row too early.
pub fn check_rows(cluster: &Cluster, upgrade: &SharedUpgrade) {
    if upgrade.lock().allows_new_formats() {
        return;
    }
    if let Some(row) = cluster.machines().find_map(|index| new_row(cluster, index)) {
        upgrade.lock().add_violation(format!("A NEW FORMAT BEFORE FINALIZING: {row}"));
    }
}

/// Checks the version that the node of machine `index` shows.
fn check_node(cluster: &Arc<Cluster>, upgrade: &SharedUpgrade, index: usize) {
    let Some(running) = cluster.running(index) else { return };
    let node = running.kms.node();
    let (id, state) = (node.id(), node.state());
    if state.version() > cluster.newest_version(index) {
        // The node has received a snapshot, which an old binary fails to load.
        cluster.restart_soon(index, CrashKind::Kill);
    }
    let mut upgrade = upgrade.lock();
    if state.version() <= OLD_VERSION {
        if upgrade.finalized_at.is_some_and(|at| at <= state.applied) {
            upgrade.add_violation(format!("THE VERSION DECREASES on node {id}"));
        }
        if upgrade.acknowledged && node.admit_now().is_ok() {
            upgrade.add_violation(format!("THE OLD VERSION IS SERVED by node {id}"));
        }
        return;
    }
    upgrade.counters.finalized += u64::from(upgrade.finalized_at.is_none());
    upgrade.finalized_at = Some(state.applied.min(upgrade.finalized_at.unwrap_or(u64::MAX)));
    // While a node catches up, its list of members is older than its state.
    let members = if node.admit_now().is_ok() { node.members() } else { Vec::new() };
    if let Some(old) = members.iter().find(|member| !upgrade.upgraded.contains(&member.node)) {
        let what = format!("FINALIZED WITH AN OLD MEMBER: node {} was never upgraded", old.node);
        upgrade.add_violation(what);
    }
}

/// Checks the nodes of a Region at regular intervals.
pub async fn watch(cluster: Arc<Cluster>, upgrade: SharedUpgrade) {
    loop {
        check_rows(&cluster, &upgrade);
        let end = cluster.world.now() + ROWS_INTERVAL;
        while cluster.world.now() < end {
            cluster.machines().for_each(|index| check_node(&cluster, &upgrade, index));
            crate::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Describes each link that has the wrong version, or has not delivered the certificates of the
/// other Region's holder.
#[must_use]
pub fn link_differences(
    clusters: &[Arc<Cluster>],
    states: &[(&Region, Arc<State>)],
) -> Vec<String> {
    let mut differences = Vec::new();
    for (cluster, (home, at_home)) in clusters.iter().zip(states) {
        let Some(upgrade) = &cluster.upgrade else { continue };
        // Other Regions keep the certificates that the home Region has lost with its disks.
        let has_all_certificates = upgrade.lock().restores == 0;
        for (region, state) in states.iter().filter(|(region, _)| region != home) {
            let expected = state.version().min(at_home.version());
            let version = state.peer_region(home).map(|peer| peer.version);
            if version != Some(expected) {
                differences.push(format!(
                    "the link of {region} to {home} has {version:?} instead of version {expected}"
                ));
            }
            let certificates = |state: &State| {
                let holder = state.principal_of(&at_home.region_id(), &holder_of(home))?;
                let mut certificates = holder.certificates.clone();
                // The home Region removes spare records, and the others then supersede them.
                let kept = at_home.principal(&holder.arn).map(|own| &own.certificates)?;
                certificates
                    .retain(|serial, record| !record.superseded || kept.contains_key(serial));
                Some(certificates)
            };
            let sent = certificates(at_home);
            let received = certificates(state);
            if has_all_certificates && sent != received {
                let what = format!("certificates of {home}: {sent:?}, in {region} {received:?}");
                differences.push(what);
            }
        }
    }
    differences
}
