//! Region time: the wall-clock time that a Region's voters agree on. One wrong clock must not move
//! it.
//!
//! * Region time advances only up to the **median** of the voters' wall clocks, which lease
//!   requests contain. With an even number of clocks, the earlier of the two middle ones counts.
//! * Within a term it advances **no further than the boot clock** (`CLOCK_BOOTTIME`, which counts
//!   suspended time), until a majority has agreed on another time for a while. Then it **follows**
//!   them: forward by any distance, which is a *gap*, and back only across gaps.
//! * A new leader **anchors** Region time: it sets it to the median, as soon as it knows the clocks
//!   of a majority. So Region time is right again after a week without power. Before it is
//!   anchored, new commands get the latest time in the log.
//! * Irreversible actions require [`RegionTime::majority_past`]: a majority of the voters has shown
//!   by its own clocks that a date has passed.
//!
//! Times here exclude the offset by which a development Region has advanced its clock. The caller
//! adds it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_model::NodeId;
use parking_lot::Mutex;

use crate::types::LeaderId;

pub use keyward_model::limits::CLOCK_OFFSET_MAX_MS;
/// How long a majority must agree on another time before Region time follows.
const SETTLING_TIME: Duration = Duration::from_secs(15);
/// How long a reading of a clock is valid.
const READING_TTL: Duration = Duration::from_secs(10);
/// The value of `offset_from_boot_ms` while Region time is unknown.
const UNKNOWN: i64 = i64::MIN;

/// A voter's wall clock, as its last lease request contained it.
#[derive(Clone, Copy, Debug)]
struct ClockReading {
    wall_ms: i64,
    /// When the request arrived, on this node's boot clock.
    at: Duration,
}

/// The clocks that a leader knows of in its term.
#[derive(Debug, Default)]
struct TermClocks {
    term: Option<LeaderId>,
    readings: BTreeMap<NodeId, ClockReading>,
    /// The latest Region time of this term, or `None` before it is anchored.
    last: Option<i64>,
    /// Region time minus the boot clock, when it was anchored.
    anchor: i64,
    /// Since when a majority has agreed on another time.
    differs_since: Option<Duration>,
}

/// What a leader needs to compute Region time from the voters' clocks.
#[derive(Clone, Debug)]
pub(crate) struct LeaderClocks {
    pub(crate) leader: LeaderId,
    pub(crate) me: NodeId,
    /// The voters: two sets during joint consensus.
    pub(crate) voters: Vec<BTreeSet<NodeId>>,
    /// The leader's own wall clock.
    pub(crate) wall_ms: i64,
    /// The leader's boot clock.
    pub(crate) now: Duration,
}

/// Region time, as one node knows it.
#[derive(Debug)]
pub(crate) struct RegionTime {
    /// Region time minus the boot clock, in milliseconds.
    offset_from_boot_ms: AtomicI64,
    /// How far Region time is ahead of the clocks of a majority. Zero unless they agree, and the
    /// difference is more than [`CLOCK_OFFSET_MAX_MS`].
    pub(crate) lead_ms: AtomicI64,
    /// This node's wall clock minus its boot clock, when it last agreed with the Region.
    confirmed_offset_ms: AtomicI64,
    inner: Mutex<TermClocks>,
    /// The gaps in Region time that are not in the log yet: the length of each in milliseconds,
    /// keyed by the boot time at which it ended.
    pub(crate) new_gaps: Mutex<BTreeMap<Duration, i64>>,
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

impl Default for RegionTime {
    fn default() -> Self {
        Self {
            offset_from_boot_ms: AtomicI64::new(UNKNOWN),
            lead_ms: AtomicI64::new(0),
            confirmed_offset_ms: AtomicI64::new(UNKNOWN),
            inner: Mutex::default(),
            new_gaps: Mutex::default(),
        }
    }
}

impl TermClocks {
    fn begin_term(&mut self, leader: LeaderId) {
        if self.term != Some(leader) {
            *self = Self { term: Some(leader), ..Self::default() };
        }
    }

    /// Returns what a voter's clock shows now, if there is a valid reading of it.
    fn clock(&self, clocks: &LeaderClocks, voter: NodeId) -> Option<i64> {
        if voter == clocks.me {
            return Some(clocks.wall_ms);
        }
        let reading = self.readings.get(&voter)?;
        let age = clocks.now.saturating_sub(reading.at);
        (age <= READING_TTL).then(|| reading.wall_ms.saturating_add(millis(age)))
    }

    /// Returns the median of the voters' clocks, if a majority has valid readings. With two voter
    /// sets the earlier median counts.
    fn median(&self, clocks: &LeaderClocks) -> Option<i64> {
        let of_set = |voters: &BTreeSet<NodeId>| {
            let mut times: Vec<i64> =
                voters.iter().filter_map(|voter| self.clock(clocks, *voter)).collect();
            times.sort_unstable();
            let last = times.len().saturating_sub(1);
            let taken = if on(Bug::LatestClock) { last } else { last / 2 };
            (times.len() > voters.len() / 2).then(|| times[taken])
        };
        clocks.voters.iter().map(of_set).collect::<Option<Vec<_>>>()?.into_iter().min()
    }
}

impl RegionTime {
    /// Returns Region time, if this node has learned it since its start.
    pub(crate) fn now(&self, boot: Duration) -> Option<i64> {
        let offset = self.offset_from_boot_ms.load(Ordering::Relaxed);
        (offset != UNKNOWN).then(|| millis(boot).saturating_add(offset))
    }

    /// Returns whether this node has learned Region time since its start, from a leader or as
    /// leader from a majority's clocks.
    pub(crate) fn is_known(&self) -> bool {
        self.offset_from_boot_ms.load(Ordering::Relaxed) != UNKNOWN
    }

    /// Returns the time of the majority, if `wall_ms` differs both from that and from Region time.
    fn contradiction(&self, wall_ms: i64, boot: Duration) -> Option<i64> {
        let region = self.now(boot)?;
        let majority = region.saturating_sub(self.lead_ms.load(Ordering::Relaxed));
        let differs = |time: i64| time.abs_diff(wall_ms) > CLOCK_OFFSET_MAX_MS.unsigned_abs();
        (differs(region) && differs(majority)).then_some(majority)
    }

    pub(crate) fn confirm_own_clock(&self, wall_ms: i64, boot: Duration) {
        if self.is_known() && self.contradiction(wall_ms, boot).is_none() {
            self.confirmed_offset_ms.store(wall_ms.saturating_sub(millis(boot)), Ordering::Relaxed);
        }
    }

    /// Corrects a reading of this node's wall clock. Of two voters, the slow one holds Region time back.
    /// So the result is never before the last confirmed reading, continued by the boot clock.
    pub(crate) fn corrected(&self, wall_ms: i64, boot: Duration) -> i64 {
        self.contradiction(wall_ms, boot).map_or(wall_ms, |majority| {
            majority
                .max(self.confirmed_offset_ms.load(Ordering::Relaxed).saturating_add(millis(boot)))
        })
    }

    /// Sets the Region time that a leader returned to a request sent at `requested_at`.
    pub(crate) fn set_from_leader(&self, region_ms: i64, requested_at: Duration) {
        self.new_gaps.lock().clear();
        self.offset_from_boot_ms.store(region_ms - millis(requested_at), Ordering::Relaxed);
    }

    /// Records the wall clock that `node` sent to this node, the leader.
    pub(crate) fn record_clock(&self, leader: LeaderId, node: NodeId, wall_ms: i64, now: Duration) {
        let mut inner = self.inner.lock();
        inner.begin_term(leader);
        inner.readings.insert(node, ClockReading { wall_ms, at: now });
    }

    /// Advances Region time as leader, and returns it once it is anchored in this term. It is never
    /// anchored before `floor`, the latest time in the log.
    pub(crate) fn advance(&self, clocks: &LeaderClocks, floor: i64) -> Option<i64> {
        let mut inner = self.inner.lock();
        inner.begin_term(clocks.leader);
        let median = inner.median(clocks);
        let time = match (inner.last, median) {
            (None, None) => return None,
            (None, Some(median)) => {
                self.note_gap(clocks, self.now(clocks.now).unwrap_or(floor).max(floor), median);
                inner.anchor = median.max(floor) - millis(clocks.now);
                median.max(floor)
            }
            // Region time follows the boot clock, and stands still while it is ahead of the median.
            // It makes up for that once the clocks are right again.
            (Some(last), Some(median)) => median.min(inner.anchor + millis(clocks.now)).max(last),
            (Some(last), None) => self.now(clocks.now).unwrap_or(last).max(last),
        };
        inner.last = Some(time);
        self.offset_from_boot_ms.store(time - millis(clocks.now), Ordering::Relaxed);
        drop(inner);
        let lead = median.map_or(0, |median| time.saturating_sub(median));
        let differs =
            lead.saturating_abs() > CLOCK_OFFSET_MAX_MS && !self.right_clocks(clocks).is_empty();
        self.lead_ms.store(if differs { lead } else { 0 }, Ordering::Relaxed);
        Some(time)
    }

    fn note_gap(&self, clocks: &LeaderClocks, from: i64, to: i64) {
        if to.saturating_sub(from) > CLOCK_OFFSET_MAX_MS {
            self.new_gaps.lock().insert(clocks.now, to.saturating_sub(from));
        }
    }

    /// Moves Region time to the median, once a majority has agreed on that for a while, but back by no
    /// more than `doubt_ms`. Returns the distance. Call it after [`Self::advance`].
    pub(crate) fn follow(&self, clocks: &LeaderClocks, doubt_ms: i64) -> Option<i64> {
        let inner = &mut *self.inner.lock();
        let lead = self.lead_ms.load(Ordering::Relaxed);
        inner.differs_since = inner.differs_since.or(Some(clocks.now)).filter(|_| lead != 0);
        let (last, median) = (inner.last?, inner.median(clocks)?);
        let distance = median.saturating_sub(last);
        if clocks.now < inner.differs_since? + SETTLING_TIME
            || distance.saturating_add(doubt_ms) < -CLOCK_OFFSET_MAX_MS
        {
            return None;
        }
        self.note_gap(clocks, last, median);
        (inner.last, inner.anchor) = (Some(median), median - millis(clocks.now));
        inner.differs_since = None;
        self.offset_from_boot_ms.store(inner.anchor, Ordering::Relaxed);
        self.lead_ms.store(0, Ordering::Relaxed);
        Some(distance)
    }

    /// Returns whether a majority of each voter set has shown by its own clocks that `date` has
    /// passed. This uses the readings as they were received, without the time since.
    pub(crate) fn majority_past(&self, clocks: &LeaderClocks, date: i64) -> bool {
        let inner = self.inner.lock();
        if inner.term != Some(clocks.leader) {
            return false;
        }
        let past = |voter: &NodeId| {
            if *voter == clocks.me {
                return clocks.wall_ms >= date;
            }
            inner.readings.get(voter).is_some_and(|reading| {
                clocks.now.saturating_sub(reading.at) <= READING_TTL && reading.wall_ms >= date
            })
        };
        clocks
            .voters
            .iter()
            .all(|voters| voters.iter().filter(|voter| past(voter)).count() > voters.len() / 2)
    }

    /// Returns the median of the voters' clocks, if a majority has valid readings.
    pub(crate) fn median(&self, clocks: &LeaderClocks) -> Option<i64> {
        self.inner.lock().median(clocks)
    }

    /// Returns how far each node's clock is from the median, in milliseconds. Empty without a
    /// majority.
    pub(crate) fn offsets(&self, clocks: &LeaderClocks) -> BTreeMap<NodeId, i64> {
        let inner = self.inner.lock();
        let Some(median) = inner.median(clocks) else { return BTreeMap::new() };
        let nodes = inner.readings.keys().copied().chain([clocks.me]);
        nodes.filter_map(|node| Some((node, inner.clock(clocks, node)? - median))).collect()
    }

    /// Returns how far each node's clock is off, for people. That is its offset from the median,
    /// unless no majority agrees: the median of two clocks is the earlier one, even if it is the
    /// wrong one. Then the clock counts that is nearest to this term's anchor, continued by the boot clock.
    pub(crate) fn errors(&self, clocks: &LeaderClocks) -> BTreeMap<NodeId, i64> {
        let offsets = self.offsets(clocks);
        if !self.right_clocks(clocks).is_empty() {
            return offsets;
        }
        let inner = self.inner.lock();
        let (Some(_), Some(median)) = (inner.last, inner.median(clocks)) else { return offsets };
        let expected = inner.anchor + millis(clocks.now) - median;
        let nearest = offsets.values().copied().min_by_key(|offset| offset.abs_diff(expected));
        offsets.into_iter().map(|(node, offset)| (node, offset - nearest.unwrap_or(0))).collect()
    }

    /// Returns the nodes whose clocks are close to the median. Empty unless they are a majority of
    /// the voters: of two clocks that differ, either can be the wrong one.
    pub(crate) fn right_clocks(&self, clocks: &LeaderClocks) -> BTreeSet<NodeId> {
        let mut offsets = self.offsets(clocks);
        offsets.retain(|_, offset| offset.abs() <= CLOCK_OFFSET_MAX_MS);
        let right: BTreeSet<NodeId> = offsets.into_keys().collect();
        let is_majority = |set: &BTreeSet<NodeId>| set.intersection(&right).count() > set.len() / 2;
        let agree = clocks.voters.iter().all(is_majority) || on(Bug::ClockJudgedByMinority);
        if agree { right } else { BTreeSet::new() }
    }

    /// Returns a voter with a right clock, if this leader's own clock is wrong. A `silent` voter may
    /// still report its clock, but each transfer to it would only interrupt the leader's lease.
    pub(crate) fn better_clock(&self, clocks: &LeaderClocks, silent: &[NodeId]) -> Option<NodeId> {
        let right = self.right_clocks(clocks);
        if right.contains(&clocks.me) {
            return None;
        }
        let responds = |node: &&NodeId| !silent.contains(node) || on(Bug::ClockTransferToSilent);
        clocks.voters.first()?.intersection(&right).find(responds).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    const YEAR: i64 = 8766 * HOUR;

    fn leader(term: u64) -> LeaderId {
        LeaderId { term, node_id: 1 }
    }

    fn clocks(term: u64, wall_ms: i64, now_ms: u64) -> LeaderClocks {
        LeaderClocks {
            leader: leader(term),
            me: 1,
            voters: vec![BTreeSet::from([1, 2, 3])],
            wall_ms,
            now: Duration::from_millis(now_ms),
        }
    }

    fn record(time: &RegionTime, term: u64, node: NodeId, wall_ms: i64, now_ms: u64) {
        time.record_clock(leader(term), node, wall_ms, Duration::from_millis(now_ms));
    }

    #[test]
    fn of_two_clocks_the_one_that_has_jumped_is_blamed() {
        for (wrong, jump) in [(1, -HOUR), (1, HOUR), (2, -HOUR), (2, HOUR)] {
            let time = RegionTime::default();
            record(&time, 1, 2, YEAR, 0);
            time.advance(&clocks(1, YEAR, 0), 0);
            let error = |node| if node == wrong { jump } else { 0 };
            record(&time, 1, 2, YEAR + 1000 + error(2), 1000);
            let later = clocks(1, YEAR + 1000 + error(1), 1000);
            time.advance(&later, 0);
            assert_eq!(time.errors(&later), BTreeMap::from([(1, error(1)), (2, error(2))]));
        }
    }

    #[test]
    fn a_wrong_clock_is_corrected_and_a_right_one_is_not_held_back() {
        const HOUR: i64 = 3_600_000;
        let (time, base, later) = (RegionTime::default(), 100 * HOUR, Duration::from_secs(60));
        time.confirm_own_clock(base + HOUR, Duration::ZERO);
        assert_eq!(time.corrected(base + HOUR, Duration::ZERO), base + HOUR);
        time.set_from_leader(base, Duration::ZERO);
        let corrected = |boot| {
            [-HOUR, 0, HOUR].map(|off| time.corrected(base + millis(boot) + off, boot) - base)
        };
        assert_eq!(corrected(Duration::ZERO), [0; 3]);
        time.confirm_own_clock(base, Duration::ZERO);
        // Region time stands still.
        time.set_from_leader(base, later);
        time.confirm_own_clock(base + HOUR, later);
        assert_eq!(corrected(later), [60_000; 3]);
    }

    #[test]
    fn it_is_anchored_only_with_a_majority() {
        let time = RegionTime::default();
        assert_eq!(time.advance(&clocks(1, 1000, 0), 0), None);
        assert!(!time.is_known(), "the leader's own clock is not enough");
        record(&time, 1, 2, 1010, 0);
        assert_eq!(time.advance(&clocks(1, 1000, 0), 0), Some(1000));
        assert!(time.is_known());
    }

    #[test]
    fn one_wrong_clock_changes_nothing() {
        for (own, second, third) in
            [(YEAR, 0, 0), (0, YEAR, 0), (-YEAR, 0, 0), (0, 0, -YEAR), (YEAR, 0, 0)]
        {
            let time = RegionTime::default();
            let base = 2 * YEAR;
            record(&time, 1, 2, base + second, 0);
            record(&time, 1, 3, base + third, 0);
            assert_eq!(time.advance(&clocks(1, base + own, 0), 0), Some(base));
            let mut late = clocks(1, base + own, 0);
            late.wall_ms = base + own;
            assert!(!time.majority_past(&late, base + HOUR), "{own} {second} {third}");
            assert!(time.majority_past(&late, base));
        }
    }

    #[test]
    fn it_never_outruns_the_boot_clock_and_never_goes_back() {
        let time = RegionTime::default();
        record(&time, 1, 2, 0, 0);
        record(&time, 1, 3, 0, 0);
        assert_eq!(time.advance(&clocks(1, 0, 0), 0), Some(0));
        // All wall clocks jump ahead by a year within a second. Region time advances by that
        // second.
        record(&time, 1, 2, YEAR, 1000);
        record(&time, 1, 3, YEAR, 1000);
        assert_eq!(time.advance(&clocks(1, YEAR, 1000), 0), Some(1000));
        // They jump back by an hour. Region time stands still.
        record(&time, 1, 2, -HOUR, 2000);
        record(&time, 1, 3, -HOUR, 2000);
        assert_eq!(time.advance(&clocks(1, -HOUR, 2000), 0), Some(1000));
        assert_eq!(time.advance(&clocks(1, -HOUR + 5000, 7000), 0), Some(1000));
        record(&time, 1, 2, 8000, 8000);
        assert_eq!(time.advance(&clocks(1, 8000, 8000), 0), Some(8000));
    }

    #[test]
    fn it_catches_up_after_suspend_and_in_a_new_term() {
        let time = RegionTime::default();
        record(&time, 1, 2, 0, 0);
        assert_eq!(time.advance(&clocks(1, 0, 0), 0), Some(0));
        // An hour of suspend: all boot clocks count it.
        let hour = u64::try_from(HOUR).unwrap();
        record(&time, 1, 2, HOUR, hour);
        assert_eq!(time.advance(&clocks(1, HOUR, hour), 0), Some(HOUR));
        // A year without power: the boot clock does not count it, but the next term catches up.
        assert_eq!(time.advance(&clocks(2, YEAR, hour), HOUR), None);
        record(&time, 2, 2, YEAR, hour);
        assert_eq!(time.advance(&clocks(2, YEAR, hour), HOUR), Some(YEAR));
        // A latest time in the log that is ahead of the median remains.
        record(&time, 3, 2, HOUR, hour);
        assert_eq!(time.advance(&clocks(3, HOUR, hour), YEAR), Some(YEAR));
    }

    #[test]
    fn it_follows_a_settled_majority_and_returns_only_across_a_gap() {
        let (time, mut now) = (RegionTime::default(), 0);
        // Returns by how many hours Region time is ahead after these seconds.
        let mut run = |[own, other]: [i64; 2], seconds, doubt_ms| {
            for _ in 0..seconds {
                now += 1000u32;
                let wall = |hours| YEAR + hours * HOUR + i64::from(now);
                record(&time, 1, 2, wall(other), now.into());
                let clocks = clocks(1, wall(own), now.into());
                time.advance(&clocks, YEAR);
                time.follow(&clocks, doubt_ms);
            }
            (time.now(Duration::from_millis(now.into())).unwrap() - YEAR).div_euclid(HOUR)
        };
        assert_eq!([run([0, 0], 1, 0), run([5, 2], 60, 0), run([2, 2], 10, 0)], [0; 3]);
        assert_eq!(run([2, 2], 10, 0), 2);
        assert_eq!(time.new_gaps.lock().values().sum::<i64>(), 2 * HOUR);
        assert_eq!([run([2, 0], 60, 2 * HOUR), run([-1, -1], 60, 2 * HOUR)], [2; 2]);
        assert_eq!(run([0, 0], 20, 2 * HOUR), 0);
    }

    #[test]
    fn old_readings_do_not_count() {
        let time = RegionTime::default();
        record(&time, 1, 2, 0, 0);
        assert_eq!(time.advance(&clocks(1, 0, 0), 0), Some(0));
        assert!(time.majority_past(&clocks(1, 0, 9_000), 0));
        assert!(!time.majority_past(&clocks(1, 0, 11_000), 0));
    }

    #[test]
    fn leader_with_a_wrong_clock_finds_a_voter_with_a_right_one() {
        let time = RegionTime::default();
        record(&time, 1, 2, 0, 0);
        record(&time, 1, 3, 5, 0);
        assert_eq!(time.better_clock(&clocks(1, 20, 0), &[]), None);
        assert_eq!(time.better_clock(&clocks(1, YEAR, 0), &[]), Some(2));
        assert_eq!(time.better_clock(&clocks(1, -YEAR, 0), &[]), Some(2));
        assert_eq!(time.better_clock(&clocks(1, YEAR, 0), &[2]), Some(3));
        assert_eq!(time.better_clock(&clocks(1, YEAR, 0), &[2, 3]), None);
        assert_eq!(time.offsets(&clocks(1, YEAR, 0)).get(&1), Some(&(YEAR - 5)));
    }

    #[test]
    fn leader_keeps_leadership_while_two_clocks_disagree() {
        let time = RegionTime::default();
        record(&time, 1, 2, -YEAR, 0);
        assert_eq!(time.better_clock(&clocks(1, 0, 0), &[]), None);
        record(&time, 1, 3, 5, 0);
        assert_eq!(time.right_clocks(&clocks(1, 0, 0)), BTreeSet::from([1, 3]));
    }
}
