//! The settings of a run, which the seed decides before it begins: clocks, network conditions,
//! faults, pace.

use std::time::Duration;

use keyward_quota::{Limit, Window};
use keyward_raft::SnapshotConfig;
use keyward_state::{Purpose, Timers};

use crate::cluster::INITIAL_NODES;
use crate::network::NetworkConditions;
use crate::rng::{RngStream, SimRng};
use crate::runtime::Clock;

/// Delays of a calm network, in milliseconds.
const CALM_MS: &[u64] = &[1, 1, 2, 5, 10];
/// Delays of a chaotic network, in milliseconds.
const CHAOS_MS: &[u64] = &[1, 1, 2, 5, 20, 60, 300, 1500];

/// How keys reach their deletion dates in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletions {
    /// No key is scheduled for deletion.
    None,
    /// Keys are scheduled for deletion, but their dates are not reached.
    Waiting,
    /// An operator moves the clock of a development Region ahead.
    ClockAdvanced,
    /// All machines lose power for longer than a waiting period. One wall clock may stop meanwhile.
    LongOutage,
}

/// The settings of a run.
#[derive(Debug)]
pub struct Plan {
    /// The clock of each machine, and the error of its wall clock in milliseconds.
    pub clocks: Vec<(Clock, i64)>,
    /// The network conditions during faults.
    pub conditions: NetworkConditions,
    /// How often a ready task is delayed, in a thousand.
    pub stall_permille: u64,
    /// The pause between two changes of one client, in milliseconds.
    pub pace_ms: (u64, u64),
    /// How long faults are injected.
    pub faults: Duration,
    /// The Region's timers.
    pub timers: Timers,
    /// Whether the wall clock of one machine is set wrong at times, by up to a year.
    pub clock_faults: bool,
    /// How keys reach their deletion dates.
    pub deletions: Deletions,
    /// Whether disks are replaced by stale ones, and nodes are replaced.
    pub stale_disks: bool,
    /// Whether root devices fail, and operators add, remove and rotate roots.
    pub root_faults: bool,
    /// The quotas of callers that exceed them, if the run has any.
    pub quota_settings: Option<QuotaSettings>,
    /// Whether the disks of audit trails fail.
    pub audit_faults: bool,
    /// Whether disks are full at times, or fail to sync.
    pub disk_faults: bool,
    /// How often nodes take snapshots.
    pub snapshots: SnapshotConfig,
    /// Whether faults strike during leadership transfers.
    pub transfer_faults: bool,
    /// Whether the links of one node break permanently, after everything else has healed.
    pub link_faults: bool,
    /// Whether nodes receive a stop signal, after everything else has healed.
    pub planned_stops: bool,
    /// Whether clients send calls over streams, where the API allows it.
    pub streams: bool,
    /// Whether clients abort and close streams.
    pub stream_faults: bool,
    /// How many members are removed after all machines have joined. `None`: the Region has three
    /// machines, and no member joins or leaves.
    pub growing: Option<u32>,
    /// Whether the Region starts on old binaries, and is upgraded.
    pub upgrade: bool,
}

/// Machines of a Region that grows.
const GROWN: usize = 5;
/// How much longer faults are injected in a Region that grows.
const GROWING_SECONDS: u64 = 10;

/// The quotas of a run, one for each caller.
#[derive(Clone, Copy, Debug)]
pub struct QuotaSettings {
    /// Cryptographic calls a second: enough for nodes to share the rate.
    pub shared: Limit,
    /// Cryptographic calls a second: too few for nodes to share the rate.
    pub small: Limit,
    /// UpdateKeyDescription calls a second.
    pub changes: Limit,
    /// DescribeKey calls a minute.
    pub minute: Limit,
    /// Whether an operator lowers and raises the quotas.
    pub quota_changes: bool,
}

impl QuotaSettings {
    /// Returns the quotas of a scene, which uses the shared quota only.
    pub(crate) const fn for_scene() -> Self {
        const fn a_second(limit: u64, burst: u64) -> Limit {
            Limit { window: Window::Second, limit, burst }
        }
        Self {
            shared: a_second(100, 30),
            small: a_second(10, 10),
            changes: a_second(4, 4),
            minute: Limit { window: Window::Minute, limit: 60, burst: 0 },
            quota_changes: false,
        }
    }

    /// Returns quotas whose bursts are the calls of a second, as at AWS.
    pub(crate) const fn with_whole_bursts() -> Self {
        Self {
            shared: Limit { window: Window::Second, limit: 60, burst: 60 },
            small: Limit { window: Window::Second, limit: 20, burst: 20 },
            ..Self::for_scene()
        }
    }

    /// Returns quotas whose shared rate leaves each of five nodes only a few calls a second.
    pub(crate) fn with_low_rate(seed: u64) -> Self {
        let limit = [30, 40, 60, 120][(seed % 4) as usize];
        let burst = if seed % 8 < 4 { limit } else { 30 };
        Self { shared: Limit { window: Window::Second, limit, burst }, ..Self::with_whole_bursts() }
    }

    fn new(rng: &mut SimRng) -> Self {
        let a_second = |limit, burst| Limit { window: Window::Second, limit, burst };
        let shared = rng.pick(&[40, 40, 60, 90, 150]);
        let small = 2 + rng.below(26);
        let changes = 2 + rng.below(4);
        Self {
            shared: a_second(shared, rng.pick(&[shared, 30])),
            small: a_second(small, rng.pick(&[small, small.div_ceil(3)])),
            changes: a_second(changes, changes),
            minute: Limit { window: Window::Minute, limit: 40 + rng.below(100), burst: 0 },
            quota_changes: rng.permille(500),
        }
    }
}

impl Plan {
    /// Returns the plan of a seed.
    #[must_use]
    pub fn new(seed: u64, faults: Option<Duration>) -> Self {
        let mut rng = SimRng::new(seed, RngStream::Plan);
        let rate_max_ppm = rng.pick(&[100, 20_000, 50_000, 50_000]);
        let clock = |rng: &mut SimRng| {
            let rate_ppm = rng.below(2 * rate_max_ppm + 1) as i64 - rate_max_ppm as i64;
            let offset = rng.between_ms(60_000, 1_000_000_000);
            let wall_offset_ms = rng.below(4000) as i64 - 2000;
            (Clock::new(rate_ppm, offset), wall_offset_ms)
        };
        let mut clocks: Vec<_> = (0..INITIAL_NODES).map(|_| clock(&mut rng)).collect();
        let mut members = SimRng::new(seed, RngStream::Members);
        let growing = members.permille(150).then(|| members.pick(&[0, 0, 1, 2]));
        if growing.is_some() {
            clocks.resize_with(GROWN, || clock(&mut members));
        }
        let chaos = rng.permille(500);
        let conditions = NetworkConditions {
            loss_permille: rng.pick(&[0, 0, 20, 100]),
            duplicate_permille: rng.pick(&[0, 10]),
            delays_ms: if chaos { CHAOS_MS } else { CALM_MS },
        };
        let deletions = rng.pick(&[
            Deletions::None,
            Deletions::None,
            Deletions::None,
            Deletions::Waiting,
            Deletions::ClockAdvanced,
            Deletions::LongOutage,
        ]);
        let seconds = 20 + rng.below(21) + if growing.is_some() { GROWING_SECONDS } else { 0 };
        let stall_permille = rng.pick(&[0, 0, 2, 10]);
        let pace_ms = rng.pick(&[(60, 600), (200, 1500)]);
        let timers = if rng.permille(250) { Timers::QUICK } else { Timers::DEFAULT };
        // A majority of clocks must be right at any time, and after the long outage one clock may
        // already be behind.
        let clock_faults = deletions != Deletions::LongOutage && rng.permille(400);
        let (stale_disks, root_faults) = (rng.permille(300), rng.permille(300));
        let audit_faults = rng.permille(300);
        let quota_settings = rng.permille(400).then(|| QuotaSettings::new(&mut rng));
        let mut stream_rng = SimRng::new(seed, RngStream::Streams);
        let streams = stream_rng.permille(250);
        Self {
            clocks,
            conditions,
            stall_permille,
            pace_ms,
            faults: faults.unwrap_or(Duration::from_secs(seconds)),
            timers,
            clock_faults,
            deletions,
            stale_disks,
            root_faults,
            quota_settings,
            audit_faults,
            disk_faults: rng.permille(300),
            snapshots: rng.pick(&[
                SnapshotConfig::default(),
                SnapshotConfig { logs_since_last: 100, logs_to_keep: 40 },
                SnapshotConfig { logs_since_last: 25, logs_to_keep: 5 },
                SnapshotConfig { logs_since_last: 25, logs_to_keep: 0 },
            ]),
            growing,
            upgrade: false,
            transfer_faults: SimRng::new(seed, RngStream::LeadershipTransfers).permille(300),
            link_faults: SimRng::new(seed, RngStream::Links).permille(300),
            planned_stops: SimRng::new(seed, RngStream::PlannedStops).permille(200),
            streams,
            stream_faults: streams && stream_rng.permille(500),
        }
    }

    /// Returns a plan without faults, for a scene. The seed draws clocks that are nearly exact.
    #[must_use]
    pub(crate) fn calm(seed: u64, machines: usize) -> Self {
        let mut rng = SimRng::new(seed, RngStream::Plan);
        let clocks = (0..machines).map(|_| {
            let rate_ppm = rng.below(201) as i64 - 100;
            (Clock::new(rate_ppm, rng.between_ms(60_000, 1_000_000_000)), 0)
        });
        Self {
            clocks: clocks.collect(),
            conditions: NetworkConditions::FAIR,
            stall_permille: 0,
            pace_ms: (60, 600),
            faults: Duration::ZERO,
            timers: Timers::DEFAULT,
            clock_faults: false,
            deletions: Deletions::None,
            stale_disks: false,
            root_faults: false,
            quota_settings: None,
            audit_faults: false,
            disk_faults: false,
            snapshots: SnapshotConfig::default(),
            growing: None,
            upgrade: false,
            transfer_faults: false,
            link_faults: false,
            planned_stops: false,
            streams: false,
            stream_faults: false,
        }
    }

    /// Returns the purpose that the Region is created for.
    #[must_use]
    pub fn purpose(&self) -> Purpose {
        match self.deletions {
            Deletions::ClockAdvanced => Purpose::Dev,
            _ => Purpose::Production,
        }
    }
}
