//! Makes the calls of a load, in an open loop or in a closed one. In an open loop, calls start as
//! scheduled. In a closed loop, each caller waits for a response before its next call.

use crate::CallFailure;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use keyward_client::Client;
use keyward_env::{Env, RealEnv};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use crate::PlanError;
use crate::arrivals::{Schedule, Spacing};
use crate::stats::{IntervalStats, LatencyHistogram, Shards, StatsByOperation, add, new_histogram};
use crate::target::Job;
use crate::watch::{Observation, watch};

/// The pacer ([`Run::run_schedule`]) sleeps at least this long, and then starts all calls that are
/// due. Shorter sleeps would keep its thread busy with waking up.
const SLEEP_MIN: Duration = Duration::from_micros(100);
const SLEEP_MAX: Duration = Duration::from_millis(10);
/// The most shards of the statistics. With several, tasks rarely wait for each other.
const STATS_SHARDS_MAX: usize = 16;
/// How long a caller in a closed loop waits after a call without a response. This avoids a busy
/// loop.
const NO_RESPONSE_PAUSE: Duration = Duration::from_millis(10);
/// How long a run waits for the last calls after their timeout.
const MARGIN: Duration = Duration::from_secs(1);
/// The most callers in a closed loop, and the most calls in flight in an open one.
pub const IN_FLIGHT_MAX: usize = 200_000;

/// The calls that a run makes.
pub trait Workload: Send + Sync + 'static {
    /// Returns the number of connections.
    fn connections(&self) -> usize;

    /// Returns when each call of an open loop starts, if the workload decides that, and not the plan.
    fn start_times(&self) -> Option<&[Duration]> {
        None
    }

    /// Draws the parameters of the call with that number.
    fn draw(&self, number: u64, rng: &mut ChaCha8Rng) -> Job;

    /// Makes a call.
    fn call(&self, job: Job) -> impl Future<Output = Result<(), CallFailure>> + Send;
}

/// The pace of the calls.
#[derive(Clone, Debug)]
pub enum Pace {
    /// An open loop: calls start as scheduled, however long the others take. Latency counts from
    /// the scheduled start.
    Open {
        /// The rates.
        schedule: Schedule,
        /// The distribution of start times.
        spacing: Spacing,
        /// While this many calls are in flight, further calls are dropped and counted as such.
        in_flight_max: usize,
    },
    /// A closed loop: each caller starts its next call when the last one has ended. A slow Region
    /// therefore gets fewer calls.
    Closed {
        /// The number of callers.
        in_flight: usize,
        /// The duration.
        duration: Duration,
    },
}

/// The plan of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The pace of the calls.
    pub pace: Pace,
    /// The time before calls are counted.
    pub warm_up: Duration,
    /// The seed of the random choices. The same seed gives the same calls at the same times.
    pub seed: u64,
    /// The timeout of a call.
    pub timeout: Duration,
}

impl Plan {
    /// Checks the plan.
    ///
    /// # Errors
    /// Fails if the plan is invalid.
    pub fn check(&self) -> Result<(), PlanError> {
        let in_flight = match &self.pace {
            Pace::Open { in_flight_max, .. } => *in_flight_max,
            Pace::Closed { in_flight, .. } => *in_flight,
        };
        if !(1..=IN_FLIGHT_MAX).contains(&in_flight) {
            return Err(PlanError::new(format!(
                "{in_flight} calls in flight are impossible: use at least 1, at most {IN_FLIGHT_MAX}"
            )));
        }
        if self.duration().is_zero() {
            return Err(PlanError::new(
                "a load with duration 0 measures nothing: increase --duration",
            ));
        }
        Ok(())
    }

    /// Returns the duration without the warm-up.
    #[must_use]
    pub fn duration(&self) -> Duration {
        match &self.pace {
            Pace::Open { schedule, .. } => schedule.duration(),
            Pace::Closed { duration, .. } => *duration,
        }
    }
}

/// Stops a run early. Clones share one signal.
#[derive(Clone, Debug, Default)]
pub struct StopSignal(Arc<AtomicBool>);

impl StopSignal {
    /// Sets the signal.
    pub fn stop(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Returns whether the signal was set.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The results of a run.
pub struct Measurement {
    /// The scheduled start of the first counted call, on the clock that starts at boot.
    pub began: Duration,
    /// The time in which counted calls started.
    pub duration: Duration,
    /// The number of calls whose turn came: `offered` plus `dropped`. Calls that the run did not
    /// reach before it ended are not counted.
    pub scheduled: u64,
    /// The number of calls that started.
    pub offered: u64,
    /// The number of calls that did not start because too many were in flight.
    pub dropped: u64,
    /// The counted calls that succeeded after the end of the run, minus the warm-up calls that
    /// succeeded during the measurement.
    pub backlog: u64,
    /// The calls of each operation.
    pub by_operation: StatsByOperation,
    /// The delays between the scheduled and the actual start of calls.
    pub start_delays: LatencyHistogram,
    /// The calls in each second.
    pub intervals: Vec<IntervalStats>,
    /// The CPU time of this process during the run.
    pub client_cpu: Duration,
    /// The status of the Region during the run.
    pub observations: Vec<Observation>,
    /// Whether the run was stopped early.
    pub stopped_early: bool,
}

/// The state that the tasks of a run share.
struct Run<W> {
    target: Arc<W>,
    shards: Shards,
    /// Calls that start earlier are not counted.
    counts_from: Duration,
    /// When the run ends. A late call may start up to [`SLEEP_MAX`] after this time.
    ends: Duration,
    stop: StopSignal,
    in_flight: AtomicUsize,
    // These three numbers leave out the warm-up.
    scheduled: AtomicU64,
    offered: AtomicU64,
    dropped: AtomicU64,
    /// See [`Measurement::backlog`].
    backlog: AtomicI64,
}

impl<W: Workload> Run<W> {
    fn is_over(&self, now: Duration) -> bool {
        now >= self.ends || self.stop.is_stopped()
    }

    /// Makes one call whose scheduled start is `scheduled`. Returns whether a server responded.
    async fn call(&self, job: Job, scheduled: Duration) -> bool {
        let counts = scheduled >= self.counts_from;
        if counts {
            self.offered.fetch_add(1, Ordering::Relaxed);
        }
        let start_delay = RealEnv.boot_now().saturating_sub(scheduled);
        let result = self.target.call(job).await;
        let ended = RealEnv.boot_now();
        let ends_within = ended >= self.counts_from && !self.is_over(ended);
        if result.is_ok() && counts != ends_within {
            self.backlog.fetch_add(if counts { 1 } else { -1 }, Ordering::Relaxed);
        }
        if counts {
            let latency = ended.saturating_sub(scheduled);
            self.shards.record(job.connection, job.operation, start_delay, latency, &result);
        }
        result.err().is_none_or(|error| error.code.is_some())
    }

    /// Makes the calls of one caller in a closed loop.
    async fn run_caller(self: Arc<Self>, number: u64, callers: u64, seed: u64) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed.wrapping_add(number));
        let mut call = number;
        loop {
            // Count the call before reading the clock: the run ends once its time is over and no
            // call is in flight.
            self.in_flight.fetch_add(1, Ordering::SeqCst);
            let now = RealEnv.boot_now();
            if self.is_over(now) {
                self.in_flight.fetch_sub(1, Ordering::SeqCst);
                break;
            }
            if now >= self.counts_from {
                self.scheduled.fetch_add(1, Ordering::Relaxed);
            }
            let responded = self.call(self.target.draw(call, &mut rng), now).await;
            self.in_flight.fetch_sub(1, Ordering::SeqCst);
            if !responded {
                RealEnv.sleep(NO_RESPONSE_PAUSE).await;
            }
            call += callers;
        }
    }

    /// Starts the calls of an open loop as scheduled. This blocks a thread, because the timers of
    /// the runtime have a resolution of a millisecond only.
    fn run_schedule(
        self: &Arc<Self>,
        began: Duration,
        plan: OpenLoop,
        runtime: &tokio::runtime::Handle,
    ) {
        let _guard = runtime.enter();
        let mut rng = ChaCha8Rng::seed_from_u64(plan.seed ^ 1);
        let times: Box<dyn Iterator<Item = Duration>> = match self.target.start_times() {
            Some(times) => Box::new(times.iter().copied()),
            None => Box::new(plan.schedule.arrivals(plan.spacing, plan.seed)),
        };
        for (number, at) in times.enumerate() {
            let scheduled = began + at;
            loop {
                let now = RealEnv.boot_now();
                // Calls that are still waiting for their turn when the run has ended do not start.
                // Otherwise, they would count as calls of the run although they ran after it.
                if self.stop.is_stopped() || now > self.ends + SLEEP_MAX {
                    return;
                }
                if now >= scheduled {
                    break;
                }
                RealEnv.block_for((scheduled - now).clamp(SLEEP_MIN, SLEEP_MAX));
            }
            let counts = scheduled >= self.counts_from;
            self.scheduled.fetch_add(u64::from(counts), Ordering::Relaxed);
            if self.in_flight.load(Ordering::Relaxed) >= plan.in_flight_max {
                self.dropped.fetch_add(u64::from(counts), Ordering::Relaxed);
                continue;
            }
            let job = self.target.draw(number as u64, &mut rng);
            self.in_flight.fetch_add(1, Ordering::Relaxed);
            let run = Arc::clone(self);
            RealEnv.spawn(async move {
                run.call(job, scheduled).await;
                run.in_flight.fetch_sub(1, Ordering::Relaxed);
            });
        }
    }
}

/// The plan of an open loop.
struct OpenLoop {
    schedule: Schedule,
    spacing: Spacing,
    in_flight_max: usize,
    seed: u64,
}

/// Collects the results of a run, second by second.
struct Collector {
    by_operation: StatsByOperation,
    start_delays: LatencyHistogram,
    intervals: Vec<IntervalStats>,
    /// The number of calls that started before the current interval.
    offered: u64,
    /// The start of the current interval.
    from: Duration,
}

impl Collector {
    /// Ends the current interval and returns it.
    fn end_interval(&mut self, run: &Run<impl Workload>, now: Duration) -> &IntervalStats {
        let (by_operation, start_delays) = run.shards.take();
        add(&mut self.by_operation, &by_operation);
        self.start_delays.add(&start_delays).expect("equal bounds");
        let offered = run.offered.load(Ordering::Relaxed);
        let duration = now.saturating_sub(self.from);
        let at = self.from.saturating_sub(run.counts_from);
        let in_flight = run.in_flight.load(Ordering::Relaxed);
        let interval =
            IntervalStats::new(at, duration, offered - self.offered, in_flight, &by_operation);
        (self.offered, self.from) = (offered, now);
        self.intervals.push(interval);
        self.intervals.last().expect("an interval was just added")
    }

    /// Adds the calls that completed after the end of the run to the last interval.
    fn add_rest(&mut self, run: &Run<impl Workload>) {
        let (by_operation, start_delays) = run.shards.take();
        add(&mut self.by_operation, &by_operation);
        self.start_delays.add(&start_delays).expect("equal bounds");
        if let Some(last) = self.intervals.last_mut() {
            last.add(&by_operation);
            last.offered += run.offered.load(Ordering::Relaxed) - self.offered;
            last.in_flight = run.in_flight.load(Ordering::Relaxed);
        }
    }
}

/// Makes the calls of a plan, and reports each second. With `operator_client`, a client with an
/// operator's certificate, it also observes the Region meanwhile.
///
/// # Errors
/// Fails if the plan is invalid.
pub async fn run(
    target: Arc<impl Workload>,
    plan: &Plan,
    operator_client: Option<Arc<Client>>,
    stop: StopSignal,
    mut report: impl FnMut(&IntervalStats),
) -> Result<Measurement, PlanError> {
    plan.check()?;
    let began = RealEnv.boot_now();
    let counts_from = began + plan.warm_up;
    let ends = counts_from + plan.duration();
    let run = Arc::new(Run {
        shards: Shards::new(target.connections().min(STATS_SHARDS_MAX)),
        target,
        counts_from,
        ends,
        stop: stop.clone(),
        in_flight: AtomicUsize::new(0),
        scheduled: AtomicU64::new(0),
        offered: AtomicU64::new(0),
        dropped: AtomicU64::new(0),
        backlog: AtomicI64::new(0),
    });
    let pacer = match plan.pace.clone() {
        Pace::Open { schedule, spacing, in_flight_max } => {
            let schedule = schedule.with_warm_up(plan.warm_up);
            let open_loop = OpenLoop { schedule, spacing, in_flight_max, seed: plan.seed };
            let (run, runtime) = (Arc::clone(&run), tokio::runtime::Handle::current());
            let running = RealEnv.blocking(move || run.run_schedule(began, open_loop, &runtime));
            Some(RealEnv.start(running))
        }
        Pace::Closed { in_flight, .. } => {
            let callers = in_flight as u64;
            for number in 0..callers {
                RealEnv.spawn(Arc::clone(&run).run_caller(number, callers, plan.seed));
            }
            None
        }
    };
    sleep_until(counts_from, &stop).await;
    let cpu_before = RealEnv.usage().cpu;
    let stop_watching = StopSignal::default();
    let watcher = operator_client.map(|client| RealEnv.start(watch(client, stop_watching.clone())));
    let from = RealEnv.boot_now();
    let mut collector = Collector {
        by_operation: StatsByOperation::new(),
        start_delays: new_histogram(),
        intervals: Vec::new(),
        offered: 0,
        from,
    };
    let (mut tick, mut ended) = (1, from);
    while !run.is_over(ended) {
        sleep_until((counts_from + Duration::from_secs(1) * tick).min(ends), &stop).await;
        ended = RealEnv.boot_now();
        // Adding up the last interval takes time without calls, which must not lower any rate.
        if run.is_over(ended) {
            stop_watching.stop();
        }
        report(collector.end_interval(&run, ended));
        tick += 1;
    }
    stop_watching.stop();
    let client_cpu = RealEnv.usage().cpu.saturating_sub(cpu_before);
    // Once the pacer has ended, `in_flight` counts all calls that are still running.
    if let Some(pacer) = pacer {
        pacer.await.expect("the pacer does not panic");
    }
    let deadline = ended + plan.timeout + MARGIN;
    while run.in_flight.load(Ordering::SeqCst) > 0 && RealEnv.boot_now() < deadline {
        RealEnv.sleep(Duration::from_millis(5)).await;
    }
    collector.add_rest(&run);
    let observations = match watcher {
        Some(watcher) => watcher.await.unwrap_or_default(),
        None => Vec::new(),
    };
    Ok(Measurement {
        began: counts_from,
        duration: ended.saturating_sub(from),
        scheduled: run.scheduled.load(Ordering::Relaxed),
        offered: run.offered.load(Ordering::Relaxed),
        dropped: run.dropped.load(Ordering::Relaxed),
        backlog: run.backlog.load(Ordering::Relaxed).try_into().unwrap_or(0),
        by_operation: collector.by_operation,
        start_delays: collector.start_delays,
        intervals: collector.intervals,
        client_cpu,
        observations,
        stopped_early: ended < ends,
    })
}

async fn sleep_until(until: Duration, stop: &StopSignal) {
    loop {
        let left = until.saturating_sub(RealEnv.boot_now());
        if left.is_zero() || stop.is_stopped() {
            return;
        }
        RealEnv.sleep(left.min(Duration::from_millis(50))).await;
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::mix::Operation;

    /// A workload whose calls take a fixed time. It records when they began.
    struct SlowWorkload {
        /// How long it takes to draw a call.
        draw_time: Duration,
        call_time: Duration,
        began: Mutex<Vec<Duration>>,
    }

    impl Workload for SlowWorkload {
        fn connections(&self) -> usize {
            1
        }

        fn draw(&self, _: u64, _: &mut ChaCha8Rng) -> Job {
            if !self.draw_time.is_zero() {
                RealEnv.block_for(self.draw_time);
            }
            Job { operation: Operation::Encrypt, connection: 0, key: 0, size: 0 }
        }

        async fn call(&self, _: Job) -> Result<(), CallFailure> {
            self.began.lock().push(RealEnv.boot_now());
            RealEnv.sleep(self.call_time).await;
            Ok(())
        }
    }

    fn slow(call_time: Duration) -> Arc<SlowWorkload> {
        Arc::new(SlowWorkload { draw_time: Duration::ZERO, call_time, began: Mutex::default() })
    }

    fn open_loop(rate: f64, duration: Duration, in_flight_max: usize) -> Plan {
        let schedule = Schedule::steady(rate, duration);
        let pace = Pace::Open { schedule, spacing: Spacing::Uniform, in_flight_max };
        let timeout = Duration::from_secs(5);
        Plan { pace, warm_up: Duration::from_millis(100), seed: 1, timeout }
    }

    async fn measure(load: &Arc<SlowWorkload>, plan: &Plan) -> Measurement {
        run(Arc::clone(load), plan, None, StopSignal::default(), |_| {}).await.unwrap()
    }

    async fn check_open_loop() -> Measurement {
        // Each call takes as long as 30 gaps between calls.
        let load = slow(Duration::from_millis(300));
        let measured = measure(&load, &open_loop(100.0, Duration::from_millis(1000), 1000)).await;
        let counts = &measured.by_operation[&Operation::Encrypt].counts;
        assert!((1..=101).contains(&measured.scheduled), "{}", measured.scheduled);
        assert_eq!((measured.offered, measured.dropped), (measured.scheduled, 0));
        assert_eq!((counts.succeeded, counts.all()), (measured.scheduled, measured.scheduled));
        assert!(load.began.lock().len() as u64 > measured.scheduled, "the warm-up has calls, too");
        assert!(!measured.stopped_early);
        measured
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_open_loop_starts_calls_as_scheduled_and_counts_all() {
        check_open_loop().await;
    }

    async fn check_limit_in_flight() -> Measurement {
        let load = slow(Duration::from_millis(300));
        let measured = measure(&load, &open_loop(1000.0, Duration::from_millis(500), 10)).await;
        assert!(measured.dropped > 0, "{} were scheduled", measured.scheduled);
        assert_eq!(measured.offered + measured.dropped, measured.scheduled);
        measured
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn calls_over_the_limit_in_flight_are_dropped_and_counted() {
        check_limit_in_flight().await;
    }

    /// Returns how long after the planned end the last call began.
    async fn check_late_calls() -> Duration {
        // Ten times as many calls are scheduled as can be drawn, on any machine.
        let draw_time = Duration::from_micros(100);
        let load = Arc::new(SlowWorkload {
            draw_time,
            call_time: Duration::ZERO,
            began: Mutex::default(),
        });
        let plan = open_loop(100_000.0, Duration::from_millis(300), IN_FLIGHT_MAX);
        let plan = Plan { warm_up: Duration::ZERO, ..plan };
        let measured = measure(&load, &plan).await;
        assert!(
            measured.scheduled > 0 && measured.scheduled <= 3_100,
            "{} were scheduled",
            measured.scheduled
        );
        let ends = measured.began + plan.duration();
        let last = load.began.lock().iter().max().copied().unwrap();

        let started = load.began.lock().len();
        RealEnv.sleep(Duration::from_millis(300)).await;
        assert_eq!(load.began.lock().len(), started, "no call starts after the run has ended");
        last.saturating_sub(ends)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn calls_that_are_late_at_the_end_do_not_start() {
        check_late_calls().await;
    }

    async fn check_closed_loop() -> Measurement {
        let load = slow(Duration::from_millis(10));
        let pace = Pace::Closed { in_flight: 3, duration: Duration::from_secs(60) };
        let plan = Plan { pace, ..open_loop(1.0, Duration::from_secs(1), 1) };
        let stop = StopSignal::default();
        let measured = run(Arc::clone(&load), &plan, None, stop.clone(), |_| stop.stop());
        let measured = measured.await.unwrap();
        assert!(measured.stopped_early && measured.duration < Duration::from_secs(60));
        // Three calls at a time, each at least 10 ms long.
        let most = 3.0 * (measured.duration.as_secs_f64() + 0.2) / 0.01;
        assert!(measured.offered > 0 && (measured.offered as f64) < most, "{}", measured.offered);
        measured
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_closed_loop_limits_the_calls_in_flight_and_can_be_stopped() {
        check_closed_loop().await;
    }

    mod timing {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn loops_keep_their_pace_and_end_in_time() {
            let scheduled = check_open_loop().await.scheduled;
            assert!(scheduled >= 99, "{scheduled}");
            let dropped = check_limit_in_flight().await.dropped;
            assert!(dropped > 300, "{dropped}");
            let late = check_late_calls().await;
            assert!(late < Duration::from_secs(1), "{late:?} too late");
            let Measurement { duration, offered, .. } = check_closed_loop().await;
            assert!(
                duration < Duration::from_secs(10) && offered > 10,
                "{offered} in {duration:?}"
            );
        }
    }
}
