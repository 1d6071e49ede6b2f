//! Random numbers that depend on the seed alone. Each purpose has its own ChaCha8 stream, so a
//! change in how one part draws leaves the other parts as they were.
//!
//! `tests/chaos` includes this file. So this file must not use other parts of the crate.

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

/// The purpose of a stream of random numbers.
#[derive(Clone, Copy, Debug)]
pub enum RngStream {
    /// The next ready task to poll, and how long a disk takes.
    TaskSchedule,
    /// Random numbers that openraft draws.
    Runtime,
    /// Delay and loss of messages.
    Network,
    /// The settings of a run: clocks, pace of the clients, network conditions.
    Plan,
    /// What a power cut leaves on the disks, and the uptime of a restarted machine.
    PowerCuts,
    /// Wall clocks that are set wrong.
    WallClocks,
    /// When deletion dates are reached.
    DeletionDates,
    /// Disks that are stale, foreign or corrupt.
    StaleDisks,
    /// Root devices that fail, and changes of roots.
    Roots,
    /// Processes that crash between two steps of a change of roots.
    ProcessCrashes,
    /// Callers with quotas.
    QuotaCallers,
    /// Callers whose access is given and revoked.
    AccessCallers,
    /// Callers who retry changes.
    RetryingCallers,
    /// Workloads with web identities.
    WebIdentityCallers,
    /// The keys, delays and wrong responses of custom key stores.
    KeyStores,
    /// What a power cut leaves on the disks of audit trails.
    AuditDisks,
    /// Failures of the disks of audit trails.
    AuditFaults,
    /// Disks that are full or fail to sync.
    DiskFaults,
    /// The n-th of the numbered faults.
    Fault(u32),
    /// Leadership transfers that fail.
    LeadershipTransfers,
    /// Links that break permanently.
    Links,
    /// Nodes that receive a stop signal.
    PlannedStops,
    /// Members that are added and removed.
    Members,
    /// Streams of calls, and how their clients end them.
    Streams,
    /// Random numbers of a scene.
    Scene,
    /// Clients that send invalid requests.
    InvalidRequests,
    /// Operators that request invalid quotas.
    InvalidQuotas,
    /// Upgrades, and the certificates that change meanwhile.
    Upgrades,
    /// The entropy of a node: the index of its machine, and the number of its boot.
    Entropy(u32, u32),
    /// A client, by number.
    Client(u32),
    /// The seed of one of several Regions, or of the network between them.
    Region(u32),
}

impl RngStream {
    const fn number(self) -> u64 {
        match self {
            Self::TaskSchedule => 1,
            Self::Runtime => 2,
            Self::Network => 3,
            Self::Plan => 5,
            Self::PowerCuts => 6,
            Self::WallClocks => 7,
            Self::DeletionDates => 8,
            Self::StaleDisks => 9,
            Self::Roots => 10,
            Self::ProcessCrashes => 11,
            Self::QuotaCallers => 12,
            Self::AccessCallers => 28,
            Self::RetryingCallers => 40,
            Self::WebIdentityCallers => 41,
            Self::KeyStores => 42,
            Self::AuditDisks => 13,
            Self::AuditFaults => 14,
            Self::DiskFaults => 20,
            Self::Fault(number) => (1 << 33) | number as u64,
            Self::LeadershipTransfers => 16,
            Self::Links => 26,
            Self::PlannedStops => 27,
            Self::Members => 23,
            Self::Streams => 24,
            Self::Scene => 25,
            Self::InvalidRequests => 21,
            Self::InvalidQuotas => 22,
            Self::Upgrades => 29,
            Self::Region(number) => (1 << 34) | number as u64,
            Self::Client(client) => (1 << 32) | client as u64,
            Self::Entropy(node, boot) => (1 << 63) | ((node as u64) << 32) | boot as u64,
        }
    }
}

/// A generator of random numbers.
#[derive(Debug)]
pub struct SimRng {
    random: ChaCha8Rng,
}

impl SimRng {
    /// Returns the stream of `seed` for one purpose.
    #[must_use]
    pub fn new(seed: u64, stream: RngStream) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        random.set_stream(stream.number());
        Self { random }
    }

    /// Returns a new generator that is seeded by this one.
    #[must_use]
    pub fn fork(&mut self) -> Self {
        Self { random: ChaCha8Rng::seed_from_u64(self.next_u64()) }
    }

    /// Returns a random 64-bit number.
    pub fn next_u64(&mut self) -> u64 {
        self.random.next_u64()
    }

    /// Fills `bytes` with random bytes.
    pub fn fill(&mut self, bytes: &mut [u8]) {
        self.random.fill_bytes(bytes);
    }

    /// Returns a number below `end`, which must not be zero.
    pub fn below(&mut self, end: u64) -> u64 {
        // The bias of a 64-bit product over these small ranges is far too small to show in any run.
        let product = u128::from(self.next_u64()) * u128::from(end);
        u64::try_from(product >> 64).unwrap_or(0)
    }

    /// Returns an index into a collection of length `len`, which must not be zero.
    pub fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).unwrap_or(0)
    }

    /// Returns true in `times` of a thousand cases.
    pub fn permille(&mut self, times: u64) -> bool {
        times > 0 && self.below(1000) < times
    }

    /// Returns one of the items.
    pub fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.index(of.len())]
    }

    /// Returns a duration between `from_ms` and `to_ms`.
    pub fn between_ms(&mut self, from_ms: u64, to_ms: u64) -> Duration {
        let span_us = (to_ms - from_ms) * 1000;
        Duration::from_micros(from_ms * 1000 + self.below(span_us.max(1)))
    }
}
