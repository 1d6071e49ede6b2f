//! The audit trail: each call leaves a record on the node that handled it, whether or not it
//! succeeded.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use serde_json::Value;

use crate::patient::{create_key, decrypt, encrypt, set_enabled};
use crate::support::skip::skip;
use crate::support::{self, KEYWARD, PATIENCE, Region, code, wait_until};

/// Returns the audit records in a directory, as `keyward audit query` prints them.
fn records(dir: &Path, arguments: &[&str]) -> Vec<Value> {
    let output = Command::new(KEYWARD)
        .args(["--output", "json", "audit", "query", "--directory"])
        .arg(dir)
        .args(arguments)
        .output()
        .expect("keyward runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && error.is_empty(), "audit query: {error}");
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .map(|line| serde_json::from_str(line).expect("a record is JSON"))
        .collect()
}

fn names(records: &[Value]) -> Vec<String> {
    records
        .iter()
        .map(|r| {
            let error = r["errorCode"].as_str().unwrap_or("ok");
            format!("{} {error}", r["eventName"].as_str().unwrap_or_default())
        })
        .collect()
}

/// Returns whether `/readyz` reports that the node is ready, and its response.
pub fn ready(region: &Region, node: u16) -> (bool, String) {
    let port = region.port_base + 100 + node;
    let mut response = String::new();
    let result = std::net::TcpStream::connect(("127.0.0.1", port)).and_then(|mut stream| {
        stream.write_all(
            b"GET /readyz?once HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n",
        )?;
        stream.read_to_string(&mut response)
    });
    assert!(result.is_ok(), "/readyz does not respond");
    (response.starts_with("HTTP/1.1 200"), response)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_call_leaves_one_audit_record_that_survives_sigkill() {
    let mut region = Region::start(1);
    region.wait_serving(1).await;
    let dir = region.node_dir(1).join("data/audit");
    let client = region.client(&[]);
    let key = create_key(&client).await.expect("a key");
    let before = records(&dir, &[]).len();
    let blob = encrypt(&client, &key).await.expect("a ciphertext").ciphertext_blob;
    decrypt(&client, &blob).await.expect("a plaintext");
    set_enabled(&client, &key, false).await.expect("disabled");
    assert_eq!(code(encrypt(&client, &key).await), "DisabledException");
    let unknown = "1234abcd-12ab-34cd-56ef-1234567890ab";
    assert_eq!(code(encrypt(&client, unknown).await), "NotFoundException");
    // An operator may not use keys. The attempt leaves a record, too.
    let operator = region.client_as("operator", &[], Duration::from_secs(5));
    assert_eq!(code(encrypt(&operator, &key).await), "AccessDeniedException");
    region.run_ok(&["cluster", "rotate-domain-key"]);
    // The last response was sent, so its record must have been written to the operating system.
    region.kill(1);
    let all = records(&dir, &[]);
    let new: Vec<Value> = all[before..]
        .iter()
        .filter(|r| r["eventName"] != "ClusterStatus" && r["eventType"] == "AwsApiCall")
        // Calls that were repeated, because the lease had expired on a busy machine.
        .filter(|r| r["errorCode"] != "DependencyTimeoutException")
        .cloned()
        .collect();
    assert_eq!(
        names(&new),
        [
            "Encrypt ok",
            "Decrypt ok",
            "DisableKey ok",
            "Encrypt DisabledException",
            "Encrypt NotFoundException",
            "Encrypt AccessDenied",
            "RotateDomainKey ok",
        ]
    );
    let encrypted = &new[0];
    assert_eq!(encrypted["eventSource"], "kms.amazonaws.com");
    assert_eq!(encrypted["userIdentity"]["arn"], "arn:aws:iam::111122223333:user/dev");
    assert_eq!(encrypted["requestParameters"]["keyId"], key.as_str());
    assert!(encrypted["resources"][0]["ARN"].as_str().expect("an ARN").ends_with(&key));
    assert_eq!(encrypted["sourceIPAddress"], "127.0.0.1");
    assert_eq!(encrypted["tlsDetails"]["tlsVersion"], "TLSv1.3");
    assert_eq!(encrypted["readOnly"], true);
    assert_eq!(new[2]["readOnly"], false);
    assert!(new[1]["additionalEventData"]["keyMaterialId"].is_string());
    assert!(new[3]["resources"][0]["ARN"].as_str().expect("an ARN").ends_with(&key));
    assert_eq!(new[6]["eventSource"], "operator.keyward");
    let text = all.iter().map(Value::to_string).collect::<String>();
    assert!(!text.contains("plaintext\""), "no plaintext in a record");
    assert_eq!(records(&dir, &["--key-id", &key, "--event", "Encrypt", "--newest"]).len(), 3);
    assert_eq!(records(&dir, &["--error", "AccessDenied"]).len(), 1);

    // Sequence numbers continue without a gap after a restart.
    region.start_node(1);
    region.wait_serving(1).await;
    drop(encrypt(&client, &key).await);
    let all = records(&dir, &[]);
    let number = |r: &Value| r["additionalEventData"]["keyward"]["sequence"].as_u64();
    for pair in all.windows(2) {
        assert_eq!(number(&pair[0]).map(|n| n + 1), number(&pair[1]), "{pair:?}");
    }
}

/// Breaks the audit trail of the leader, and repairs it. Meanwhile the node rejects calls with that
/// reason, transfers leadership and is not ready. Afterwards it serves again by itself.
async fn check_broken_audit_trail(
    region: &Region,
    key: &str,
    reason: &str,
    break_disk: impl FnOnce(),
    repair_disk: impl FnOnce(),
) {
    region.make_leader(1).await;
    let client = region.client(&[1]);
    break_disk();
    wait_until("the node rejects calls", PATIENCE, async || {
        support::encrypt(&client, key)
            .await
            .is_err_and(|error| error.message.contains("audit trail"))
    })
    .await;
    let error = support::encrypt(&client, key).await.expect_err("an error");
    assert!(error.retryable && error.message.contains(reason), "{error}");
    let (is_ready, response) = ready(region, 1);
    assert!(
        !is_ready && response.contains("audit trail") && response.contains(reason),
        "{response}"
    );
    wait_until("another node leads", PATIENCE, async || {
        let others = region.client_as("operator", &[2, 3], Duration::from_secs(2));
        let request = keyward_proto::v1::ClusterStatusRequest {};
        let status = others
            .operator(keyward_client::Retry::Safe, request, |mut c, r| async move {
                c.cluster_status(r).await
            })
            .await;
        status.is_ok_and(|status| status.leader_id.is_some_and(|leader| leader != 1))
    })
    .await;
    for node in [2, 3] {
        let client = region.client(&[node]);
        assert_eq!(code(encrypt(&client, key).await), "ok", "node {node} serves");
    }
    repair_disk();
    wait_until("the node serves again", PATIENCE, async || {
        encrypt(&client, key).await.is_ok() && ready(region, 1).0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_full_audit_disk_rejects_calls_until_there_is_space() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let small = region.dir.path().join("small");
    fs::create_dir(&small).expect("created");
    let mounted = Command::new("mount")
        .args(["-t", "tmpfs", "-o", "size=4m", "tmpfs"])
        .arg(&small)
        .status()
        .is_ok_and(|status| status.success());
    if !mounted {
        skip("a small file system cannot be mounted here: that needs root");
        return;
    }
    let text = fs::read_to_string(region.config(1)).expect("read");
    let text = text
        .replace("segment_bytes = 8388608", "segment_bytes = 65536\nreserve_bytes = 0")
        .replace("[audit]", &format!("[audit]\ndirectory = \"{}\"", small.join("audit").display()));
    assert!(text.contains("65536") && text.contains("small/audit"), "{text}");
    fs::write(region.config(1), text).expect("written");
    region.stop(1);
    region.start_node(1);
    region.wait_serving(3).await;
    let ballast = small.join("ballast");
    let fill = || {
        let of = format!("of={}", ballast.display());
        drop(Command::new("dd").args(["if=/dev/zero", "bs=4k", &of]).output());
    };
    let free = || fs::remove_file(&ballast).expect("removed");
    check_broken_audit_trail(&region, &key, "space", fill, free).await;
    // Successful calls must have records. Rejected calls need not.
    let ok = |r: &&Value| r["eventName"] == "Encrypt" && r.get("errorCode").is_none();
    assert!(records(&small.join("audit"), &[]).iter().filter(ok).count() >= 1);
    region.stop(1);
    RealEnv.sleep(Duration::from_millis(100)).await;
    let unmounted = Command::new("umount").arg(&small).status();
    assert!(unmounted.is_ok_and(|status| status.success()));
}

/// The disk accepts writes, but fails to sync them. Successful calls before and after the failure
/// have exactly one record each, and the sequence has no gap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_audit_disk_fails_to_sync_rejects_calls_until_it_works_again() {
    let mut region = Region::start(3);
    let Some(shim) = region.compile("failing_sync", include_str!("shims/failing_sync.c")) else {
        return;
    };
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let flag = region.dir.path().join("fail-sync");
    region.stop(1);
    region.environment = vec![
        ("LD_PRELOAD".to_owned(), shim.display().to_string()),
        ("KEYWARD_TEST_FAIL_SYNC".to_owned(), flag.display().to_string()),
    ];
    region.start_node(1);
    region.environment.clear();
    region.wait_serving(3).await;
    let break_disk = || fs::write(&flag, "").expect("written");
    let repair_disk = || fs::remove_file(&flag).expect("removed");
    check_broken_audit_trail(&region, &key, "cannot sync", break_disk, repair_disk).await;
    set_enabled(&region.client(&[1]), &key, false).await.expect("disabled");
    region.kill(1);
    let all = records(&region.node_dir(1).join("data/audit"), &[]);
    let number = |r: &Value| r["additionalEventData"]["keyward"]["sequence"].as_u64();
    for pair in all.windows(2) {
        assert_eq!(number(&pair[0]).map(|n| n + 1), number(&pair[1]), "{pair:?}");
    }
    assert_eq!(names(&all).iter().filter(|name| *name == "DisableKey ok").count(), 1);
}
