//! Calls that their clients may retry (`docs/decisions/0023-safe-retries.md`).
//!
//! The pipeline runs the approval and the handler of such a call [`within`] its [`Invocation`].
//! [`Host::change`] finds it there. So every handler is safe to retry, and none can forget it.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_model::{KmsError, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{CallAttempt, CallId, Command, Receipt, Reply, SealedToken, State};
use parking_lot::Mutex;

use super::Host;
use crate::digest::sha256;

tokio::task_local! {
    static CURRENT: Arc<Invocation>;
}

/// One attempt of a call that its client may retry.
pub(crate) struct Invocation {
    id: CallId,
    /// The receipt of an earlier attempt.
    pub(crate) receipt: Option<Arc<Receipt>>,
    /// `None` once the handler has proposed the call's change.
    attempt: Mutex<Option<CallAttempt>>,
    is_overtaken: AtomicBool,
}

/// Returns bytes that are the same in all attempts of a call.
fn derive<const N: usize>(id: &CallId, purpose: &str) -> [u8; N] {
    let hash = sha256(&[id, purpose.as_bytes()].concat());
    std::array::from_fn(|index| hash[index])
}

fn current() -> Option<Arc<Invocation>> {
    CURRENT.try_with(Arc::clone).ok()
}

/// Creates the error of an attempt that knows of the change, and cannot return its result.
pub(crate) fn made_earlier(cause: &KmsError) -> KmsError {
    tracing::debug!(%cause, "failed to respond to a retry");
    KmsError::unknown_outcome(
        "an earlier attempt of this call has made the change, and this node cannot confirm that \
         all nodes have it: retry with the same invocation id, or read the result later",
    )
}

impl Invocation {
    /// Looks up what earlier attempts have done.
    pub(crate) fn new(attempt: CallAttempt, state: &State, now: Timestamp) -> Self {
        let id = attempt.id;
        let receipt = state.receipt(&id, now).cloned();
        Self {
            id,
            receipt,
            attempt: Mutex::new(Some(attempt)),
            is_overtaken: AtomicBool::new(false),
        }
    }

    /// Returns whether another attempt has made the change since this one began.
    pub(crate) fn is_overtaken(&self) -> bool {
        self.is_overtaken.load(Ordering::Relaxed)
    }
}

/// Runs the steps of a call as a part of its invocation, if it has one.
pub(crate) fn within<'a, T>(
    invocation: Option<&'a Arc<Invocation>>,
    mut steps: Pin<&'a mut (impl Future<Output = T> + Send)>,
) -> impl Future<Output = T> + Send {
    poll_fn(move |cx| match invocation {
        Some(invocation) => CURRENT.sync_scope(Arc::clone(invocation), || steps.as_mut().poll(cx)),
        None => steps.as_mut().poll(cx),
    })
}

/// Returns the id under which the running call will have a receipt.
pub(crate) fn call_id() -> Option<CallId> {
    current().map(|invocation| invocation.id)
}

/// Returns whether an earlier attempt has made the change of the running call.
pub(crate) fn is_repeated() -> bool {
    current().is_some_and(|invocation| invocation.receipt.is_some())
}

/// Puts the sealed token of a new session into the receipt of the running call.
pub(crate) fn keep_session_token(token: SealedToken) {
    if let Some(invocation) = current()
        && let Some(attempt) = &mut *invocation.attempt.lock()
    {
        attempt.session_token = Some(token);
    }
}

impl<E: NodeEnv> Host<E> {
    /// Proposes one Raft command. Returns once no node can serve a state without the change.
    ///
    /// The first command of an [`Invocation`] that is not preliminary is the call's change. If an
    /// earlier attempt has made it, this returns that attempt's reply, and proposes nothing.
    pub(crate) async fn change(
        &self,
        deadline: Duration,
        command: Command,
    ) -> Result<Reply, KmsError> {
        let pending = current().and_then(|invocation| {
            let attempt = match command.is_preliminary() {
                true => invocation.attempt.lock().clone(),
                false => invocation.attempt.lock().take(),
            };
            Some((attempt?, invocation))
        });
        let Some((attempt, invocation)) = pending else {
            return self.propose(deadline, self.random(), None, command).await;
        };
        if let Some(receipt) = &invocation.receipt {
            return Ok(if command.is_preliminary() { Reply::Done } else { receipt.reply.clone() });
        }
        match self.propose(deadline, self.random(), Some(Box::new(attempt)), command).await? {
            Reply::Overtaken(()) => {
                invocation.is_overtaken.store(true, Ordering::Relaxed);
                Err(KmsError::unknown_outcome("another attempt of this call has made the change"))
            }
            reply => Ok(reply),
        }
    }

    /// Leaves a receipt for a call that needs no command now, but might need one when it is
    /// retried. Returns `reply`, or that of an earlier attempt.
    pub(crate) async fn change_nothing(
        &self,
        deadline: Duration,
        reply: Reply,
    ) -> Result<Reply, KmsError> {
        match call_id() {
            Some(_) => self.change(deadline, Command::ChangeNothing { reply }).await,
            None => Ok(reply),
        }
    }

    /// Waits until no node can serve a state without the change of an earlier attempt. That attempt
    /// may have ended before its fence.
    pub(crate) async fn fence_earlier_attempt(&self, deadline: Duration) -> Result<(), KmsError> {
        if on(Bug::RetryNotFenced) {
            return Ok(());
        }
        let command = Command::ChangeNothing { reply: Reply::Done };
        let fenced = self.propose(deadline, self.random(), None, command).await;
        fenced.map(drop).map_err(|error| made_earlier(&error))
    }

    /// Returns a nonce for a response, which is the same in all attempts of a call.
    pub(crate) fn response_nonce<const N: usize>(&self) -> [u8; N] {
        current().map_or_else(|| self.random(), |invocation| derive(&invocation.id, "nonce"))
    }

    /// Returns random bytes for a public id. They are drawn 16 at a time, since the simulator
    /// treats a draw of 32 bytes as a key.
    pub(crate) fn random<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        bytes.chunks_mut(16).for_each(|half| self.entropy.fill(half));
        bytes
    }
}
