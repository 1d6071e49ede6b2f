//! Several Regions: memory, the replication lag, and the duration of a failover.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_client::{CallError, Client, Retry};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;

use crate::report::{Verdict, figure_with_limit};
use crate::support::regions::{NAMES, Regions};
use crate::support::{Load, encrypt, wait_until};
use crate::{report_duration, report_failed_calls};

const IRELAND: &str = NAMES[1];
const VIRGINIA: &str = NAMES[2];
/// The changes per second while the replication lag is measured.
const CHANGE_RATE: u64 = 100;
/// The number of tasks that make these changes.
const CHANGERS: usize = 4;
/// The number of changes whose replication lag is measured, one after the other.
const PROBES: usize = 200;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of clients that create keys concurrently.
const CREATORS: usize = 64;
/// The most memory of all processes together.
const MEMORY_MB_MAX: u64 = 600;
/// The longest time until a new replica can be used.
const REPLICA_MS_MAX: u128 = 1000;
/// The highest 99th percentile of the replication lag.
const LAG_MS_MAX: u128 = 500;

async fn set_rotation_period(client: &Client, key: &str, days: i32) -> Result<(), CallError> {
    let request = v1::EnableKeyRotationRequest {
        key_id: key.to_owned(),
        rotation_period_in_days: Some(days),
    };
    client
        .key(Retry::Safe, request, |mut c, r| async move { c.enable_key_rotation(r).await })
        .await
        .map(drop)
}

async fn rotation_period(client: &Client, key: &str) -> Option<i32> {
    let request = v1::GetKeyRotationStatusRequest { key_id: key.to_owned() };
    let status = client
        .key(Retry::Safe, request, |mut c, r| async move { c.get_key_rotation_status(r).await })
        .await;
    status.ok()?.rotation_period_in_days
}

/// Creates a multi-Region key with replicas. Returns its id.
async fn create_multi_region_key(client: &Client, replicas: &[&str]) -> String {
    let request =
        v1::CreateKeyRequest { multi_region: Some(true), ..v1::CreateKeyRequest::default() };
    let created = client
        .key(Retry::IfUnsent, request, |mut c, r| async move { c.create_key(r).await })
        .await
        .expect("a key");
    let key = created.key_metadata.expect("metadata").key_id;
    for region in replicas {
        let request = v1::ReplicateKeyRequest {
            key_id: key.clone(),
            replica_region: (*region).to_owned(),
            ..v1::ReplicateKeyRequest::default()
        };
        client
            .key(Retry::IfUnsent, request, |mut c, r| async move { c.replicate_key(r).await })
            .await
            .expect("a replica");
    }
    key
}

/// Runs all measurements of this module on three Regions of three nodes.
pub async fn measure_lag_and_failover(keys: usize) {
    let regions = Regions::start(3);
    let virginia = regions.client(VIRGINIA, CALL_TIMEOUT);
    let ireland = regions.client(IRELAND, CALL_TIMEOUT);
    measure_memory(&regions);
    measure_replication(&virginia, &ireland).await;
    measure_lag(&regions, &virginia, &ireland).await;
    measure_failover(&regions, keys).await;
}

/// Reports the memory of all processes. Pages that several processes share, such as those of the
/// program, count once (proportional set size, proc_pid_smaps_rollup(5)).
fn measure_memory(regions: &Regions) {
    let kib = |process: u32| {
        let text = std::fs::read_to_string(format!("/proc/{process}/smaps_rollup")).ok()?;
        let line = text.lines().find_map(|line| line.strip_prefix("Pss:"))?;
        line.trim().trim_end_matches(" kB").parse::<u64>().ok()
    };
    let nodes = regions.processes();
    let sum: u64 = nodes.iter().filter_map(|process| kib(*process)).sum();
    figure_with_limit(
        &format!("memory of {} idle nodes", nodes.len()),
        &format!("{} MiB", sum >> 10),
        &format!("{MEMORY_MB_MAX} MB"),
        Verdict::of(sum * 1024 < MEMORY_MB_MAX * 1_000_000),
    );
}

/// Measures the time from the response of ReplicateKey until the replica can be used.
async fn measure_replication(virginia: &Client, ireland: &Client) {
    let mut delays = Vec::new();
    for _ in 0..20 {
        let key = create_multi_region_key(virginia, &[IRELAND]).await;
        let began = RealEnv.boot_now();
        while encrypt(ireland, &key).await.is_err() {
            RealEnv.sleep(Duration::from_millis(1)).await;
        }
        delays.push(RealEnv.boot_now() - began);
    }
    let (median, max) = crate::median_and_max_ms(delays);
    figure_with_limit(
        "a new replica is usable",
        &format!("median {median} ms, maximum {max} ms"),
        &format!("{REPLICA_MS_MAX} ms"),
        Verdict::of(max < REPLICA_MS_MAX),
    );
}

/// Measures the time from the acknowledgement of a change until another Region returns it, while
/// other keys are changed.
async fn measure_lag(regions: &Regions, virginia: &Arc<Client>, ireland: &Arc<Client>) {
    let key = regions.create_replicated_key(VIRGINIA).await;
    let mut other_keys = Vec::new();
    for _ in 0..20 {
        other_keys.push(create_multi_region_key(virginia, &NAMES[..2]).await);
    }
    let stop = Arc::new(AtomicBool::new(false));
    let changers: Vec<_> = (0..CHANGERS)
        .map(|number| {
            let (client, stop) = (Arc::clone(virginia), Arc::clone(&stop));
            let keys = other_keys.clone();
            RealEnv.start(async move {
                let (began, mut count) = (RealEnv.boot_now(), 0u32);
                while !stop.load(Ordering::Relaxed) {
                    let key = &keys[(count as usize * CHANGERS + number) % keys.len()];
                    let days = 90 + (count % 1000) as i32;
                    set_rotation_period(&client, key, days).await.expect("a change");
                    count += 1;
                    let interval = Duration::from_secs(1) * CHANGERS as u32;
                    let next = began + interval * count / CHANGE_RATE as u32;
                    RealEnv.sleep(next.saturating_sub(RealEnv.boot_now())).await;
                }
                f64::from(count) / (RealEnv.boot_now() - began).as_secs_f64()
            })
        })
        .collect();
    let mut lags = Vec::new();
    for probe in 0..PROBES {
        let days = 100 + i32::try_from(probe).expect("a small number");
        set_rotation_period(virginia, &key, days).await.expect("a change");
        let acknowledged = RealEnv.boot_now();
        while rotation_period(ireland, &key).await != Some(days) {
            RealEnv.sleep(Duration::from_millis(1)).await;
        }
        lags.push(RealEnv.boot_now() - acknowledged);
    }
    stop.store(true, Ordering::Relaxed);
    let mut rate = 0.0;
    for changer in changers {
        rate += changer.await.expect("the task completes");
    }
    lags.sort_unstable();
    let percentile = |percent: usize| lags[lags.len() * percent / 100].as_millis();
    println!("{rate:.0} other changes per second");
    figure_with_limit(
        "replication lag",
        &format!("p50 {} ms, p99 {} ms", percentile(50), percentile(99)),
        &format!("{LAG_MS_MAX} ms"),
        Verdict::of(percentile(99) < LAG_MS_MAX),
    );
}

/// Measures a planned failover, then the promotion after the loss of a Region.
async fn measure_failover(regions: &Regions, keys: usize) {
    let clients: Vec<_> = (0..CREATORS).map(|_| regions.client(VIRGINIA, CALL_TIMEOUT)).collect();
    let creators = clients.into_iter().enumerate().map(|(number, client)| {
        RealEnv.start(async move {
            let mut last = String::new();
            for _ in (number..keys).step_by(CREATORS) {
                last = create_multi_region_key(&client, &NAMES[..2]).await;
            }
            last
        })
    });
    let mut key = String::new();
    for creator in creators.collect::<Vec<_>>() {
        key = creator.await.expect("the task completes");
    }
    let is_replicated = |status: &serde_json::Value| {
        status["Links"].as_array().is_some_and(|all| all.iter().all(|one| one["Unshipped"] == 0))
    };
    let replicated = async || is_replicated(&regions.json(VIRGINIA, &["region", "status"]));
    wait_until("all changes are replicated", Duration::from_secs(120), replicated).await;
    let client = regions.client(IRELAND, CALL_TIMEOUT);
    wait_until("the last replica can be used", Duration::from_secs(20), async || {
        encrypt(&client, &key).await.is_ok()
    })
    .await;
    let load = Load::start(
        NAMES.iter().map(|region| regions.client(region, CALL_TIMEOUT)).collect(),
        &key,
        Duration::from_millis(5),
    );
    let began = RealEnv.boot_now();
    let moved = regions.json(VIRGINIA, &["region", "fail-over", "--to", IRELAND]);
    let duration = RealEnv.boot_now() - began;
    let calls = load.stop().await;
    println!(
        "planned failover of {} keys: {} keys not moved; {} calls succeeded in all Regions meanwhile",
        moved["Offered"], moved["Left"], calls.succeeded
    );
    // The limit is 10 s for each 1,000 keys.
    let limit = Duration::from_secs(10 * keys.div_ceil(1000) as u64);
    report_duration("planned failover", duration, limit);
    report_failed_calls("failed calls during the failover", calls.failures.len());
    regions.fault(&["down", IRELAND]);
    let mut duration = Duration::ZERO;
    wait_until("the promotion succeeds", Duration::from_secs(20), async || {
        let began = RealEnv.boot_now();
        let output = regions.run(VIRGINIA, &["region", "promote", "--lost", IRELAND]);
        duration = RealEnv.boot_now() - began;
        output.status.success()
    })
    .await;
    // This is the command that succeeds: 5 s after the last contact with the lost Region.
    report_duration("promotion after the loss of a Region", duration, Duration::from_secs(5));
}
