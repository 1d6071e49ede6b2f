//! The cost of the audit trail. Two nodes have the same data, one with an audit trail and one
//! without. Of two echo servers, one hashes and writes as many bytes as a record has. All get the same
//! load in turn.

use crate::report::{Verdict, figure, figure_with_limit};
use crate::servers::{
    BenchServer, ServerKind, WINDOWS, difference, format_difference, median, ratio,
};
use crate::support::{Region, create_key, encrypt};

/// The highest share of the audit record in the CPU time of an Encrypt.
const SHARE_MAX: f64 = 0.25;

/// Measures rounds of one window for each server.
pub async fn measure_audit_cost() {
    let mut region = Region::start(1);
    region.wait_serving(1).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let response = encrypt(&region.client(&[]), &key).await.expect("a ciphertext");
    region.stop(1);
    figure("size of the record of an Encrypt", &format!("{} bytes", record_bytes(&region)));
    let servers = [
        BenchServer::start(&region, ServerKind::WithoutAudit, 1, &key).await,
        BenchServer::start(&region, ServerKind::WithAudit, 2, &key).await,
        BenchServer::start_echo(&region, 3, &response).await,
        BenchServer::start_floor(&region, ServerKind::RecordFloor, 4, &response).await,
    ];
    // Indexed as the servers.
    let mut costs = [const { Vec::new() }; 4];
    let mut latencies = [const { Vec::new() }; 2];
    for round in 0..WINDOWS {
        for at in (0..servers.len()).map(|turn| (round + turn) % servers.len()) {
            costs[at].push(servers[at].measure_cpu().await.0);
            if let Some(latencies) = latencies.get_mut(at) {
                latencies.push(servers[at].measure_latency().await);
            }
        }
    }
    let [without, with, echo, floor] = costs;
    figure("CPU time of a record", &format_difference(difference(&with, &without)));
    let share = |more: &[f64], less: &[f64]| {
        let extra: Vec<_> = more.iter().zip(less).map(|(more, less)| more - less).collect();
        let (middle, low, high) = ratio(&extra, &with);
        let text = format!("{:.0} % ({:.0} to {:.0})", 100.0 * middle, 100.0 * low, 100.0 * high);
        (text, Verdict::at_most(low, high, SHARE_MAX))
    };
    let ((text, verdict), limit) = (share(&with, &without), format!("{} %", 100.0 * SHARE_MAX));
    figure_with_limit("the record's share of an Encrypt", &text, &limit, verdict);
    figure("the floor of that share", &share(&floor, &echo).0);
    let [without, with] = latencies.map(median);
    figure("latency, one in flight", &format!("{with:.0} µs; without a trail {without:.0} µs"));
}

/// Returns the length of the line of an Encrypt in the trail of node 1.
fn record_bytes(region: &Region) -> usize {
    let files = std::fs::read_dir(region.node_dir(1).join("data/audit")).expect("a trail");
    let text: String =
        files.filter_map(|file| std::fs::read_to_string(file.ok()?.path()).ok()).collect();
    let mut lines = text.split_inclusive('\n');
    lines.find(|line| line.contains(r#""eventName":"Encrypt""#)).expect("a record").len()
}
