//! The environment of a node: clocks, entropy, the async runtime, spawning tasks and blocking work.
//! A node is generic over [`Env`]. Production uses [`RealEnv`]. The simulator has its own
//! environment, in which a seed decides everything.
//!
//! **Invariant:** only this crate reads a clock, uses the operating system's randomness or spawns
//! tasks. `clippy.toml` enforces it. This crate knows nothing about keys.

mod log_limit;
pub mod machine;
pub mod sabotage;

use std::fmt::Debug;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use thread_priority::{
    NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy,
    set_thread_priority_and_policy, thread_native_id,
};

pub use log_limit::LogLimit;

/// A future behind a pointer.
///
/// The body of an `async fn` is compiled in every crate that awaits it, with everything that it
/// awaits in turn. So the large entry points of a crate return this type, and are not generic.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Like [`BoxFuture`], for a future that stays on its thread, such as a command or a start.
pub type LocalBoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// A source of random bytes that are good enough for key material.
pub trait Entropy: Send + Sync + 'static {
    /// Fills `bytes`. If the operating system provides no randomness, the process aborts, since
    /// continuing would be unsafe.
    fn fill(&self, bytes: &mut [u8]);
}

/// The resources that a process uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessUsage {
    /// User and system time of all its threads since it started.
    pub cpu: Duration,
    /// Resident memory in bytes.
    pub resident_bytes: u64,
}

/// The environment that a node runs in.
pub trait Env: Clone + Debug + Send + Sync + 'static {
    /// Returns the time since boot, including suspended time (`CLOCK_BOOTTIME`). Lease deadlines
    /// are points on this clock. Its rate may be slightly wrong, but it never jumps.
    fn boot_now(&self) -> Duration;

    /// Returns the wall clock, in milliseconds since the Unix epoch. It may jump, so nothing that
    /// protects a key relies on it alone.
    fn wall_now_ms(&self) -> i64;

    /// Returns the resources that this process has used. Returns zeros in the simulator, where
    /// several nodes share a process.
    fn usage(&self) -> ProcessUsage {
        ProcessUsage::default()
    }

    /// Returns the source of randomness.
    fn entropy(&self) -> Arc<dyn Entropy>;

    /// Runs work that may block (disk, HSM) outside the async threads.
    fn blocking<T, F>(&self, work: F) -> impl Future<Output = T> + Send
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static;

    /// Runs a long computation on a processor that has nothing else to do. On a busy machine, it may
    /// not finish for minutes.
    fn when_idle<T, F>(&self, work: F) -> impl Future<Output = T> + Send
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        self.blocking(work)
    }

    /// Starts a task that nobody waits for.
    fn spawn<F>(&self, future: F)
    where
        F: Future<Output = ()> + Send + 'static;

    /// Sleeps on the runtime's own clock.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send;

    /// Waits for `future`, at most for `duration`. Returns `None` after a timeout.
    fn timeout<F>(
        &self,
        duration: Duration,
        future: F,
    ) -> impl Future<Output = Option<F::Output>> + Send
    where
        F: Future + Send,
        F::Output: Send;
}

/// Randomness from the operating system, through `ring`.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsEntropy;

impl Entropy for OsEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        use ring::rand::SecureRandom;
        #[expect(clippy::disallowed_methods, reason = "only `Env` may use this")]
        let random = ring::rand::SystemRandom::new();
        if random.fill(bytes).is_err() {
            // Without randomness, all further keys would be predictable.
            std::process::abort();
        }
    }
}

/// Keeps core dumps, and debuggers of the same user, from this process's memory for good. Each binary calls
/// it first.
///
/// # Errors
/// The system rejects a call. The process must not continue then.
pub fn forbid_dumps() -> std::io::Result<()> {
    use rustix::process::{DumpableBehavior, Resource, Rlimit, set_dumpable_behavior, setrlimit};
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })
        .and_then(|()| set_dumpable_behavior(DumpableBehavior::NotDumpable))
        .map_err(|error| std::io::Error::other(format!("cannot disable core dumps: {error}")))
}

/// What [`RealEnv::wall_now_ms`] adds to the real time.
static SKEW_MS: AtomicI64 = AtomicI64::new(0);

/// Sets this process's wall clock wrong by `milliseconds`, to rehearse a wrong clock.
pub fn skew_wall_clock(milliseconds: i64) {
    SKEW_MS.store(milliseconds, Ordering::Relaxed);
}

/// The environment in production: tokio, the operating system's clocks and randomness.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealEnv;

impl Env for RealEnv {
    fn spawn<F>(&self, future: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        drop(self.start(future));
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        #[expect(clippy::disallowed_methods, reason = "only `Env` may use this")]
        tokio::time::sleep(duration)
    }

    async fn timeout<F>(&self, duration: Duration, future: F) -> Option<F::Output>
    where
        F: Future + Send,
        F::Output: Send,
    {
        #[expect(clippy::disallowed_methods, reason = "only `Env` may use this")]
        let limited = tokio::time::timeout(duration, future);
        limited.await.ok()
    }

    fn boot_now(&self) -> Duration {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        Duration::new(now.tv_sec.unsigned_abs(), u32::try_from(now.tv_nsec).unwrap_or(0))
    }

    fn wall_now_ms(&self) -> i64 {
        // The C library reads the clock, so tools that shift a process's clock work.
        #[expect(clippy::disallowed_methods, reason = "only `Env` may use this")]
        let now = std::time::SystemTime::now();
        let real = match now.duration_since(std::time::UNIX_EPOCH) {
            Ok(since) => i64::try_from(since.as_millis()).unwrap_or(i64::MAX),
            Err(before) => i64::try_from(before.duration().as_millis()).map_or(i64::MIN, |ms| -ms),
        };
        real.saturating_add(SKEW_MS.load(Ordering::Relaxed))
    }

    fn usage(&self) -> ProcessUsage {
        let cpu = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
        // The second number in this file is the number of pages in memory (proc_pid_statm(5)). The
        // file is not on a disk, so reading it does not block.
        let statm = std::fs::read_to_string("/proc/self/statm").ok();
        let resident_pages = statm.and_then(|text| text.split(' ').nth(1)?.parse::<u64>().ok());
        ProcessUsage {
            cpu: Duration::new(cpu.tv_sec.unsigned_abs(), u32::try_from(cpu.tv_nsec).unwrap_or(0)),
            resident_bytes: resident_pages.unwrap_or(0) * rustix::param::page_size() as u64,
        }
    }

    fn entropy(&self) -> Arc<dyn Entropy> {
        Arc::new(OsEntropy)
    }

    fn blocking<T, F>(&self, work: F) -> impl Future<Output = T> + Send
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        #[expect(clippy::disallowed_methods, reason = "only `Env` may use this")]
        let task = tokio::task::spawn_blocking(work);
        async move {
            match task.await {
                Ok(value) => value,
                // The runtime is shutting down, and this task with it.
                Err(error) if error.is_cancelled() => std::future::pending().await,
                // A panic in blocking work is a bug. It continues in the caller instead of
                // disappearing.
                Err(error) => std::panic::resume_unwind(error.into_panic()),
            }
        }
    }

    fn when_idle<T, F>(&self, work: F) -> impl Future<Output = T> + Send
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        // A thread cannot raise its priority again, so the work gets a thread of its own.
        let (done, result) = tokio::sync::oneshot::channel();
        #[expect(clippy::disallowed_methods, reason = "only `Env` may use this")]
        std::thread::spawn(move || {
            // If this fails, the work runs at the normal priority.
            let idle = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Idle);
            let _ = set_thread_priority_and_policy(thread_native_id(), ThreadPriority::Min, idle);
            let _ = done.send(work());
        });
        async move { result.await.expect("the work has panicked") }
    }
}

/// A task whose result can be awaited.
pub type Task<T> = tokio::task::JoinHandle<T>;

impl RealEnv {
    /// Starts a task. It goes on if the handle is dropped.
    pub fn start<F>(&self, future: F) -> Task<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send,
    {
        #[expect(clippy::disallowed_methods, reason = "only `Env` may use this")]
        tokio::spawn(future)
    }

    /// Blocks this thread. For waits of less than a millisecond, the resolution of the runtime's
    /// timers.
    pub fn block_for(&self, duration: Duration) {
        #[expect(clippy::disallowed_methods, reason = "only `Env` may use this")]
        std::thread::sleep(duration);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_idle_work_has_the_scheduling_policy_sched_idle() {
        // The policy is field 41, and the name in parentheses is field 2 (proc_pid_stat(5)).
        let is_idle = || {
            let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
            stat.rsplit_once(") ").unwrap().1.split(' ').nth(41 - 3) == Some("5")
        };
        assert!(RealEnv.when_idle(is_idle).await);
        assert!(!is_idle());
    }

    #[test]
    fn clocks_move_and_entropy_differs() {
        let env = RealEnv;
        let (boot, wall) = (env.boot_now(), env.wall_now_ms());
        assert!(env.boot_now() >= boot);
        assert!(wall > 1_700_000_000_000);
        let (mut a, mut b) = ([0u8; 32], [0u8; 32]);
        env.entropy().fill(&mut a);
        env.entropy().fill(&mut b);
        assert_ne!(a, b);
    }
}
