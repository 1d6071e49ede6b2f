//! Makes further connections of a client wait while the node cannot keep up with its requests.
//!
//! An SDK opens a connection whenever all in its pool are busy, and a handshake costs as much as several
//! calls. So an overloaded node would get ever more handshakes, until it answered no call in time.

use std::time::Duration;

use keyward_env::{Env, RealEnv};
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

/// A node has a backlog if tasks have been waiting for its threads for this long without a break.
const BUSY_MAX: Duration = Duration::from_millis(50);
/// The CPU time that the process uses between two of the connections that wait. So their handshakes take
/// a small share of it, however little of a core the node gets.
const WORK_BETWEEN: Duration = Duration::from_millis(10);
/// How often the connection that is next looks whether it may pass.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) struct Backlog {
    idleness: Mutex<Idleness>,
    /// Its only permit is with the connection that is next.
    turn: Semaphore,
    turn_ended: Notify,
}

impl Default for Backlog {
    fn default() -> Self {
        Self { idleness: Mutex::default(), turn: Semaphore::new(1), turn_ended: Notify::new() }
    }
}

/// Goes to the newest connection that waits, because the clients of the oldest have probably given up.
struct Turn<'a>(Option<SemaphorePermit<'a>>, &'a Notify);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        drop(self.0.take());
        self.1.notify_last();
    }
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// When a thread of the runtime was last seen without work.
#[derive(Default)]
struct Idleness {
    /// How often the threads had gone to sleep or woken up by then.
    changes: u64,
    seen: Duration,
}

impl Backlog {
    /// Completes at once unless the node has a backlog.
    pub(crate) async fn pass(&self) {
        if !self.exists() {
            return;
        }
        let _turn = loop {
            match self.turn.try_acquire() {
                Ok(permit) => break Turn(Some(permit), &self.turn_ended),
                Err(_) => self.turn_ended.notified().await,
            }
        };
        let end = cpu_time() + WORK_BETWEEN;
        while self.exists() && cpu_time() < end {
            RealEnv.sleep(POLL_INTERVAL).await;
        }
    }

    fn exists(&self) -> bool {
        let runtime = tokio::runtime::Handle::current().metrics();
        let counts = (0..runtime.num_workers()).map(|at| runtime.worker_park_unpark_count(at));
        // The count of a sleeping thread is odd.
        let (changes, is_idle) = counts
            .fold((0, false), |(sum, is_idle), count| (sum + count, is_idle || count % 2 == 1));
        let (now, mut idleness) = (RealEnv.boot_now(), self.idleness.lock());
        if is_idle || changes != idleness.changes {
            *idleness = Idleness { changes, seen: now };
        }
        now.saturating_sub(idleness.seen) > BUSY_MAX
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Keeps the only thread of the runtime from sleeping.
    fn work_for(duration: Duration) {
        let end = RealEnv.boot_now() + duration;
        while RealEnv.boot_now() < end {}
    }

    #[tokio::test]
    async fn a_connection_waits_only_while_the_threads_have_no_break() {
        let backlog = Backlog::default();
        RealEnv.sleep(2 * BUSY_MAX).await;
        assert!(backlog.pass().now_or_never().is_some());
        work_for(2 * BUSY_MAX);
        assert!(backlog.pass().now_or_never().is_none());
        RealEnv.sleep(2 * BUSY_MAX).await;
        assert!(backlog.pass().now_or_never().is_some());
    }

    #[tokio::test]
    async fn all_connections_get_their_turn_in_a_backlog_that_never_ends_and_the_newest_first() {
        let backlog = Backlog::default();
        RealEnv.spawn(async {
            loop {
                tokio::task::yield_now().await;
            }
        });
        while !backlog.exists() {
            tokio::task::yield_now().await;
        }
        let (began, order) = (cpu_time(), Mutex::new(Vec::new()));
        let pass = |number| backlog.pass().map(move |()| number).map(|it| order.lock().push(it));
        futures_util::future::join_all((0..5).map(pass)).await;
        assert!(backlog.exists() && cpu_time() - began >= 5 * WORK_BETWEEN);
        assert_eq!(*order.lock(), [0, 4, 3, 2, 1]);
    }
}
