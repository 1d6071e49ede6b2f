//! A small stock of RSA keys, because generating one can take longer than a call may.
//!
//! The keys are only in memory. Taking one moves it out of the stock, so none is used twice.

use std::sync::Arc;
use std::time::Duration;

use keyward_env::Env;
use keyward_model::{AccountId, KmsError};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::backlog::{Backlog, WorkKind};
use super::queues::Pool;

/// The keys that are kept of a size that no call has needed yet.
const KEYS_AT_FIRST: usize = 2;
/// The number of keys kept in stock of a size that calls have needed.
const KEYS_IN_USE: usize = 8;
/// Keys are generated on idle processors. Each time that a call has waited for one of these times,
/// one more thread works at the normal priority.
const HURRY_AFTER: [Duration; 2] = [Duration::from_millis(500), Duration::from_millis(1500)];
/// Like `HURRY_AFTER`, for a refill that no call waits for, so that the stock also fills on a host
/// that is never idle.
const REFILL_HURRY_AFTER: Duration = Duration::from_secs(10);

const WORK: WorkKind = ("Generate", "RSA");

/// The priority of a thread that generates a key.
#[derive(Clone, Copy)]
enum Priority {
    Idle,
    Normal,
}

struct Shelf<T> {
    keys: Vec<T>,
    /// How many keys the stock should have.
    wanted: usize,
    is_refilling: bool,
    /// The threads at work, for each [`Priority`].
    threads: [usize; 2],
}

/// The stock of one size of keys.
pub(super) struct Stock<T> {
    generate: Box<dyn Fn() -> T + Send + Sync>,
    shelf: Mutex<Shelf<T>>,
    added: Notify,
    /// Lets one call at a time wait for the next key. The other calls queue, and accounts take
    /// turns.
    queue: Pool,
    backlog: Backlog,
}

impl<T: Send + 'static> Stock<T> {
    /// Creates an empty stock.
    pub(super) fn new(generate: impl Fn() -> T + Send + Sync + 'static) -> Arc<Self> {
        let shelf =
            Shelf { keys: Vec::new(), wanted: KEYS_AT_FIRST, is_refilling: false, threads: [0; 2] };
        Arc::new(Self {
            generate: Box::new(generate),
            shelf: Mutex::new(shelf),
            added: Notify::new(),
            queue: Pool::new(1, 1),
            backlog: Backlog::new(HURRY_AFTER.len()),
        })
    }

    /// Like [`Self::take`], for at most the time that is `left`. Fails at once if the calls before this one
    /// should take longer than that.
    pub(super) async fn take_within(
        self: &Arc<Self>,
        env: &impl Env,
        payer: AccountId,
        left: Duration,
    ) -> Result<Option<T>, KmsError> {
        let is_empty = self.shelf.lock().keys.is_empty();
        // No key is wasted on a call that has ended, so the estimate needs no margin, and no clock for its patience.
        let _admitted = is_empty
            .then(|| self.backlog.admit(payer, WORK, left * 2, Duration::default))
            .transpose()?;
        Ok(env.timeout(left, self.take(env, payer)).await)
    }

    /// Takes a key, and waits if there is none. If the caller gives up, the work for it goes on, so
    /// a retry makes progress.
    async fn take(self: &Arc<Self>, env: &impl Env, payer: AccountId) -> T {
        let began = env.boot_now();
        let _turn = self.queue.enter(payer).await;
        loop {
            let added = self.added.notified();
            let key = {
                let mut shelf = self.shelf.lock();
                shelf.wanted = KEYS_IN_USE;
                shelf.keys.pop()
            };
            self.refill(env);
            if let Some(key) = key {
                return key;
            }
            let waited = env.boot_now().saturating_sub(began);
            let threads = HURRY_AFTER.iter().filter(|after| waited >= **after).count();
            self.work(env, Priority::Normal, threads);
            match HURRY_AFTER.get(threads) {
                Some(next) => drop(env.timeout(*next - waited, added).await),
                None => added.await,
            }
        }
    }

    /// Fills the stock in the background.
    pub(super) fn refill(self: &Arc<Self>, env: &impl Env) {
        if std::mem::replace(&mut self.shelf.lock().is_refilling, true) {
            return;
        }
        let (this, own_env) = (Arc::clone(self), env.clone());
        env.spawn(async move {
            loop {
                let added = this.added.notified();
                if !this.continues_refill() {
                    return;
                }
                this.work(&own_env, Priority::Idle, 1);
                if own_env.timeout(REFILL_HURRY_AFTER, added).await.is_none() {
                    this.work(&own_env, Priority::Normal, 1);
                }
            }
        });
    }

    fn continues_refill(&self) -> bool {
        let mut shelf = self.shelf.lock();
        shelf.is_refilling = shelf.keys.len() < shelf.wanted;
        shelf.is_refilling
    }

    /// Starts threads until that many of this priority are at work. Each adds one key.
    fn work(self: &Arc<Self>, env: &impl Env, priority: Priority, threads: usize) {
        let missing = {
            let working = &mut self.shelf.lock().threads[priority as usize];
            let missing = threads.saturating_sub(*working);
            *working += missing;
            missing
        };
        for _ in 0..missing {
            let (this, own_env) = (Arc::clone(self), env.clone());
            env.spawn(async move {
                let stock = Arc::clone(&this);
                let generate = move || (stock.generate)();
                // A thread of the lowest priority must never hold the lock.
                let key = match priority {
                    Priority::Idle => own_env.when_idle(generate).await,
                    Priority::Normal => {
                        let began = own_env.boot_now();
                        let key = own_env.blocking(generate).await;
                        this.backlog.measure(WORK, own_env.boot_now().saturating_sub(began));
                        key
                    }
                };
                let mut shelf = this.shelf.lock();
                shelf.keys.push(key);
                shelf.threads[priority as usize] -= 1;
                drop(shelf);
                this.added.notify_waiters();
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt;
    use keyward_env::{Entropy, RealEnv};

    use super::*;

    /// A host whose processors are never idle.
    #[derive(Clone, Debug)]
    struct BusyHost;

    impl Env for BusyHost {
        fn spawn<F>(&self, future: F)
        where
            F: Future<Output = ()> + Send + 'static,
        {
            RealEnv.spawn(future);
        }

        fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
            RealEnv.sleep(duration)
        }

        fn timeout<F>(
            &self,
            duration: Duration,
            future: F,
        ) -> impl Future<Output = Option<F::Output>> + Send
        where
            F: Future + Send,
            F::Output: Send,
        {
            RealEnv.timeout(duration, future)
        }

        fn boot_now(&self) -> Duration {
            RealEnv.boot_now()
        }

        fn wall_now_ms(&self) -> i64 {
            RealEnv.wall_now_ms()
        }

        fn entropy(&self) -> Arc<dyn Entropy> {
            RealEnv.entropy()
        }

        fn blocking<T, F>(&self, work: F) -> impl Future<Output = T> + Send
        where
            T: Send + 'static,
            F: FnOnce() -> T + Send + 'static,
        {
            RealEnv.blocking(work)
        }

        fn when_idle<T, F>(&self, _: F) -> impl Future<Output = T> + Send
        where
            T: Send + 'static,
            F: FnOnce() -> T + Send + 'static,
        {
            std::future::pending()
        }
    }

    /// Returns a stock whose keys are the numbers from 0 on.
    fn numbers() -> Arc<Stock<usize>> {
        let next = AtomicUsize::new(0);
        Stock::new(move || next.fetch_add(1, Ordering::Relaxed))
    }

    fn account() -> AccountId {
        "111122223333".parse().unwrap()
    }

    /// Waits for the end of the refill, and returns the number of keys.
    async fn refilled(stock: &Stock<usize>) -> usize {
        while stock.shelf.lock().is_refilling {
            RealEnv.sleep(Duration::from_millis(1)).await;
        }
        stock.shelf.lock().keys.len()
    }

    #[tokio::test]
    async fn a_filled_stock_serves_a_busy_host_at_once() {
        let stock = numbers();
        stock.refill(&RealEnv);
        assert!(refilled(&stock).await >= KEYS_AT_FIRST);
        for _ in 0..KEYS_AT_FIRST {
            assert!(stock.take(&BusyHost, account()).now_or_never().is_some());
        }
    }

    #[tokio::test]
    async fn calls_that_would_wait_beyond_their_deadlines_are_throttled_at_once() {
        let stock = numbers();
        stock.backlog.measure(WORK, Duration::from_secs(2));
        let call = |_| Box::pin(stock.take_within(&BusyHost, account(), Duration::from_secs(10)));
        let mut calls: Vec<_> = (0..30).map(call).collect();
        let errors = calls.iter_mut().filter_map(|call| Some(call.now_or_never()?.err()?.code));
        assert_eq!(Vec::from_iter(errors), [keyward_model::ErrorCode::ThrottlingException; 21]);
    }

    #[tokio::test]
    async fn a_stock_in_use_grows_and_stays_small() {
        let stock = numbers();
        stock.take(&RealEnv, account()).await;
        let most = KEYS_IN_USE + HURRY_AFTER.len();
        assert!((KEYS_IN_USE..=most).contains(&refilled(&stock).await));
    }

    #[tokio::test]
    async fn on_a_busy_host_every_call_gets_a_key_of_its_own() {
        let stock = numbers();
        let calls = (0..100).map(|_| stock.take(&BusyHost, account()));
        let keys: BTreeSet<_> = futures_util::future::join_all(calls).await.into_iter().collect();
        assert_eq!(keys.len(), 100);
    }
}
