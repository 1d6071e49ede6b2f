//! The calls that this node has recorded, and not yet added to the totals of usage. The heads of its
//! audit chain tell the Region about them, so that reports can say what a crash has lost.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use keyward_model::Timestamp;
use parking_lot::Mutex;

#[derive(Default)]
pub(crate) struct Unreported {
    /// The wall-clock time of the oldest call in the counters. Zero if there is none.
    counted: AtomicI64,
    /// The same for the calls that are being sent.
    sending: Mutex<Option<Timestamp>>,
    /// Whether the Region has yet to learn what the node's previous run has lost.
    pub(crate) is_starting: AtomicBool,
}

fn time(ms: i64) -> Option<Timestamp> {
    (ms != 0).then_some(Timestamp(ms))
}

impl Unreported {
    /// Notes a call that is in the counters now. Only the first one of a minute writes.
    pub(crate) fn count(&self, now: impl FnOnce() -> Timestamp) {
        if self.counted.load(Ordering::Relaxed) == 0 {
            self.counted.store(now().0, Ordering::Relaxed);
        }
    }

    /// Call this before the counters are emptied.
    pub(crate) fn begin_sending(&self) {
        let mut sending = self.sending.lock();
        *sending = sending.or(time(self.counted.swap(0, Ordering::Relaxed)));
    }

    pub(crate) fn end_sending(&self) {
        *self.sending.lock() = None;
    }

    /// Returns the time of the oldest call that the totals lack.
    pub(crate) fn since(&self) -> Option<Timestamp> {
        let sending = self.sending.lock();
        sending.or(time(self.counted.load(Ordering::Relaxed)))
    }
}
