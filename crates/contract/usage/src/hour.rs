//! Hours and calendar months, in UTC.

use std::fmt;
use std::ops::Range;

use keyward_model::Timestamp;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use crate::RETENTION_MONTHS;

const HOUR_MS: i64 = 3_600_000;
/// An hour in the year 9955. The calendar ends with the year 9999.
const LAST: u32 = 70_000_000;

/// An hour, counted from the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hour(pub u32);

impl Hour {
    /// Returns the hour that contains a time.
    #[must_use]
    pub fn of(time: Timestamp) -> Self {
        Self((time.0 / HOUR_MS).clamp(0, LAST.into()) as u32)
    }

    /// Returns the first hour that begins at or after a time.
    #[must_use]
    pub fn at_or_after(time: Timestamp) -> Self {
        Self::of(Timestamp(time.0.saturating_add(HOUR_MS - 1)))
    }

    /// Returns the time at which the hour begins.
    #[must_use]
    pub fn time(self) -> Timestamp {
        Timestamp(i64::from(self.0) * HOUR_MS)
    }

    /// Returns the following hour.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the hours of the calendar month that contains this hour.
    #[must_use]
    pub fn month(self) -> Range<Self> {
        let time = self.start();
        let first = self.0 - u32::from(time.day() - 1) * 24 - u32::from(time.hour());
        Self(first)..Self(first + u32::from(time.month().length(time.year())) * 24)
    }

    /// Returns the first hour whose totals are still kept in this hour.
    #[must_use]
    pub fn oldest_retained(self) -> Self {
        (0..RETENTION_MONTHS)
            .fold(self.month().start, |first, _| Self(first.0.saturating_sub(1)).month().start)
    }

    /// Returns the month, such as `2026-12`.
    pub(crate) fn month_name(self) -> String {
        format!("{:.7}", self.to_string())
    }

    fn start(self) -> OffsetDateTime {
        OffsetDateTime::UNIX_EPOCH + time::Duration::hours(self.0.min(LAST).into())
    }
}

/// Shows the start of the hour in RFC 3339.
impl fmt::Display for Hour {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}T{:02}:00:00Z", self.start().date(), self.start().hour())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn months_follow_the_calendar() {
        let leap_day = Hour::of(Timestamp(1_709_249_400_000));
        assert_eq!(leap_day.to_string(), "2024-02-29T23:00:00Z");
        assert_eq!(leap_day.month().start.to_string(), "2024-02-01T00:00:00Z");
        assert_eq!(leap_day.month().end, leap_day.next());
        assert_eq!(leap_day.oldest_retained().to_string(), "2023-01-01T00:00:00Z");
        for extreme in [i64::MIN, i64::MAX].map(|ms| Hour::at_or_after(Timestamp(ms))) {
            assert!(extreme.month().contains(&extreme) && extreme.oldest_retained() <= extreme);
        }
    }
}
