//! The effect of a noisy neighbour: a principal that makes a hundred times the calls of its quota.
//! Measures the 99th percentile of other principals' calls in three kinds of windows: without the
//! noise, with noise on an echo server, and with noise on all nodes. Clients and nodes share the
//! cores of this machine. So the echo server shows the effect of the load generator alone.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use keyward_client::{Client, ClientConfig};
use keyward_env::{Env, RealEnv};

use crate::report::figure;
use crate::servers::{BenchServer, median, report_ratio_interval};
use crate::support::{Region, create_key, encrypt};

const NOISY_PRINCIPAL: &str = "arn:aws:iam::111122223333:user/noisy";
/// The quota of the noisy principal, in calls per second.
const QUOTA: u64 = 100;
/// The calls per second that the noisy principal makes.
const OFFERED: u64 = 100 * QUOTA;
/// The most calls of the noisy principal in flight. Further calls are dropped, and missing in the
/// printed rate.
const NOISY_IN_FLIGHT_MAX: u64 = 256;
/// The interval between the other principals' calls on each node.
const CALL_INTERVAL: Duration = Duration::from_millis(4);
const WINDOW: Duration = Duration::from_secs(4);
const ROUNDS: usize = 8;
/// The highest ratio of the 99th percentiles with and without noise.
const RATIO_MAX: f64 = 1.5;

/// The argument that starts this program as the noisy principal.
const NOISE_ARGUMENT: &str = "--offer";

/// If this process was started as the noisy principal, makes its calls until standard input ends,
/// and prints their rates. Otherwise, returns false at once.
pub async fn generate_load_if_requested() -> bool {
    let mut arguments = std::env::args().skip_while(|argument| argument != NOISE_ARGUMENT).skip(1);
    let (Some(pki), Some(key)) = (arguments.next(), arguments.next()) else { return false };
    let read = |name: &str| std::fs::read(format!("{pki}/{name}")).expect("a PEM file");
    let clients: Vec<_> = arguments
        .map(|endpoint| {
            let config = ClientConfig {
                endpoints: vec![endpoint],
                authority: read("ca.pem"),
                certificate: read("noisy.pem"),
                private_key: read("noisy.key").into(),
                timeout: Duration::from_secs(3),
            };
            Arc::new(Client::new(&config).expect("a client"))
        })
        .collect();
    let stop = Arc::new(AtomicBool::new(false));
    let set_stop = Arc::clone(&stop);
    let wait_for_input = RealEnv.blocking(move || {
        drop(std::io::stdin().lock().lines().next());
        set_stop.store(true, Ordering::Relaxed);
    });
    RealEnv.spawn(wait_for_input);
    let [in_flight, throttled, other] = [const { AtomicU64::new(0) }; 3].map(Arc::new);
    let (began, mut scheduled, mut sent) = (RealEnv.boot_now(), 0, 0);
    while !stop.load(Ordering::Relaxed) {
        let due = (RealEnv.boot_now() - began).as_micros() as u64 * OFFERED / 1_000_000;
        for _ in scheduled..due {
            if in_flight.load(Ordering::Relaxed) >= NOISY_IN_FLIGHT_MAX {
                continue;
            }
            in_flight.fetch_add(1, Ordering::Relaxed);
            let client = Arc::clone(&clients[sent as usize % clients.len()]);
            let (in_flight, throttled, other, key) =
                (Arc::clone(&in_flight), Arc::clone(&throttled), Arc::clone(&other), key.clone());
            drop(RealEnv.start(async move {
                let result = encrypt(&client, &key).await;
                let is_throttled = result.is_err_and(|error| error.throttle.is_some());
                if is_throttled { throttled } else { other }.fetch_add(1, Ordering::Relaxed);
                in_flight.fetch_sub(1, Ordering::Relaxed);
            }));
            sent += 1;
        }
        scheduled = due;
        RealEnv.sleep(Duration::from_millis(1)).await;
    }
    let seconds = (RealEnv.boot_now() - began).as_secs_f64();
    let per_second = |count: u64| count as f64 / seconds;
    let (throttled, other) = (throttled.load(Ordering::Relaxed), other.load(Ordering::Relaxed));
    println!("{:.0} {:.0} {:.0}", per_second(sent), per_second(throttled), per_second(other));
    true
}

/// A process that makes the calls of the noisy principal.
struct NoisyProcess(Child);

impl NoisyProcess {
    fn start(region: &Region, key: &str, nodes: &[u16]) -> Self {
        let child = Command::new(std::env::current_exe().expect("this program"))
            .arg(NOISE_ARGUMENT)
            .arg(region.dir.path().join("pki"))
            .arg(key)
            .args(nodes.iter().map(|node| region.endpoint(*node)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a load generator");
        Self(child)
    }

    /// Stops the process. Returns its calls per second: all, throttled, and with any other result.
    fn stop(mut self) -> Vec<f64> {
        let mut input = self.0.stdin.take().expect("a standard input");
        input.write_all(b"\n").expect("written");
        let mut rates = String::new();
        let output = self.0.stdout.take().expect("a standard output");
        BufReader::new(output).read_line(&mut rates).expect("a line with rates");
        self.0.wait().expect("the process ends");
        rates.split_whitespace().map(|rate| rate.parse().expect("a number")).collect()
    }
}

/// Makes calls at a steady rate on every node. Returns the 99th percentile of their latency, in
/// milliseconds.
async fn measure_p99(clients: &[Arc<Client>], key: &str) -> f64 {
    let end = RealEnv.boot_now() + WINDOW;
    let callers: Vec<_> = clients
        .iter()
        .map(|client| {
            let (client, key) = (Arc::clone(client), key.to_owned());
            RealEnv.start(async move {
                let mut latencies = Vec::new();
                let mut next = RealEnv.boot_now();
                while next < end {
                    encrypt(&client, &key).await.expect("other principals' calls succeed");
                    // The latency counts from the scheduled time. So it includes the delay that a
                    // slow call causes for the next one.
                    latencies.push((RealEnv.boot_now() - next).as_secs_f64() * 1e3);
                    next += CALL_INTERVAL;
                    RealEnv.sleep(next.saturating_sub(RealEnv.boot_now())).await;
                }
                latencies
            })
        })
        .collect();
    let mut latencies = Vec::new();
    for caller in callers {
        latencies.extend(caller.await.expect("the task completes"));
    }
    latencies.sort_unstable_by(f64::total_cmp);
    latencies[latencies.len() * 99 / 100]
}

/// Measures rounds of one window of each kind.
pub async fn measure_noisy_neighbour() {
    let region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let response = encrypt(&region.client(&[]), &key).await.expect("a ciphertext");
    let noisy = region.pki("noisy").display().to_string();
    region.run_ok(&["principal", "create", NOISY_PRINCIPAL, "--kind", "user", "--out", &noisy]);
    let limit = format!("{QUOTA}/s");
    region.run_ok(&["quota", "set", "--principal", NOISY_PRINCIPAL, "--limit", &limit]);
    let echo = BenchServer::start_echo(&region, 1, &response).await;
    let clients: Vec<_> = (1..=3).map(|node| region.client(&[node])).collect();
    measure_p99(&clients, &key).await;
    // No noise, noise on the echo server (which counts as node 11), and noise on all nodes.
    let targets: [&[u16]; 3] = [&[], &[11], &[1, 2, 3]];
    let mut p99 = [const { Vec::new() }; 3];
    let mut rates = [const { Vec::new() }; 3];
    for round in 0..ROUNDS {
        for turn in 0..targets.len() {
            let kind = (round + turn) % targets.len();
            let noise = (kind > 0).then(|| NoisyProcess::start(&region, &key, targets[kind]));
            RealEnv.sleep(Duration::from_secs(1)).await;
            p99[kind].push(measure_p99(&clients, &key).await);
            if let Some(noise) = noise {
                rates[kind].push(noise.stop());
            }
        }
    }
    drop(echo);
    let rate_on_nodes =
        |index: usize| median(rates[2].iter().map(|rates: &Vec<f64>| rates[index]).collect());
    println!(
        "one principal with {OFFERED} calls per second and a quota of {QUOTA}: {:.0} sent, {:.0} throttled, {:.0} others",
        rate_on_nodes(0),
        rate_on_nodes(1),
        rate_on_nodes(2)
    );
    let [quiet, on_echo, on_nodes] = p99;
    let ratios =
        |noise: &[f64]| -> Vec<f64> { noise.iter().zip(&quiet).map(|(a, b)| a / b).collect() };
    let (echo_ratio, node_ratios) = (median(ratios(&on_echo)), ratios(&on_nodes));
    // With 8 samples, the median is between the minimum and the maximum with 99 % confidence.
    let (low, high) =
        node_ratios.iter().fold((f64::MAX, 0.0_f64), |(low, high), r| (low.min(*r), high.max(*r)));
    println!(
        "  p99 of other principals: {:.2} ms without noise, {:.2} ms with noise, {:.2} ms with noise on an echo server \
         (medians of {ROUNDS} windows)",
        median(quiet.clone()),
        median(on_nodes),
        median(on_echo)
    );
    println!("  ratios to the p99 without noise, with a 99 % interval:");
    report_ratio_interval("load on the nodes", (median(node_ratios), low, high), RATIO_MAX);
    figure("the same load on an echo", &format!("{echo_ratio:.2} x"));
}
