//! Deletion of keys: once the deletion date has passed, no file of any node contains the key
//! material.

use std::path::PathBuf;
use std::time::Duration;

use keyward_client::{Client, Retry};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;

use crate::bounds::{bound, limit, scenarios};
use crate::patient::{create_key, decrypt, encrypt, retry};
use crate::support::{
    Region, code, find_file_containing, schedule_deletion, sealed_token, wait_until,
};

async fn deletion_status(client: &Client, key_id: &str) -> v1::GetKeyDeletionStatusResponse {
    let request = v1::GetKeyDeletionStatusRequest { key_id: key_id.to_owned() };
    retry(|| {
        client.key(Retry::Safe, request.clone(), |mut c, r| async move {
            c.get_key_deletion_status(r).await
        })
    })
    .await
    .expect("a status")
}

async fn wait_until_purged(client: &Client, key_id: &str, nodes: usize) -> Duration {
    let began = RealEnv.boot_now();
    wait_until("the key is purged from every node", limit(Duration::from_secs(60)), async || {
        let status = deletion_status(client, key_id).await;
        status.key_state == "Deleted" && status.nodes.iter().filter(|n| n.purged).count() == nodes
    })
    .await;
    RealEnv.boot_now() - began
}

/// Searches a node's files for the end of a token. Unlike the material's id, which the key's
/// metadata contains in clear, these bytes are only in the token.
pub fn find_token(region: &Region, node: u16, token: &[u8]) -> Option<PathBuf> {
    find_file_containing(&region.node_dir(node), &token[token.len() - 24..])
}

/// A scheduled deletion rejects calls, logs a warning when the key is used, and purges the key at
/// its date. The test then searches every byte of every node's files. One node is down during the
/// deletion, and still has the key on its disk when it restarts.
pub async fn a_deleted_key_is_purged_from_every_file_for_good() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let client = region.client(&[]);
    let (deleted, kept) =
        (create_key(&client).await.expect("a key"), create_key(&client).await.expect("a key"));
    region.run_ok(&["alias", "create", "alias/deleted", &deleted]);
    region.run_ok(&["key", "rotate", &deleted]);
    let blob = encrypt(&client, &deleted).await.expect("a ciphertext").ciphertext_blob;
    let kept_blob = encrypt(&client, &kept).await.expect("a ciphertext").ciphertext_blob;
    // The test searches for the sealed tokens. It reads them while the nodes are stopped.
    let materials: serde_json::Value =
        serde_json::from_str(&region.run_ok(&["--output", "json", "key", "rotations", &deleted]))
            .expect("JSON");
    let text = materials.to_string();
    for node in 1..=3 {
        region.stop(node);
    }
    let ids: Vec<String> = text
        .split(|c: char| !c.is_ascii_hexdigit())
        .filter(|word| word.len() == 64)
        .map(str::to_owned)
        .collect::<std::collections::BTreeSet<_>>()
        .into_iter()
        .collect();
    assert_eq!(ids.len(), 2, "a key that was rotated once has two materials: {text}");
    let tokens: Vec<Vec<u8>> = ids.iter().map(|id| sealed_token(&region, 1, id)).collect();
    for (node, token) in (1..=3).flat_map(|node| tokens.iter().map(move |token| (node, token))) {
        assert!(
            find_token(&region, node, token).is_some(),
            "the search does not find a token that exists"
        );
    }
    for node in 1..=3 {
        region.start_node(node);
    }
    region.wait_serving(3).await;

    schedule_deletion(&client, &deleted, 7).await;
    assert_eq!(code(decrypt(&client, &blob).await), "KMSInvalidStateException");
    assert_eq!(code(encrypt(&client, "alias/deleted").await), "KMSInvalidStateException");
    wait_until("a log has the warning", limit(Duration::from_secs(5)), async || {
        (1..=3)
            .any(|node| region.log(node).contains("a key that is pending deletion is still used"))
    })
    .await;
    let pending = deletion_status(&client, &deleted).await;
    assert_eq!(pending.key_state, "PendingDeletion");
    assert!(pending.nodes.iter().all(|node| !node.purged));

    // One node is down during the deletion.
    let leader = region.leader().await;
    let down = (1..=3).find(|node| *node != leader).expect("a follower");
    let others: Vec<u16> = (1..=3).filter(|node| *node != down).collect();
    region.kill(down);
    region.run_ok(&["dev", "clock", "advance", "6d"]);
    RealEnv.sleep(Duration::from_millis(1500)).await;
    assert_eq!(
        deletion_status(&client, &deleted).await.key_state,
        "PendingDeletion",
        "deleted a day early"
    );
    region.run_ok(&["dev", "clock", "advance", "25h"]);
    let took = wait_until_purged(&region.client(&others), &deleted, 2).await;
    bound!(took < Duration::from_secs(60), "{took:?}");
    for (node, token) in others.iter().flat_map(|node| tokens.iter().map(move |t| (*node, t))) {
        assert_eq!(find_token(&region, node, token), None, "node {node}");
    }
    region.start_node(down);
    wait_until_purged(&client, &deleted, 3).await;
    for (node, token) in (1..=3).flat_map(|node| tokens.iter().map(move |token| (node, token))) {
        assert_eq!(find_token(&region, node, token), None, "node {node}");
    }

    // The key stays deleted after a restart and a replay of the log. Its aliases are deleted. The
    // other key still works.
    for node in 1..=3 {
        region.kill(node);
    }
    for node in 1..=3 {
        region.start_node(node);
    }
    region.wait_serving(3).await;
    for node in 1..=3 {
        let client = region.client(&[node]);
        assert_eq!(code(decrypt(&client, &blob).await), "AccessDeniedException");
        assert_eq!(code(encrypt(&client, &deleted).await), "NotFoundException");
        assert_eq!(code(encrypt(&client, "alias/deleted").await), "NotFoundException");
        assert_eq!(
            decrypt(&client, &kept_blob).await.expect("a plaintext").plaintext,
            b"plaintext"
        );
    }
    let status = region.run_ok(&["key", "deletion", "status", &deleted]);
    assert!(status.contains("deleted from every file") && status.contains("Deleted"), "{status}");
}

/// A cancelled deletion is not executed at its date. Region time cannot be moved back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_deletion_is_not_executed() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let client = region.client(&[]);
    let key = create_key(&client).await.expect("a key");
    schedule_deletion(&client, &key, 7).await;
    region.run_ok(&["key", "cancel-deletion", &key]);
    schedule_deletion(&client, &key, 30).await;
    region.run_ok(&["dev", "clock", "advance", "8d"]);
    RealEnv.sleep(Duration::from_secs(1)).await;
    let status = deletion_status(&client, &key).await;
    assert_eq!(status.key_state, "PendingDeletion", "the new deletion date is in 22 days");
    let output = region.run(&["dev", "clock", "advance", "-1d"]);
    assert!(!output.status.success(), "Region time was moved back");
}

scenarios! {
    timing_only: [
        a_deleted_key_is_purged_from_every_file_for_good,
    ],
}
