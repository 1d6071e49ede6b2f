//! A queue for each account, in front of a queue that all accounts share.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::AccountId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The right to work. Work on another thread must keep it, because it continues if its call ends.
pub(crate) type Turn = Option<OwnedSemaphorePermit>;

/// Lets only a few calls of each account go on at a time. So however many calls an account makes,
/// another account waits only for these few.
pub(crate) struct AccountQueues<A = AccountId> {
    turns_of_each: usize,
    queues: Mutex<BTreeMap<A, Arc<Semaphore>>>,
}

impl<A: Ord> AccountQueues<A> {
    pub(crate) fn new(turns_of_each: usize) -> Self {
        Self { turns_of_each, queues: Mutex::default() }
    }

    /// Waits for a turn of the account. A call that ends while it waits leaves the queue.
    pub(crate) async fn turn_of(&self, account: A) -> Turn {
        self.queue_of(account).acquire_owned().await.ok()
    }

    fn queue_of(&self, account: A) -> Arc<Semaphore> {
        let mut queues = self.queues.lock();
        if !queues.contains_key(&account) {
            queues.retain(|_, queue| Arc::strong_count(queue) > 1);
        }
        let new = || Arc::new(Semaphore::new(self.turns_of_each));
        Arc::clone(queues.entry(account).or_insert_with(new))
    }
}

/// Threads that all accounts share.
pub(crate) struct Pool<A = AccountId> {
    pub(crate) accounts: AccountQueues<A>,
    threads: Arc<Semaphore>,
}

impl<A: Ord> Pool<A> {
    pub(crate) fn new(threads: usize, turns_of_each: usize) -> Self {
        let accounts = AccountQueues::new(turns_of_each);
        Self { accounts, threads: Arc::new(Semaphore::new(threads)) }
    }

    /// Creates a pool in which each account has one thread at a time, and never the only one.
    pub(crate) fn one_at_a_time() -> Self {
        Self::new((super::processors() / 2).max(2), 1)
    }

    /// Waits for a turn of the account, and then for a thread.
    pub(crate) async fn enter(&self, account: A) -> [Turn; 2] {
        let turn = self.accounts.turn_of(account).await;
        [turn, Arc::clone(&self.threads).acquire_owned().await.ok()]
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn an_account_with_many_calls_delays_another_by_one_turn() {
        let pool = Pool::new(1, 1);
        let running = pool.enter("greedy").now_or_never().unwrap();
        let mut flood: Vec<_> = (0..10).map(|_| Box::pin(pool.enter("greedy"))).collect();
        let mut other = Box::pin(pool.enter("other"));
        assert!(flood.iter_mut().chain([&mut other]).all(|call| call.now_or_never().is_none()));
        drop(running);
        assert!(flood.iter_mut().all(|call| call.now_or_never().is_none()));
        assert!(other.now_or_never().is_some());
    }

    #[test]
    fn each_account_has_a_queue_of_its_own() {
        let pool = Pool::one_at_a_time();
        let _running = pool.enter("greedy").now_or_never().unwrap();
        assert!(pool.enter("other").now_or_never().is_some());
        assert!(pool.enter("greedy").now_or_never().is_none());
        assert!(pool.enter("third").now_or_never().is_some());
        assert_eq!(pool.accounts.queues.lock().len(), 2, "idle queues are removed");
    }
}
