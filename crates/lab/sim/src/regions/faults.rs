//! Fault injection in and between Regions. The seed decides everything.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_model::Timestamp;
use keyward_raft::{force_single_member, summarize_stores};

use super::callers::MultiRegionChange;
use super::{Regions, RegionsPlan};
use crate::cluster::{CrashKind, DiskCopy, operator};
use crate::env::SimEnv;
use crate::faults::FaultKind;
use crate::network::NetworkConditions;
use crate::rng::{RngStream, SimRng};
use crate::runtime::HARNESS;
use crate::sleep;

/// How far operators move the clocks ahead at once: by more than a waiting period. Two such steps
/// are shorter than the validity of the callers' certificates.
const STEP_MS: i64 = 8 * Timestamp::DAY_MS;
/// How long a call of an operator may take.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Injects numbered faults, one by one. Each has its own random numbers, so leaving one out does
/// not change the others.
pub(super) async fn inject_numbered_faults(regions: Arc<Regions>, seed: u64, plan: &RegionsPlan) {
    let end = regions.world.now() + plan.faults;
    for number in 0.. {
        let mut rng = SimRng::new(seed, RngStream::Fault(number));
        sleep(rng.between_ms(300, 2500)).await;
        if regions.world.now() >= end {
            return;
        }
        let kind = FaultKind::Numbered(number);
        if regions.schedule.excludes(kind) {
            continue;
        }
        let at = rng.index(regions.clusters.len());
        let other = (at + 1 + rng.index(regions.clusters.len() - 1)) % regions.clusters.len();
        let (here, there) = (regions.name(at), regions.name(other));
        let draw = rng.below(100);
        let what = match draw {
            0..=24 => format!("the leader of {here} is killed, or loses power"),
            25..=39 => format!("the links between {here} and {there} are cut"),
            40..=49 => format!("the links from {here} to {there} are cut"),
            50..=59 => format!("a node of {here} is frozen"),
            60..=69 => format!("all nodes of {here} stop"),
            70..=79 => format!("a node of {here} is cut off from the others"),
            80..=87 if plan.promotions => format!("{here} is promoted in place of {there}"),
            _ => "all links are restored".to_owned(),
        };
        regions.record_fault(kind, what);
        match draw {
            0..=24 => kill_leader(&regions, &mut rng, at),
            25..=39 => {
                regions.model.lock().counters.region_links_cut += 1;
                regions.inter_region.cut(at, other);
                regions.inter_region.cut(other, at);
            }
            40..=49 => {
                regions.model.lock().counters.region_links_cut += 1;
                regions.inter_region.cut(at, other);
            }
            50..=59 => pause(&regions, &mut rng, at),
            60..=69 => stop_region(&regions, &mut rng, at),
            70..=79 => partition(&regions, &mut rng, at),
            80..=87 if plan.promotions => promote(&regions, at, other),
            _ => {
                regions.inter_region.network.heal();
                regions.clusters.iter().for_each(|cluster| cluster.network.heal());
            }
        }
    }
}

impl Regions {
    /// Excludes a Region from some checks, because its latest changes are about to be lost.
    pub(super) fn expect_losses(&self, number: usize) {
        let keys = self.keys_of_all();
        let others = (0..self.clusters.len()).filter(|other| *other != number);
        let others: Vec<_> = others.filter_map(|other| self.leaders_state(other)).collect();
        self.rules.lock().forget(number);
        if let Some(upgrade) = &self.clusters[number].upgrade {
            upgrade.lock().forget();
        }
        let mut model = self.model.lock();
        model.counters.old_copies += 1;
        model.restored.extend(keys);
        model.samples.retain(|sample| others.iter().any(|o| o.key(&sample.key).is_some()));
    }
}

/// Ends all faults: restores all links, and starts or thaws every node.
pub(super) fn heal(regions: &Regions) {
    regions.healed.store(true, Ordering::Relaxed);
    regions.inter_region.network.heal();
    regions.inter_region.network.set_conditions(NetworkConditions::FAIR);
    regions.world.stop_delays();
    for cluster in &regions.clusters {
        cluster.network.heal();
        for index in cluster.machines() {
            match cluster.process(index) {
                Some(_) => cluster.freeze(index, false, Duration::ZERO),
                None => cluster.boot(index),
            }
        }
    }
}

/// Kills a node. First checks the invariants, because the node may have shown something new since
/// the last check.
fn kill(regions: &Regions, rng: &mut SimRng, number: usize, index: usize) {
    regions.check();
    let crash = if rng.permille(500) { CrashKind::Kill } else { CrashKind::PowerCut };
    {
        let counters = &mut regions.model.lock().counters;
        match crash {
            CrashKind::Kill => counters.kills += 1,
            CrashKind::PowerCut => counters.power_cuts += 1,
        }
    }
    regions.clusters[number].kill(index, crash);
}

fn start_after(regions: &Arc<Regions>, number: usize, index: usize, down: Duration) {
    let this = Arc::clone(regions);
    regions.world.after(down, move || {
        if this.clusters[number].process(index).is_none() {
            this.clusters[number].boot(index);
        }
    });
}

fn kill_leader(regions: &Arc<Regions>, rng: &mut SimRng, number: usize) {
    let Some(leader) = regions.clusters[number].leader() else { return };
    kill(regions, rng, number, leader);
    let down = if rng.permille(600) { rng.between_ms(5, 400) } else { rng.between_ms(400, 5000) };
    start_after(regions, number, leader, down);
}

fn stop_region(regions: &Arc<Regions>, rng: &mut SimRng, number: usize) {
    regions.model.lock().counters.region_stops += 1;
    let down = rng.between_ms(500, 8000);
    for index in regions.clusters[number].machines() {
        kill(regions, rng, number, index);
        start_after(regions, number, index, down + rng.between_ms(0, 300));
    }
}

fn pause(regions: &Arc<Regions>, rng: &mut SimRng, number: usize) {
    let cluster = &regions.clusters[number];
    let index = rng.pick(&cluster.members());
    let Some(process) = cluster.process(index).filter(|_| !cluster.is_frozen(index)) else {
        return;
    };
    regions.model.lock().counters.pauses += 1;
    cluster.freeze(index, true, Duration::ZERO);
    let (lasts, cluster) = (rng.between_ms(100, 6000), Arc::clone(cluster));
    regions.world.after(lasts, move || {
        if cluster.process(index) == Some(process) {
            cluster.freeze(index, false, Duration::ZERO);
        }
    });
}

/// Cuts the links from one node of a Region to the others, and in some cases also the links back.
fn partition(regions: &Regions, rng: &mut SimRng, number: usize) {
    let cluster = &regions.clusters[number];
    let index = rng.pick(&cluster.members());
    let (id, both) = (cluster.id(index), rng.permille(600));
    regions.model.lock().counters.partitions += 1;
    for other in cluster.others(index) {
        cluster.network.cut(id, cluster.id(other));
        if both {
            cluster.network.cut(cluster.id(other), id);
        }
    }
}

/// Promotes the Region `at` in place of a lost one. Retries like an operator, and returns false if
/// that never succeeds.
pub(super) async fn must_promote(regions: &Arc<Regions>, at: usize, lost: usize) -> bool {
    for _ in 0..20 {
        if promote_once(regions, at, lost).await {
            return true;
        }
        sleep(Duration::from_millis(200)).await;
    }
    false
}

/// Promotes the Region `at` in place of another one, which may or may not be lost.
fn promote(regions: &Arc<Regions>, at: usize, lost: usize) {
    let this = Arc::clone(regions);
    drop(regions.world.spawn_in(HARNESS, async move { promote_once(&this, at, lost).await }));
}

/// Requests a promotion. Returns true if it is acknowledged.
pub(super) async fn promote_once(regions: &Regions, at: usize, lost: usize) -> bool {
    // The promotion may affect any key in the Region.
    let keys = regions.keys_of_all();
    regions.model.lock().promoted.extend(keys);
    let Some(index) = regions.some_node(at) else { return false };
    let lost = regions.name(lost).to_string();
    let promoted = regions.clusters[at].operate(index, |kms| async move {
        kms.operate("PromoteRegion", &operator(), TIMEOUT, |call| {
            kms.links.promote_region(call, &lost, true)
        })
        .await
    });
    let promoted = promoted.await;
    if promoted.as_ref().is_ok_and(|keys| *keys > 0) {
        regions.model.lock().counters.promoted += 1;
    }
    promoted.is_ok()
}

/// Copies the disks of a Region with one machine, and restores the copy later.
pub(super) fn restore_old_disks(
    regions: Arc<Regions>,
    mut rng: SimRng,
    plan: &RegionsPlan,
) -> impl Future<Output = ()> + Send + use<> {
    let seconds = plan.faults.as_secs();
    async move {
        let single = |number: &usize| regions.clusters[*number].size() == 1;
        let small: Vec<usize> = (0..regions.clusters.len()).filter(single).collect();
        if small.is_empty() {
            return;
        }
        let number = rng.pick(&small);
        let cluster = &regions.clusters[number];
        sleep(rng.between_ms(50 * seconds, 400 * seconds)).await;
        let copy = cluster.copy_of(0);
        sleep(rng.between_ms(50 * seconds, 400 * seconds)).await;
        if regions.healed.load(Ordering::Relaxed) {
            return;
        }
        restore(&regions, &mut rng, number, &copy).await;
    }
}

/// Restores `copy` on the only machine of a Region, as operators do with a backup. First the other
/// Regions are promoted in its place. Then the Region starts with a new history id, which tells the
/// others that it has lost changes.
pub(super) async fn restore(
    regions: &Arc<Regions>,
    rng: &mut SimRng,
    number: usize,
    copy: &DiskCopy,
) {
    let (cluster, name) = (&regions.clusters[number], regions.name(number));
    regions.record_fault(FaultKind::StaleDisks, format!("{name} restores old disks"));
    kill(regions, rng, number, 0);
    for other in (0..regions.clusters.len()).filter(|other| *other != number) {
        if !must_promote(regions, other, number).await {
            return start_after(regions, number, 0, Duration::ZERO);
        }
    }
    if cluster.process(0).is_some() {
        cluster.kill(0, CrashKind::Kill);
    }
    regions.check();
    regions.expect_losses(number);
    cluster.swap_disks(0, Some(copy), false);
    let (log, state) = (cluster.log_store(0), cluster.state_store(0));
    let mut history_id = [0; 16];
    rng.fill(&mut history_id);
    let recovered = summarize_stores::<SimEnv>(&log, &state).and_then(|summary| {
        force_single_member::<SimEnv>(&log, &summary, cluster.id(0), history_id)
    });
    if let Err(why) = recovered {
        regions.add_violation(format!("{name} COULD NOT START on old disks: {why}"));
    }
    start_after(regions, number, 0, rng.between_ms(100, 3000));
}

/// Cuts off the Region of a primary right before it acknowledges a change. Another Region is
/// promoted in its place, and moves the primary to the third one. Then the links of the first
/// Region are restored.
pub(super) fn replace_primaries(
    regions: Arc<Regions>,
    mut rng: SimRng,
    plan: &RegionsPlan,
) -> impl Future<Output = ()> + Send + use<> {
    let (times, seconds) = (if plan.promotions { 2 } else { 0 }, plan.faults.as_secs());
    async move {
        for _ in 0..times {
            sleep(rng.between_ms(100 * seconds, 400 * seconds)).await;
            let keys = regions.model.lock().keys.clone();
            let key = rng.pick(&keys);
            let Some(first) = regions.primary_of(&key) else { continue };
            if regions.healed.load(Ordering::Relaxed) {
                return;
            }
            let mut others: Vec<usize> =
                (0..regions.clusters.len()).filter(|other| *other != first).collect();
            others.rotate_left(rng.index(2));
            let name = regions.name(first);
            regions.record_fault(
                FaultKind::Transfers,
                format!("{name} is lost, and the next primary moves"),
            );
            regions.model.lock().counters.region_links_cut += 1;
            for other in &others {
                regions.inter_region.cut(first, *other);
                regions.inter_region.cut(*other, first);
            }
            regions
                .change(
                    first,
                    &MultiRegionChange::SetRotation(key, Some(100 + rng.below(200) as i32)),
                )
                .await;
            if promote_once(&regions, others[0], first).await {
                sleep(rng.between_ms(100, 1000)).await;
                regions.change(others[0], &MultiRegionChange::MovePrimary(key, others[1])).await;
                sleep(rng.between_ms(500, 3000)).await;
            }
            regions.inter_region.network.heal();
        }
    }
}

/// Lets waiting periods end during faults: operators move the clocks of all Regions ahead.
pub(super) fn reach_dates(
    regions: Arc<Regions>,
    mut rng: SimRng,
    plan: &RegionsPlan,
) -> impl Future<Output = ()> + Send + use<> {
    let (times, seconds) = (plan.dates, plan.faults.as_secs());
    async move {
        for _ in 0..times {
            sleep(rng.between_ms(200 * seconds, 450 * seconds)).await;
            for number in 0..regions.clusters.len() {
                advance(&regions, number).await;
            }
        }
    }
}

/// Moves the clock of a Region past a waiting period.
pub(super) async fn advance(regions: &Regions, number: usize) {
    for _ in 0..5 {
        if let Some(index) = regions.some_node(number) {
            let moved = regions.clusters[number].operate(index, |kms| async move {
                kms.operate("AdvanceClock", &operator(), TIMEOUT, |call| {
                    kms.cluster.advance_clock(call, STEP_MS)
                })
                .await
            });
            if moved.await.is_ok() {
                regions.model.lock().counters.dates_reached += 1;
                return;
            }
        }
        sleep(Duration::from_millis(200)).await;
    }
}
