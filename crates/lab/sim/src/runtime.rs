//! The runtime of simulated nodes: one thread, virtual time, and a seed that decides the schedule.
//!
//! * The seed draws the next task from those that are ready. When no task is ready, time jumps to
//!   the next event.
//! * Each task belongs to a process ([`ProcessId`]): one boot of a node, or the harness. A task
//!   that it spawns belongs to the same process.
//! * Each process runs on a [`Clock`] with its own rate and offset. `Instant::now`, sleeps and
//!   timeouts of its tasks use that clock.
//! * A frozen process polls no task, while its clock goes on. Killing a process drops its tasks;
//!   after that it cannot spawn any.
//! * Every poll and every event goes into a running hash, which makes two runs comparable.
//! * A run that exceeds its [`Limits`] is stopped.
//!
//! The functions of openraft's `AsyncRuntime` are static. They find the world through a
//! thread-local that [`World::run`] installs.

mod clock;
mod executor;
mod join;
mod limits;
mod state;
mod time;
mod watch;
mod world;

use std::future::Future;
use std::io;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

pub use clock::{Clock, ClockId};
pub use join::{JoinError, JoinHandle};
#[cfg(test)]
pub use limits::StopReason;
pub use limits::{Limits, Stopped};
pub use time::{Elapsed, SimInstant, Sleep, Timeout};
pub use world::{HARNESS, ProcessId, World};

/// openraft's runtime in the simulation.
#[derive(Debug)]
pub struct SimRuntime;

impl AsyncRuntime for SimRuntime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = SimInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = ChaCha8Rng;
    type Mpsc = TokioMpsc;
    type Watch = watch::OrderedWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        executor::with(|world| world.spawn(future))
    }

    fn sleep(duration: Duration) -> Sleep {
        Sleep::after(duration)
    }

    fn sleep_until(deadline: SimInstant) -> Sleep {
        Sleep::until(deadline)
    }

    fn timeout<R, F>(duration: Duration, future: F) -> Timeout<F>
    where
        F: Future<Output = R> + OptionalSend,
    {
        Timeout::new(future, Sleep::after(duration))
    }

    fn timeout_at<R, F>(deadline: SimInstant, future: F) -> Timeout<F>
    where
        F: Future<Output = R> + OptionalSend,
    {
        Timeout::new(future, Sleep::until(deadline))
    }

    fn is_panic(_: &JoinError) -> bool {
        // The world itself reports panics. A task that waits for a panicked one only learns that it
        // was dropped.
        false
    }

    fn thread_rng() -> ChaCha8Rng {
        ChaCha8Rng::seed_from_u64(executor::with(|world| world.draw()))
    }

    fn new(_threads: usize) -> Self {
        Self
    }

    /// Runs `future` in a new world of seed 0. Simulated runs use [`World::run`].
    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        match World::new(0, 0).run(Limits::default(), future, || {}) {
            Ok(output) => output,
            Err(stopped) => panic!("{stopped}"),
        }
    }

    /// Always fails: a node does blocking work through its `Env`.
    fn spawn_blocking<F, T>(_: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        std::future::ready(Err(io::ErrorKind::Unsupported.into()))
    }
}
