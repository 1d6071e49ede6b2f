//! Compares Keyward with OpenBao: cost and latency, the failure of the leader, and a node that
//! loses contact with the others. Both run at the same time with three nodes, TLS and an audit log,
//! as their documentation recommends.

use std::sync::Arc;
use std::time::Duration;

use keyward_client::Retry;
use keyward_env::{Env, RealEnv};
use keyward_load::{IntervalStats, Measurement, Plan, Workload, percentile};
use keyward_proto::v1;
use keyward_report::html_page;
use keyward_report::plot::{Chart, Line, Scale};
use tokio::sync::RwLock;

use crate::loads::{IN_FLIGHT, closed_loop, count_calls, load_target, measure, open_loop};
use crate::openbao::{OpenBao, find_program};
use crate::report::{Verdict, figure, figure_with_limit};
use crate::servers::{format_ratio, median, process_cpu_time, ratio};
use crate::support::{Region, create_key, encrypt};

/// The number of windows for each system.
const ROUNDS: usize = 12;
const WINDOW: Duration = Duration::from_secs(2);
/// The calls per second while the leader fails.
const RATE: f64 = 600.0;
const KILL_AFTER: Duration = Duration::from_secs(8);
const LOAD_DURATION: Duration = Duration::from_secs(30);
/// How long an isolated node is observed.
const ISOLATION: Duration = Duration::from_secs(30);
/// The lowest ratio of OpenBao's CPU time per call to Keyward's.
const CPU_RATIO_MIN: f64 = 5.0;

/// The results of one system. Each list has one sample for each window.
struct SystemResults {
    name: &'static str,
    cpu_us: Vec<f64>,
    p50_ms: Vec<f64>,
    p99_ms: Vec<f64>,
    /// The median latency with one call in flight.
    single_p50_ms: Vec<f64>,
    /// The calls while the leader fails.
    leader_failure: Option<Measurement>,
    /// The time from the failure of the leader to the next successful change.
    time_without_changes: Duration,
    /// How long an isolated node continues to serve.
    serves_isolated: Option<Duration>,
}

impl SystemResults {
    fn new(name: &'static str) -> Self {
        Self {
            name,
            cpu_us: Vec::new(),
            p50_ms: Vec::new(),
            p99_ms: Vec::new(),
            single_p50_ms: Vec::new(),
            leader_failure: None,
            time_without_changes: Duration::ZERO,
            serves_isolated: None,
        }
    }

    /// Measures one window with a single call in flight, and one with [`IN_FLIGHT`]. `pids` are the
    /// processes whose CPU time counts.
    async fn measure_window(&mut self, target: &Arc<impl Workload>, pids: &[u32]) {
        let cpu_time = || pids.iter().map(|pid| process_cpu_time(*pid)).sum::<Duration>();
        let single = measure(target, closed_loop(1, Duration::from_millis(500))).await;
        self.single_p50_ms.extend(percentile(&single, 0.5));
        let before = cpu_time();
        let measurement = measure(target, closed_loop(IN_FLIGHT, WINDOW)).await;
        let (succeeded, _) = count_calls(&measurement);
        self.cpu_us.push((cpu_time() - before).as_secs_f64() * 1e6 / succeeded as f64);
        self.p50_ms.extend(percentile(&measurement, 0.5));
        self.p99_ms.extend(percentile(&measurement, 0.99));
    }
}

/// Returns the plan of the load while the leader fails.
fn leader_failure_plan() -> Plan {
    open_loop(RATE, LOAD_DURATION, 1)
}

/// Runs all comparisons, and writes a page with charts.
pub async fn compare_with_openbao() {
    let Some(program) = find_program() else {
        println!("OpenBao cannot be installed here: the comparison is skipped");
        return;
    };
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    println!("starting three nodes of OpenBao");
    let bao = OpenBao::start(program, region.port_base + 40, 3).await;
    let bao_pids = bao.pids();
    let bao = Arc::new(RwLock::new(bao));
    let (mut keyward, mut openbao) = (SystemResults::new("Keyward"), SystemResults::new("OpenBao"));

    let keyward_target = load_target(&region, &[1, 2, 3], vec![key.clone()], "encrypt").await;
    let keyward_pids: Vec<u32> = (1..=3).map(|node| region.pid(node)).collect();
    let openbao_target = bao.read().await.encrypt_workload();
    println!("measuring {ROUNDS} windows of each, in turn");
    for round in 0..=ROUNDS {
        if round % 2 == 0 {
            keyward.measure_window(&keyward_target, &keyward_pids).await;
            openbao.measure_window(&openbao_target, &bao_pids).await;
        } else {
            openbao.measure_window(&openbao_target, &bao_pids).await;
            keyward.measure_window(&keyward_target, &keyward_pids).await;
        }
        if round == 0 {
            // The first round warms up.
            (keyward, openbao) = (SystemResults::new("Keyward"), SystemResults::new("OpenBao"));
        }
    }
    println!("killing the leaders");
    kill_keyward_leader(&mut region, &key, &mut keyward).await;
    kill_openbao_leader(&bao, &mut openbao).await;
    println!("isolating a node of each");
    isolate_keyward_node(&region, &key, &mut keyward).await;
    isolate_openbao_node(&bao, &mut openbao).await;
    report_results(&keyward, &openbao);
    save_charts(&keyward, &openbao);
}

/// Kills the leader under load, and waits for the next successful change.
async fn kill_keyward_leader(region: &mut Region, key: &str, results: &mut SystemResults) {
    let leader = region.leader().await;
    let others: Vec<u16> = (1..=3).filter(|node| *node != leader).collect();
    let target = load_target(region, &[1, 2, 3], vec![key.to_owned()], "encrypt").await;
    let load = RealEnv.start(async move { measure(&target, leader_failure_plan()).await });
    RealEnv.sleep(KILL_AFTER).await;
    let client = region.client(&others);
    region.kill(leader);
    let killed = RealEnv.boot_now();
    loop {
        let request = v1::CreateKeyRequest::default();
        let created = client
            .key(Retry::IfUnsent, request, |mut c, r| async move { c.create_key(r).await })
            .await;
        if created.is_ok() {
            break;
        }
        RealEnv.sleep(Duration::from_millis(20)).await;
    }
    results.time_without_changes = RealEnv.boot_now() - killed;
    results.leader_failure = load.await.ok();
    region.start_node(leader);
    region.wait_serving(3).await;
}

/// As [`kill_keyward_leader`], for OpenBao.
async fn kill_openbao_leader(bao: &Arc<RwLock<OpenBao>>, results: &mut SystemResults) {
    let leader = bao.read().await.leader().await;
    let other = (leader + 1) % 3;
    let target = bao.read().await.encrypt_workload();
    let load = RealEnv.start(async move { measure(&target, leader_failure_plan()).await });
    RealEnv.sleep(KILL_AFTER).await;
    bao.write().await.kill(leader);
    let killed = RealEnv.boot_now();
    for number in 0.. {
        let created = bao.read().await.create_key(other, &format!("after-{number}")).await;
        if created.is_ok() {
            break;
        }
        RealEnv.sleep(Duration::from_millis(20)).await;
    }
    results.time_without_changes = RealEnv.boot_now() - killed;
    results.leader_failure = load.await.ok();
    bao.write().await.restart(leader).await;
}

fn send_signal(pid: u32, signal: rustix::process::Signal) {
    let pid = rustix::process::Pid::from_raw(pid.cast_signed()).expect("a process id");
    rustix::process::kill_process(pid, signal).expect("a signal");
}

/// Returns how long an isolated node serves, up to [`ISOLATION`]. The isolation must have begun
/// just before.
async fn measure_serves_isolated(mut is_served: impl AsyncFnMut() -> bool) -> Duration {
    let began = RealEnv.boot_now();
    let mut last = Duration::ZERO;
    while RealEnv.boot_now() - began < ISOLATION {
        if is_served().await {
            last = RealEnv.boot_now() - began;
        } else if RealEnv.boot_now() - began > last + Duration::from_secs(10) {
            break;
        }
        RealEnv.sleep(Duration::from_millis(20)).await;
    }
    last
}

/// Pauses all nodes except one follower, and measures how long that node serves.
async fn isolate_keyward_node(region: &Region, key: &str, results: &mut SystemResults) {
    let leader = region.leader().await;
    let isolated = leader % 3 + 1;
    let client = region.client_as("dev", &[isolated], Duration::from_secs(1));
    encrypt(&client, key).await.expect("a ciphertext");
    let others: Vec<u16> = (1..=3).filter(|node| *node != isolated).collect();
    others.iter().for_each(|node| region.pause(*node));
    let duration = measure_serves_isolated(async || encrypt(&client, key).await.is_ok()).await;
    results.serves_isolated = Some(duration);
    others.iter().for_each(|node| region.resume(*node));
}

/// As [`isolate_keyward_node`], for OpenBao.
async fn isolate_openbao_node(bao: &Arc<RwLock<OpenBao>>, results: &mut SystemResults) {
    let bao = bao.read().await;
    let leader = bao.leader().await;
    let isolated = (leader + 1) % 3;
    bao.encrypt(isolated).await.expect("a ciphertext");
    let pids = bao.pids();
    let others: Vec<u32> = (0..3).filter(|node| *node != isolated).map(|node| pids[node]).collect();
    others.iter().for_each(|pid| send_signal(*pid, rustix::process::Signal::STOP));
    let duration = measure_serves_isolated(async || bao.encrypt(isolated).await.is_ok()).await;
    results.serves_isolated = Some(duration);
    others.iter().for_each(|pid| send_signal(*pid, rustix::process::Signal::CONT));
}

fn report_results(keyward: &SystemResults, openbao: &SystemResults) {
    println!(
        "Keyward and OpenBao: three nodes each, TLS, audit log; Encrypt of 32 bytes; {ROUNDS} pairs of windows"
    );
    println!("each figure: Keyward's value; OpenBao's value; OpenBao's divided by Keyward's");
    let compare = |keyward: &[f64], openbao: &[f64], unit: &str| {
        format!(
            "{:.2} {unit}; {:.2} {unit}; {}",
            median(keyward.to_vec()),
            median(openbao.to_vec()),
            format_ratio(ratio(openbao, keyward))
        )
    };
    let (_, low, _) = ratio(&openbao.cpu_us, &keyward.cpu_us);
    figure_with_limit(
        "CPU time of all nodes",
        &compare(&keyward.cpu_us, &openbao.cpu_us, "µs"),
        &format!("at least {CPU_RATIO_MIN}"),
        Verdict::of(low >= CPU_RATIO_MIN),
    );
    figure("p50", &compare(&keyward.p50_ms, &openbao.p50_ms, "ms"));
    figure("p99", &compare(&keyward.p99_ms, &openbao.p99_ms, "ms"));
    figure("p50, one in flight", &compare(&keyward.single_p50_ms, &openbao.single_p50_ms, "ms"));
    let outages = [keyward, openbao]
        .map(|results| format!("{:.1} s", results.time_without_changes.as_secs_f64()));
    figure("no changes after the leader is killed", &outages.join("; "));
    let isolations = [keyward, openbao].map(|results| {
        let duration = results.serves_isolated.unwrap_or_default();
        if duration + Duration::from_secs(1) > ISOLATION {
            format!("all {} s of the test", ISOLATION.as_secs())
        } else {
            format!("{:.1} s", duration.as_secs_f64())
        }
    });
    figure("an isolated node serves for", &isolations.join("; "));
    for results in [keyward, openbao] {
        let (succeeded, failed) = results.leader_failure.as_ref().map_or((0, 0), count_calls);
        println!(
            "{}: leader killed under {RATE} calls per second: {succeeded} succeeded, {failed} failed (about {:.0} were sent to the killed node)",
            results.name,
            RATE * (LOAD_DURATION - KILL_AFTER).as_secs_f64() / 3.0
        );
    }
}

/// Writes a page with charts of the leaders' failures.
fn save_charts(keyward: &SystemResults, openbao: &SystemResults) {
    let lines = |value: fn(&IntervalStats) -> f64| {
        let line = |results: &SystemResults| {
            let intervals = results.leader_failure.as_ref().map(|load| load.intervals.as_slice());
            let points = intervals.unwrap_or_default().iter();
            Line::new(results.name, points.map(|s| ((s.at + s.duration).as_secs_f64(), value(s))))
        };
        vec![line(keyward), line(openbao)]
    };
    let chart =
        |y_name, y, lines| Chart { x_name: "seconds", y_name, x: Scale::Linear, y, lines }.svg();
    let goodput = lines(|s| s.rate(s.counts.succeeded));
    let goodput = chart("successful calls per second", Scale::Linear, goodput);
    let p99_ms = lines(|s| s.succeeded.value_at_quantile(0.99) as f64 / 1000.0);
    let latency = chart("99th percentile, ms", Scale::Log, p99_ms);
    let body = format!(
        "<p class=\"soft\">An open loop sends {RATE} calls per second to all three nodes. The leader is killed after {} s.</p><h2>Goodput</h2>{goodput}<h2>Latency</h2>{latency}",
        KILL_AFTER.as_secs()
    );
    let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/bench");
    let page = html_page("Failure of the leader: Keyward and OpenBao", &body);
    let written = std::fs::create_dir_all(&dir)
        .and_then(|()| std::fs::write(dir.join("failover.html"), page));
    match written {
        Ok(()) => println!("charts: target/bench/failover.html"),
        Err(error) => println!("cannot write target/bench/failover.html: {error}"),
    }
}
