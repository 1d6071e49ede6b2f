//! The benchmarks of `docs/reference/figures.md` that run on real processes. They print each figure
//! with its limit: `cargo bench -p keyward --bench region -- --only keys --keys 100000`. `make
//! bench` runs each of them, and writes the page.

#[path = "figures/access.rs"]
mod access;
#[path = "figures/aws.rs"]
mod aws;
#[path = "figures/budget.rs"]
mod budget;
#[path = "figures/churn.rs"]
mod churn;
#[path = "figures/client.rs"]
mod client;
#[path = "figures/control.rs"]
mod control;
#[path = "figures/costly.rs"]
mod costly;
#[path = "figures/echo.rs"]
mod echo;
#[path = "../tests/support/embedded_node.rs"]
mod embedded_node;
#[path = "figures/failover.rs"]
mod failover;
#[path = "figures/floor.rs"]
mod floor;
#[path = "figures/growth.rs"]
mod growth;
#[path = "figures/https.rs"]
mod https;
#[path = "figures/key_stores.rs"]
mod key_stores;
#[path = "figures/kubernetes.rs"]
mod kubernetes;
#[path = "figures/loads.rs"]
mod loads;
#[path = "figures/noisy.rs"]
mod noisy;
#[path = "peers/openbao.rs"]
mod openbao;
#[path = "figures/overload.rs"]
mod overload;
#[path = "figures/quick.rs"]
mod quick;
#[path = "figures/quotas.rs"]
mod quotas;
#[path = "figures/recording.rs"]
mod recording;
#[path = "figures/regions.rs"]
mod regions;
#[path = "figures/report.rs"]
mod report;
#[path = "figures/roots.rs"]
mod roots;
#[path = "figures/scale.rs"]
mod scale;
#[path = "../tests/support/sdk.rs"]
mod sdk;
#[path = "figures/servers.rs"]
mod servers;
#[path = "figures/signatures.rs"]
mod signatures;
#[path = "../tests/support/mod.rs"]
mod support;
#[path = "figures/token_calls.rs"]
mod token_calls;

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use report::{Verdict, figure, figure_with_limit};
use support::{KEYWARD, Load, Ports, Region, create_key, encrypt, resident_mb, set_enabled};

#[tokio::main]
async fn main() {
    // Some benchmarks start this program again, as a server or as a load generator.
    if let Some(server) = servers::ServerProcess::from_arguments() {
        return server.serve().await;
    }
    if noisy::generate_load_if_requested().await || token_calls::call_if_requested().await {
        return;
    }
    let option = |name: &str, default: usize| {
        let mut arguments = std::env::args().skip_while(|argument| argument != name);
        arguments.nth(1).and_then(|value| value.parse().ok()).unwrap_or(default)
    };
    let mut arguments = std::env::args().skip_while(|argument| argument != "--only");
    let only = arguments.nth(1);
    let is_selected = |name: &str| only.as_deref().is_none_or(|only| only == name);
    if only.as_deref() == Some("quick") {
        let all_hold = quick::measure_ratios().await;
        report::finish();
        std::process::exit(i32::from(!all_hold));
    }
    if is_selected("start") {
        for (name, nodes) in [("one node", 1), ("three nodes", 3)] {
            figure(name, &format!("{} ms", measure_dev_up(nodes).as_millis()));
        }
    }
    if is_selected("kills") {
        measure_changes_and_kills(option("--kills", 20)).await;
    }
    if is_selected("keys") {
        scale::measure_many_keys(option("--keys", 100_000)).await;
    }
    if is_selected("churn") {
        churn::measure_memory_after_changes(option("--changes", 1_000_000)).await;
    }
    if is_selected("budget") {
        budget::measure_full_account().await;
    }
    if is_selected("roots") {
        roots::measure_root_rotation(option("--sealed", 10_000)).await;
    }
    if is_selected("recording") {
        recording::measure_audit_cost().await;
    }
    if is_selected("quotas") {
        quotas::measure_quota_cost().await;
    }
    if is_selected("access") {
        access::measure_policy_cost().await;
        access::measure_many_grants(option("--grants", 100_000).max(1)).await;
    }
    if is_selected("aws") {
        aws::measure_memory_and_encrypt().await;
    }
    if is_selected("overload") {
        overload::measure_many_sdks().await;
    }
    if is_selected("client") {
        client::compare_client_with_node().await;
    }
    if is_selected("signatures") {
        signatures::measure_sign_and_key_generation().await;
    }
    if is_selected("key-stores") {
        let window = Duration::from_millis(option("--window-ms", 3000) as u64);
        key_stores::measure_store_in_softhsm(window).await;
    }
    if is_selected("kubernetes") {
        kubernetes::compare_plugin_with_direct_calls().await;
    }
    if is_selected("noisy") {
        noisy::measure_noisy_neighbour().await;
    }
    let all_hold = !is_selected("costly") || costly::measure_costly_policy().await;
    if is_selected("nodes") {
        scale::compare_three_nodes_with_one().await;
    }
    if is_selected("control") {
        control::compare_changes_with_disk().await;
    }
    if is_selected("interference") {
        control::measure_interference().await;
    }
    if is_selected("regions") {
        regions::measure_lag_and_failover(option("--replicated", 1000)).await;
    }
    if is_selected("failover") {
        failover::compare_with_openbao().await;
    }
    report::finish();
    if !all_hold {
        std::process::exit(1);
    }
}

/// Reports a duration with its limit.
fn report_duration(name: &str, duration: Duration, limit: Duration) {
    let value = format!("{:.2} s", duration.as_secs_f64());
    let verdict = Verdict::of(duration < limit);
    figure_with_limit(name, &value, &format!("{} s", limit.as_secs()), verdict);
}

/// Reports the number of failed calls, where none may fail.
fn report_failed_calls(name: &str, failed: usize) {
    figure_with_limit(name, &failed.to_string(), "0", Verdict::of(failed == 0));
}

/// Returns the median and the maximum in milliseconds.
fn median_and_max_ms(mut samples: Vec<Duration>) -> (u128, u128) {
    samples.sort_unstable();
    let median = samples[samples.len() / 2];
    (median.as_millis(), samples.last().copied().unwrap_or_default().as_millis())
}

/// Measures how long `keyward dev up` takes until the Region is ready.
fn measure_dev_up(nodes: u16) -> Duration {
    let dir = tempfile::tempdir().expect("a directory");
    let ports = Ports::reserve();
    let port_base = ports.base();
    let began = RealEnv.boot_now();
    let mut up = Command::new(KEYWARD)
        .args(["dev", "up", "--nodes", &nodes.to_string(), "--port-base", &port_base.to_string()])
        .arg("--data")
        .arg(dir.path())
        .stdout(Stdio::piped())
        .spawn()
        .expect("keyward dev up");
    let mut lines = BufReader::new(up.stdout.take().expect("a standard output")).lines();
    assert!(lines.any(|line| line.is_ok_and(|line| line.contains("is up"))));
    let duration = RealEnv.boot_now() - began;
    let pid = rustix::process::Pid::from_raw(up.id().cast_signed()).expect("a process id");
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).expect("a signal");
    up.wait().expect("the process ends");
    duration
}

async fn measure_changes_and_kills(kills: usize) {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let client = region.client(&[]);
    let key = create_key(&client).await.expect("a key");
    let ciphertext = encrypt(&client, &key).await.expect("a ciphertext").ciphertext_blob;
    figure("ciphertext overhead", &format!("{} bytes", ciphertext.len() - b"plaintext".len()));
    let idle: Vec<u64> = (1..=3).map(|node| resident_mb(region.pid(node))).collect();
    println!("memory of each idle node: {idle:?} MB");
    let mut samples = Vec::new();
    for round in 0..500 {
        let began = RealEnv.boot_now();
        set_enabled(&client, &key, round % 2 == 1).await.expect("a change");
        samples.push(RealEnv.boot_now() - began);
    }
    let (median, max) = median_and_max_ms(samples);
    figure("a change, all nodes up", &format!("median {median} ms, maximum {max} ms"));

    for planned in [false, true] {
        measure_node_failure(&mut region, &key, kills, planned).await;
    }
}

/// Kills the leader `times` times, or with `planned`, stops each node in turn. Measures the time
/// until the next change is acknowledged, and the calls on the other nodes.
async fn measure_node_failure(region: &mut Region, key: &str, times: usize, planned: bool) {
    let (mut delays, mut succeeded, mut failed) = (Vec::new(), 0, 0);
    let mut nodes = (1..=3).cycle();
    for _ in 0..times {
        let stopped = if planned { nodes.next().unwrap_or(1) } else { region.leader().await };
        let survivors: Vec<u16> = (1..=3).filter(|node| *node != stopped).collect();
        let clients = survivors.iter().map(|node| region.client(&[*node])).collect();
        let load = Load::start(clients, key, Duration::from_millis(1));
        RealEnv.sleep(Duration::from_millis(300)).await;
        let (client, key) = (region.client(&survivors), key.to_owned());
        let began = RealEnv.boot_now();
        let change = async move {
            set_enabled(&client, &key, true).await.expect("a change");
            RealEnv.boot_now() - began
        };
        if planned {
            let change = RealEnv.start(change);
            region.stop(stopped);
            delays.push(change.await.expect("the task completes"));
        } else {
            region.kill(stopped);
            delays.push(change.await);
        }
        RealEnv.sleep(Duration::from_secs(1)).await;
        let calls = load.stop().await;
        succeeded += calls.succeeded;
        failed += calls.failures.len();
        region.start_node(stopped);
        region.wait_serving(3).await;
    }
    let (median, max) = median_and_max_ms(delays);
    let event = if planned { "SIGTERM to any node" } else { "kill -9 of the leader" };
    println!("{event}, {times} times");
    figure(&format!("a change after {event}"), &format!("median {median} ms, maximum {max} ms"));
    figure(
        &format!("calls on the other nodes during {event}"),
        &format!("{succeeded} succeeded, {failed} failed"),
    );
}
