//! Random faults on three machines (network namespaces), while clients use and change keys.
//!
//! The clients' calls are checked by the rules of the simulation: no call returns stale state, no
//! acknowledged change is lost, no quota is exceeded, and everything works again after the last
//! fault.
//!
//! This runs for 90 s, or for `KEYWARD_CHAOS_SECONDS`. The faults are drawn from a fixed seed, or
//! from `KEYWARD_CHAOS_SEED`. A seed repeats them as far as real processes allow.

pub mod clients;
mod history;
pub mod proxy;
mod quota_load;

// Only this file of `crates/lab/sim`: the whole crate takes minutes to compile.
#[path = "../../crates/lab/sim/src/rng.rs"]
#[allow(dead_code, reason = "the simulation uses the other streams and methods")]
mod rng;

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use keyward_dev::LinkCondition;
use keyward_env::{Env, RealEnv};
use rustix::process::{Pid, Signal, kill_process};

use crate::bounds::{either, limit, scenarios};
use crate::clocks::{faketime_environment, has_faketime};
use crate::support::machines::Machines;
use crate::support::skip::skip;
use clients::Clients;
use history::SharedHistory;
use proxy::LinkProxy;
use quota_load::QuotaLoad;
use rng::{RngStream, SimRng};

const SECONDS: u64 = 90;
const SEED: u64 = 1;
/// Maximum time after the last fault until everything works again.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(20);

/// The kinds of faults, as in `docs/internals/tested-faults.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    LeaderKilled,
    NodeKilledRepeatedly,
    NodePausedBeyondLease,
    NodeIsolated,
    LeaderIsolated,
    OneWayPartition,
    LinkDown,
    SlowAndLossyLink,
    WallClockJump,
    DiskFull,
}

const FAULTS: [Fault; 10] = [
    Fault::LeaderKilled,
    Fault::NodeKilledRepeatedly,
    Fault::NodePausedBeyondLease,
    Fault::NodeIsolated,
    Fault::LeaderIsolated,
    Fault::OneWayPartition,
    Fault::LinkDown,
    Fault::SlowAndLossyLink,
    Fault::WallClockJump,
    Fault::DiskFull,
];

/// Three machines, and the means to inject faults.
struct Chaos {
    machines: Machines,
    links: LinkProxy,
    rng: SimRng,
    history: Arc<SharedHistory>,
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

impl Chaos {
    /// Returns None, and skips the test, if this machine cannot inject all faults.
    async fn new(seed: u64, duration: Duration) -> Option<Self> {
        if !has_faketime() {
            return None;
        }
        let machines = Machines::new()?;
        let links = LinkProxy::between(&machines).await;
        for node in 1..=3 {
            let text = fs::read_to_string(machines.config(node)).expect("read");
            let text = text.replace("segment_bytes = 67108864", "segment_bytes = 4194304");
            assert!(text.contains("4194304"), "the disk is too small for the default segments");
            fs::write(machines.config(node), text).expect("written");
        }
        let rng = SimRng::new(seed, RngStream::Fault(0));
        let mut chaos = Self { machines, links, rng, history: Arc::default() };
        for node in 1..=3 {
            if !chaos.mount_data_disk(node, duration) {
                skip("a small file system cannot be mounted here: that needs root");
                return None;
            }
        }
        chaos.machines.initialize_region();
        // From now on a file sets the wall clock of each node.
        for node in 1..=3 {
            chaos.set_clock(node, 0);
            chaos.machines.kill(node);
            chaos.start(node);
        }
        Some(chaos)
    }

    fn data(&self, node: usize) -> PathBuf {
        self.machines.etc(node).join("data")
    }

    /// Mounts a small disk for a node's data, with room for the audit trail of the whole test. The
    /// trail grows by about 0.15 MB a second.
    fn mount_data_disk(&self, node: usize, duration: Duration) -> bool {
        fs::create_dir_all(self.data(node)).expect("a directory");
        let options = format!("size={}m,mode=700", 200 + duration.as_secs() / 2);
        let mount = ["-t", "tmpfs", "-o", &options, "tmpfs"];
        let mut command = Command::new("mount");
        command.args(mount).arg(self.data(node)).status().is_ok_and(|status| status.success())
    }

    fn clock_file(&self, node: usize) -> PathBuf {
        self.machines.etc(node).join("clock")
    }

    fn set_clock(&self, node: usize, seconds: i64) {
        let next = self.machines.etc(node).join("clock.next");
        fs::write(&next, format!("{seconds:+}")).expect("written");
        fs::rename(next, self.clock_file(node)).expect("moved");
    }

    fn start(&mut self, node: usize) {
        self.machines.environment = faketime_environment(&self.clock_file(node));
        self.machines.start(node);
    }

    fn signal(&self, node: usize, signal: Signal) {
        let pid = self.machines.pid(node).and_then(|pid| Pid::from_raw(pid.cast_signed()));
        kill_process(pid.expect("the node runs"), signal).expect("a signal");
    }

    fn random_node(&mut self) -> usize {
        1 + self.rng.index(3)
    }

    /// Injects a fault for a few seconds, and then heals it.
    async fn inject_fault(&mut self, fault: Fault) {
        let duration = Duration::from_millis(1500 + self.rng.below(4000));
        let node = match fault {
            Fault::LeaderKilled | Fault::LeaderIsolated => self.machines.leader().unwrap_or(1),
            _ => self.random_node(),
        };
        let other = 1 + node % 3;
        let machines = if fault == Fault::OneWayPartition { vec![node, other] } else { vec![node] };
        self.history.lock().fault_injected(fault, machines);
        println!("{fault:?} of machine {node} for {duration:?}");
        match fault {
            Fault::LeaderKilled => {
                self.machines.kill(node);
                RealEnv.sleep(duration / 2).await;
                self.start(node);
            }
            Fault::NodeKilledRepeatedly => {
                for _ in 0..4 {
                    self.machines.kill(node);
                    self.start(node);
                    RealEnv.sleep(Duration::from_millis(self.rng.below(700))).await;
                }
            }
            Fault::NodePausedBeyondLease => {
                self.signal(node, Signal::STOP);
                RealEnv.sleep(Duration::from_secs(3) + duration / 2).await;
                self.signal(node, Signal::CONT);
            }
            Fault::NodeIsolated | Fault::LeaderIsolated => {
                self.links.isolate(node);
                RealEnv.sleep(duration).await;
                self.links.heal();
            }
            Fault::OneWayPartition => {
                self.links.cut(node, other);
                RealEnv.sleep(duration).await;
                self.links.heal();
            }
            Fault::LinkDown => {
                self.machines.set_link(node, "down");
                RealEnv.sleep(duration).await;
                self.machines.set_link(node, "up");
            }
            Fault::SlowAndLossyLink => {
                let delay = Duration::from_millis(10 + self.rng.below(140));
                let conditions =
                    LinkCondition { delay, loss_permille: 50, ..LinkCondition::default() };
                for other in (1..=3).filter(|other| *other != node) {
                    self.links.set(node, other, conditions);
                    self.links.set(other, node, conditions);
                }
                RealEnv.sleep(duration).await;
                self.links.heal();
            }
            Fault::WallClockJump => {
                let hour = if self.rng.permille(500) { 3600 } else { -3600 };
                self.set_clock(node, hour);
                RealEnv.sleep(duration).await;
                self.set_clock(node, 0);
            }
            Fault::DiskFull => {
                let ballast = self.data(node).join("ballast");
                let of = format!("of={}", ballast.display());
                drop(Command::new("dd").args(["if=/dev/zero", "bs=64k", &of]).output());
                RealEnv.sleep(duration).await;
                fs::remove_file(ballast).expect("removed");
            }
        }
        // A node whose disk failed may have exited, and reported why.
        for node in 1..=3 {
            if self.machines.has_exited(node) {
                assert_eq!(fault, Fault::DiskFull, "{}", self.machines.log(node));
                self.machines.kill(node);
                self.start(node);
            }
        }
    }
}

impl Drop for Chaos {
    fn drop(&mut self) {
        for node in 1..=3 {
            self.machines.kill(node);
            drop(Command::new("umount").arg("-l").arg(self.data(node)).status());
        }
    }
}

async fn random_faults_lose_no_acknowledged_change() {
    let seed = env_number("KEYWARD_CHAOS_SEED").unwrap_or(SEED);
    let duration = Duration::from_secs(env_number("KEYWARD_CHAOS_SECONDS").unwrap_or(SECONDS));
    println!("KEYWARD_CHAOS_SEED={seed}");
    let Some(mut chaos) = Chaos::new(seed, duration).await else { return };
    let clients = Arc::new(Clients::new(&chaos.machines, Arc::clone(&chaos.history), seed));
    clients.start().await;
    let quota_load = QuotaLoad::start(&chaos.machines);

    let end = RealEnv.boot_now() + duration;
    let mut order: Vec<Fault> = Vec::new();
    while RealEnv.boot_now() < end {
        if order.is_empty() {
            order = FAULTS.to_vec();
        }
        let fault = order.swap_remove(chaos.rng.index(order.len()));
        chaos.inject_fault(fault).await;
        RealEnv.sleep(Duration::from_millis(chaos.rng.below(2000))).await;
    }
    chaos.links.heal();

    let (healed, time_max) = (RealEnv.boot_now(), limit(RECOVERY_TIME_MAX));
    while !clients.all_nodes_work().await {
        let took = RealEnv.boot_now() - healed;
        assert!(took < time_max, "seed {seed}: the cluster did not recover within {time_max:?}");
    }
    println!("recovered in {:?}", RealEnv.boot_now() - healed);
    clients.stop().await;
    quota_load.check().await;
    clients.check_nothing_is_lost().await;
    let history = chaos.history.lock();
    history.print_summary();
    let totals = &history.totals;
    assert!(totals.violations.is_empty(), "seed {seed}:\n{}", totals.violations.join("\n"));
    assert!(
        totals.acknowledged > either(20, 5) && history.succeeded() > either(500, 50),
        "too few calls were made: {totals:?}"
    );
}

scenarios! {
    both: [
        random_faults_lose_no_acknowledged_change,
    ],
}
