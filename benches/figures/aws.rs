//! The cost of Encrypt in AWS's protocol, over HTTP/1.1 with TLS and Signature Version 4. One node
//! is compared with an axum echo server and with one node of OpenBao. Both nodes write an audit
//! log. This benchmark also measures the memory of a node at rest.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_load::percentile;
use keyward_node::{Config, Overrides};
use tokio_rustls::TlsConnector;

use crate::https::{ConnectingWorkload, EncryptWorkload, hybrid_connector};
use crate::loads::{
    IN_FLIGHT, closed_loop, count_calls, measure, measure_window, measure_window_with,
};
use crate::openbao::{OpenBao, find_program};
use crate::report::{Verdict, figure, figure_with_limit};
use crate::sdk::{AccessKey, connect, connector, encrypt_body, exchange};
use crate::servers::{
    ChildServer, ServerKind, median, ratio, report_ratio, start_compressing_region,
};
use crate::support::{Region, create_key, resident_mb, wait_until};

/// The number of rounds, with one window for each server.
const ROUNDS: usize = 24;
const WINDOW: Duration = Duration::from_millis(300);
/// How long the node is idle before its memory is measured.
const REST: Duration = Duration::from_secs(7);
/// The highest ratio of the node's CPU time per call to the floor's.
const FLOOR_RATIO_MAX: f64 = 1.6;
/// The highest ratio of the node's CPU time per call to OpenBao's.
const OPENBAO_RATIO_MAX: f64 = 0.1;
/// The highest ratio of the node's CPU time for a new connection with one call to the echo server's.
const CONNECTION_RATIO_MAX: f64 = 1.2;
/// A client keeps only a few tickets for resumption.
const CONNECTIONS_IN_FLIGHT: usize = 4;
const RESIDENT_MB_MAX: u64 = 80;

/// Measures rounds of one window for each server, and the node's memory before and after them.
pub async fn measure_memory_and_encrypt() {
    let program = find_program().filter(|program| program.is_file());
    let mut region = start_compressing_region();
    let endpoint = restart_with_tls(&mut region).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let authority = fs::read(region.pki("ca.pem")).expect("a PEM file");
    let tls = connector(&authority);
    let access_key = AccessKey::read(&region.pki("dev.access-key.json"));
    let request = access_key.request(&endpoint, "Encrypt", &encrypt_body(&key));
    let response = first_response(&tls, &endpoint, &request).await;
    let before_mb = measure_memory_at_rest(&region).await;

    let (echo, echo_endpoint) =
        ChildServer::spawn_aws_echo(&region, ServerKind::AwsEcho, &response);
    first_response(&tls, &echo_endpoint, &request).await;
    let (floor, floor_endpoint) =
        ChildServer::spawn_aws_echo(&region, ServerKind::AwsFloor, &response);
    first_response(&tls, &floor_endpoint, &request).await;
    let both = [(&*endpoint, region.pid(1)), (&*echo_endpoint, echo.pid())];
    compare_new_connections(&authority, &request, both).await;
    let bao = match program {
        Some(program) => Some(OpenBao::start(program, region.port_base + 40, 1).await),
        None => {
            println!("OpenBao is missing, so its comparison is skipped: set OPENBAO to its path");
            None
        }
    };
    let workload = |endpoint| EncryptWorkload::new(&tls, vec![endpoint], request.clone());
    let mut servers = vec![
        (workload(endpoint), vec![region.pid(1)]),
        (workload(echo_endpoint), vec![echo.pid()]),
        (workload(floor_endpoint), vec![floor.pid()]),
    ];
    servers.extend(bao.as_ref().map(|bao| (bao.encrypt_workload(), bao.pids())));
    let mut costs = vec![Vec::new(); servers.len()];
    for round in 0..=ROUNDS {
        for turn in 0..servers.len() {
            let at = (round + turn) % servers.len();
            let (workload, pids) = &servers[at];
            let (cost, ..) = measure_window(workload, pids, WINDOW).await;
            // The first round opens the connections and warms up.
            if round > 0 {
                costs[at].push(cost);
            }
        }
    }
    println!(
        "server CPU time of Encrypt with TLS and SigV4, {IN_FLIGHT} in flight; median and 96 % interval of {ROUNDS} pairs"
    );
    figure("CPU time of Encrypt", &format!("{:.1} µs", median(costs[0].clone())));
    let baselines = [
        ("an axum echo", None),
        ("the floor", Some(FLOOR_RATIO_MAX)),
        ("OpenBao", Some(OPENBAO_RATIO_MAX)),
    ];
    for ((name, limit), baseline) in baselines.into_iter().zip(&costs[1..]) {
        println!("{name} takes {:.1} µs", median(baseline.clone()));
        report_ratio(&format!("compared with {name}"), ratio(&costs[0], baseline), limit);
    }
    for (name, baseline) in [("an axum echo", costs.get(1)), ("OpenBao", costs.get(3))] {
        if let Some(baseline) = baseline {
            report_ratio(
                &format!("the floor, compared with {name}"),
                ratio(&costs[2], baseline),
                None,
            );
        }
    }
    let peers = [("Keyward", servers.first()), ("OpenBao", servers.get(3))];
    report_capacity(&Vec::from_iter(
        peers.into_iter().filter_map(|(name, it)| Some((name, &it?.0))),
    ))
    .await;
    drop(servers);
    let after_mb = measure_memory_at_rest(&region).await;
    println!("resident memory: {before_mb} MB before the load, {after_mb} MB after it");
    let (low_mb, high_mb) = (before_mb.min(after_mb), before_mb.max(after_mb));
    figure_with_limit(
        "memory of a node at rest",
        &format!("{low_mb} to {high_mb} MB"),
        &format!("{RESIDENT_MB_MAX} MB"),
        Verdict::of(high_mb < RESIDENT_MB_MAX),
    );
}

/// Compares the CPU time of a connection with one call. `servers` has the node, and then the echo.
async fn compare_new_connections(authority: &[u8], request: &[u8], servers: [(&str, u32); 2]) {
    for (kind, resumes) in [("new hybrid", false), ("resumed", true)] {
        let loads = servers.map(|(endpoint, _)| {
            ConnectingWorkload::new(hybrid_connector(authority, resumes), endpoint, request)
        });
        let mut costs = [const { Vec::new() }; 2];
        for at in (0..2 * ROUNDS).map(|turn| turn.div_ceil(2) % 2) {
            let pids = [servers[at].1];
            let window = measure_window_with(&loads[at], CONNECTIONS_IN_FLIGHT, &pids, WINDOW);
            costs[at].push(window.await.0);
        }
        for share in loads.map(|load| load.resumed_share()) {
            assert!(if resumes { share > 0.95 } else { share == 0.0 }, "{share} were resumed");
        }
        let name = format!("a {kind} connection");
        figure(&format!("{name} with one call"), &format!("{:.0} µs", median(costs[0].clone())));
        let ratio = ratio(&costs[0], &costs[1]);
        report_ratio(&format!("{name}, compared with an echo"), ratio, Some(CONNECTION_RATIO_MAX));
    }
}

/// Reports each server's calls a second, with p50 and p99. The servers take turns.
async fn report_capacity(servers: &[(&str, &Arc<EncryptWorkload>)]) {
    let mut samples = vec![[const { Vec::new() }; 3]; servers.len()];
    for _ in 0..ROUNDS / 2 {
        for ((_, workload), [rates, p50, p99]) in servers.iter().zip(&mut samples) {
            let calls = measure(workload, closed_loop(IN_FLIGHT, Duration::from_secs(1))).await;
            rates.push(count_calls(&calls).0 as f64 / calls.duration.as_secs_f64());
            p50.extend(percentile(&calls, 0.5));
            p99.extend(percentile(&calls, 0.99));
        }
    }
    for ((name, _), samples) in servers.iter().zip(samples) {
        let [rate, p50, p99] = samples.map(median);
        figure(
            &format!("{name}: rate, p50 and p99"),
            &format!("{rate:.0} calls/s; {p50:.1} ms; {p99:.1} ms"),
        );
    }
}

async fn measure_memory_at_rest(region: &Region) -> u64 {
    RealEnv.sleep(REST).await;
    resident_mb(region.pid(1))
}

/// Enables TLS for AWS's protocols, which a development Region serves without TLS. Returns the
/// endpoint.
pub async fn restart_with_tls(region: &mut Region) -> String {
    region.wait_serving(1).await;
    region.stop(1);
    let path = region.config(1);
    let text = fs::read_to_string(&path).expect("a configuration");
    let text = text.replace("tls = false", "tls = true");
    // All clients have one address.
    fs::write(&path, text + "\n[limits]\nconnections_per_client = 100000\n").expect("written");
    region.start_node(1);
    region.wait_serving(1).await;
    let config = Config::load(&path, &Overrides::default()).expect("a configuration");
    config.aws.listen.expect("an address").to_string()
}

/// Waits until the server accepts connections, and sends the request. Returns the response's body.
pub async fn first_response(tls: &TlsConnector, endpoint: &str, request: &[u8]) -> Vec<u8> {
    wait_until("the server accepts connections", Duration::from_secs(20), async || {
        connect(tls, endpoint).await.is_ok()
    })
    .await;
    let mut connection = connect(tls, endpoint).await.expect("a connection");
    let (status, body) = exchange(&mut connection, request).await.expect("a response");
    assert_eq!(status, 200, "{}", String::from_utf8_lossy(&body));
    body
}
