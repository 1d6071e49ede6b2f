//! An operator who restarts nodes on the new binary and back, and tries to finalize at any time.

use std::time::Duration;

use keyward_model::Reason;
use keyward_state::RegionVersion;

use super::{Binary, UpgradedRegion};
use crate::cluster::{CrashKind, operator};
use crate::invariants::versions;
use crate::rng::SimRng;
use crate::runtime::HARNESS;
use crate::sleep;

/// How long a call to finalize may take.
const TIMEOUT: Duration = Duration::from_secs(4);
/// How soon after the last fault the upgrade must be finalized.
const FINALIZED_WITHIN: Duration = Duration::from_secs(30);
/// The pause between two checks whether a machine has begun to join.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What the operator of a Region intends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Course {
    /// Finalizes the upgrade, during the faults if possible.
    Finalizes,
    /// Ends the run with all nodes back on the old binary.
    GoesBack,
    /// Ends the run with the binaries that the nodes happen to have.
    StaysMixed,
    /// Never installs the new binary.
    StaysOld,
}

impl UpgradedRegion {
    /// Changes binaries until the faults end, then brings the Region to the end of its course.
    pub(super) async fn operate(self, mut rng: SimRng, course: Course, faults: Duration) {
        if course == Course::StaysOld {
            return;
        }
        let world = &self.cluster.world;
        let due = world.now() + rng.between_ms(0, 600 * faults.as_secs());
        while !self.run.is_healed() {
            let joins = self.pause(&mut rng).await;
            let is_due = course == Course::Finalizes && world.now() >= due;
            let hurries = is_due || self.upgrade.lock().proposed;
            let old = self.machines_with(Binary::Old, self.cluster.members());
            if joins || rng.permille(if hurries && old.is_empty() { 600 } else { 200 }) {
                self.try_finalizing(&mut rng, hurries).await;
            } else if !old.is_empty() && rng.permille(if hurries { 950 } else { 600 }) {
                self.restart_if_all_run(rng.pick(&old), Binary::New, &mut rng).await;
            } else {
                let index = rng.pick(&self.cluster.members());
                self.restart_if_all_run(index, Binary::Old, &mut rng).await;
            }
        }
        self.conclude(&mut rng, course).await;
    }

    /// Waits before the next step. Returns true early if a machine has begun to join.
    async fn pause(&self, rng: &mut SimRng) -> bool {
        let world = &self.cluster.world;
        let (end, joins) = (world.now() + rng.between_ms(200, 1800), self.upgrade.lock().joins);
        while world.now() < end && !self.run.is_healed() {
            sleep(POLL_INTERVAL).await;
            if self.upgrade.lock().joins != joins {
                sleep(rng.between_ms(0, 200)).await;
                return true;
            }
        }
        false
    }

    fn machines_with(&self, binary: Binary, among: impl IntoIterator<Item = usize>) -> Vec<usize> {
        let upgrade = self.upgrade.lock();
        among.into_iter().filter(|index| upgrade.binary(*index) == binary).collect()
    }

    /// Restarts a node on a binary, unless a member is down already.
    async fn restart_if_all_run(&self, index: usize, binary: Binary, rng: &mut SimRng) {
        let cluster = &self.cluster;
        let runs = |index| cluster.process(index).is_some() && !cluster.disk_is_broken(index);
        if cluster.members().into_iter().all(runs) {
            self.restart(index, binary, rng).await;
        }
    }

    /// Installs a binary on a machine that has the other one, and restarts its process.
    async fn restart(&self, index: usize, binary: Binary, rng: &mut SimRng) {
        if self.upgrade.lock().binary(index) == binary {
            return;
        }
        self.run.check_nodes();
        let had_process = self.cluster.process(index).is_some();
        self.cluster.kill(index, CrashKind::Kill);
        {
            let mut upgrade = self.upgrade.lock();
            upgrade.install(index, binary);
            match binary {
                Binary::New => upgrade.counters.upgraded_nodes += u64::from(had_process),
                Binary::Old => upgrade.counters.downgraded_nodes += u64::from(had_process),
            }
        }
        if had_process {
            sleep(rng.between_ms(5, 400)).await;
            self.cluster.boot(index);
        }
    }

    /// Calls a random node to finalize. Unless `may_succeed`, does so only while a member is old.
    /// Otherwise another node sometimes goes back during the call.
    async fn try_finalizing(&self, rng: &mut SimRng, may_succeed: bool) {
        // The code behind the edge of an old binary would take itself for new.
        let new = self.machines_with(Binary::New, self.cluster.members());
        if new.is_empty() {
            return;
        }
        let index = rng.pick(&new);
        let this = self.clone();
        let call = async move { drop(this.finalize(index, may_succeed).await) };
        let call = self.cluster.world.spawn_in(HARNESS, call);
        if may_succeed && rng.permille(300) {
            sleep(rng.between_ms(0, 25)).await;
            self.restart_if_all_run(rng.pick(&new), Binary::Old, rng).await;
        }
        let _ = call.await;
    }

    /// Finalizes through the node of machine `index`, and checks the outcome.
    async fn finalize(&self, index: usize, may_succeed: bool) -> Result<(), String> {
        let cluster = &self.cluster;
        let running = cluster.running(index).ok_or("the node is down")?;
        let node = running.kms.node();
        let is_new = self.upgrade.lock().binary(index) == Binary::New;
        if !is_new || cluster.is_frozen(index) || node.admit_now().is_err() {
            return Err("the node does not serve the call".to_owned());
        }
        // Each old member, and how often the binary of its machine has changed.
        let old_members = || -> Vec<_> {
            let old = self.machines_with(Binary::Old, cluster.machines()).into_iter();
            let old = old.map(|index| (cluster.id(index), self.upgrade.lock().binaries[index].1));
            old.filter(|(id, _)| node.has_member(*id)).collect()
        };
        let before = old_members();
        if before.is_empty() && !may_succeed {
            return Err("the upgrade is not due".to_owned());
        }
        versions::check_rows(cluster, &self.upgrade);
        let restores = self.upgrade.lock().restores;
        self.upgrade.lock().calling = true;
        let raised = cluster.try_operate(index, |kms| async move {
            let state = kms.node().admit_now();
            let raises = state.is_ok_and(|state| state.version() < RegionVersion::NEWEST);
            let version = RegionVersion::NEWEST.number().into();
            kms.operate("FinalizeUpgrade", &operator(), TIMEOUT, |call| {
                kms.cluster.finalize_upgrade(call, version)
            })
            .await
            .map(|_| raises)
        });
        let raised = raised.await;
        let always_old = old_members().into_iter().find(|member| before.contains(member));
        let mut upgrade = self.upgrade.lock();
        upgrade.calling = false;
        match (&raised, always_old) {
            (Ok(_), Some((id, _))) if !upgrade.proposed => upgrade.add_violation(format!(
                "FINALIZED WITH AN OLD MEMBER: node {id} had the old binary throughout the call"
            )),
            (Err(why), _) if why.reason() == Reason::MemberNotReady => {
                upgrade.counters.finalizing_rejected += 1;
            }
            (_, Some(_)) => {}
            (_, None) => upgrade.proposed = true,
        }
        upgrade.acknowledged |= raised == Ok(true) && upgrade.restores == restores;
        raised.map(drop).map_err(|error| error.to_string())
    }

    /// Installs the binaries that the run ends with. Once `FinalizeUpgrade` may have been proposed,
    /// the only way is forward.
    async fn conclude(&self, rng: &mut SimRng, course: Course) {
        let finalizes = {
            let mut upgrade = self.upgrade.lock();
            upgrade.concluded = true;
            course == Course::Finalizes || upgrade.proposed || !upgrade.violations.is_empty()
        };
        if !finalizes && course == Course::StaysMixed {
            return;
        }
        for index in 0..self.cluster.size() {
            self.restart(index, if finalizes { Binary::New } else { Binary::Old }, rng).await;
        }
        if !finalizes {
            return;
        }
        let world = &self.cluster.world;
        let end = world.now() + FINALIZED_WITHIN;
        while let Err(why) = self.finalize(rng.pick(&self.cluster.members()), true).await {
            if world.now() > end {
                let nodes = self.cluster.describe();
                let what = format!("FINALIZING FAILS for {FINALIZED_WITHIN:?}: {why}; {nodes}");
                return self.upgrade.lock().add_violation(what);
            }
            sleep(Duration::from_millis(200)).await;
        }
    }
}
