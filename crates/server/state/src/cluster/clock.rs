//! What the state knows about jumps of Region time (`docs/decisions/0011-region-time.md`).
//!
//! A *date* is Region time. It decides what has expired or is due, and can return across a gap. A
//! *stamp* orders changes, and never goes back. The two are equal, except for a while after a return.

use std::io;
use std::sync::Arc;

use keyward_model::{ErrorCode, KmsError, Timestamp};
use serde::{Deserialize, Serialize};

use super::rows::Purpose;
use crate::cluster::ClusterPart;
use crate::codec;
use crate::outcome::{Outcome, Reply};
use crate::store::StoreSnapshot;
use crate::tables::{Schema, meta_row};
use crate::tx::{Tx, Uses};

/// How long a gap is discounted from witnessed time: the shortest waiting period of KMS.
const DOUBT_MS: i64 = 7 * Timestamp::DAY_MS;
/// Replaces `DOUBT_MS` for expired sessions and certificates, which count against limits until they
/// are removed.
const SHORT_DOUBT_MS: i64 = 3_600_000;
/// No wait is longer than this, the validity of imported material.
const WAIT_MS_MAX: i64 = 365 * Timestamp::DAY_MS;
/// The maximum number of gaps that are kept. Beyond it, the oldest two are merged.
const GAPS_MAX: usize = 16;
/// How far the time of a node that serves can be ahead of the leader's.
const NODE_AHEAD_MS_MAX: i64 = 10_000;
/// The most by which one command advances the clock: ten years, longer than any period that is
/// rehearsed.
const CLOCK_ADVANCE_MAX_MS: i64 = 3650 * Timestamp::DAY_MS;

/// Region time that no monotonic clock has witnessed: an outage, or a jump of the wall clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Gap {
    ms: i64,
    end: Timestamp,
}

/// The recent gaps in Region time, and whether Region time was set back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clock {
    /// The gaps, oldest first.
    #[serde(with = "codec::Requires::<11>")]
    gaps: Vec<Gap>,
    /// The date of the last command, while its stamp is later.
    pub(crate) returned: Option<Timestamp>,
    /// The gaps before [`Self::gaps`] that a wait may span.
    #[serde(with = "codec::Since::<12>")]
    pub(crate) earlier: Vec<Gap>,
}

meta_row! {
    ClockRow: "clock" in cluster::ClusterPart, since JOURNAL, backup Later;
    fn put_clock(Clock) = |part, row| part.rows.clock = Arc::new(row)
}

/// The commands about Region time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimeCommand {
    /// Reports a gap: no monotonic clock has measured the last this many milliseconds.
    Gap(i64),
    /// Region time was set back to the time of this command.
    Return,
    /// An operator says that Region time is so many milliseconds ahead. This replaces all gaps.
    Lead(i64),
}

meta_row! {
    TimeRow: "time" in cluster::ClusterPart, since OLDEST, backup AtOnce;
    fn put_time(Timestamp) = |part, row| part.rows.time = row
}

meta_row! {
    ClockOffsetRow: "clock_offset" in cluster::ClusterPart, since OLDEST, backup AtOnce;
    fn put_clock_offset(i64) = |part, row| part.rows.clock_offset_ms = row
}

impl Clock {
    /// Returns `now` without the gaps of the last seven days. Region time returns no further, so this
    /// time decides what may be destroyed.
    #[must_use]
    pub fn witnessed(&self, now: Timestamp) -> Timestamp {
        self.without_gaps(now, DOUBT_MS).0
    }

    /// Returns `now` without the gaps of the last hour.
    pub(crate) fn settled(&self, now: Timestamp) -> Timestamp {
        self.without_gaps(now, SHORT_DOUBT_MS).0
    }

    /// Subtracts the gaps younger than `age_ms_max` from `now`, and also returns their number. A
    /// later gap does not add to the age of an earlier one.
    fn without_gaps(&self, mut now: Timestamp, age_ms_max: i64) -> (Timestamp, usize) {
        for (count, gap) in self.gaps.iter().rev().enumerate() {
            if now.0.saturating_sub(gap.end.0) >= age_ms_max {
                return (now, count);
            }
            now = Timestamp(now.0.saturating_sub(gap.ms).max(0));
        }
        (now, self.gaps.len())
    }

    /// Returns when a wait from `began` to `date` ends, if its gaps do not count.
    #[must_use]
    pub fn end_of_wait(&self, began: Timestamp, mut date: Timestamp) -> Timestamp {
        for gap in self.earlier.iter().chain(&self.gaps).filter(|gap| gap.end > began) {
            if gap.end.0.saturating_sub(gap.ms) < date.0 {
                date.0 = date.0.saturating_add(gap.ms.min(gap.end.0 - began.0));
            }
        }
        date
    }

    pub(crate) fn add_gap(&mut self, ms: i64, end: Timestamp) {
        self.gaps.push(Gap { ms: ms.max(0), end });
        let (mut now, recent) = self.without_gaps(end, DOUBT_MS);
        self.earlier.extend(self.gaps.drain(..self.gaps.len() - recent));
        let last_unneeded = self.earlier.iter().rposition(|gap| {
            let age_ms = now.0.saturating_sub(gap.end.0);
            now.0 = now.0.saturating_sub(gap.ms);
            age_ms > WAIT_MS_MAX
        });
        self.earlier.drain(..last_unneeded.map_or(0, |last| last + 1));
        for gaps in [&mut self.gaps, &mut self.earlier] {
            while gaps.len() > GAPS_MAX {
                let oldest = gaps.remove(0);
                gaps[0].ms = gaps[0].ms.saturating_add(oldest.ms);
            }
        }
    }

    pub(crate) fn forget_gaps(&mut self) {
        self.gaps.clear();
        self.earlier.clear();
    }

    /// Shortens the gaps by the distance of a return, the newest first. Returns the first date that
    /// was ahead.
    pub(crate) fn close_gaps(&mut self, mut ms: i64) -> Option<Timestamp> {
        let mut first = None;
        for gap in self.gaps.iter_mut().rev() {
            let closed = ms.min(gap.ms);
            first = (closed > 0).then_some(gap.end).or(first);
            (gap.ms, gap.end.0, ms) = (gap.ms - closed, gap.end.0 - closed, ms - closed);
        }
        self.gaps.retain(|gap| gap.ms > 0);
        first
    }
}

impl ClusterPart {
    /// Returns the date of the last command.
    #[must_use]
    pub fn date(&self) -> Timestamp {
        self.clock.returned.unwrap_or(self.time)
    }

    /// Returns the stamp of a command with that date. Stamps that are ahead advance at half the
    /// speed, until the dates have reached them.
    #[must_use]
    pub fn stamp_at(&self, date: Timestamp) -> Timestamp {
        let passed = date.0.saturating_sub(self.date().0).max(0);
        date.max(Timestamp(self.time.0.saturating_add(passed - passed / 2)))
    }

    /// Rejects a command from a node that had not yet learned that Region time was set back.
    pub(crate) fn check_made_at(&self, date: Timestamp) -> Result<(), KmsError> {
        match self.clock.returned {
            Some(now) if date.0.saturating_sub(now.0) > NODE_AHEAD_MS_MAX => Err(KmsError::new(
                ErrorCode::DependencyTimeoutException,
                "Region time has just been corrected, and nothing was done: try again",
            )),
            _ => Ok(()),
        }
    }
}

/// The rows of `meta` that have Region time.
pub(crate) const TIME_ROWS: [&str; 2] = [TimeRow::DECLARATION.kind, ClockRow::DECLARATION.kind];

pub(crate) fn read_time(rows: &dyn StoreSnapshot) -> io::Result<Option<Timestamp>> {
    TimeRow::read(rows, &())
}

impl<P: Uses<ClusterPart>> Tx<'_, P> {
    /// Returns the date of this command.
    pub(crate) fn date(&self) -> Timestamp {
        self.state.part().clock.returned.unwrap_or(self.now)
    }
}

impl Tx<'_, ClusterPart> {
    pub(crate) fn put_times(&mut self, date: Timestamp, stamp: Timestamp) {
        self.put_time(stamp);
        if self.state.clock.returned.is_some() {
            let mut clock = Clock::clone(&self.state.clock);
            clock.returned = (date < stamp).then_some(date);
            self.put_clock(clock);
        }
    }

    pub(crate) fn advance_clock(&mut self, milliseconds: i64) -> Outcome {
        let purpose = self.state.region.as_ref().map(|facts| facts.purpose).unwrap_or_default();
        if purpose == Purpose::Production {
            return Err(KmsError::new(
                ErrorCode::UnsupportedOperationException,
                "the clock of a production Region cannot be advanced: rehearse in a Region that \
                 `keyward dev up` creates",
            ));
        }
        if !(0..=CLOCK_ADVANCE_MAX_MS).contains(&milliseconds) {
            return Err(KmsError::validation(format!(
                "the clock advances by 0 to {} days at a time, never backwards",
                CLOCK_ADVANCE_MAX_MS / Timestamp::DAY_MS
            )));
        }
        let offset = self.state.clock_offset_ms.saturating_add(milliseconds);
        // Region time minus the offset is real time, which must never go backwards. So Region time
        // advances by the same amount as the offset.
        let moved = offset - self.state.clock_offset_ms;
        self.put_clock_offset(offset);
        let later = |time: Timestamp| Timestamp(time.0.saturating_add(moved));
        self.put_times(later(self.state.date()), later(self.state.time));
        Ok(Reply::ClockOffset(offset))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = Timestamp::DAY_MS;

    fn witnessed(clock: &Clock, day: i64) -> i64 {
        clock.witnessed(Timestamp(day * DAY)).0 / DAY
    }

    #[test]
    fn only_seven_witnessed_days_end_the_doubt_about_a_gap() {
        let mut clock = Clock::default();
        clock.add_gap(30 * DAY, Timestamp(130 * DAY));
        assert_eq!((witnessed(&clock, 136), witnessed(&clock, 137)), (106, 137));
        clock.add_gap(100 * DAY, Timestamp(232 * DAY));
        assert_eq!([232, 237, 239].map(|day| witnessed(&clock, day)), [102, 137, 239]);
    }

    #[test]
    fn a_wait_is_longer_by_its_own_gaps_only() {
        let mut clock = Clock::default();
        clock.add_gap(400 * DAY, Timestamp(501 * DAY));
        clock.add_gap(2 * DAY, Timestamp(520 * DAY));
        let end = |(began, date)| {
            clock.end_of_wait(Timestamp(began * DAY), Timestamp(date * DAY)).0 / DAY
        };
        assert_eq!([(100, 130), (100, 107), (90, 97), (501, 508)].map(end), [532, 507, 97, 508]);
        clock.add_gap(DAY, Timestamp(880 * DAY));
        assert_eq!(clock.earlier, [Gap { ms: 2 * DAY, end: Timestamp(520 * DAY) }]);
    }

    #[test]
    fn a_return_uses_up_its_gaps_however_many_they_are() {
        let mut clock = Clock::default();
        for day in 101..=140 {
            clock.add_gap(DAY, Timestamp(day * DAY));
        }
        assert_eq!((clock.gaps.len(), witnessed(&clock, 140)), (GAPS_MAX, 100));
        assert_eq!(clock.close_gaps(2 * DAY), Some(Timestamp(139 * DAY)));
        clock.close_gaps(28 * DAY);
        assert_eq!(witnessed(&clock, 110), 100);
        clock.close_gaps(11 * DAY);
        assert_eq!(clock, Clock::default());
    }
}
