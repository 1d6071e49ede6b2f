//! The environment of a simulated node: its clocks, disk latency and entropy.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Entropy, Env};
use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;

use crate::rng::{RngStream, SimRng};
use crate::runtime::{ClockId, SimRuntime, World};
use crate::wall_clocks::WallClocks;

/// Entropy that depends on the seed alone.
pub struct SimEntropy {
    rng: Mutex<SimRng>,
    generated_keys: GeneratedKeys,
}

/// All 32-byte values that nodes drew from their entropy. Nodes draw keys in this length.
pub type GeneratedKeys = Arc<Mutex<Vec<[u8; 32]>>>;

impl SimEntropy {
    /// Returns the entropy of one boot of a node.
    #[must_use]
    pub fn new(seed: u64, node: u32, boot: u32, generated_keys: GeneratedKeys) -> Arc<Self> {
        Arc::new(Self {
            rng: Mutex::new(SimRng::new(seed, RngStream::Entropy(node, boot))),
            generated_keys,
        })
    }
}

impl Entropy for SimEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        self.rng.lock().fill(bytes);
        if let Ok(key) = <&[u8; 32]>::try_from(&*bytes) {
            self.generated_keys.lock().push(*key);
        }
    }
}

/// The environment of one boot of a node.
#[derive(Clone)]
pub struct SimEnv(Arc<EnvInner>);

struct EnvInner {
    world: Arc<World>,
    clock: ClockId,
    wall_clocks: Arc<WallClocks>,
    machine: usize,
    entropy: Arc<SimEntropy>,
}

impl fmt::Debug for SimEnv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SimEnv({:?})", self.0.clock)
    }
}

impl SimEnv {
    /// Returns the environment of a process on `machine`, which has this clock.
    #[must_use]
    pub fn new(
        world: Arc<World>,
        clock: ClockId,
        (wall_clocks, machine): (Arc<WallClocks>, usize),
        entropy: Arc<SimEntropy>,
    ) -> Self {
        Self(Arc::new(EnvInner { world, clock, wall_clocks, machine, entropy }))
    }

    /// Draws the latency of one disk operation: the time before it takes effect, and the time
    /// after.
    fn disk_latency(&self) -> (Duration, Duration) {
        self.0.world.with_schedule_rng(|rng| {
            let latency = match rng.below(100) {
                0 => rng.between_ms(15, 25),
                1..=9 => rng.between_ms(2, 3),
                _ => Duration::from_micros(100 + rng.below(900)),
            };
            if rng.permille(500) { (latency, Duration::ZERO) } else { (Duration::ZERO, latency) }
        })
    }
}

impl keyward_raft::NodeEnv for SimEnv {
    type Runtime = SimRuntime;
}

impl Env for SimEnv {
    fn spawn<F>(&self, future: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        drop(SimRuntime::spawn(future));
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        SimRuntime::sleep(duration)
    }

    async fn timeout<F>(&self, duration: Duration, future: F) -> Option<F::Output>
    where
        F: Future + Send,
        F::Output: Send,
    {
        SimRuntime::timeout(duration, future).await.ok()
    }

    fn boot_now(&self) -> Duration {
        self.0.world.boot_now(self.0.clock)
    }

    fn wall_now_ms(&self) -> i64 {
        self.0.wall_clocks.now_ms(self.0.machine)
    }

    fn entropy(&self) -> Arc<dyn Entropy> {
        Arc::clone(&self.0.entropy) as Arc<dyn Entropy>
    }

    /// Runs `work` on this thread, before or after the time that a disk takes. Like work on a real
    /// thread, it completes even if the caller stops waiting, unless the process dies first.
    fn blocking<T, F>(&self, work: F) -> impl Future<Output = T> + Send
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (before, after) = self.disk_latency();
        let before = before + self.0.world.disk_stall_left(self.0.clock);
        let task = SimRuntime::spawn(async move {
            if !before.is_zero() {
                SimRuntime::sleep(before).await;
            }
            let value = work();
            if !after.is_zero() {
                SimRuntime::sleep(after).await;
            }
            value
        });
        async move {
            match task.await {
                Ok(value) => value,
                // The process is being killed, so nothing polls this again.
                Err(_) => std::future::pending().await,
            }
        }
    }
}
