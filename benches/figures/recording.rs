//! The cost of the audit trail. Two servers have the same data, one with an audit trail and one
//! without. They get the same load in turn: 64 calls in flight, then one call at a time.

use crate::report::{Verdict, figure, figure_with_limit};
use crate::servers::{
    BenchServer, IN_FLIGHT, ServerKind, WINDOWS, difference, format_difference, median,
};
use crate::support::{Region, create_key};

/// The highest CPU time of an audit record, in microseconds.
const RECORD_US_MAX: f64 = 4.0;

/// Measures pairs of windows, in alternating order. The result is the median of their differences.
pub async fn measure_audit_cost() {
    let mut region = Region::start(1);
    region.wait_serving(1).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    region.stop(1);
    let servers = [
        BenchServer::start(&region, ServerKind::WithoutAudit, 1, &key).await,
        BenchServer::start(&region, ServerKind::WithAudit, 2, &key).await,
    ];
    // Indexed as the servers.
    let mut costs = [const { Vec::new() }; 2];
    let mut latencies = [const { Vec::new() }; 2];
    for pair in 0..WINDOWS {
        for turn in 0..2 {
            let at = (pair + turn) % 2;
            costs[at].push(servers[at].measure_cpu().await.0);
            latencies[at].push(servers[at].measure_latency().await);
        }
    }
    let [without, with] = costs;
    let (record, low, high) = difference(&with, &without);
    let (with, without) = (median(with), median(without));
    println!(
        "CPU time of Encrypt, {IN_FLIGHT} in flight: {with:.1} µs with an audit trail, {without:.1} µs without (medians of {WINDOWS} windows each)"
    );
    figure_with_limit(
        "CPU time of a record",
        &format_difference((record, low, high)),
        &format!("{RECORD_US_MAX} µs"),
        Verdict::at_most(low, high, RECORD_US_MAX),
    );
    figure("the record's share of an Encrypt", &format!("{:.0} %", 100.0 * record / with));
    let [without, with] = latencies.map(median);
    figure("latency, one in flight", &format!("{with:.0} µs; without a trail {without:.0} µs"));
}
