//! Runs `LeaseCell` under loom, which tries every interleaving of its atomic operations that the
//! memory model allows. This test includes the cell's own source file, with loom's atomics in place
//! of the standard library's.
//!
//! Each test detects errors, as trials have shown:
//!
//! * The first one fails if the end is stored before the epoch rises, or if the fence is raised
//!   after the end.
//! * The second one fails if `wait_until_ns` is stored after `end_ns`, if `end_now()` stores
//!   `end_ns` with `Relaxed`, or if `is_valid` loads it with `Relaxed`. It does not notice a
//!   `Relaxed` store in `set_end`, since loom treats the other accesses as fences.
//! * The third one fails if the epoch rises without a gap.

#![allow(dead_code, reason = "the whole source file of the cell is included")]

#[path = "../src/lease/cell.rs"]
mod cell;

mod atomic {
    pub(crate) use loom::sync::atomic::{AtomicU64, Ordering};
}

use std::time::Duration;

use cell::LeaseCell;
use loom::sync::Arc;
use loom::thread;

const SECOND: Duration = Duration::from_secs(1);

/// Renews a lease as `LeaseManager::accept_grant` and `LeaseManager::renew_self_lease` do: first
/// the fence, then the end.
fn renew(cell: &LeaseCell, fence: u64, until: Duration, now: Duration) {
    cell.raise_fence(fence);
    cell.set_end(until, now);
}

/// Runs `write` on this thread, beside two reading threads. The writer must not run on a spawned
/// thread: loom would then miss some orders of its accesses, since `set_end` both reads and writes.
fn with_readers(cell: &Arc<LeaseCell>, write: impl FnOnce(), reads: fn(&LeaseCell)) {
    let readers: Vec<_> = (0..2)
        .map(|_| {
            let cell = Arc::clone(cell);
            thread::spawn(move || reads(&cell))
        })
        .collect();
    write();
    readers.into_iter().for_each(|reader| reader.join().expect("the task ends"));
}

#[test]
fn call_that_sees_the_new_end_sees_the_new_fence_and_epoch() {
    loom::model(|| {
        let cell = Arc::new(LeaseCell::default());
        renew(&cell, 7, SECOND, Duration::ZERO);
        let reads = |cell: &LeaseCell| {
            if cell.is_valid(3 * SECOND) {
                assert_eq!((cell.fence(), cell.epoch()), (9, 2));
            }
        };
        // The first lease has ended. Another one begins after a gap.
        with_readers(&cell, || renew(&cell, 9, 4 * SECOND, 2 * SECOND), reads);
        assert!(cell.is_valid(3 * SECOND));
    });
}

#[test]
fn call_that_sees_a_lease_ended_early_sees_that_it_should_wait() {
    loom::model(|| {
        let cell = Arc::new(LeaseCell::default());
        renew(&cell, 7, 4 * SECOND, Duration::ZERO);
        // As `LeaseManager::on_elected` and `LeaseManager::begin_transfer` do.
        let write = || {
            cell.set_wait_until(5 * SECOND);
            cell.end_now();
        };
        with_readers(&cell, write, |cell| {
            assert!(cell.is_valid(3 * SECOND) || !cell.wait_left(3 * SECOND).is_zero());
        });
        assert!(!cell.is_valid(3 * SECOND));
    });
}

#[test]
fn renewal_without_a_gap_keeps_the_epoch_for_every_reader() {
    loom::model(|| {
        let cell = Arc::new(LeaseCell::default());
        renew(&cell, 7, 2 * SECOND, Duration::ZERO);
        with_readers(
            &cell,
            || renew(&cell, 8, 4 * SECOND, SECOND),
            |cell| {
                assert!(cell.is_valid(SECOND), "there is no moment without a lease");
                assert_eq!(cell.epoch(), 1);
            },
        );
        assert_eq!(cell.epoch(), 1);
    });
}
