//! The main journeys, each on three real processes. They run in `make test`: unoptimized, and
//! beside other tests. So they are short, and assert no time and no rate.

use keyward_env::{Env, RealEnv};
use keyward_model::Timestamp;

use crate::patient::{create_key, decrypt, encrypt};
use crate::snapshot::{prepare_node, text};
use crate::support::{Region, code};
use crate::{deletion, faults, regions};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_is_replaced_and_no_acknowledged_change_is_lost() {
    faults::kill_leaders(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disabled_key_is_rejected_at_once_by_every_node() {
    faults::disable_and_enable_a_key(9).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_key_is_purged_from_every_file_for_good() {
    deletion::a_deleted_key_is_purged_from_every_file_for_good().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_multi_region_key_works_in_three_regions() {
    regions::a_multi_region_key_works_in_three_regions().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_share_one_quota() {
    const LIMIT: i64 = 30;
    let region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let clients = [1, 2, 3].map(|node| region.client(&[node]));
    let day = || RealEnv.wall_now_ms() / Timestamp::DAY_MS;
    let first_day = day();
    let principal = "arn:aws:iam::111122223333:user/dev";
    region.run_ok(&["quota", "set", "--principal", principal, "--limit", &format!("{LIMIT}/d")]);

    // Each node alone gets as many calls as the whole quota allows.
    let mut admitted = 0;
    for client in clients.iter().cycle().take(3 * LIMIT as usize) {
        match code(encrypt(client, &key).await).as_str() {
            "ok" => admitted += 1,
            error => assert_eq!(error, "ThrottlingException"),
        }
    }
    // At midnight, the quota of another day begins.
    let most = LIMIT * (1 + day() - first_day);
    assert!((1..=most).contains(&admitted), "{admitted} calls were admitted, of {most}");

    region.run_ok(&["quota", "delete", "--principal", principal]);
    for client in &clients {
        assert_eq!(code(encrypt(client, &key).await), "ok");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_region_is_restored_from_its_backup() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let client = region.client(&[]);
    let key = create_key(&client).await.expect("a key");
    region.run_ok(&["alias", "create", "alias/kept", &key]);
    let blob = encrypt(&client, &key).await.expect("a ciphertext").ciphertext_blob;
    let backup = region.dir.path().join("backup");
    region.run_ok(&["snapshot", "save", text(&backup)]);

    (1..=3).for_each(|node| region.kill(node));
    let (node, config) = prepare_node(&mut region);
    let (roots, lost) = (region.config(1), region.node_dir(1));
    let from = ["--roots-of", text(&roots), "--tombstones", text(&lost)];
    let restore = ["snapshot", "restore", text(&backup), "--config", text(&config)];
    region.run_ok(&[&restore[..], &from].concat());
    region.start_node(node);
    region.wait_serving(1).await;

    let restored = region.client(&[node]);
    assert_eq!(decrypt(&restored, &blob).await.expect("a plaintext").plaintext, b"plaintext");
    assert!(encrypt(&restored, "alias/kept").await.expect("a ciphertext").key_id.ends_with(&key));
    create_key(&restored).await.expect("a new key");
}
