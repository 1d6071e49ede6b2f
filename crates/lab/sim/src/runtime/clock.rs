//! The clock of a node, with its own rate and offset.

use std::time::Duration;

const MILLION: i64 = 1_000_000;
/// The longest time that a timer is set ahead, so that its product with a million fits into 64
/// bits. A timer with a later deadline is set again when it fires.
const LOOK_AHEAD_NS: i64 = 3_600_000_000_000;

/// The index of a clock in a world. Clock 0 belongs to the harness and is exact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockId(pub usize);

/// A clock. It calculates in whole nanoseconds, so that results are the same on every machine.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// How fast the clock runs, in parts per million above the world's rate.
    rate_ppm: i64,
    /// What the clock showed when the world began.
    offset_ns: i64,
    /// Time spent suspended, which the monotonic clock leaves out.
    suspended_ns: i64,
}

fn signed(ns: u64) -> i64 {
    i64::try_from(ns).unwrap_or(i64::MAX)
}

fn unsigned(ns: i64) -> u64 {
    u64::try_from(ns).unwrap_or(0)
}

impl Clock {
    /// Returns a clock that runs `rate_ppm` parts per million fast and shows `offset` when the
    /// world begins.
    #[must_use]
    pub fn new(rate_ppm: i64, offset: Duration) -> Self {
        let offset_ns = i64::try_from(offset.as_nanos()).unwrap_or(i64::MAX);
        Self { rate_ppm, offset_ns, suspended_ns: 0 }
    }

    /// Returns how fast the clock runs, in parts per million above the world's rate.
    #[must_use]
    pub const fn rate_ppm(&self) -> i64 {
        self.rate_ppm
    }

    fn elapsed_ns(&self, world_ns: u64) -> i64 {
        // A day is 8.6e13 ns. The product with a rate of 50,000 ppm fits.
        let world_ns = signed(world_ns);
        world_ns + world_ns * self.rate_ppm / MILLION
    }

    /// Returns the time since boot, with suspended time.
    #[must_use]
    pub fn boot_ns(&self, world_ns: u64) -> u64 {
        unsigned(self.elapsed_ns(world_ns) + self.offset_ns)
    }

    /// Returns the time since boot, without suspended time.
    #[must_use]
    pub fn monotonic_ns(&self, world_ns: u64) -> u64 {
        unsigned(self.elapsed_ns(world_ns) + self.offset_ns - self.suspended_ns)
    }

    /// Returns the world's time at which the monotonic clock shows at least `deadline_ns`, or an
    /// hour after `world_ns` if that comes first.
    #[must_use]
    pub fn world_time_of(&self, deadline_ns: u64, world_ns: u64) -> u64 {
        let left = signed(deadline_ns.saturating_sub(self.monotonic_ns(world_ns)));
        let scaled = left.min(LOOK_AHEAD_NS) * MILLION / (MILLION + self.rate_ppm);
        // Two more nanoseconds make up for the remainders of the divisions.
        world_ns + unsigned(scaled) + 2
    }

    /// Adds a period during which the machine was suspended.
    pub(super) fn add_suspension(&mut self, world_ns: u64) {
        self.suspended_ns += self.elapsed_ns(world_ns);
    }

    /// Restarts the machine's clock at `uptime`.
    pub(super) fn reboot(&mut self, world_ns: u64, uptime: Duration) {
        self.suspended_ns = 0;
        self.offset_ns = i64::try_from(uptime.as_nanos()).unwrap_or(0) - self.elapsed_ns(world_ns);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_clock_reaches_a_deadline_early_but_never_too_early() {
        let clock = Clock::new(50_000, Duration::from_secs(100));
        let now = 7_654_321_987;
        let deadline = clock.monotonic_ns(now) + 1_050_000_000;
        let at = clock.world_time_of(deadline, now);
        assert!(clock.monotonic_ns(at) >= deadline);
        assert!(at - now < 1_000_010_000);
    }

    #[test]
    fn the_monotonic_clock_stops_while_the_machine_is_suspended() {
        let mut clock = Clock::new(0, Duration::from_secs(100));
        clock.add_suspension(3_000_000_000);
        let now = 10_000_000_000;
        assert_eq!(clock.boot_ns(now) - clock.monotonic_ns(now), 3_000_000_000);
    }
}
