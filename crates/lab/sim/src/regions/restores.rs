//! An operator who returns Regions to older state, in random order and more than once
//! (`docs/internals/simulation.md`, "Returns to older state").
//!
//! One task takes one step after the other, so the [`oracle`] knows what callers saw before each
//! image was taken. The three Regions have one machine each.

mod backup_job;
mod backup_store;
mod callers;
pub mod disaster;
pub mod histories;
mod objects;
mod oracle;
mod returns;

use std::sync::Arc;
use std::time::Duration;

use keyward_model::KeyId;

use super::callers::MultiRegionChange;
use super::{Regions, RegionsPlan, faults};
use crate::cluster::{Cluster, operator};
use crate::faults::{FaultKind, FaultSchedule};
use crate::invariants::regions_agree;
use crate::rng::{RngStream, SimRng};
use crate::runtime::World;
use crate::{Options, Outcome, sleep};
use oracle::Oracle;
use returns::{Image, Return};

const REGIONS: usize = 3;
/// The steps of a run.
const STEPS: u32 = 110;
/// The most keys, and the most principals, that a run creates. With few, steps meet more often.
const KEYS_MAX: usize = 6;
const VISITORS_MAX: usize = 5;
/// How long a call may take.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How soon the Regions must agree once their links are back.
const AGREE_WITHIN: Duration = Duration::from_secs(40);

/// The operator of all Regions, who also acts for their callers.
struct Operator {
    regions: Arc<Regions>,
    rng: SimRng,
    oracle: Oracle,
    images: [Vec<Image>; REGIONS],
    /// The restored copies that run beside their Regions. No caller uses them.
    copies: [Option<Arc<Cluster>>; REGIONS],
    /// Whether all machines were off for longer than a waiting period. Certificates last for one.
    had_outage: bool,
    /// For each Region that was last started from a disk image without being told so: the id of the
    /// image's history.
    untold: [Option<[u8; 16]>; REGIONS],
}

/// Runs one seed.
#[must_use]
pub fn run(seed: u64, options: &Options) -> Outcome {
    let (plan, world) = (RegionsPlan::calm(seed, [1; REGIONS]), World::new(seed, 0));
    let schedule = FaultSchedule::without(options.without.clone());
    let regions = Regions::new(seed, &plan, &world, schedule);
    let mut operator = Operator {
        regions: Arc::clone(&regions),
        rng: SimRng::new(seed, RngStream::Scene),
        oracle: Oracle::default(),
        images: Default::default(),
        copies: Default::default(),
        had_outage: false,
        untold: [None; REGIONS],
    };
    regions.run_within(options.limits(), async move {
        if let Err(why) = operator.work(seed).await {
            operator.regions.add_violation(why);
        }
        operator.stop_copies();
    });
    regions.outcome(seed)
}

impl Operator {
    async fn work(&mut self, seed: u64) -> Result<(), String> {
        self.regions.set_up().await?;
        self.create_outsiders().await?;
        for number in 0..STEPS {
            // Each step has its own numbers, so leaving one out does not change the others.
            self.rng = SimRng::new(seed, RngStream::Fault(number));
            let kind = FaultKind::Numbered(number);
            if !self.regions.schedule.excludes(kind) {
                let mut what = self.step(number).await?;
                if !self.oracle.keys.is_empty() && self.rng.permille(350) {
                    what = format!("{what}; {}", self.change_object().await);
                }
                self.regions.record_fault(kind, what);
                sleep(self.rng.between_ms(0, 150)).await;
                self.look_around().await?;
            }
        }
        self.stop_copies();
        faults::heal(&self.regions);
        self.settle().await?;
        self.let_deletions_come_due().await;
        self.reopen_everything().await;
        self.settle().await?;
        self.check_ciphertexts().await?;
        self.check_objects().await?;
        let failures: Vec<_> = self.regions.clusters.iter().flat_map(|it| it.failures()).collect();
        failures.first().map_or(Ok(()), |failure| Err(format!("A NODE FAILED: {failure}")))
    }

    /// Takes a random step, and describes it.
    async fn step(&mut self, number: u32) -> Result<String, String> {
        let (regions, draw) = (Arc::clone(&self.regions), self.rng.below(130));
        let at = self.rng.index(REGIONS);
        let other = (at + 1 + self.rng.index(REGIONS - 1)) % REGIONS;
        let (here, there) = (regions.name(at), regions.name(other));
        let keys = self.oracle.keys.len();
        if keys < 2 || (draw < 6 && keys < KEYS_MAX) {
            let is_multi_region = keys != 1 && self.rng.permille(750);
            return Ok(format!("{here} creates {:?}", self.create_key(at, is_multi_region).await));
        }
        let key = self.rng.pick(&self.oracle.keys);
        let primary = self.home_of(key).unwrap_or(at);
        let owner = regions.name(primary);
        Ok(match draw {
            0..=19 if key.is_multi_region() => {
                format!(
                    "{owner} replicates {key} to {there}: {}",
                    self.replicate(primary, key, other).await
                )
            }
            0..=19 => self.change_deletion(primary, key).await,
            20..=31 => format!("{owner} rotates {key}: {}", self.rotate(primary, key).await),
            32..=34 => {
                let days = self.rng.pick(&[90, 180, 365]);
                let done =
                    regions.change(primary, &MultiRegionChange::SetRotation(key, Some(days))).await;
                format!("{owner} rotates {key} every {days} days: {done}")
            }
            35..=41 if self.oracle.visitors.len() < VISITORS_MAX => self.create_visitor(at).await,
            35..=53 => self.change_visitor(at).await,
            54..=64 => {
                self.take_image(at).await;
                format!("an image of {here} is taken")
            }
            65..=76 if !self.images[at].is_empty() => {
                let how = self.rng.pick(&Return::ALL);
                let (count, is_cut) = (self.images[at].len(), self.rng.permille(400));
                let image = if self.rng.permille(400) { count - 1 } else { self.rng.index(count) };
                if is_cut {
                    self.isolate(at);
                }
                self.return_to(at, image, how, number).await?;
                // Work has piled up meanwhile.
                let mut work = Vec::new();
                if is_cut {
                    work.push(self.change_visitor(at).await);
                    work.push(self.create_bystanders(at, number).await);
                }
                format!("{here} returns to its image {image}: {how:?}, cut off: {is_cut} {work:?}")
            }
            77..=83 => {
                self.isolate(at);
                format!("the links of {here} are cut")
            }
            84..=86 => {
                regions.inter_region.cut(at, other);
                regions.inter_region.cut(other, at);
                format!("the links between {here} and {there} are cut")
            }
            87..=91 => {
                let done = faults::promote_once(&regions, at, other).await;
                format!("{here} is promoted in place of {there}: {done}")
            }
            92 if !self.had_outage => {
                self.outage().await?;
                "all machines are off for longer than a waiting period".to_owned()
            }
            100..=105 => {
                self.start_copy(at, number).await?;
                // People often restore a Region because they cannot reach it.
                let is_cut = self.rng.permille(500);
                if is_cut {
                    self.isolate(at);
                }
                sleep(self.rng.between_ms(0, 3000)).await;
                format!("a restored copy starts beside {here}, whose links are cut: {is_cut}")
            }
            106..=108 => {
                self.restart(at).await?;
                format!("{here} restarts")
            }
            109..=117 => {
                let mut done = Vec::new();
                for key in self.oracle.keys.iter().filter(|key| key.is_multi_region()) {
                    let primary = self.home_of(*key).unwrap_or(at);
                    done.push(self.rotate_with_replicas(primary, *key).await?);
                }
                format!("all multi-Region keys are rotated, and wait for their replicas: {done:?}")
            }
            118..=129 => self.change_permissions(at).await,
            98..=99 => {
                self.stop_copies();
                regions.inter_region.network.heal();
                self.settle().await?;
                "all copies stop, all links are restored, and the Regions agree".to_owned()
            }
            _ => {
                regions.inter_region.network.heal();
                sleep(self.rng.between_ms(100, 7000)).await;
                "all links are restored".to_owned()
            }
        })
    }

    fn isolate(&self, at: usize) {
        self.regions.model.lock().counters.region_links_cut += 1;
        for other in (0..REGIONS).filter(|other| *other != at) {
            self.regions.inter_region.cut(at, other);
            self.regions.inter_region.cut(other, at);
        }
    }

    /// Returns the Region that has the primary of a key, or the key itself.
    fn home_of(&self, key: KeyId) -> Option<usize> {
        let has =
            |at: &usize| self.regions.leaders_state(*at).is_some_and(|it| it.key(&key).is_some());
        self.regions.primary_of(&key).or_else(|| (0..REGIONS).find(has))
    }

    /// Waits until the Regions agree on all keys and objects, and on whom they admit.
    async fn settle(&mut self) -> Result<(), String> {
        let end = self.regions.world.now() + AGREE_WITHIN;
        // Longer than a pull that was lost while the links were cut.
        sleep(Duration::from_secs(8)).await;
        loop {
            let mut differences = regions_agree::key_differences(&self.regions);
            differences.extend(self.differences_in_access().await);
            differences.extend(self.differences_in_objects().await);
            if differences.is_empty() {
                return self.look_around().await;
            }
            if self.regions.world.now() > end {
                return Err(format!(
                    "REGIONS DIFFER after {AGREE_WITHIN:?}: {}",
                    differences.join("; ")
                ));
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// Lets a deletion's waiting period pass in each Region, except those that have not yet noticed
    /// that they were started from old disks.
    async fn let_deletions_come_due(&mut self) {
        self.oracle.note_waiting_period();
        for at in 0..REGIONS {
            let history = self.regions.clusters[at].operate(0, |kms| async move {
                kms.operate("DescribeHistory", &operator(), TIMEOUT, |call| {
                    kms.describe_history(call)
                })
                .await
            });
            if history.await.is_ok_and(|report| Some(report.id) != self.untold[at]) {
                // Dates from before the outage have had their new waiting period by then.
                self.cancel_old_deletions(at).await;
                faults::advance(&self.regions, at).await;
            }
        }
        sleep(Duration::from_secs(2)).await;
    }
}
