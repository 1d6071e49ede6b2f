//! Backups: a snapshot is saved while the Region serves, verified, and restored after all nodes
//! were lost.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use keyward_client::Retry;
use keyward_proto::v1;
use serde_json::Value;

use crate::bounds::{scenarios, stop_load};
use crate::patient::{create_key, decrypt, encrypt};
use crate::support::{
    KEYWARD, Load, PATIENCE, Region, code, roots_of, schedule_deletion, wait_until,
};

/// Runs a `keyward` command. Returns whether it succeeded, and its output.
fn keyward(arguments: &[&str]) -> (bool, String) {
    let output = Command::new(KEYWARD).args(arguments).output().expect("keyward runs");
    let text = format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    (output.status.success(), text)
}

pub fn text(path: &Path) -> &str {
    path.to_str().expect("a path")
}

/// Prepares the directory of a new node, with a configuration and nothing else. Returns the node's
/// id and the path of the configuration.
pub fn prepare_node(region: &mut Region) -> (u16, PathBuf) {
    let node = region.reserve_node();
    fs::create_dir_all(region.node_dir(node)).expect("a directory");
    let mut config = fs::read_to_string(region.config(1)).expect("a configuration");
    let ports = |offset: u16| (region.port_base + offset + 1, region.port_base + offset + node);
    // The ports of the gRPC API, of metrics and readiness, and of AWS's protocols.
    for offset in [0, 100, 110] {
        let (old, new) = ports(offset);
        config = config.replace(&format!(":{old}\""), &format!(":{new}\""));
    }
    fs::write(region.config(node), config).expect("written");
    (node, region.config(node))
}

async fn wait_until_purged(region: &Region, key: &str) {
    let client = region.client(&[]);
    wait_until("the key is purged", PATIENCE, async || {
        let request = v1::GetKeyDeletionStatusRequest { key_id: key.to_owned() };
        let status = client
            .key(Retry::Safe, request, |mut c, r| async move { c.get_key_deletion_status(r).await })
            .await;
        status.is_ok_and(|status| {
            status.key_state == "Deleted" && status.nodes.iter().all(|n| n.purged)
        })
    })
    .await;
}

scenarios!(both: [a_lost_region_is_restored_without_the_keys_deleted_since_the_backup],);

async fn a_lost_region_is_restored_without_the_keys_deleted_since_the_backup() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let client = region.client(&[]);
    let kept = create_key(&client).await.expect("a key");
    let deleted = create_key(&client).await.expect("a key");
    let blob = encrypt(&client, &kept).await.expect("a ciphertext").ciphertext_blob;
    let deleted_blob = encrypt(&client, &deleted).await.expect("a ciphertext").ciphertext_blob;
    region.run_ok(&["alias", "create", "alias/deleted", &deleted]);

    // The snapshot is saved under load, as a file and as a stream. `show` prints its content and
    // who signed it.
    let file = region.dir.path().join("one.snapshot");
    let load = Load::start(vec![region.client(&[1]), region.client(&[2])], &kept, Duration::ZERO);
    let saved: Value = serde_json::from_str(&region.run_ok(&[
        "--output",
        "json",
        "snapshot",
        "save",
        text(&file),
    ]))
    .expect("JSON");
    let stream = region.run(&["snapshot", "save"]);
    stop_load(load).await;
    assert_eq!(saved["Keys"], 2);
    assert!(stream.status.success() && stream.stdout.starts_with(b"KEYWARD SNAPSHOT"));
    let second = region.run(&["snapshot", "save", text(&file)]);
    assert!(!second.status.success(), "a backup was overwritten");
    let inspected = region.run_ok(&["snapshot", "show", text(&file)]);
    assert!(
        inspected.contains("by this Region's authority") && inspected.contains("(node 3)"),
        "{inspected}"
    );
    let config = region.config(1);
    let (verified, output) =
        keyward(&["snapshot", "verify", text(&file), "--config", text(&config)]);
    assert!(
        verified && output.contains("KeyMaterialsVerified") && output.contains("records since"),
        "{output}"
    );
    let error = region.run_err_as("dev", &["snapshot", "save", "-"]);
    assert!(error.contains("is not an operator"), "{error}");

    // A truncated snapshot is invalid.
    let truncated = region.dir.path().join("truncated.snapshot");
    let whole = fs::read(&file).expect("the file");
    fs::write(&truncated, &whole[..whole.len() - 100]).expect("written");
    let (verified, output) =
        keyward(&["snapshot", "verify", text(&truncated), "--config", text(&config)]);
    assert!(!verified && output.contains("truncated"), "{output}");

    // A snapshot cannot be restored while the Region is running, and the attempt leaves no file.
    let (node, restored_config) = prepare_node(&mut region);
    let roots = region.config(2);
    let restore = |file: &Path, config: &Path, more: &[&str]| {
        let all = ["--output", "json", "snapshot", "restore", text(file), "--config", text(config)];
        keyward(&[&all[..], &["--roots-of", text(&roots)], more].concat())
    };
    let (succeeded, output) = restore(&file, &restored_config, &[]);
    assert!(
        !succeeded && output.contains("is still running") && output.contains("node 1 responds"),
        "{output}"
    );
    let files = fs::read_dir(region.node_dir(node)).expect("the directory").count();
    assert_eq!(files, 1, "more than the configuration was left");
    let with_node_id = region.dir.path().join("with-node-id.toml");
    let config = fs::read_to_string(&restored_config).expect("a configuration");
    fs::write(&with_node_id, config.replacen("[node]\n", "[node]\nid = 1\n", 1)).expect("written");
    let (succeeded, output) = restore(&file, &with_node_id, &[]);
    assert!(!succeeded && output.contains("node.id"), "{output}");

    // One key is deleted after the backup. Then all nodes are lost.
    schedule_deletion(&client, &deleted, 7).await;
    region.run_ok(&["dev", "clock", "advance", "8d"]);
    wait_until_purged(&region, &deleted).await;
    for lost in 1..=3 {
        region.kill(lost);
    }
    let data = region.node_dir(node).join("data");
    fs::create_dir_all(data.join("state")).expect("a directory");
    let (succeeded, output) = restore(&file, &restored_config, &[]);
    assert!(!succeeded && output.contains("is not empty (state)"), "{output}");
    fs::remove_dir_all(&data).expect("removed");

    let lost_data = region.node_dir(1).join("data");
    let tombstones = ["--tombstones", text(&lost_data)];
    let (succeeded, output) =
        restore(&file, &restored_config, &[&tombstones[..], &["--resurrect", &kept]].concat());
    assert!(!succeeded && output.contains("nothing to resurrect"), "{output}");
    let (succeeded, output) = restore(&file, &restored_config, &tombstones);
    assert!(succeeded, "{output}");
    let output: Value = serde_json::from_str(&output).expect("JSON");
    assert_eq!(output["DeletedLater"][0], deleted.as_str());
    assert_eq!(output["Keys"], 1);
    let (_, records) = keyward(&["audit", "query", "--config", text(&restored_config)]);
    assert!(records.contains("RestoreRegion"), "the restore has no audit record: {records}");
    region.start_node(node);
    region.wait_serving(1).await;
    let restored = region.client(&[node]);
    assert_eq!(decrypt(&restored, &blob).await.expect("a plaintext").plaintext, b"plaintext");
    assert_eq!(code(encrypt(&restored, &deleted).await), "NotFoundException");
    assert_eq!(code(encrypt(&restored, "alias/deleted").await), "NotFoundException");
    assert_ne!(code(decrypt(&restored, &deleted_blob).await), "ok");
    create_key(&restored).await.expect("a key");

    // A lost node that restarts is rejected, and exits.
    region.start_node(1);
    wait_until("the lost node is rejected", PATIENCE, async || {
        region.log(1).contains("was given up")
    })
    .await;
    wait_until("the lost node exits", PATIENCE, async || region.has_exited(1)).await;

    // The restored Region restarts, and is saved again.
    region.stop(node);
    region.start_node(node);
    region.wait_serving(1).await;
    let second = region.dir.path().join("two.snapshot");
    let saved: Value = serde_json::from_str(&region.run_ok(&[
        "--output",
        "json",
        "snapshot",
        "save",
        text(&second),
    ]))
    .expect("JSON");
    assert_eq!(saved["Keys"], 2);
    region.stop(node);

    // A deleted key is restored only if it is named with `--resurrect`. The newer snapshot lists
    // deleted keys as an old data directory does, and adds the key that was created since.
    let (other, other_config) = prepare_node(&mut region);
    let later = ["--tombstones", text(&second), "--resurrect", &deleted];
    let own = region.config(node);
    let (succeeded, output) =
        restore(&file, &other_config, &[&later[..], &["--roots-of", text(&own)]].concat());
    assert!(succeeded, "{output}");
    let output: Value = serde_json::from_str(&output).expect("JSON");
    assert_eq!(
        (&output["Keys"], &output["Resurrected"][0]),
        (&Value::from(3), &Value::from(deleted.as_str()))
    );
    region.start_node(other);
    region.wait_serving(1).await;
    let opened = decrypt(&region.client(&[other]), &deleted_blob).await.expect("a plaintext");
    assert_eq!(opened.plaintext, b"plaintext");
}

/// The Region replaces its authority when a node is removed. Operators and nodes whose CA file has
/// the former authority can save, verify and restore all the same.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_is_saved_and_restored_after_a_node_was_removed() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let client = region.client(&[]);
    let key = create_key(&client).await.expect("a key");
    let blob = encrypt(&client, &key).await.expect("a ciphertext").ciphertext_blob;
    let older = region.dir.path().join("older.snapshot");
    region.run_ok(&["snapshot", "save", text(&older)]);
    let ca = region.pki("ca.pem");
    let former = fs::read(&ca).expect("a CA file");
    region.kill(3);
    region.run_ok(&["cluster", "remove", "3"]);
    let former_file = region.dir.path().join("former.pem");
    fs::write(&former_file, &former).expect("written");
    let with_former = ["--ca", text(&former_file)];
    let file = region.dir.path().join("one.snapshot");
    region.run_ok(&[&["snapshot", "save", text(&file)][..], &with_former].concat());
    let lost = region.config(1);
    let (verified, output) = keyward(&["snapshot", "verify", text(&file), "--config", text(&lost)]);
    assert!(verified, "{output}");
    let inspected = region.run(&[&["snapshot", "show", text(&file)][..], &with_former].concat());
    let error = String::from_utf8_lossy(&inspected.stderr);
    assert!(!inspected.status.success() && error.contains("replaced its authority"), "{error}");
    assert!(String::from_utf8_lossy(&inspected.stdout).contains("by another authority"));

    let (node, config) = prepare_node(&mut region);
    region.kill(1);
    region.kill(2);
    // The nodes may have updated the file.
    fs::write(&ca, &former).expect("written");
    let with_lost_root = ["--config", text(&config), "--roots-of", text(&lost)];
    let restore = ["snapshot", "restore", text(&file)];
    let (succeeded, output) = keyward(&[&restore[..], &with_lost_root].concat());
    assert!(succeeded, "{output}");
    assert_ne!(fs::read(&ca).expect("a CA file"), former, "the CA file has the former authority");
    region.start_node(node);
    region.wait_serving(1).await;
    // The CA file is now newer than the first snapshot.
    let verify = ["snapshot", "verify", text(&older)];
    let (verified, output) = keyward(&[&verify[..], &with_lost_root].concat());
    assert!(verified, "{output}");
    // Callers on other machines still have the former authority.
    fs::write(&ca, &former).expect("written");
    let opened = decrypt(&region.client(&[node]), &blob).await.expect("a plaintext");
    assert_eq!(opened.plaintext, b"plaintext");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_opens_with_enough_shares_of_a_root() {
    let mut region = Region::start(1);
    region.wait_serving(1).await;
    let client = region.client(&[]);
    let key = create_key(&client).await.expect("a key");
    let blob = encrypt(&client, &key).await.expect("a ciphertext").ciphertext_blob;
    let first = roots_of(&region, 1).await.remove(0);
    let path = region.node_dir(1).join("shares.root").display().to_string();
    let keepers = region.create_keepers(&["kim", "lee", "sam"]);
    let mut arguments = vec!["root", "add", "1", "shamir", "--path", &path, "--needed", "2"];
    arguments.extend(keepers.iter().flat_map(|keeper| ["--keeper", keeper]));
    region.run_ok(&arguments);
    let roots = roots_of(&region, 1).await;
    let root = roots.into_iter().find(|id| id.starts_with("shamir:")).expect("a root in shares");
    let share = |keeper: &str| {
        let file = region.dir.path().join(format!("share-of-{keeper}"));
        fs::write(&file, region.share_of(keeper, 1, &root)).expect("written");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("permissions");
        file
    };
    let shares = [share("kim"), share("lee"), share("sam")];
    region.run_ok(&["root", "remove", "1", &first]);
    let file = region.dir.path().join("one.snapshot");
    region.run_ok(&["snapshot", "save", text(&file)]);

    // Too few shares cannot open the snapshot. A damaged share is named.
    let config = region.config(1);
    let verify = |shares: &[&Path]| {
        let given = shares.iter().flat_map(|share| ["--share", text(share)]);
        let given: Vec<&str> = given.collect();
        keyward(
            &[&["snapshot", "verify", text(&file), "--config", text(&config)], &given[..]].concat(),
        )
    };
    let (verified, output) = verify(&[]);
    assert!(!verified && output.contains("0 of 2 shares were given"), "{output}");
    let (verified, output) = verify(&[&shares[1]]);
    assert!(!verified && output.contains("1 of 2 shares were given"), "{output}");
    let damaged = region.dir.path().join("damaged");
    let good = fs::read_to_string(&shares[0]).expect("a share");
    let (rest, last) = good.split_at(good.len() - 1);
    fs::write(&damaged, [rest, if last == "7" { "8" } else { "7" }].concat()).expect("written");
    fs::set_permissions(&damaged, fs::Permissions::from_mode(0o600)).expect("permissions");
    let (verified, output) = verify(&[&shares[1], &damaged]);
    assert!(!verified && output.contains("damaged is not accepted"), "{output}");
    let (verified, output) = verify(&[&shares[2], &shares[0]]);
    assert!(verified && output.contains("shamir:"), "{output}");

    // The snapshot is restored on a machine with a root of its own. A restore cannot create a root
    // in shares.
    let (node, restored) = prepare_node(&mut region);
    region.kill(1);
    let record = region.node_dir(1).join("data/roots.toml");
    let restore = |config: &Path| {
        let all = ["snapshot", "restore", text(&file), "--config", text(config)];
        let roots = ["--roots-of", text(&record)];
        let given = ["--share", text(&shares[0]), "--share", text(&shares[1])];
        keyward(&[&all[..], &roots, &given].concat())
    };
    let original = fs::read_to_string(&restored).expect("a configuration");
    let in_shares = original.replacen(
        "provider = \"file\"\n",
        "provider = \"shamir\"\nneeded = 2\nshares = 3\n",
        1,
    );
    assert_ne!(original, in_shares);
    fs::write(&restored, in_shares).expect("written");
    let (succeeded, output) = restore(&restored);
    assert!(!succeeded && output.contains("nobody would be given its shares"), "{output}");
    fs::write(&restored, original).expect("written");
    let (succeeded, output) = restore(&restored);
    assert!(succeeded, "{output}");
    region.start_node(node);
    region.wait_serving(1).await;
    let opened = decrypt(&region.client(&[node]), &blob).await.expect("a plaintext");
    assert_eq!(opened.plaintext, b"plaintext");
}
