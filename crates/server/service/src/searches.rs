//! Long searches, of audit trails, usage and policies, take turns. Each account runs one at a time.
//! Operators have a thread of their own.

use std::sync::Arc;
use std::time::Duration;

use keyward_model::{AccountId, ErrorCode, KmsError};
use keyward_raft::NodeEnv;

use crate::access::authorize::Requester;
use crate::compute::queues::{Pool, Turn};
use crate::host::Host;

/// For whom a search runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Searcher {
    Operator,
    Account(AccountId),
}

impl Searcher {
    pub(crate) fn of(requester: &Requester<'_>) -> Self {
        match requester.identity.is_operator() {
            true => Self::Operator,
            false => Self::Account(requester.payer()),
        }
    }
}

/// The searches of one node.
pub(crate) struct Searches<E: NodeEnv> {
    host: Arc<Host<E>>,
    of_operators: Pool<Searcher>,
    of_accounts: Pool<Searcher>,
}

impl<E: NodeEnv> Searches<E> {
    pub(crate) fn new(host: &Arc<Host<E>>) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            of_operators: Pool::new(1, 1),
            of_accounts: Pool::one_at_a_time(),
        })
    }

    /// Runs a long search on a blocking thread. Nothing else can stop it, so `work` must check the
    /// deadline in each of its loops.
    pub(crate) async fn search<T: Send + 'static>(
        &self,
        searcher: Searcher,
        deadline: Duration,
        work: impl FnOnce() -> Result<T, KmsError> + Send + 'static,
    ) -> Result<T, KmsError> {
        let turns = self.thread_for(searcher, deadline).await?;
        let work = move || {
            let _turns = turns;
            work()
        };
        self.host.env().blocking(work).await
    }

    /// Waits for the searcher's turn, and for a thread.
    pub(crate) async fn thread_for(
        &self,
        searcher: Searcher,
        deadline: Duration,
    ) -> Result<[Turn; 2], KmsError> {
        let pool =
            if searcher == Searcher::Operator { &self.of_operators } else { &self.of_accounts };
        self.wait(pool.enter(searcher), deadline).await
    }

    /// Waits until no other search of an account runs or waits, for work that needs no thread.
    pub(crate) async fn turn_of(
        &self,
        searcher: Searcher,
        deadline: Duration,
    ) -> Result<Turn, KmsError> {
        match searcher {
            Searcher::Operator => Ok(None),
            _ => self.wait(self.of_accounts.accounts.turn_of(searcher), deadline).await,
        }
    }

    async fn wait<T: Send>(
        &self,
        turn: impl Future<Output = T> + Send,
        deadline: Duration,
    ) -> Result<T, KmsError> {
        self.host.env().timeout(self.host.remaining(deadline), turn).await.ok_or_else(|| {
            KmsError::new(
                ErrorCode::ThrottlingException,
                "this node is busy with other searches: try again later",
            )
        })
    }
}

/// Returns the error of a search that has stopped at its deadline.
pub(crate) fn took_too_long() -> KmsError {
    KmsError::new(
        ErrorCode::DependencyTimeoutException,
        "the search took too long: allow more time, or ask for less",
    )
}
