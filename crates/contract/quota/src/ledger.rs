//! The leader's ledger of a prepaid quota: it allocates whole tokens to nodes on demand.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_model::NodeId;
use serde::{Deserialize, Serialize};

use crate::definition::{Limit, Window};

/// How long allocated tokens of a rate are valid. Until they expire, they count against the burst.
/// So the tokens on nodes and those in the ledger together never exceed the burst.
pub const RATE_TOKEN_LIFETIME: Duration = Duration::from_millis(500);
/// How long allocated tokens of a minute or a day are valid, at most until the window ends. Nodes
/// return unused tokens.
const WINDOW_TOKEN_LIFETIME: Duration = Duration::from_secs(5);
/// One token. Tokens are counted in thousandths.
const MILLI: u64 = 1000;

/// The allocated tokens of one window, as the replicated state records them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WindowUse {
    /// The window's number since 1970.
    pub window: u64,
    /// The number of allocated tokens.
    pub used: u64,
}

/// The result of an allocation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Allocation {
    /// The number of allocated tokens, and how long they are valid.
    Tokens(u64, Duration),
    /// No tokens are left. Some will be available after that time.
    Exhausted(Duration),
}

/// The unallocated tokens of one bucket.
#[derive(Clone, Debug)]
pub enum Ledger {
    /// A rate, which refills continuously.
    Rate {
        /// Available thousandths of tokens.
        level: u64,
        /// The time of `level`.
        as_of: Duration,
        /// Allocated tokens that may be unspent, by node: when they expire, and how many.
        outstanding: BTreeMap<NodeId, (Duration, u64)>,
    },
    /// A limit per minute or per day: the tokens that were allocated from the present window, and
    /// when this leader entered that window, by this machine's clock. If Region time stands still,
    /// the next window begins by that clock.
    Counted(WindowUse, Duration),
}

impl Ledger {
    /// Returns the ledger of a new leader. A rate begins without tokens, because callers may have
    /// just spent the burst. No token of an earlier leader may be spent after `now`. A window
    /// continues from the use that the replicated state recorded.
    #[must_use]
    pub fn new(limit: &Limit, recorded: Option<WindowUse>, now: Duration) -> Self {
        match limit.window {
            Window::Second => Self::Rate { level: 0, as_of: now, outstanding: BTreeMap::new() },
            Window::Minute | Window::Day => Self::Counted(recorded.unwrap_or_default(), now),
        }
    }

    /// Allocates up to `wanted` tokens to a node that has none left. `now` is this machine's clock,
    /// and `region_ms` is Region time. `nodes` is the number of nodes that may want tokens. Of the
    /// tokens that a window has left, a node gets at most half of an equal part, so that the other
    /// nodes do not run out early.
    pub fn allocate(
        &mut self,
        limit: &Limit,
        node: NodeId,
        wanted: u64,
        nodes: u64,
        now: Duration,
        region_ms: i64,
    ) -> Allocation {
        match self {
            Self::Rate { level, as_of, outstanding } => {
                let mut allocated = settle(limit, level, as_of, outstanding, now);
                // A node that requests tokens has spent its earlier ones.
                let spent = outstanding.remove(&node).map_or(0, |(_, tokens)| tokens);
                allocated -= spent;
                let tokens = wanted.min(*level / MILLI);
                if tokens == 0 {
                    let missing = u128::from(MILLI - *level % MILLI);
                    let wait = missing * 100_000_000 / u128::from(limit.limit * 99);
                    let mut wait = Duration::from_nanos(u64::try_from(wait).unwrap_or(u64::MAX));
                    if allocated >= limit.burst {
                        // The whole burst is allocated: wait until the first tokens expire.
                        let first = outstanding.values().map(|(end, _)| *end).min();
                        wait += first.unwrap_or(now).saturating_sub(now);
                    }
                    return Allocation::Exhausted(wait);
                }
                *level -= tokens * MILLI;
                outstanding.insert(node, (now + RATE_TOKEN_LIFETIME, tokens));
                Allocation::Tokens(tokens, RATE_TOKEN_LIFETIME)
            }
            Self::Counted(count, entered) => {
                let length = limit.window.seconds() * 1000;
                let ms = u64::try_from(region_ms).unwrap_or(0);
                // This clock may run 5 % fast, so it must show 5 % more than the window's length.
                let lasts = Duration::from_millis(length + length / 20);
                let is_over = now >= *entered + lasts;
                let window = (ms / length).max(count.window + u64::from(is_over));
                if window > count.window {
                    (*count, *entered) = (WindowUse { window, used: 0 }, now);
                }
                let by_region_time = Duration::from_millis((window + 1) * length - ms);
                let until_next = by_region_time.min((*entered + lasts).saturating_sub(now));
                let left = limit.limit.saturating_sub(count.used);
                let fair = left.div_ceil(2 * nodes.max(1));
                let tokens = wanted.min(fair);
                if tokens == 0 {
                    return Allocation::Exhausted(until_next);
                }
                count.used += tokens;
                Allocation::Tokens(tokens, WINDOW_TOKEN_LIFETIME.min(until_next))
            }
        }
    }

    /// Records that the node has spent all its tokens. They no longer count against the burst.
    pub fn spent(&mut self, limit: &Limit, node: NodeId, now: Duration) {
        if let Self::Rate { level, as_of, outstanding } = self {
            settle(limit, level, as_of, outstanding, now);
            outstanding.remove(&node);
        }
    }

    /// Moves the count of a future window to the current one, after Region time has gone backwards.
    pub fn return_to(&mut self, limit: &Limit, region_ms: i64) {
        if let Self::Counted(count, _) = self {
            let window = u64::try_from(region_ms).unwrap_or(0) / (limit.window.seconds() * 1000);
            // A request that has read the time just before the present window began changes nothing.
            if count.window > window + 1 {
                count.window = window;
            }
        }
    }

    /// Takes back unspent tokens of the present window.
    pub fn take_back(&mut self, limit: &Limit, tokens: u64, region_ms: i64) {
        if let Self::Counted(count, _) = self {
            let length = limit.window.seconds() * 1000;
            if u64::try_from(region_ms).unwrap_or(0) / length == count.window {
                count.used = count.used.saturating_sub(tokens);
            }
        }
    }

    /// Returns the use that the replicated state must record. `None` for a rate.
    #[must_use]
    pub fn window_use(&self) -> Option<WindowUse> {
        match self {
            Self::Rate { .. } => None,
            Self::Counted(count, _) => Some(*count),
        }
    }
}

/// Accounts for expired and refilled tokens up to `now`. Returns how many tokens are allocated.
fn settle(
    limit: &Limit,
    level: &mut u64,
    as_of: &mut Duration,
    outstanding: &mut BTreeMap<NodeId, (Duration, u64)>,
    now: Duration,
) -> u64 {
    // Refill up to one expiry after the other. Until tokens expire, the bucket must not save up
    // other tokens in their place.
    let mut allocated: u64 = outstanding.values().map(|(_, tokens)| *tokens).sum();
    let mut ends: Vec<(Duration, u64)> = outstanding.values().copied().collect();
    ends.sort_unstable();
    for (end, tokens) in ends.into_iter().take_while(|(end, _)| *end <= now) {
        refill(limit, allocated, level, as_of, end);
        allocated -= tokens;
    }
    outstanding.retain(|_, (end, _)| *end > now);
    refill(limit, allocated, level, as_of, now);
    allocated
}

/// Refills the bucket up to the time `to`, and up to what the allocated tokens leave of the burst.
/// Refilling at 99 % of the rate compensates for a clock that runs 1 % fast.
fn refill(limit: &Limit, allocated: u64, level: &mut u64, as_of: &mut Duration, to: Duration) {
    let most = limit.burst.saturating_sub(allocated) * MILLI;
    let elapsed = to.saturating_sub(*as_of).as_nanos();
    let gained = elapsed * u128::from(limit.limit * 99) / 100_000_000;
    let gained = u64::try_from(gained).unwrap_or(u64::MAX);
    // If the time is too short to gain anything, it counts towards the next refill.
    if gained > 0 {
        *level = level.saturating_add(gained);
        *as_of = to;
    }
    *level = (*level).min(most);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Duration {
        Duration::from_millis(1_000_000 + ms)
    }

    #[test]
    fn a_rate_begins_empty_and_saves_up_at_most_its_burst() {
        let limit = Limit { window: Window::Second, limit: 10, burst: 5 };
        let tokens = |tokens| Allocation::Tokens(tokens, RATE_TOKEN_LIFETIME);
        let mut ledger = Ledger::new(&limit, None, at(0));
        let Allocation::Exhausted(wait) = ledger.allocate(&limit, 1, 1, 3, at(0), 0) else {
            panic!("empty")
        };
        assert!((100..103).contains(&wait.as_millis()), "{wait:?}");
        assert_eq!(ledger.allocate(&limit, 1, 2, 3, at(102), 0), tokens(1));
        // After ten seconds the burst is available, and no more.
        assert_eq!(ledger.allocate(&limit, 1, 9, 3, at(10_000), 0), tokens(5));
        // No tokens are saved up for other nodes while these may be unspent.
        let Allocation::Exhausted(wait) = ledger.allocate(&limit, 2, 9, 3, at(10_300), 0) else {
            panic!("allocated")
        };
        assert!(wait >= Duration::from_millis(100), "{wait:?}");
        assert_eq!(ledger.allocate(&limit, 2, 9, 3, at(10_700), 0), tokens(1));
        // A node that requests tokens again has spent its earlier ones.
        assert!(matches!(
            ledger.allocate(&limit, 2, 9, 3, at(10_700), 0),
            Allocation::Exhausted(_)
        ));
        assert_eq!(ledger.allocate(&limit, 2, 9, 3, at(10_920), 0), tokens(3));
    }

    #[test]
    fn a_spent_token_no_longer_counts_against_the_burst() {
        let limit = Limit { window: Window::Second, limit: 4, burst: 1 };
        let one = Allocation::Tokens(1, RATE_TOKEN_LIFETIME);
        let mut ledger = Ledger::new(&limit, None, at(0));
        assert_eq!(ledger.allocate(&limit, 1, 1, 3, at(1000), 0), one);
        // The token is allocated: none is saved up for another node.
        assert!(matches!(ledger.allocate(&limit, 2, 1, 3, at(1400), 0), Allocation::Exhausted(_)));
        ledger.spent(&limit, 1, at(1400));
        assert!(matches!(ledger.allocate(&limit, 2, 1, 3, at(1600), 0), Allocation::Exhausted(_)));
        assert_eq!(ledger.allocate(&limit, 2, 1, 3, at(1660), 0), one);
    }

    #[test]
    fn one_node_gets_the_whole_rate_even_with_a_small_burst() {
        let limit = Limit { window: Window::Second, limit: 100, burst: 10 };
        let mut ledger = Ledger::new(&limit, None, at(0));
        let mut sum = 0;
        for ms in (0..10_000).step_by(20) {
            if let Allocation::Tokens(tokens, _) = ledger.allocate(&limit, 1, 25, 3, at(ms), 0) {
                sum += tokens;
            }
        }
        assert!((975..=993).contains(&sum), "{sum}");
    }

    #[test]
    fn a_window_is_exhausted_and_the_next_one_is_full() {
        let limit = Limit { window: Window::Minute, limit: 100, burst: 0 };
        let mut ledger = Ledger::new(&limit, None, at(0));
        let mut sum = 0;
        let until_next = loop {
            match ledger.allocate(&limit, 1, 60, 3, at(0), 61_000) {
                Allocation::Tokens(tokens, _) => sum += tokens,
                Allocation::Exhausted(wait) => break wait,
            }
        };
        assert_eq!((sum, until_next), (100, Duration::from_secs(59)));
        assert_eq!(ledger.window_use(), Some(WindowUse { window: 1, used: 100 }));
        ledger.take_back(&limit, 7, 119_999);
        assert!(matches!(
            ledger.allocate(&limit, 1, 60, 1, at(0), 119_000),
            Allocation::Tokens(4, _)
        ));
        assert!(matches!(
            ledger.allocate(&limit, 1, 1, 1, at(0), 120_000),
            Allocation::Tokens(1, _)
        ));
        ledger.take_back(&limit, 50, 119_999);
        assert_eq!(ledger.window_use(), Some(WindowUse { window: 2, used: 1 }));
        // A new leader continues from the recorded use.
        let mut next = Ledger::new(&limit, Some(WindowUse { window: 2, used: 99 }), at(0));
        assert!(matches!(
            next.allocate(&limit, 1, 60, 3, at(0), 121_000),
            Allocation::Tokens(1, _)
        ));
        assert!(matches!(
            next.allocate(&limit, 1, 60, 3, at(0), 121_000),
            Allocation::Exhausted(_)
        ));
    }

    #[test]
    fn a_window_ends_even_if_region_time_stands_still() {
        let limit = Limit { window: Window::Minute, limit: 1, burst: 0 };
        let mut ledger = Ledger::new(&limit, None, at(0));
        let mut allocate = |ms, region_ms| ledger.allocate(&limit, 1, 1, 3, at(ms), region_ms);
        assert!(matches!(allocate(0, 90_000), Allocation::Tokens(1, _)));
        assert_eq!(allocate(10_000, 90_000), Allocation::Exhausted(Duration::from_secs(30)));
        assert_eq!(allocate(50_000, 90_000), Allocation::Exhausted(Duration::from_secs(13)));
        assert!(matches!(allocate(63_000, 90_000), Allocation::Tokens(1, _)));
        // Region time advances again, to the window that had begun meanwhile.
        assert_eq!(allocate(90_000, 120_000), Allocation::Exhausted(Duration::from_secs(36)));
        assert!(matches!(allocate(126_000, 150_000), Allocation::Tokens(1, _)));
        assert!(matches!(allocate(150_000, 180_000), Allocation::Exhausted(_)));
    }

    proptest::proptest! {
        /// In any period, nodes spend at most rate and burst, even if they spend their tokens as
        /// late as possible.
        #[test]
        fn never_more_than_rate_and_burst(
            rate in 1_u64..200, burst in 1_u64..100,
            steps in proptest::collection::vec((0_u64..400, 1_u64..50, 1_u64..4), 1..80),
        ) {
            let limit = Limit { window: Window::Second, limit: rate, burst };
            let mut ledger = Ledger::new(&limit, None, at(0));
            let mut held = BTreeMap::<NodeId, (u64, u64)>::new();
            let (mut ms, mut spent) = (0, Vec::new());
            for (pause, wanted, node) in steps {
                ms += pause;
                // Tokens are spent at the last moment before they expire. A node that requests
                // tokens spends all its earlier ones first.
                let lasts = RATE_TOKEN_LIFETIME.as_millis() as u64;
                held.retain(|holder, (given, tokens)| {
                    let ends = *given + lasts;
                    let expired = (ends <= ms).then_some(ends);
                    let spends = (*holder == node).then_some(ms.min(ends)).or(expired);
                    spent.extend(spends.map(|at| (at, *tokens)));
                    spends.is_none()
                });
                let allocation = ledger.allocate(&limit, node, wanted, 3, at(ms), 0);
                if let Allocation::Tokens(tokens, _) = allocation {
                    held.insert(node, (ms, tokens));
                }
            }
            spent.sort_unstable();
            for from in 0..spent.len() {
                let mut sum = 0;
                for (at, tokens) in &spent[from..] {
                    sum += tokens;
                    let took = at - spent[from].0;
                    proptest::prop_assert!(sum <= burst + rate * took / 1000 + 1);
                }
            }
        }
    }
}
