//! Load generators for tests: [`Load`] is a closed loop, [`OpenLoopLoad`] an open one.

use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use keyward_client::{CallError, Client};
use keyward_env::{Env, RealEnv};

use super::encrypt;

/// Result of a [`Load`].
#[derive(Debug, Default)]
pub struct LoadResult {
    pub succeeded: u64,
    pub failures: Vec<CallError>,
    /// Longest duration of a successful call.
    pub slowest: Duration,
}

/// A closed loop: each client encrypts again and again, one call at a time, until it is stopped.
pub struct Load {
    stop: Arc<AtomicBool>,
    clients: Vec<keyward_env::Task<LoadResult>>,
}

impl Load {
    /// Each client pauses for `pause` between calls.
    pub fn start(clients: Vec<Arc<Client>>, key: &str, pause: Duration) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let clients = clients
            .into_iter()
            .map(|client| {
                let (stop, key) = (Arc::clone(&stop), key.to_owned());
                RealEnv.start(async move {
                    let mut calls = LoadResult::default();
                    while !stop.load(Ordering::Relaxed) {
                        let began = RealEnv.boot_now();
                        match encrypt(&client, &key).await {
                            Ok(_) => {
                                calls.succeeded += 1;
                                calls.slowest = calls.slowest.max(RealEnv.boot_now() - began);
                            }
                            Err(error) => calls.failures.push(error),
                        }
                        if pause > Duration::ZERO {
                            RealEnv.sleep(pause).await;
                        }
                    }
                    calls
                })
            })
            .collect();
        Self { stop, clients }
    }

    /// Stops all clients, and returns the sum of their results.
    pub async fn stop(self) -> LoadResult {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = LoadResult::default();
        for client in self.clients {
            let calls = client.await.expect("the task completes");
            all.succeeded += calls.succeeded;
            all.failures.extend(calls.failures);
            all.slowest = all.slowest.max(calls.slowest);
        }
        all
    }
}

/// An open loop: starts calls at a fixed rate, whether or not earlier calls have completed. It
/// stops when it is dropped.
pub struct OpenLoopLoad {
    counts: Arc<OpenLoopCounts>,
    stop: Arc<AtomicBool>,
}

#[derive(Default)]
struct OpenLoopCounts {
    /// Start and end of each admitted call.
    admitted: Mutex<Vec<(Duration, Duration)>>,
    throttled: AtomicU64,
    failed: AtomicU64,
}

impl OpenLoopLoad {
    /// Starts `calls_per_second` calls each second, on each of the clients in turn.
    pub fn start<F, Fut>(clients: Vec<Arc<Client>>, calls_per_second: u64, call: F) -> Self
    where
        F: Fn(Arc<Client>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), CallError>> + Send + 'static,
    {
        let load = Self { counts: Arc::default(), stop: Arc::default() };
        let (all, stop) = (Arc::clone(&load.counts), Arc::clone(&load.stop));
        drop(RealEnv.start(async move {
            let began = RealEnv.boot_now();
            let mut sent = 0;
            while !stop.load(Ordering::Relaxed) {
                let due = (RealEnv.boot_now() - began).as_millis() as u64 * calls_per_second / 1000;
                while sent < due {
                    let response = call(Arc::clone(&clients[sent as usize % clients.len()]));
                    let counts = Arc::clone(&all);
                    drop(RealEnv.start(async move {
                        let throttled =
                            |e: &CallError| e.code.as_deref() == Some("ThrottlingException");
                        let began = RealEnv.boot_now();
                        match response.await {
                            Ok(()) => {
                                let span = (began, RealEnv.boot_now());
                                let admitted = counts.admitted.lock();
                                admitted.unwrap_or_else(PoisonError::into_inner).push(span);
                            }
                            Err(error) if throttled(&error) => {
                                counts.throttled.fetch_add(1, Ordering::SeqCst);
                            }
                            Err(_) => {
                                counts.failed.fetch_add(1, Ordering::SeqCst);
                            }
                        }
                    }));
                    sent += 1;
                }
                RealEnv.sleep(Duration::from_millis(2)).await;
            }
        }));
        load
    }

    pub fn admitted(&self) -> u64 {
        self.spans().len() as u64
    }

    /// Returns the number of admitted calls that began at `time` or later.
    pub fn admitted_since(&self, time: Duration) -> usize {
        self.spans().iter().filter(|span| span.0 >= time).count()
    }

    fn spans(&self) -> MutexGuard<'_, Vec<(Duration, Duration)>> {
        self.counts.admitted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn throttled(&self) -> u64 {
        self.counts.throttled.load(Ordering::SeqCst)
    }

    /// Returns the number of calls that failed for another reason than a quota.
    pub fn failed(&self) -> u64 {
        self.counts.failed.load(Ordering::SeqCst)
    }

    /// Returns how many calls a second several loads together are admitted, measured for `seconds`.
    pub async fn admitted_rate(loads: &[&Self], seconds: u64) -> f64 {
        let sum = || loads.iter().map(|load| load.admitted()).sum::<u64>();
        let (began, before) = (RealEnv.boot_now(), sum());
        RealEnv.sleep(Duration::from_secs(seconds)).await;
        (sum() - before) as f64 / (RealEnv.boot_now() - began).as_secs_f64()
    }

    /// Returns the calls a second that were admitted in the worst window of this length. The first
    /// `warm_up` does not count.
    pub fn lowest_rate(&self, window: Duration, warm_up: Duration) -> f64 {
        let now = RealEnv.boot_now();
        let mut ends: Vec<Duration> = self.spans().iter().map(|span| span.1).collect();
        ends.sort_unstable();
        let Some(first) = ends.first().map(|first| *first + warm_up) else { return 0.0 };
        let admitted = |from: Duration| {
            let until = |time: Duration| ends.partition_point(|end| *end < time);
            until(from + window) - until(from)
        };
        // The worst window begins right after a call, or with the measurement.
        let starts = ends.iter().map(|end| *end + Duration::from_nanos(1)).chain([first]);
        let starts = starts.filter(|start| *start >= first && *start + window <= now);
        starts.map(admitted).min().unwrap_or(0) as f64 / window.as_secs_f64()
    }

    /// Returns by how many calls these loads exceeded the rate at most, in the worst of all time
    /// windows. A call counts only if it began and completed within the window. Other calls may
    /// have been admitted before or after the window.
    pub fn worst_burst(loads: &[&Self], calls_per_second: u64) -> f64 {
        let mut spans: Vec<(f64, f64)> = Vec::new();
        for load in loads {
            let seconds =
                |(began, ended): &(Duration, Duration)| (began.as_secs_f64(), ended.as_secs_f64());
            spans.extend(load.spans().iter().map(seconds));
        }
        spans.sort_by(|a, b| a.1.total_cmp(&b.1));
        let mut latest_start_first: Vec<usize> = (0..spans.len()).collect();
        latest_start_first.sort_by(|a, b| spans[*b].0.total_cmp(&spans[*a].0));
        // For each call, in the order of their ends: 1 if the call began after the start of the
        // window.
        let mut within = vec![0.0; spans.len()];
        let mut worst = 0.0_f64;
        for at in latest_start_first {
            within[at] = 1.0;
            let window_start = spans[at].0;
            let mut count = 0.0;
            let first = spans.partition_point(|span| span.1 < window_start);
            for (call, span) in within[first..].iter().zip(&spans[first..]) {
                count += call;
                worst = worst.max(count - calls_per_second as f64 * (span.1 - window_start));
            }
        }
        worst
    }
}

impl Drop for OpenLoopLoad {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}
