//! The cost of calls compared with an echo server: the server's CPU time per call with 64 calls in
//! flight, and the latency of a single Encrypt. Both servers have the same TLS, payloads and
//! clients. Everything is on in the node: a compressed audit trail, two quotas, leases, permissions and metrics. Prints
//! one line for each figure, with its limit.

use std::time::Duration;

use keyward_proto::v1;

use crate::report::figure;
use crate::servers::{
    BenchCall, BenchServer, IN_FLIGHT, ServerKind, encrypt_request, median, ratio, report_ratio,
    start_compressing_region,
};
use crate::support::{Region, create_key};

const PRINCIPAL: &str = "arn:aws:iam::111122223333:user/dev";
const HIGH_LIMIT: &str = "10000000/s";
/// The number of rounds, with one window for each kind of call.
const ROUNDS: usize = 32;
/// Windows are short, so that other load on the machine affects all of them equally.
const WINDOW: Duration = Duration::from_millis(200);
/// The number of single calls in a round.
const SINGLE_CALLS: usize = 150;

/// Returns a Region of one node, with a key and two quotas. `limit` is that of the caller.
async fn start_region(limit: &str) -> (Region, String) {
    let mut region = start_compressing_region();
    region.environment.push(("KEYWARD_LAZY_RSA_STOCK".into(), "1".into()));
    region.wait_serving(1).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    region.run_ok(&["quota", "set", "--account", "111122223333", "--limit", HIGH_LIMIT]);
    region.run_ok(&["quota", "set", "--principal", PRINCIPAL, "--limit", limit]);
    region.stop(1);
    region.start_node(1);
    region.wait_serving(1).await;
    (region, key)
}

/// Returns whether all limits hold.
pub async fn measure_ratios() -> bool {
    let (mut region, key) = start_region(HIGH_LIMIT).await;
    let client = region.client(&[]);
    let small = encrypt_request(&key, &[7; 32]);
    let large = encrypt_request(&key, &[7; 4096]);
    let encrypt = async |request: &v1::EncryptRequest| {
        let call = client.key_once(request.clone(), |mut c, r| async move { c.encrypt(r).await });
        call.await.expect("a ciphertext")
    };
    let (response, large_response) = (encrypt(&small).await, encrypt(&large).await);
    let decrypt = v1::DecryptRequest {
        ciphertext_blob: response.ciphertext_blob.clone(),
        ..v1::DecryptRequest::default()
    };
    let data_key = v1::GenerateDataKeyRequest {
        key_id: key.clone(),
        key_spec: Some("AES_256".to_owned()),
        ..v1::GenerateDataKeyRequest::default()
    };
    region.stop(1);
    let echo = BenchServer::start_echo(&region, 2, &response).await;
    let large_echo = BenchServer::start_echo(&region, 3, &large_response).await;
    let floor = BenchServer::start_floor(&region, ServerKind::Floor, 5, &response).await;
    region.start_node(1);
    region.wait_serving(1).await;
    let node = BenchServer::of_node(&region, &key).await;
    let (throttling_region, throttled_key) = start_region("30/s").await;
    let throttling = BenchServer::of_node(&throttling_region, &throttled_key).await;
    let throttled = encrypt_request(&throttled_key, &[7; 32]);

    // The first two are the baselines.
    let windows = [
        ("echo", &echo, BenchCall::Encrypt(small.clone())),
        ("echo of 4 KiB", &large_echo, BenchCall::Encrypt(large.clone())),
        ("Encrypt, 32 bytes", &node, BenchCall::Encrypt(small.clone())),
        ("Decrypt, 32 bytes", &node, BenchCall::Decrypt(decrypt)),
        ("GenerateDataKey", &node, BenchCall::GenerateDataKey(data_key)),
        ("Encrypt, 4 KiB", &node, BenchCall::Encrypt(large)),
        ("throttled Encrypt", &throttling, BenchCall::Encrypt(throttled)),
        ("Encrypt on one stream", &node, BenchCall::StreamedEncrypt(1, small.clone())),
        ("Encrypt on eight streams", &node, BenchCall::StreamedEncrypt(8, small.clone())),
        ("the floor on one stream", &floor, BenchCall::StreamedEncrypt(1, small)),
    ];
    // The index of a window, the index of its baseline, and the highest ratio.
    let limits = [
        (2, 0, Some(1.1)),
        (3, 0, Some(1.6)),
        (4, 0, Some(1.6)),
        (5, 1, Some(1.6)),
        (6, 0, Some(1.0)),
        (7, 0, Some(0.8)),
        (8, 0, None),
        (9, 0, None),
    ];
    let mut costs = vec![Vec::new(); windows.len()];
    let (mut node_latency, mut echo_latency) = (Vec::new(), Vec::new());
    let single_call = BenchCall::Encrypt(encrypt_request(&key, &[7; 32]));
    for round in 0..ROUNDS {
        for turn in 0..windows.len() {
            let at = (round + turn) % windows.len();
            let (_, server, call) = &windows[at];
            costs[at].push(server.measure_cpu_of(call, WINDOW).await.0);
        }
        for turn in 0..2 {
            match (round + turn) % 2 {
                0 => node_latency.push(node.measure_latency_of(&single_call, SINGLE_CALLS).await),
                _ => echo_latency.push(echo.measure_latency_of(&single_call, SINGLE_CALLS).await),
            }
        }
    }
    println!(
        "server CPU time per call, {IN_FLIGHT} in flight, compared with an echo of the same size; median and 96 % interval of {ROUNDS} pairs"
    );
    figure("CPU time of the echo", &format!("{:.1} µs", median(costs[0].clone())));
    figure("CPU time of Encrypt", &format!("{:.1} µs", median(costs[2].clone())));
    figure("CPU time of Encrypt on one stream", &format!("{:.1} µs", median(costs[7].clone())));
    let mut all_hold = true;
    for (at, baseline, limit) in limits {
        all_hold &= report_ratio(windows[at].0, ratio(&costs[at], &costs[baseline]), limit);
    }
    report_ratio("one stream, compared with its floor", ratio(&costs[7], &costs[9]), None);
    println!(
        "median latency of a call, one in flight, compared with an echo ({:.0} µs)",
        median(echo_latency.clone())
    );
    let ratio = ratio(&node_latency, &echo_latency);
    all_hold &= report_ratio("latency of Encrypt, one in flight", ratio, Some(1.25));
    all_hold
}
