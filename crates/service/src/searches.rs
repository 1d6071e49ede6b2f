//! Long searches, of audit trails, usage and policies, take turns.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use keyward_env::Env;
use keyward_model::{AccountId, ErrorCode, KmsError};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::host::Host;

/// The searches of one node.
pub(crate) struct Searches<E: Env> {
    host: Arc<Host<E>>,
    /// Lets one long search run at a time.
    running: Arc<Semaphore>,
    queues: AccountQueues,
}

impl<E: Env> Searches<E> {
    pub(crate) fn new(host: &Arc<Host<E>>) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            running: Arc::new(Semaphore::new(1)),
            queues: AccountQueues::default(),
        })
    }

    /// Runs a long search on a blocking thread, one at a time.
    pub(crate) async fn search<T: Send + 'static>(
        &self,
        deadline: Duration,
        work: impl FnOnce() -> Result<T, KmsError> + Send + 'static,
    ) -> Result<T, KmsError> {
        let permit = self.search_permit(self.host.remaining(deadline)).await?;
        let work = move || {
            let _permit = permit;
            work()
        };
        self.host.env().blocking(work).await
    }

    /// Waits until no other long search runs.
    pub(crate) async fn search_permit(
        &self,
        timeout: Duration,
    ) -> Result<OwnedSemaphorePermit, KmsError> {
        self.wait_in(Arc::clone(&self.running), timeout).await
    }

    async fn wait_in(
        &self,
        queue: Arc<Semaphore>,
        timeout: Duration,
    ) -> Result<OwnedSemaphorePermit, KmsError> {
        let permit = queue.acquire_owned();
        self.host.env().timeout(timeout, permit).await.and_then(Result::ok).ok_or_else(|| {
            KmsError::new(
                ErrorCode::ThrottlingException,
                "this node is busy with other searches: try again later",
            )
        })
    }

    /// Waits until no other search of this account runs or waits.
    pub(crate) async fn turn_of(
        &self,
        account: AccountId,
        deadline: Duration,
    ) -> Result<OwnedSemaphorePermit, KmsError> {
        self.wait_in(self.queues.of(account), self.host.remaining(deadline)).await
    }
}

#[derive(Default)]
struct AccountQueues(Mutex<BTreeMap<AccountId, Weak<Semaphore>>>);

impl AccountQueues {
    /// Returns the queue of an account's searches. Only its first search competes with those of other
    /// accounts and of operators.
    fn of(&self, account: AccountId) -> Arc<Semaphore> {
        let mut queues = self.0.lock();
        queues.retain(|_, queue| queue.strong_count() > 0);
        let queue = queues
            .get(&account)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| Arc::new(Semaphore::new(1)));
        queues.insert(account, Arc::downgrade(&queue));
        queue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_account_has_a_queue_of_its_own() {
        let queues = AccountQueues::default();
        let search = |digit: &str| queues.of(digit.repeat(12).parse().unwrap()).try_acquire_owned();
        let _running = search("1").unwrap();
        assert!(search("1").is_err() && search("2").is_ok());
    }
}
