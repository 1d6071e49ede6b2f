//! Makes further connections of a client wait while the node cannot keep up with its requests.
//!
//! An SDK opens a connection whenever all in its pool are busy, and a handshake costs as much as several
//! calls. So an overloaded node would get ever more handshakes, until it answered no call in time.

use std::time::Duration;

use keyward_env::{Env, RealEnv};
use parking_lot::Mutex;

/// A node has a backlog if tasks have been waiting for its threads for this long without a break.
const BUSY_MAX: Duration = Duration::from_millis(50);
/// The pause between two of the connections that wait. The next one also waits for a thread, so a longer
/// backlog lets fewer pass.
const PAUSE: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(crate) struct Backlog {
    idleness: Mutex<Idleness>,
    turn: tokio::sync::Mutex<()>,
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
        if self.exists() {
            let _turn = self.turn.lock().await;
            if self.exists() {
                RealEnv.sleep(PAUSE).await;
            }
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
    async fn all_connections_get_their_turn_in_a_backlog_that_never_ends() {
        let backlog = Backlog::default();
        RealEnv.spawn(async {
            loop {
                tokio::task::yield_now().await;
            }
        });
        while !backlog.exists() {
            tokio::task::yield_now().await;
        }
        let began = RealEnv.boot_now();
        futures_util::future::join_all((0..5).map(|_| backlog.pass())).await;
        assert!(backlog.exists() && RealEnv.boot_now() - began >= 5 * PAUSE);
    }
}
