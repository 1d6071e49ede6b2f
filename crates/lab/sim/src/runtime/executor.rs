//! The executor's loop, and the thread-local through which static functions find their world.

use std::cell::RefCell;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use keyward_env::{Env, RealEnv};

use super::limits::{Limits, StopReason, Stopped};
use super::world::{Next, World};

/// The steps between two checks of resident memory. A check reads a file of the operating system.
const MEMORY_CHECK_STEPS: u64 = 10_000;

thread_local! {
    static CURRENT: RefCell<Option<Arc<World>>> = const { RefCell::new(None) };
}

/// Calls `work` with the world that is installed on this thread.
pub(super) fn with<T>(work: impl FnOnce(&Arc<World>) -> T) -> T {
    match try_with(work) {
        Some(value) => value,
        None => {
            panic!("no simulated world is installed on this thread: call this inside World::run")
        }
    }
}

pub(super) fn try_with<T>(work: impl FnOnce(&Arc<World>) -> T) -> Option<T> {
    // `CURRENT` stays borrowed during `work`. That is safe, since the caller of `World::run` owns
    // the world and drops it outside.
    CURRENT.try_with(|current| current.borrow().as_ref().map(work)).ok().flatten()
}

/// Removes the world from the thread when it is dropped, even during a panic.
struct WorldGuard;

impl WorldGuard {
    fn new(world: &Arc<World>) -> Self {
        CURRENT.with(|current| {
            let before = current.borrow_mut().replace(Arc::clone(world));
            assert!(before.is_none(), "a simulated world is already installed on this thread");
        });
        Self
    }
}

impl Drop for WorldGuard {
    fn drop(&mut self) {
        let _ = CURRENT.try_with(|current| current.borrow_mut().take());
    }
}

#[derive(Default)]
struct MainWaker(AtomicBool);

impl Wake for MainWaker {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl World {
    /// Runs `main` as the harness, together with all tasks that were spawned, until it completes or
    /// the run exceeds a limit. In both cases, calls `shut_down` and drops all remaining tasks.
    pub fn run<F: Future>(
        self: &Arc<Self>,
        limits: Limits,
        main: F,
        shut_down: impl FnOnce(),
    ) -> Result<F::Output, Stopped> {
        let _guard = WorldGuard::new(self);
        let output = self.drive(&limits, main).map_err(|reason| Stopped { reason, at: self.now() });
        shut_down();
        self.drop_everything();
        output
    }

    fn drive<F: Future>(
        self: &Arc<Self>,
        limits: &Limits,
        main: F,
    ) -> Result<F::Output, StopReason> {
        let mut main = pin!(main);
        let flag = Arc::new(MainWaker::default());
        let waker = Waker::from(Arc::clone(&flag));
        flag.0.store(true, Ordering::Relaxed);
        let mut main_polls = 0;
        let mut next_memory_check = MEMORY_CHECK_STEPS;
        loop {
            let mut usage = self.usage();
            usage.steps += main_polls;
            limits.check(&usage)?;
            if usage.steps >= next_memory_check {
                next_memory_check += MEMORY_CHECK_STEPS;
                if RealEnv.usage().resident_bytes > limits.resident_bytes {
                    return Err(StopReason::ResidentMemory(limits.resident_bytes));
                }
            }
            if flag.0.swap(false, Ordering::Relaxed) {
                main_polls += 1;
                if let Poll::Ready(output) = main.as_mut().poll(&mut Context::from_waker(&waker)) {
                    return Ok(output);
                }
            }
            match self.next() {
                Next::Task(key, mut future, waker) => {
                    let mut context = Context::from_waker(&waker);
                    let polled =
                        catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(&mut context)));
                    match polled {
                        Ok(Poll::Pending) => self.put_back(key, future),
                        Ok(Poll::Ready(())) => {
                            drop(future);
                            self.finish(key);
                        }
                        Err(panic) => {
                            self.note_panic(panic.as_ref());
                            drop(future);
                            self.finish(key);
                        }
                    }
                }
                Next::Skip => {}
                Next::Idle => {
                    if !self.advance() && !flag.0.load(Ordering::Relaxed) {
                        return Err(StopReason::Deadlock);
                    }
                }
            }
        }
    }
}
