//! Counts a node's share of a rate.
//!
//! This is the generic cell rate algorithm (ITU-T I.371, annex A). It stores one number: the time
//! at which the bucket will be full again. A call advances that time by the time in which its
//! tokens are refilled. The call is rejected if the bucket would then take longer to fill than an
//! empty one. So admitting a call is one compare-and-swap, rejecting a call writes nothing, and
//! nothing has to refill the bucket.

mod cell;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use cell::RateCell;

/// A node's share of a quota, in whole tokens.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Share {
    /// Calls per second.
    pub rate: u64,
    /// Calls at once.
    pub burst: u64,
}

impl Share {
    /// An empty share.
    pub const NONE: Self = Self { rate: 0, burst: 0 };

    /// Whether the share admits nothing.
    #[must_use]
    pub fn is_none(self) -> bool {
        self.rate == 0 || self.burst == 0
    }

    /// Returns the share after the quota has changed from `old` to `new`. A lower quota scales the
    /// share down in proportion, and rounds it down. A higher quota leaves the share as it is.
    #[must_use]
    pub fn scaled(self, old: Self, new: Self) -> Self {
        let scale = |part: u64, old: u64, new: u64| {
            if new >= old {
                return part;
            }
            let part = u128::from(part) * u128::from(new) / u128::from(old.max(1));
            u64::try_from(part).unwrap_or(0)
        };
        Self {
            rate: scale(self.rate, old.rate, new.rate),
            burst: scale(self.burst, old.burst, new.burst),
        }
    }
}

/// The result of taking tokens from a cell.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TakeResult {
    /// The tokens were taken.
    Granted,
    /// Too few tokens are left. After that time there will be enough, unless another call takes
    /// them.
    Exhausted(Duration),
    /// The share has changed: use the new cell.
    Closed,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Duration {
        Duration::from_secs(1000) + Duration::from_millis(ms)
    }

    fn admitted(cell: &RateCell, now: Duration) -> u64 {
        (0..1_000_000).take_while(|_| cell.take(1, now) == TakeResult::Granted).count() as u64
    }

    #[test]
    fn a_burst_and_then_the_rate() {
        let cell = RateCell::new(Share { rate: 1000, burst: 50 }, 50_000, at(0));
        assert_eq!(admitted(&cell, at(0)), 50);
        assert_eq!(admitted(&cell, at(10)), 9, "0.99 of the rate, whole tokens");
        let TakeResult::Exhausted(wait) = cell.take(1, at(10)) else { panic!("exhausted") };
        assert!(wait < Duration::from_micros(1100), "{wait:?}");
        assert_eq!(admitted(&cell, at(10_000)), 50, "never more than the burst");
    }

    #[test]
    fn an_empty_cell_fills_up() {
        let cell = RateCell::new(Share { rate: 100, burst: 100 }, 0, at(0));
        assert_eq!(admitted(&cell, at(0)), 0);
        assert_eq!(admitted(&cell, at(500)), 49);
        let left = cell.milli_tokens(at(510));
        assert!((1489..=1490).contains(&left), "{left}");
        assert_eq!(cell.close(at(510)), left);
        assert_eq!(cell.take(1, at(600)), TakeResult::Closed);
        cell.put_back(1);
        assert_eq!(cell.take(1, at(600)), TakeResult::Closed);
    }

    #[test]
    fn share_changes_lose_no_fraction_of_a_token() {
        let share = Share { rate: 40, burst: 40 };
        let mut cell = RateCell::new(share, 0, at(0));
        let mut sum = 0;
        for ms in 1..=1000 {
            let left = cell.close(at(ms));
            cell = RateCell::new(share, left, at(ms));
            sum += admitted(&cell, at(ms));
        }
        assert!((37..=39).contains(&sum), "{sum}");
    }

    #[test]
    fn an_empty_share_admits_nothing_and_returned_tokens_are_available() {
        let none = RateCell::new(Share::NONE, 5000, at(0));
        assert_eq!(none.take(1, at(9)), TakeResult::Exhausted(Duration::MAX));
        assert_eq!(none.close(at(9)), 0);
        let cell = RateCell::new(Share { rate: 50, burst: 2 }, 2000, at(0));
        assert_eq!(cell.take(2, at(0)), TakeResult::Granted);
        cell.put_back(1);
        assert_eq!(admitted(&cell, at(0)), 1);
        // A cost is taken as a whole or not at all.
        assert!(matches!(cell.take(3, at(5000)), TakeResult::Exhausted(_)));
    }

    #[test]
    fn a_lower_quota_scales_shares_down_and_a_higher_one_does_not_scale_them_up() {
        let part = Share { rate: 33, burst: 34 };
        let (old, new) = (Share { rate: 100, burst: 100 }, Share { rate: 50, burst: 200 });
        assert_eq!(part.scaled(old, new), Share { rate: 16, burst: 34 });
    }

    proptest::proptest! {
        /// With any mix of calls, share changes and pauses, the cell admits at most rate and burst.
        #[test]
        fn never_more_than_rate_and_burst(
            rate in 30_u64..100_000, burst in 30_u64..1000,
            steps in proptest::collection::vec((0_u64..50, 1_u64..400, proptest::bool::ANY), 1..100),
        ) {
            let share = Share { rate, burst };
            let mut cell = RateCell::new(share, burst * 1000, at(0));
            let (mut ms, mut sum) = (0, 0);
            for (pause, calls, changes_share) in steps {
                ms += pause;
                if changes_share {
                    let left = cell.close(at(ms));
                    cell = RateCell::new(share, left, at(ms));
                }
                let takes = (0..calls).map(|_| cell.take(1, at(ms)));
                sum += takes.filter(|result| *result == TakeResult::Granted).count() as u64;
                proptest::prop_assert!(sum <= burst + rate * ms / 1000 + 1);
            }
        }
    }
}
