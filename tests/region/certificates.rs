//! Certificates are renewed before they expire, and a Region recovers if all have expired.

use std::fs;
use std::process::Command;
use std::time::Duration;

use keyward_env::{Env, RealEnv};

use crate::bounds::{bound, limit, scenarios};
use crate::patient::{create_key, encrypt};
use crate::support::{KEYWARD, Region, wait_until};

/// Lifetime of certificates in these tests, in seconds.
const LIFETIME_SECONDS: u64 = 10;

/// Configures all nodes to issue themselves certificates that last [`LIFETIME_SECONDS`].
async fn with_short_certificates(region: &mut Region) {
    region.wait_serving(region.nodes.into()).await;
    for node in 1..=region.nodes {
        region.stop(node);
        let path = region.config(node);
        let config = fs::read_to_string(&path).expect("a configuration");
        let lines: Vec<String> = config
            .lines()
            .map(|line| match line.starts_with("certificate_seconds") {
                true => format!("certificate_seconds = {LIFETIME_SECONDS}"),
                false => line.to_owned(),
            })
            .collect();
        assert_ne!(
            lines.join("\n"),
            config.trim_end(),
            "the configuration has no `certificate_seconds`"
        );
        fs::write(&path, lines.join("\n")).expect("written");
        region.start_node(node);
    }
}

/// Returns the expiry time of each node's certificate, in seconds since 1970, as `cluster status`
/// reports it.
async fn expiry_times(region: &Region) -> Vec<i64> {
    let status = region.status().await.expect("a status");
    let nodes = status.nodes.iter();
    nodes.map(|node| node.certificate_not_after.map_or(0, |at| at.seconds)).collect()
}

async fn calls_succeed_while_all_certificates_are_renewed_several_times() {
    let mut region = Region::start(3);
    with_short_certificates(&mut region).await;
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let valid = LIFETIME_SECONDS.to_string();
    region.run_ok(&["certificate", "renew", "--force", "--valid", &valid]);
    let short = async || {
        let latest = RealEnv.wall_now_ms() / 1000 + LIFETIME_SECONDS as i64;
        expiry_times(&region).await.into_iter().all(|end| end <= latest)
    };
    wait_until("every node has a short certificate", limit(Duration::from_secs(10)), short).await;
    let first = expiry_times(&region).await;
    let (mut calls, mut renewed) = (0, Duration::ZERO);
    let end = RealEnv.boot_now() + Duration::from_secs(LIFETIME_SECONDS * 4);
    while RealEnv.boot_now() < end {
        // Each call uses a new connection, so that certificates are verified all the time.
        for node in 1..=3 {
            encrypt(&region.client(&[node]), &key).await.expect("a call");
            calls += 1;
        }
        if RealEnv.boot_now() > renewed + Duration::from_secs(LIFETIME_SECONDS / 5) {
            region.run_ok(&["certificate", "renew", "--valid", &valid]);
            renewed = RealEnv.boot_now();
        }
        RealEnv.sleep(Duration::from_millis(20)).await;
    }
    bound!(calls > 300, "{calls} calls");
    let last = expiry_times(&region).await;
    let renewed =
        first.iter().zip(&last).all(|(first, last)| last - first >= LIFETIME_SECONDS as i64 * 2);
    assert!(renewed, "not all nodes renewed their certificates: {first:?} {last:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_recovers_after_all_certificates_expired() {
    let mut region = Region::start(3);
    with_short_certificates(&mut region).await;
    region.wait_serving(3).await;
    region.run_ok(&["certificate", "renew", "--force", "--valid", "2"]);
    for node in 1..=3 {
        region.stop(node);
    }
    RealEnv.sleep(Duration::from_secs(LIFETIME_SECONDS + 1)).await;
    // As in docs/operate/emergencies.md, on the host of one member.
    let out = region.dir.path().join("recovered");
    let recovered = Command::new(KEYWARD)
        .args(["cluster", "recover-operator", "--operator", "rescue", "--config"])
        .arg(region.config(2))
        .arg("--out")
        .arg(&out)
        .output()
        .expect("keyward runs");
    let error = String::from_utf8_lossy(&recovered.stderr);
    assert!(recovered.status.success(), "{error}");
    for node in 1..=3 {
        region.start_node(node);
    }
    let rejected = region.run(&["cluster", "status"]);
    let error = String::from_utf8_lossy(&rejected.stderr);
    assert_eq!(rejected.status.code(), Some(1), "the old certificate has expired: {error}");
    assert!(error.contains("keyward cluster recover-operator"), "{error}");
    for file in ["operator.pem", "operator.key"] {
        fs::copy(out.join(file), region.pki(file)).expect("copied");
    }
    region.wait_serving(3).await;
    region.run_ok(&["cluster", "status"]);
    let dir = region.node_dir(2).join("data").join("audit").display().to_string();
    let query =
        ["--output", "json", "audit", "query", "--directory", &dir, "--event", "RecoverOperator"];
    assert!(region.run_ok(&query).contains("user/rescue"), "the recovery has no audit record");
}

scenarios! {
    both: [
        calls_succeed_while_all_certificates_are_renewed_several_times,
    ],
}
