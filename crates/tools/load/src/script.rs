//! Several loads at once, with a fixed time for each call.

use crate::CallFailure;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use crate::{Job, Target, Workload};

/// Several loads at once. Its plan must have no warm-up.
pub struct Script {
    targets: Vec<Arc<Target>>,
    times: Vec<Duration>,
    /// The target of each call.
    order: Vec<usize>,
}

impl Script {
    /// Creates a script. Each call is given as its start time and the index of its target.
    #[must_use]
    pub fn new(targets: Vec<Arc<Target>>, mut calls: Vec<(Duration, usize)>) -> Self {
        calls.sort_by_key(|(at, _)| *at);
        let (times, order) = calls.into_iter().unzip();
        Self { targets, times, order }
    }
}

/// The script numbers the first connections of all targets, then their second ones, and so on.
impl Workload for Script {
    fn connections(&self) -> usize {
        self.targets.iter().map(|target| target.connections()).sum()
    }

    fn start_times(&self) -> Option<&[Duration]> {
        Some(&self.times)
    }

    fn draw(&self, number: u64, rng: &mut ChaCha8Rng) -> Job {
        let target = self.order[number as usize];
        let job = self.targets[target].draw(rng.random(), rng);
        Job { connection: job.connection * self.targets.len() + target, ..job }
    }

    async fn call(&self, job: Job) -> Result<(), CallFailure> {
        let (connection, target) =
            (job.connection / self.targets.len(), job.connection % self.targets.len());
        self.targets[target].call(Job { connection, ..job }).await
    }
}
