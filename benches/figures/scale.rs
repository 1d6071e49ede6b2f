//! Many keys and several nodes: the cost of a call with a million keys, the memory per key, the
//! time to start and to join, and the cost of a call on three nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use parking_lot::Mutex;

use crate::loads::{
    closed_loop, load_target, load_target_per_node, measure, measure_window,
    measure_window_per_node,
};
use crate::report::figure;
use crate::servers::{format_ratio, median, ratio, report_ratio_interval};
use crate::support::{Region, create_key, encrypt, resident_mb, wait_until};

/// The number of keys that are created concurrently.
const CREATORS: usize = 128;
const ROUNDS: usize = 12;
const WINDOW: Duration = Duration::from_millis(750);
/// The highest ratio of the 99th percentiles with many keys and with one.
const P99_RATIO_MAX: f64 = 3.0;

/// Creates keys concurrently. Returns their ids.
pub async fn create_keys(region: &Region, count: usize) -> Vec<String> {
    let remaining = Arc::new(AtomicUsize::new(count));
    let created = Arc::new(Mutex::new(Vec::with_capacity(count)));
    let client = region.client(&[]);
    let creators: Vec<_> = (0..CREATORS)
        .map(|_| {
            let client = Arc::clone(&client);
            let (remaining, created) = (Arc::clone(&remaining), Arc::clone(&created));
            RealEnv.start(async move {
                let take = |n: usize| n.checked_sub(1);
                while remaining.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
                    let key = create_key(&client).await.expect("a key");
                    created.lock().push(key);
                }
            })
        })
        .collect();
    for creator in creators {
        creator.await.expect("the task completes");
    }
    std::mem::take(&mut *created.lock())
}

/// Measures one node with `count` keys. An account can have a million keys at most.
pub async fn measure_many_keys(count: usize) {
    let mut region = Region::start(1);
    let aws_endpoint = crate::aws::restart_with_tls(&mut region).await;
    region.run_ok(&["quota", "budget", "set", "--each-account", "--limit", "2GiB"]);
    let empty_mb = resident_mb(region.pid(1));
    let began = RealEnv.boot_now();
    let keys = create_keys(&region, count).await;
    let seconds = (RealEnv.boot_now() - began).as_secs_f64();
    println!("one node with {count} keys");
    figure(
        &format!("CreateKey, {CREATORS} in flight"),
        &format!("{:.0}/s", count as f64 / seconds),
    );

    for signal in ["kill -9", "SIGTERM"] {
        match signal {
            "SIGTERM" => region.stop(1),
            _ => region.kill(1),
        }
        let began = RealEnv.boot_now();
        region.start_node(1);
        wait_until_it_serves(&region, 1, &keys[0]).await;
        let seconds = (RealEnv.boot_now() - began).as_secs_f64();
        figure(&format!("restart after {signal}"), &format!("{seconds:.1} s"));
    }
    let idle_mb = resident_mb(region.pid(1));
    let bytes_per_key = (idle_mb.saturating_sub(empty_mb) << 20) as f64 / count as f64;
    figure("memory after a restart", &format!("{idle_mb} MB, {bytes_per_key:.0} bytes a key"));

    crate::growth::compare_with_a_tenth(&region, &aws_endpoint, &keys).await;

    // Compare calls with one key and calls with all keys, in turn.
    let first_key = keys[0].clone();
    let one_key = load_target(&region, &[1], vec![first_key.clone()], "encrypt").await;
    let all_keys = load_target(&region, &[1], keys, "encrypt").await;
    let pids = [region.pid(1)];
    measure(&all_keys, closed_loop(64, WINDOW)).await;
    let (mut cpu_one, mut cpu_all) = (Vec::new(), Vec::new());
    let (mut p99_one, mut p99_all) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS * 2 {
        let (target, cpu_samples, p99_samples) = match round % 4 {
            0 | 3 => (&one_key, &mut cpu_one, &mut p99_one),
            _ => (&all_keys, &mut cpu_all, &mut p99_all),
        };
        let (cpu, _, p99) = measure_window(target, &pids, WINDOW).await;
        cpu_samples.push(cpu);
        p99_samples.push(p99);
    }
    let (cpu_ratio, p99_ratio) = (ratio(&cpu_all, &cpu_one), ratio(&p99_all, &p99_one));
    println!(
        "Encrypt with all keys in turn: CPU time {:.1} µs, p99 {:.2} ms; with one key: {:.1} µs, {:.2} ms",
        median(cpu_all),
        median(p99_all),
        median(cpu_one),
        median(p99_one)
    );
    figure("CPU time, compared with one key", &format_ratio(cpu_ratio));
    report_ratio_interval("p99, compared with one key", p99_ratio, P99_RATIO_MAX);
    measure_joins(&mut region, &first_key).await;
}

async fn wait_until_it_serves(region: &Region, node: u16, key: &str) {
    let (client, timeout) = (region.client(&[node]), Duration::from_secs(300));
    wait_until("the node serves", timeout, async || encrypt(&client, key).await.is_ok()).await;
}

/// Measures how long new nodes take to join. They receive the state as a snapshot.
async fn measure_joins(region: &mut Region, key: &str) {
    for _ in 0..2 {
        let began = RealEnv.boot_now();
        let node = region.join();
        wait_until_it_serves(region, node, key).await;
        let seconds = (RealEnv.boot_now() - began).as_secs_f64();
        figure(&format!("node {node} joins and serves"), &format!("{seconds:.1} s"));
        region.wait_serving(usize::from(node)).await;
    }
}

/// Compares the CPU time of a call on three nodes with a single-node Region. The CPU time includes
/// all processes.
///
/// The first comparison calls all three nodes. Each node has the same number of connections and
/// calls in flight as the single node, so that each system call handles as many calls.
///
/// The second comparison calls only one of the three nodes. That node has the cores to itself, as
/// on a machine of its own. So the result shows how much its calls cost the other nodes.
pub async fn compare_three_nodes_with_one() {
    let single = Region::start(1);
    single.wait_serving(1).await;
    let key = create_key(&single.client(&[])).await.expect("a key");
    let single_target = load_target(&single, &[1], vec![key], "encrypt").await;
    let three = Region::start(3);
    three.wait_serving(3).await;
    let key = create_key(&three.client(&[])).await.expect("a key");
    let all_target = load_target_per_node(&three, &[1, 2, 3], vec![key.clone()], "encrypt").await;
    let one_target = load_target(&three, &[2], vec![key], "encrypt").await;
    let (single_pid, three_pids) = ([single.pid(1)], [three.pid(1), three.pid(2), three.pid(3)]);
    let (mut single_cpu, mut all_cpu, mut one_cpu) = (Vec::new(), Vec::new(), Vec::new());
    let (mut single_rates, mut all_rates) = (Vec::new(), Vec::new());
    // The first round warms up.
    for round in 0..=ROUNDS {
        let (cpu_of_single, single_rate, _) =
            measure_window(&single_target, &single_pid, WINDOW).await;
        let (cpu_of_all, all_rate, _) =
            measure_window_per_node(&all_target, &three_pids, WINDOW).await;
        let (cpu_of_one, ..) = measure_window(&one_target, &three_pids, WINDOW).await;
        if round > 0 {
            single_cpu.push(cpu_of_single);
            all_cpu.push(cpu_of_all);
            one_cpu.push(cpu_of_one);
            single_rates.push(single_rate);
            all_rates.push(all_rate);
        }
    }
    println!("CPU time of Encrypt on a single node: {:.1} µs", median(single_cpu.clone()));
    for (name, cpu) in [("calls to one node", one_cpu), ("calls to all three", all_cpu)] {
        figure(name, &format_ratio(ratio(&cpu, &single_cpu)));
    }
    let (middle, ..) = ratio(&all_rates, &single_rates);
    println!(
        "goodput of three nodes compared with a single node, on the same cores: ratio {middle:.2}"
    );
}
