//! The threads that call into the module, and the reconnecting of their sessions.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use futures_channel::oneshot;
use keyward_hsm::{RootClock, RootError, RootId};
use parking_lot::Mutex;

use super::error::{Pkcs11Error, SessionError};
use super::token::{RootSession, TokenConnector};

/// Number of threads. One can work while the other one hangs or reconnects. More are not needed: a
/// node seldom calls its root, apart from a probe every few seconds.
const THREADS: usize = 2;
/// Maximum number of queued calls.
const QUEUE: usize = 16;
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Minimum time between two restarts of a module that custom key stores use too.
const SHARED_RESTART_INTERVAL: Duration = Duration::from_secs(60);

/// Work in a session. It may run twice: once more after a session broke.
pub(super) type SessionWork<T> = Box<dyn FnMut(&RootSession) -> Result<T, SessionError> + Send>;

/// A queued call, without its result type. `is_awaited` returns false once the caller no longer
/// waits.
struct QueuedCall {
    is_awaited: Box<dyn Fn() -> bool + Send>,
    run: Box<dyn FnOnce(&mut SessionWorker) + Send>,
}

/// Starts a thread that waits for a module. Nobody joins it.
pub(crate) fn start_thread(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> Result<(), RootError> {
    let failed = |error| Pkcs11Error::Failed(format!("cannot start a thread for it ({error})"));
    Ok(std::thread::Builder::new().name(name.to_owned()).spawn(work).map(drop).map_err(failed)?)
}

/// Runs `work`, which may hang, in a thread of its own, and stops waiting for it after `limit`.
pub(super) fn run_with_timeout<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RootError> {
    let (sender, receiver) = sync_channel(1);
    start_thread("keyward-pkcs11-load", move || {
        // The caller may have stopped waiting.
        drop(sender.send(work()));
    })?;
    receiver.recv_timeout(limit).map_err(|_| RootError::Timeout { limit })
}

pub(super) struct SessionPool {
    calls: SyncSender<QueuedCall>,
}

struct PoolInner {
    connector: TokenConnector,
    clock: Arc<dyn RootClock>,
    /// Counts broken sessions. Sessions of an earlier generation are not used any more.
    generation: AtomicU64,
    backoff: Mutex<Backoff>,
    /// When this root last restarted the module.
    restarted_at: Mutex<Option<Duration>>,
}

/// When the next attempt to connect may start.
#[derive(Default)]
struct Backoff {
    delay: Duration,
    retry_at: Duration,
    reason: String,
}

impl SessionPool {
    pub(super) fn new(
        connector: TokenConnector,
        clock: Arc<dyn RootClock>,
    ) -> Result<Self, RootError> {
        let inner = Arc::new(PoolInner {
            connector,
            clock,
            generation: AtomicU64::new(0),
            backoff: Mutex::default(),
            restarted_at: Mutex::default(),
        });
        let (calls, queue) = sync_channel::<QueuedCall>(QUEUE);
        let queue = Arc::new(Mutex::new(queue));
        for number in 1..=THREADS {
            let (inner, queue) = (Arc::clone(&inner), Arc::clone(&queue));
            start_thread(&format!("keyward-pkcs11-{number}"), move || {
                SessionWorker { inner, session: None }.run(&queue);
            })?;
        }
        Ok(Self { calls })
    }

    fn enqueue(&self, call: QueuedCall) -> Result<(), RootError> {
        match self.calls.try_send(call) {
            Ok(()) => Ok(()),
            Err(TrySendError::Full(_)) => Err(Pkcs11Error::Busy { queued: QUEUE }.into()),
            Err(TrySendError::Disconnected(_)) => {
                Err(Pkcs11Error::Failed("its threads have ended".to_owned()).into())
            }
        }
    }

    /// Queues work. The returned channel delivers its result.
    pub(super) fn submit<T: Send + 'static>(
        &self,
        mut work: SessionWork<T>,
    ) -> Result<oneshot::Receiver<Result<T, RootError>>, RootError> {
        let (sender, receiver) = oneshot::channel();
        let sender = Arc::new(Mutex::new(Some(sender)));
        let watched = Arc::clone(&sender);
        let run = Box::new(move |worker: &mut SessionWorker| {
            let result = worker.run_with_retry(&mut *work);
            if let Some(sender) = sender.lock().take() {
                // The caller may have stopped waiting. A secret in the result is wiped then.
                let _ = sender.send(result);
            }
        });
        let is_awaited =
            Box::new(move || watched.lock().as_ref().is_some_and(|sender| !sender.is_canceled()));
        self.enqueue(QueuedCall { is_awaited, run })?;
        Ok(receiver)
    }

    /// Finds the root's key, or first creates it if `create` is set, and returns the root's id.
    /// Blocks.
    pub(super) fn identify(&self, create: bool, limit: Duration) -> Result<RootId, RootError> {
        let (sender, receiver) = sync_channel(1);
        let run = Box::new(move |worker: &mut SessionWorker| {
            let created = if create { worker.create_key() } else { Ok(()) };
            let id = created
                .and_then(|()| worker.run_with_retry(&mut |session| Ok(session.key.id.clone())));
            let _ = sender.send(id);
        });
        self.enqueue(QueuedCall { is_awaited: Box::new(|| true), run })?;
        receiver.recv_timeout(limit).map_err(|_| RootError::Timeout { limit })?
    }
}

struct SessionWorker {
    inner: Arc<PoolInner>,
    /// The session and its generation.
    session: Option<(u64, RootSession)>,
}

impl SessionWorker {
    /// Processes queued calls until the root is dropped.
    fn run(mut self, queue: &Mutex<Receiver<QueuedCall>>) {
        loop {
            // A statement of its own, so that the lock is free again while the call runs.
            let call = queue.lock().recv();
            let Ok(call) = call else { break };
            if (call.is_awaited)() {
                (call.run)(&mut self);
            }
        }
        self.end_session();
    }

    fn end_session(&mut self) {
        if let Some((_, session)) = self.session.take() {
            session.end();
        }
    }

    fn create_key(&mut self) -> Result<(), RootError> {
        let inner = Arc::clone(&self.inner);
        let epoch = inner.connector.module.enter();
        let created = inner.connector.create_key();
        drop(epoch);
        Ok(created?)
    }

    /// Runs `work`, and runs it once more in a new session if this one breaks.
    fn run_with_retry<T>(
        &mut self,
        work: &mut dyn FnMut(&RootSession) -> Result<T, SessionError>,
    ) -> Result<T, RootError> {
        match self.attempt(work) {
            Ok(value) => Ok(value),
            Err((SessionError::Broken(_), generation)) if generation.is_some() => {
                self.attempt(work).map_err(|(error, _)| error.into())
            }
            Err((error, _)) => Err(error.into()),
        }
    }

    /// Runs `work` once. An error includes the generation of the session in which it happened, if
    /// there was one.
    fn attempt<T>(
        &mut self,
        work: &mut dyn FnMut(&RootSession) -> Result<T, SessionError>,
    ) -> Result<T, (SessionError, Option<u64>)> {
        let inner = Arc::clone(&self.inner);
        let generation = self.session().map_err(|error| (error, None))?;
        let module = &inner.connector.module;
        let epoch = module.enter();
        let Some((_, session)) = &self.session else {
            return Err((SessionError::broken("the session is closed"), Some(generation)));
        };
        // Another root may have restarted the module since this session was opened.
        if session.epoch != *epoch {
            return Err((SessionError::broken("the module was restarted"), Some(generation)));
        }
        work(session).map_err(|error| {
            if let SessionError::Broken(_) = &error {
                // The first thread that notices the failure ends all sessions of this generation.
                let _ = inner.generation.compare_exchange(
                    generation,
                    generation + 1,
                    Ordering::AcqRel,
                    Ordering::Acquire,
                );
            }
            (error, Some(generation))
        })
    }

    /// Opens a session unless there is one that can still be used. Returns its generation.
    fn session(&mut self) -> Result<u64, SessionError> {
        let inner = Arc::clone(&self.inner);
        {
            let epoch = inner.connector.module.enter();
            let generation = inner.generation.load(Ordering::Acquire);
            match &self.session {
                Some((opened_in, session))
                    if *opened_in == generation && session.epoch == *epoch =>
                {
                    return Ok(generation);
                }
                _ => self.end_session(),
            }
        }
        let mut backoff = inner.backoff.lock();
        let generation = inner.generation.load(Ordering::Acquire);
        let now = inner.clock.boot_now();
        if now < backoff.retry_at {
            let (wait, reason) = (backoff.retry_at - now, backoff.reason.clone());
            return Err(Pkcs11Error::BackingOff { wait, reason }.into());
        }
        match inner.connect() {
            Ok(session) => {
                *backoff = Backoff::default();
                self.session = Some((generation, session));
                Ok(generation)
            }
            Err(error) => {
                if let SessionError::Broken(reason) = &error {
                    backoff.delay = (backoff.delay * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
                    backoff.retry_at = inner.clock.boot_now() + backoff.delay;
                    backoff.reason = reason.to_string();
                }
                Err(error)
            }
        }
    }
}

impl PoolInner {
    /// Opens a session. If that fails, restarts the module and tries once more.
    fn connect(&self) -> Result<RootSession, SessionError> {
        let module = &self.connector.module;
        let try_connect = || {
            let epoch = module.enter();
            (*epoch, self.connector.connect(*epoch))
        };
        match try_connect() {
            (epoch, Err(SessionError::Broken(error))) if self.may_restart(&error) => {
                *self.restarted_at.lock() = Some(self.clock.boot_now());
                match module.restart(epoch) {
                    Ok(()) => try_connect().1,
                    Err(_) => Err(SessionError::Broken(error)),
                }
            }
            (_, outcome) => outcome,
        }
    }

    /// A restart logs all stores out. So with stores in the module it is rare, and a root that is
    /// not open yet never causes one because its key is missing.
    fn may_restart(&self, error: &Pkcs11Error) -> bool {
        let is_due = match *self.restarted_at.lock() {
            Some(at) => self.clock.boot_now() >= at + SHARED_RESTART_INTERVAL,
            None => self.connector.was_open() || !matches!(error, Pkcs11Error::KeyMissing(_)),
        };
        is_due || !self.connector.module.has_stores()
    }
}
