//! Loads for benchmarks: `keyward_load` on the nodes of a Region.

use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_load::{
    ClientConnection, Measurement, Mix, Pace, Plan, Schedule, Sizes, Spacing, StopSignal, Target,
    Workload, percentile, prepare, run,
};

use crate::servers::{AFTERMATH, ThreadTimes};
use crate::support::Region;

/// The number of calls in flight in a closed loop.
pub const IN_FLIGHT: usize = 64;
/// The number of connections. It is a multiple of three, so that three nodes get the same number.
const CONNECTIONS: usize = 9;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the target of a load with these nodes, keys and operations. Each connection stays with
/// its node.
pub async fn load_target(
    region: &Region,
    nodes: &[u16],
    keys: Vec<String>,
    mix: &str,
) -> Arc<Target> {
    load_target_with(CONNECTIONS, region, nodes, keys, mix).await
}

/// As [`load_target`], with [`CONNECTIONS`] connections to each node.
pub async fn load_target_per_node(
    region: &Region,
    nodes: &[u16],
    keys: Vec<String>,
    mix: &str,
) -> Arc<Target> {
    load_target_with(CONNECTIONS * nodes.len(), region, nodes, keys, mix).await
}

async fn load_target_with(
    connections: usize,
    region: &Region,
    nodes: &[u16],
    keys: Vec<String>,
    mix: &str,
) -> Arc<Target> {
    let connection = |number: usize| {
        let node = nodes[number % nodes.len()];
        ClientConnection::new(region.client_as("dev", &[node], CALL_TIMEOUT), false)
    };
    let connections = (0..connections).map(connection).collect();
    let (mix, sizes) = (Mix::parse(mix).expect("a mix"), Sizes::parse("32").expect("sizes"));
    prepare(connections, keys, mix, sizes, |_| {}).await.expect("a prepared target")
}

fn plan(pace: Pace, seed: u64) -> Plan {
    Plan { pace, warm_up: Duration::ZERO, seed, timeout: CALL_TIMEOUT }
}

/// Returns the plan of a closed loop: `in_flight` callers, each of which waits for its response.
pub fn closed_loop(in_flight: usize, duration: Duration) -> Plan {
    plan(Pace::Closed { in_flight, duration }, 1)
}

/// Returns the plan of an open loop: `rate` calls per second, whether or not earlier calls have
/// ended.
pub fn open_loop(rate: f64, duration: Duration, seed: u64) -> Plan {
    let schedule = Schedule::steady(rate, duration);
    plan(Pace::Open { schedule, spacing: Spacing::Poisson, in_flight_max: 20_000 }, seed)
}

pub async fn measure(target: &Arc<impl Workload>, plan: Plan) -> Measurement {
    run(Arc::clone(target), &plan, None, StopSignal::default(), |_| {}).await.expect("a valid plan")
}

/// Returns the numbers of successful calls and of all others.
pub fn count_calls(measurement: &Measurement) -> (u64, u64) {
    let all = measurement.by_operation.values().map(|calls| &calls.counts);
    all.fold((0, 0), |(succeeded, failed), counts| {
        (succeeded + counts.succeeded, failed + counts.all() - counts.succeeded)
    })
}

/// Measures [`IN_FLIGHT`] callers. Returns the CPU time of the processes per call in microseconds,
/// the calls per second, and the 99th percentile of the latency in milliseconds. All calls must
/// succeed.
pub async fn measure_window(
    target: &Arc<impl Workload>,
    pids: &[u32],
    duration: Duration,
) -> (f64, f64, f64) {
    measure_window_with(target, IN_FLIGHT, pids, duration).await
}

/// As [`measure_window`], with [`IN_FLIGHT`] callers for each process.
pub async fn measure_window_per_node(
    target: &Arc<impl Workload>,
    pids: &[u32],
    duration: Duration,
) -> (f64, f64, f64) {
    measure_window_with(target, IN_FLIGHT * pids.len(), pids, duration).await
}

/// As [`measure_window`], with this number of callers.
pub async fn measure_window_with(
    target: &Arc<impl Workload>,
    in_flight: usize,
    pids: &[u32],
    duration: Duration,
) -> (f64, f64, f64) {
    let before: Vec<_> = pids.iter().map(|pid| ThreadTimes::of(*pid)).collect();
    let measurement = measure(target, closed_loop(in_flight, duration)).await;
    RealEnv.sleep(AFTERMATH).await;
    let used: Duration = before.iter().map(ThreadTimes::until_now).sum();
    let (succeeded, failed) = count_calls(&measurement);
    assert_eq!(failed, 0, "calls did not succeed");
    let p99 = percentile(&measurement, 0.99).expect("successful calls");
    (
        used.as_secs_f64() * 1e6 / succeeded as f64,
        succeeded as f64 / measurement.duration.as_secs_f64(),
        p99,
    )
}
