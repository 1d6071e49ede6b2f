//! Runs the lock-free cells with every interleaving of their atomic operations that the memory
//! model allows (loom). The tests include the cells' own files, with loom's atomic types in place
//! of the standard library's.
//!
//! These changes, made by hand, showed that the tests can fail:
//! * a load, a decision and a store in place of the compare-and-swap of `RateCell::take`: the first
//!   three tests fail;
//! * a load and a store in place of the swap of `RateCell::close`: the second and third fail;
//! * a `put_back` that opens a closed cell: the third fails;
//! * a load and a store in `PrepaidTokens::take` or `PrepaidTokens::drain`: the fourth fails.

#![allow(dead_code, reason = "the cells' files are included as a whole")]

#[path = "../src/rate/cell.rs"]
mod cell;
#[path = "../src/prepaid/cell.rs"]
mod prepaid;

mod atomic {
    pub(crate) use loom::sync::atomic::{AtomicU64, Ordering};
}

mod rate {
    pub(crate) use keyward_quota::{Share, TakeResult};
}

use std::time::Duration;

use cell::RateCell;
use loom::sync::Arc;
use loom::thread;
use prepaid::PrepaidTokens;
use rate::{Share, TakeResult};

const NOW: Duration = Duration::from_secs(1000);

fn cell(tokens: u64) -> Arc<RateCell> {
    Arc::new(RateCell::new(Share { rate: 100, burst: 100 }, tokens * 1000, NOW))
}

#[test]
fn exactly_the_available_tokens_are_taken() {
    loom::model(|| {
        let cell = cell(2);
        let takers: Vec<_> = (0..2)
            .map(|_| {
                let cell = Arc::clone(&cell);
                thread::spawn(move || u64::from(cell.take(1, NOW) == TakeResult::Granted))
            })
            .collect();
        let own = u64::from(cell.take(1, NOW) == TakeResult::Granted);
        let taken = own + takers.into_iter().map(|taker| taker.join().unwrap()).sum::<u64>();
        assert_eq!(taken, 2);
        assert_eq!(cell.milli_tokens(NOW), 0);
    });
}

#[test]
fn taken_and_remaining_tokens_add_up_at_the_close() {
    loom::model(|| {
        let cell = cell(3);
        let taker = {
            let cell = Arc::clone(&cell);
            thread::spawn(move || {
                (0..2).filter(|_| cell.take(1, NOW) == TakeResult::Granted).count() as u64
            })
        };
        let left = cell.close(NOW);
        let taken = taker.join().unwrap();
        assert_eq!(left + taken * 1000, 3000);
        assert_eq!(cell.take(1, NOW), TakeResult::Closed);
    });
}

#[test]
fn a_returned_token_is_available_or_counted_as_taken_by_the_close() {
    loom::model(|| {
        let cell = cell(1);
        let throttled_elsewhere = {
            let cell = Arc::clone(&cell);
            thread::spawn(move || {
                let taken = cell.take(1, NOW) == TakeResult::Granted;
                if taken {
                    cell.put_back(1);
                }
                taken
            })
        };
        let left = cell.close(NOW);
        let taken = throttled_elsewhere.join().unwrap();
        assert!(left == 1000 || (taken && left == 0), "{left} left, taken: {taken}");
        assert_eq!(cell.take(1, NOW), TakeResult::Closed, "a closed cell stays closed");
        assert_eq!(cell.milli_tokens(NOW), 0);
    });
}

#[test]
fn prepaid_tokens_are_spent_at_most_once() {
    loom::model(|| {
        let prepaid = Arc::new(PrepaidTokens::default());
        prepaid.fill(2, NOW + Duration::from_secs(1));
        let takers: Vec<_> = [true, false]
            .map(|puts_back| {
                let prepaid = Arc::clone(&prepaid);
                thread::spawn(move || {
                    let taken = prepaid.take(1, NOW);
                    if taken && puts_back {
                        prepaid.put_back(1);
                    }
                    u64::from(taken && !puts_back)
                })
            })
            .into();
        let drained = prepaid.drain(NOW);
        let taken: u64 = takers.into_iter().map(|taker| taker.join().unwrap()).sum();
        let left = prepaid.tokens(NOW);
        // Tokens that are put back after the drain have no expiry any more: they are lost, but
        // never there twice.
        assert!((1..=2).contains(&(drained + taken + left)), "{drained} + {taken} + {left}");
    });
}

#[test]
fn refilled_tokens_replace_expired_ones() {
    loom::model(|| {
        let prepaid = Arc::new(PrepaidTokens::default());
        let (first, second) = (NOW + Duration::from_secs(1), NOW + Duration::from_secs(3));
        let between = NOW + Duration::from_secs(2);
        prepaid.fill(2, first);
        let taker = {
            let prepaid = Arc::clone(&prepaid);
            // The old tokens have expired: only new ones can be taken.
            thread::spawn(move || u64::from(prepaid.take(1, between)))
        };
        prepaid.fill(1, second);
        let taken = taker.join().unwrap();
        assert_eq!(taken + prepaid.tokens(between), 1);
    });
}
