//! The cost of quotas. Admitted calls are compared with calls on a node without quotas, and
//! throttled calls with calls on an echo server. All servers have the same TLS and clients, and
//! responses of the same size. None has an audit trail, whose cost is the same for every call
//! (`recording`).

use crate::report::{Verdict, figure, figure_with_limit};
use crate::servers::{
    BenchServer, IN_FLIGHT, ServerKind, WINDOWS, difference, format_difference, median,
};
use crate::support::{Region, create_key, encrypt};

const PRINCIPAL: &str = "arn:aws:iam::111122223333:user/dev";
/// How much more CPU time than an echo a throttled call may take, as a fraction of the echo's.
const THROTTLED_EXTRA_MAX: f64 = 0.1;

/// Measures rounds of one window for each server.
pub async fn measure_quota_cost() {
    let mut region = Region::start(1);
    region.wait_serving(1).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let response = encrypt(&region.client(&[]), &key).await.expect("a ciphertext");
    region.stop(1);
    let without_quotas = BenchServer::start(&region, ServerKind::WithoutAudit, 1, &key).await;
    let echo = BenchServer::start_echo(&region, 2, &response).await;
    let high_limit = ["--limit", "10000000/s"];
    let set_quotas = async |region: &mut Region, quotas: &[&[&str]]| {
        region.start_node(1);
        region.wait_serving(1).await;
        for quota in quotas {
            region.run_ok(&[&["quota", "set"], *quota].concat());
        }
        region.stop(1);
    };
    let account_quota = [&["--account", "111122223333"], &high_limit[..]].concat();
    let principal_quota = [&["--principal", PRINCIPAL], &high_limit[..]].concat();
    set_quotas(&mut region, &[&account_quota, &principal_quota]).await;
    let with_quotas = BenchServer::start(&region, ServerKind::WithoutAudit, 3, &key).await;
    set_quotas(&mut region, &[&["--principal", PRINCIPAL, "--limit", "30/s"]]).await;
    let throttling = BenchServer::start(&region, ServerKind::WithoutAudit, 4, &key).await;

    let servers = [&without_quotas, &with_quotas, &throttling, &echo];
    let mut costs = [const { Vec::new() }; 4];
    let mut throttled = [const { Vec::new() }; 4];
    for round in 0..WINDOWS {
        for turn in 0..4 {
            let server = (round + turn) % 4;
            let (cost, fraction) = servers[server].measure_cpu().await;
            costs[server].push(cost);
            throttled[server].push(fraction);
        }
    }
    let [without_quotas, with_quotas, throttling, echo] = costs;
    let fractions = throttled.map(median);
    assert!(
        fractions[0] == 0.0 && fractions[1] == 0.0 && fractions[2] > 0.99,
        "unexpected fractions of throttled calls: {fractions:?}"
    );
    let extra = difference(&with_quotas, &without_quotas);
    println!(
        "CPU time of Encrypt, {IN_FLIGHT} in flight, no audit trail: {:.1} µs without quotas, {:.1} µs with two quotas",
        median(without_quotas),
        median(with_quotas)
    );
    figure("two quotas, minus no quotas", &format_difference(extra));
    let (extra, low, high) = difference(&throttling, &echo);
    let (throttling, echo) = (median(throttling), median(echo));
    let limit = echo * THROTTLED_EXTRA_MAX;
    println!(
        "CPU time of a throttled call, no audit trail: {throttling:.1} µs; an echo: {echo:.1} µs"
    );
    figure_with_limit(
        "a throttled call, minus an echo",
        &format_difference((extra, low, high)),
        &format!("{limit:.2} µs"),
        Verdict::at_most(low, high, limit),
    );
}
