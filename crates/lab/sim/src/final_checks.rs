//! Checks at the end of a run, after all faults have ended.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use keyward_api::{DescribeKeyRequest, Request, Response};
use keyward_hsm::RootId;
use keyward_model::{ErrorCode, NodeId};
use keyward_state::{Store, Table};

use crate::cluster::CrashKind;
use crate::reference_model::{Change, ChangeOutcome};
use crate::runtime::JoinHandle;
use crate::simulation::Simulation;
use crate::sleep;

/// How soon after the last fault a change must be acknowledged and every node must serve.
const HEAL_WITHIN: Duration = Duration::from_secs(10);
/// How soon after the last fault a pending membership change must be complete.
const MEMBERS_WITHIN: Duration = Duration::from_secs(60);
/// How soon unavailable roots are retried, and changes of roots are complete.
const ROOTS_WITHIN: Duration = Duration::from_secs(30);
/// How soon due deletions are executed, and deleted keys have left every disk.
const PURGED_WITHIN: Duration = Duration::from_secs(60);

/// Checks that pending membership changes complete after the last fault: new nodes become voters.
pub async fn must_complete(sim: &Arc<Simulation>, work: JoinHandle<()>) {
    if crate::timeout(MEMBERS_WITHIN, work).await.is_none() {
        let nodes = sim.cluster.describe();
        let what = format!("A MEMBERSHIP CHANGE HANGS after {MEMBERS_WITHIN:?}: {nodes}");
        sim.model.lock().add_violation(what);
    }
}

/// Checks liveness after the last fault: a change is acknowledged, and every node serves.
pub async fn must_heal(sim: &Arc<Simulation>) {
    let world = &sim.cluster.world;
    let end = world.now() + HEAL_WITHIN;
    let mut changed = false;
    let members = sim.cluster.members();
    let mut serves = vec![false; members.len()];
    while !changed || serves.contains(&false) {
        if world.now() > end {
            let nodes = sim.cluster.describe();
            let what = format!(
                "NO RECOVERY within {HEAL_WITHIN:?}: change acknowledged: {changed}, nodes that serve: \
                 {serves:?}; {nodes}"
            );
            return sim.model.lock().add_violation(what);
        }
        for (index, serves) in members.iter().copied().zip(&mut serves) {
            if !changed && let Some(running) = sim.cluster.running(index) {
                let timeout = Duration::from_secs(2);
                let outcome = sim.try_change((index, running), &Change::Create, timeout).await;
                changed |= outcome == ChangeOutcome::Done;
            }
            if !*serves {
                *serves = serves_now(sim, index).await;
            }
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Returns true if the node of machine `index` serves calls.
pub async fn serves_now(sim: &Arc<Simulation>, index: usize) -> bool {
    let key_id = sim.model.lock().keys[0].id.clone();
    match sim.call_node(index, DescribeKeyRequest { key_id, ..Default::default() }.into()).await {
        Some(Ok(_)) => true,
        Some(Err(error)) => error.code != ErrorCode::DependencyTimeoutException,
        None => false,
    }
}

/// Makes a call, and retries while the node cannot serve.
pub async fn call_until_served(
    sim: &Arc<Simulation>,
    index: usize,
    request: impl Fn() -> Request,
) -> Result<Response, (ErrorCode, String)> {
    let mut last = (ErrorCode::DependencyTimeoutException, "the node is down".to_owned());
    for _ in 0..20 {
        match sim.call_node(index, request()).await {
            Some(Ok(response)) => return Ok(response),
            Some(Err(error)) if error.code != ErrorCode::DependencyTimeoutException => {
                return Err((error.code, error.to_string()));
            }
            Some(Err(error)) => last.1 = error.to_string(),
            None => {}
        }
        sleep(Duration::from_millis(100)).await;
    }
    last.1 = format!("{}; {}", last.1, sim.cluster.describe());
    Err(last)
}

/// Checks that all replicas hold the same rows once they have applied the same entries.
pub async fn replicas_agree(sim: &Simulation) {
    // The position on the disk: the state in memory follows it a moment later.
    let applied = |index: usize| {
        sim.cluster.running(index)?;
        Some(keyward_raft::state_position(&sim.cluster.state_store(index)).ok()?.applied)
    };
    for _ in 0..200 {
        let all: Vec<_> = sim.cluster.members().into_iter().map(applied).collect();
        if all[0].is_some() && all.iter().all(|index| *index == all[0]) {
            // A node writes rows and position in one batch, so the rows must be read before another
            // task runs.
            return compare_rows(sim);
        }
        sleep(Duration::from_millis(5)).await;
    }
    sim.model
        .lock()
        .add_violation("REPLICAS DO NOT CATCH UP: they apply different entries".to_owned());
}

fn compare_rows(sim: &Simulation) {
    let rows = |index: usize, table: Table| {
        let mut rows = Vec::new();
        let store = sim.cluster.state_store(index);
        let scanned = store.scan(table, &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            Ok(())
        });
        (scanned.is_ok(), rows)
    };
    let members = sim.cluster.members();
    // `meta` also has rows of the node itself.
    for table in Table::STATE.into_iter().filter(|table| *table != Table::Meta) {
        let first = rows(members[0], table);
        for index in &members[1..] {
            if rows(*index, table) != first {
                let node = sim.cluster.id(*index);
                let what = format!("REPLICAS DIFFER: table {} of node {node}", table.name());
                sim.model.lock().add_violation(what);
            }
        }
    }
}

/// Checks that due deletions are executed, and that deleted keys leave every disk.
pub async fn deleted_keys_are_purged(sim: &Arc<Simulation>) {
    let cluster = &sim.cluster;
    let end = cluster.world.now() + PURGED_WITHIN;
    let confirm_at = cluster.world.now() + Duration::from_secs(1);
    let done = |index: usize| {
        cluster.running(index).is_some_and(|running| {
            let (node, state) = (running.kms.node(), running.kms.node().state());
            state.deletions_due(node.region_now(), 1).is_empty()
                && node.status().purged >= state.deletion_count()
        })
    };
    while !cluster.members().into_iter().all(done) {
        if cluster.world.now() > end {
            let what =
                format!("DELETED KEYS REMAIN after {PURGED_WITHIN:?}: {}", cluster.describe());
            return sim.model.lock().add_violation(what);
        }
        sleep(Duration::from_millis(50)).await;
        // A date that has passed while the leader was down waits for an operator.
        if let Some(leader) = cluster.leader().filter(|_| cluster.world.now() > confirm_at) {
            cluster.confirm_overdue_deletions(leader).await;
        }
    }
    // The next round of housekeeping wipes open keys from memory.
    sleep(Duration::from_millis(500)).await;
    sim.invariants.check_final(cluster, &mut sim.model.lock());
}

/// Checks that each node's record of its roots, its open roots and the Region's list agree. Each
/// root must have a copy of every domain key, and the list must contain no other roots.
pub async fn roots_agree(sim: &Arc<Simulation>) {
    let cluster = &sim.cluster;
    let end = cluster.world.now() + ROOTS_WITHIN;
    let agree = |index: usize| {
        let running = cluster.running(index)?;
        let (node, state) = (cluster.id(index), running.kms.node().state());
        let set = |ids: Vec<RootId>| ids.into_iter().collect::<BTreeSet<RootId>>();
        let recorded = set(cluster.recorded_roots(index).into_iter().map(|(id, _)| id).collect());
        let open = set(running.kms.hsm().roots().into_iter().map(|status| status.id).collect());
        let listed = set(state.roots_of(node).map(|root| root.id.clone()).collect());
        let sealed = recorded.iter().all(|root| state.domain_keys_without(root).is_empty());
        let members = running.kms.node().members();
        let known = |node: &NodeId| members.iter().any(|member| member.node == *node);
        let strays = state.roots.values().filter(|root| !known(&root.node)).count();
        let same = recorded == open && recorded == listed && sealed && strays == 0;
        (!same).then(|| {
            format!(
                "node {node} has {recorded:?} on record and {open:?} open, the Region lists {listed:?}, all \
                 domain keys sealed: {sealed}, roots of unknown nodes: {strays}"
            )
        })
    };
    loop {
        let differences: Vec<String> = cluster.members().into_iter().filter_map(agree).collect();
        if differences.is_empty() {
            return;
        }
        if cluster.world.now() > end {
            let what = format!("ROOTS DIFFER: {}", differences.join("; "));
            return sim.model.lock().add_violation(what);
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Waits until the records of the last responses are on disk, and checks that every completed call
/// has its record. Returns the records of machine `index`.
pub async fn audit_trails_are_complete(sim: &Arc<Simulation>, index: usize) -> Vec<u8> {
    sleep(Duration::from_millis(500)).await;
    let cluster = &sim.cluster;
    sim.invariants.check_trails(cluster, index, &mut sim.model.lock())
}

/// Cuts the power of all machines at once. Every domain key must then be opened again by the
/// recorded roots.
pub async fn restart_all(sim: &Arc<Simulation>) {
    for index in sim.cluster.machines() {
        sim.cluster.kill(index, CrashKind::PowerCut);
    }
    for index in sim.cluster.machines() {
        sim.cluster.boot(index);
    }
    must_heal(sim).await;
}
