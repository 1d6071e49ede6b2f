//! Rotates the roots of all nodes under load, then deletes a key and measures how long its material
//! stays in files.

use std::time::Duration;

use keyward_env::{Env, RealEnv};

use crate::scale::create_keys;
use crate::support::{
    Load, Region, create_key, find_file_containing, roots_of, schedule_deletion, sealed_token,
    wait_until,
};
use crate::{report_duration, report_failed_calls};

/// The number of domain keys, which every new root must seal: as after three yearly rotations.
const DOMAIN_KEYS: usize = 4;
/// The number of clients for each node.
const CLIENTS_PER_NODE: usize = 4;

/// Replaces the root of every node under load. Then deletes a key.
pub async fn measure_root_rotation(keys: usize) {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    create_keys(&region, keys).await;
    for _ in 1..DOMAIN_KEYS {
        region.run_ok(&["cluster", "rotate-domain-key"]);
    }
    let key = create_key(&region.client(&[])).await.expect("a key");
    let clients =
        (0..CLIENTS_PER_NODE).flat_map(|_| 1..=3).map(|node| region.client(&[node])).collect();
    let load = Load::start(clients, &key, Duration::ZERO);
    let began = RealEnv.boot_now();
    for node in 1..=3 {
        let old = roots_of(&region, node).await.remove(0);
        let path = region.node_dir(node).join("second.key").display().to_string();
        region.run_ok(&["root", "rotate", &node.to_string(), &old, "file", "--path", &path]);
    }
    let duration = RealEnv.boot_now() - began;
    wait_until("all roots are available", Duration::from_secs(20), async || {
        region.run(&["root", "status"]).status.success()
    })
    .await;
    let calls = load.stop().await;
    println!(
        "three nodes with {keys} keys and {DOMAIN_KEYS} domain keys: {} calls succeeded; first failure: {:?}",
        calls.succeeded,
        calls.failures.first()
    );
    report_duration("rotation of all roots", duration, Duration::from_secs(30));
    report_failed_calls("failed calls during the rotation", calls.failures.len());
    measure_key_deletion(&mut region, &key).await;
}

/// Deletes a key, and measures the time until no file of any node contains its material.
async fn measure_key_deletion(region: &mut Region, key: &str) {
    let rotations = region.run_ok(&["--output", "json", "key", "rotations", key]);
    let material = rotations
        .split(|c: char| !c.is_ascii_hexdigit())
        .find(|word| word.len() == 64)
        .expect("a material id");
    region.stop(1);
    let token = sealed_token(region, 1, material);
    region.start_node(1);
    region.wait_serving(3).await;
    // The last bytes are enough to find the token.
    let end = &token[token.len() - 24..];
    let find = |node: u16| find_file_containing(&region.node_dir(node), end);
    assert!((1..=3).all(|node| find(node).is_some()), "the search does not find the token");
    schedule_deletion(&region.client(&[]), key, 7).await;
    region.run_ok(&["dev", "clock", "advance", "7d"]);
    let began = RealEnv.boot_now();
    wait_until("no file contains the key", Duration::from_secs(120), async || {
        (1..=3).all(|node| find(node).is_none())
    })
    .await;
    let duration = RealEnv.boot_now() - began;
    let limit = Duration::from_secs(60);
    report_duration("purge of a deleted key from all files", duration, limit);
    let status = region.run_ok(&["key", "deletion", "status", key]);
    assert!(status.contains("Deleted"), "{status}");
}
