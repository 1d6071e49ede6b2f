//! Recovery: a Region that has lost its majority continues with one node, and nodes find each other
//! at new addresses.

use std::process::Command;
use std::time::Duration;

use crate::patient::{create_key, decrypt, encrypt};
use crate::support::{self, KEYWARD, PATIENCE, Region, code, wait_until};

fn recover(region: &Region, node: u16, arguments: &[&str]) -> (bool, String) {
    run_offline("recover", region, node, arguments)
}

/// Runs a `keyward cluster` command on the host of a stopped node. Returns whether it succeeded,
/// and its output.
fn run_offline(command: &str, region: &Region, node: u16, arguments: &[&str]) -> (bool, String) {
    let output = Command::new(KEYWARD)
        .args(["cluster", command, "--config"])
        .arg(region.config(node))
        .args(arguments)
        .output()
        .expect("keyward runs");
    let text = format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    (output.status.success(), text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovered_node_serves_alone_and_rejects_lost_nodes() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let blob = encrypt(&region.client(&[2]), &key).await.expect("a ciphertext").ciphertext_blob;

    // Recovery is rejected while the node runs, and while the Region has a majority.
    let (done, text) = recover(&region, 1, &["--lost", "2,3"]);
    assert!(!done && text.contains("stop this node first"), "{text}");
    region.stop(1);
    let (done, text) = recover(&region, 1, &["--lost", "2,3"]);
    assert!(!done && text.contains("has its majority"), "{text}");

    region.kill(2);
    region.kill(3);
    let (done, text) = recover(&region, 1, &[]);
    assert!(done && text.contains("What may be lost") && text.contains("--lost 2,3"), "{text}");
    let (done, text) = recover(&region, 1, &["--lost", "2"]);
    assert!(!done && text.contains("every other node"), "{text}");
    // These commands changed nothing: the node alone still has no majority.
    region.start_node(1);
    let alone = region.client(&[1]);
    wait_until("the node rejects calls", PATIENCE, async || {
        code(support::encrypt(&alone, &key).await) == "DependencyTimeoutException"
    })
    .await;
    region.stop(1);

    let (done, text) = recover(&region, 1, &["--lost", "2,3"]);
    assert!(done && text.contains("is now the only member"), "{text}");
    region.start_node(1);
    region.wait_serving(1).await;
    assert_eq!(decrypt(&alone, &blob).await.expect("a plaintext").plaintext, b"plaintext");
    let new_key = create_key(&alone).await.expect("a key");

    // Both lost nodes restart, and are a majority of the old Region. They are rejected, and exit.
    region.start_node(2);
    region.start_node(3);
    for node in [2, 3] {
        wait_until("a lost node is rejected", PATIENCE, async || {
            region.log(node).contains("was given up")
        })
        .await;
        let client = region.client_as("dev", &[node], Duration::from_millis(500));
        assert_ne!(code(support::encrypt(&client, &key).await), "ok", "a lost node serves");
    }
    wait_until("the lost nodes exit", PATIENCE, async || {
        region.has_exited(2) && region.has_exited(3)
    })
    .await;
    region.start_node(2);
    wait_until("a lost node exits again", PATIENCE, async || region.has_exited(2)).await;

    // New nodes join with new ids, and the domain key is rotated without the roots of the lost
    // nodes.
    assert_eq!(region.join(), 4);
    region.wait_serving(2).await;
    region.run_ok(&["cluster", "rotate-domain-key"]);
    let new_node = region.client(&[4]);
    assert_eq!(decrypt(&new_node, &blob).await.expect("a plaintext").plaintext, b"plaintext");
    assert_eq!(code(encrypt(&new_node, &new_key).await), "ok");
    let records = Command::new(KEYWARD)
        .args(["--output", "json", "audit", "query", "--event", "RecoverRegion", "--directory"])
        .arg(region.node_dir(1).join("data/audit"))
        .output()
        .expect("keyward runs");
    assert_eq!(String::from_utf8_lossy(&records.stdout).lines().count(), 1, "one audit record");
}

/// Of two remaining nodes, the one with the older state cannot be recovered while the other one
/// runs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_of_an_outdated_node_fails_while_a_newer_one_runs() {
    let mut region = Region::start(4);
    region.wait_serving(4).await;
    region.make_leader(2).await;
    region.stop(1);
    let key = create_key(&region.client(&[2])).await.expect("a key");
    let blob = encrypt(&region.client(&[2]), &key).await.expect("a ciphertext").ciphertext_blob;
    region.wait_serving(3).await;
    region.kill(3);
    region.kill(4);
    let (done, text) = recover(&region, 1, &["--lost", "2,3,4"]);
    assert!(!done && text.contains("node 2 is running and has acknowledged"), "{text}");
    assert!(text.contains("stop node 2 and recover on that machine"), "{text}");
    region.stop(2);
    let (done, text) = recover(&region, 2, &["--lost", "1,3,4"]);
    assert!(done && text.contains("highest term"), "{text}");
    region.start_node(2);
    region.wait_serving(1).await;
    let opened = decrypt(&region.client(&[2]), &blob).await.expect("a plaintext");
    assert_eq!(opened.plaintext, b"plaintext");
}

async fn addresses(region: &Region) -> Vec<String> {
    let status = region.status().await.expect("a status");
    status.nodes.into_iter().map(|node| node.address).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_can_move_to_new_addresses() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let blob = encrypt(&region.client(&[]), &key).await.expect("a ciphertext").ciphertext_blob;

    // A node that moves alone reports its new address to the others.
    region.stop(3);
    region.move_node(3, "127.0.0.3");
    region.start_node(3);
    region.wait_serving(3).await;
    let third = region.endpoint(3);
    wait_until("the new address is known", PATIENCE, async || {
        addresses(&region).await.contains(&third)
    })
    .await;

    // If all nodes move, they cannot report their addresses, so an operator sets them.
    for node in 1..=3 {
        region.stop(node);
    }
    let (done, text) = run_offline("readdress", &region, 1, &[]);
    assert!(done && text.contains(&format!("3={third}")), "{text}");
    for node in 1..=3 {
        region.move_node(node, &format!("127.0.0.{}", 10 + node));
    }
    let all: Vec<String> =
        (1..=3).map(|node| format!("{node}={}", region.endpoint(node))).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    let (done, text) = run_offline("readdress", &region, 1, &["1=127.0.0.1:1"]);
    assert!(!done && text.contains("its configuration says"), "{text}");
    let (done, text) = run_offline("readdress", &region, 1, &[all[0], "9=127.0.0.1:1"]);
    assert!(!done && text.contains("node 9 is not a member"), "{text}");
    for node in 1..=3 {
        let (done, text) = run_offline("readdress", &region, node, &all);
        assert!(done && text.contains("now has the new addresses"), "{text}");
    }
    for node in 1..=3 {
        region.start_node(node);
    }
    region.wait_serving(3).await;
    let expected: Vec<String> = (1..=3).map(|node| region.endpoint(node)).collect();
    wait_until("all addresses are known", PATIENCE, async || addresses(&region).await == expected)
        .await;
    let opened = decrypt(&region.client(&[]), &blob).await.expect("a plaintext");
    assert_eq!(opened.plaintext, b"plaintext");
    assert!(create_key(&region.client(&[])).await.is_ok());
}
