//! The control plane: the rate of changes compared with the disk, and the effect of changes on
//! calls with other keys.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_load::percentile;

use crate::loads::{closed_loop, count_calls, load_target, measure, open_loop};
use crate::report::{Verdict, figure, figure_with_limit};
use crate::servers::{format_ratio, median, process_cpu_time, ratio, report_ratio_interval};
use crate::support::{Region, create_key};

const ROUNDS: usize = 12;
const WINDOW: Duration = Duration::from_millis(1500);
/// The approximate size of an entry in the Raft log.
const ENTRY_BYTES: usize = 1024;
/// The rate of changes in [`measure_interference`], per second.
const CHANGE_RATE: f64 = 100.0;
/// The rate of calls with other keys, per second.
const CALL_RATE: f64 = 2000.0;
/// The lowest ratio of changes to syncs.
const CHANGES_PER_SYNC_MIN: f64 = 0.12;
/// The highest ratio of the 99th percentiles with and without changes.
const INTERFERENCE_MAX: f64 = 1.5;

/// Measures how often per second the disk of the node can sync a growing file.
fn measure_syncs(region: &Region, duration: Duration) -> f64 {
    let path = region.dir.path().join("syncs");
    let mut file = std::fs::File::create(&path).expect("a file");
    let began = RealEnv.boot_now();
    let mut count = 0.0;
    while RealEnv.boot_now() - began < duration {
        file.write_all(&[7; ENTRY_BYTES]).expect("written");
        file.sync_data().expect("synced");
        count += 1.0;
    }
    count / (RealEnv.boot_now() - began).as_secs_f64()
}

/// Measures CreateKey with 1 client and with 64 clients, compared with the disk.
pub async fn compare_changes_with_disk() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let target = load_target(&region, &[1], vec![key], "create-key").await;
    measure(&target, closed_loop(64, WINDOW)).await;
    let (mut one_client, mut many_clients, mut syncs) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        syncs.push(measure_syncs(&region, WINDOW / 3));
        for (clients, rates) in [(1, &mut one_client), (64, &mut many_clients)] {
            let measurement = measure(&target, closed_loop(clients, WINDOW)).await;
            let (succeeded, failed) = count_calls(&measurement);
            assert_eq!(failed, 0, "changes failed");
            rates.push(succeeded as f64 / measurement.duration.as_secs_f64());
        }
    }
    let (one_per_sync, many_per_sync) = (ratio(&one_client, &syncs), ratio(&many_clients, &syncs));
    figure("syncs of the disk", &format!("{:.0}/s", median(syncs)));
    figure("CreateKey, 1 client", &format!("{:.0}/s", median(one_client)));
    let (_, low, high) = one_per_sync;
    figure_with_limit(
        "1 client, compared with the syncs",
        &format_ratio(one_per_sync),
        &format!("at least {CHANGES_PER_SYNC_MIN}"),
        Verdict::at_least(low, high, CHANGES_PER_SYNC_MIN),
    );
    figure("CreateKey, 64 clients", &format!("{:.0}/s", median(many_clients)));
    figure("64 clients, compared with the syncs", &format_ratio(many_per_sync));
}

/// Measures the latency of calls with one key, with and without changes of other keys.
pub async fn measure_interference() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let client = region.client(&[]);
    let key = create_key(&client).await.expect("a key");
    let mut other_keys = Vec::new();
    for _ in 0..100 {
        other_keys.push(create_key(&client).await.expect("a key"));
    }
    let calls = load_target(&region, &[1], vec![key], "encrypt").await;
    let changes = load_target(&region, &[1], other_keys, "update-key-description").await;
    let pid = region.pid(1);
    let (mut p99_without, mut p99_with, mut cores) = (Vec::new(), Vec::new(), Vec::new());
    // The first round warms up.
    for round in 0..=ROUNDS as u64 {
        let without = measure(&calls, open_loop(CALL_RATE, WINDOW, round)).await;
        let cpu_before = process_cpu_time(pid);
        let changes = Arc::clone(&changes);
        let changes = RealEnv
            .start(async move { measure(&changes, open_loop(CHANGE_RATE, WINDOW, round)).await });
        let with = measure(&calls, open_loop(CALL_RATE, WINDOW, round)).await;
        let (made, failed) = count_calls(&changes.await.expect("the task completes"));
        let expected = 0.7 * CHANGE_RATE * WINDOW.as_secs_f64();
        assert!(failed == 0 && made as f64 > expected, "{made} changes, {failed} failed");
        if round > 0 {
            let cpu = process_cpu_time(pid) - cpu_before;
            cores.push(cpu.as_secs_f64() / WINDOW.as_secs_f64());
            p99_without.push(percentile(&without, 0.99).expect("successful calls"));
            p99_with.push(percentile(&with, 0.99).expect("successful calls"));
        }
    }
    let p99_ratio = ratio(&p99_with, &p99_without);
    println!(
        "p99 of Encrypt: {:.2} ms with {CHANGE_RATE} changes of other keys per second, {:.2} ms without; the node used {:.2} cores",
        median(p99_with),
        median(p99_without),
        median(cores)
    );
    report_ratio_interval("p99, compared with no changes", p99_ratio, INTERFERENCE_MAX);
}
