//! Nodes with an older, empty or foreign disk, or with damaged files. Such a node is excluded with
//! the reason and the next step, or repaired. It never gives a wrong result, and the other nodes
//! serve.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use keyward_env::{Env, RealEnv};

use crate::patient::{create_key, decrypt, encrypt, set_enabled};
use crate::support::{self, PATIENCE, Region, code, wait_until};

fn copy(from: &Path, to: &Path) {
    drop(fs::remove_dir_all(to));
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status();
    assert!(copied.is_ok_and(|status| status.success()), "a copy of {}", from.display());
}

/// Expects that the node exits and reports the reason and the next step, and that it exits again
/// when it is restarted. The other nodes serve.
async fn check_excluded(region: &mut Region, node: u16, reason: &str, key: &str, blob: &[u8]) {
    wait_until("the excluded node exits", PATIENCE, async || region.has_exited(node)).await;
    let log = region.log(node);
    assert!(log.contains(reason) && log.contains("cluster invite"), "{log}");
    region.start_node(node);
    wait_until("the node exits again", PATIENCE, async || region.has_exited(node)).await;
    let log = region.log(node);
    assert!(log.contains("is excluded from its Region"), "{log}");
    for other in (1..=3).filter(|other| *other != node) {
        let client = region.client(&[other]);
        assert_eq!(code(encrypt(&client, key).await), "ok", "node {other}");
        assert_eq!(decrypt(&client, blob).await.expect("a plaintext").plaintext, b"plaintext");
    }
}

/// Returns a follower, so that the test shows the effect of its return and not of an election.
async fn follower(region: &Region) -> u16 {
    let leader = region.leader().await;
    (1..=3).find(|node| *node != leader).expect("a follower")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_wiped_disk_is_excluded() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let blob = encrypt(&region.client(&[]), &key).await.expect("a ciphertext").ciphertext_blob;
    let node = follower(&region).await;
    region.stop(node);
    fs::remove_dir_all(region.node_dir(node).join("data")).expect("removed");
    region.start_node(node);
    check_excluded(&mut region, node, "is empty", &key, &blob).await;
    // It can join again as a new node.
    region.run_ok(&["cluster", "remove", &node.to_string(), "--timeout", "20"]);
    let new_node = region.join();
    region.wait_serving(3).await;
    let client = region.client(&[new_node]);
    assert_eq!(decrypt(&client, &blob).await.expect("a plaintext").plaintext, b"plaintext");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_disk_copy_from_an_earlier_start_is_excluded_when_all_nodes_restart() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let blob = encrypt(&region.client(&[]), &key).await.expect("a ciphertext").ciphertext_blob;
    let node = follower(&region).await;
    let (data, kept) = (region.node_dir(node).join("data"), region.dir.path().join("kept"));
    region.stop(node);
    copy(&data, &kept);
    region.start_node(node);
    region.wait_serving(3).await;
    set_enabled(&region.client(&[]), &key, true).await.expect("changed");
    RealEnv.sleep(Duration::from_millis(2500)).await;
    // All nodes are killed. One of them restarts with its old disk.
    for node in 1..=3 {
        region.kill(node);
    }
    copy(&kept, &data);
    for node in 1..=3 {
        region.start_node(node);
    }
    region.wait_serving(2).await;
    check_excluded(&mut region, node, "older copy", &key, &blob).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_disk_copy_from_its_last_run_is_excluded() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let blob = encrypt(&region.client(&[]), &key).await.expect("a ciphertext").ciphertext_blob;
    let node = follower(&region).await;
    let (data, kept) = (region.node_dir(node).join("data"), region.dir.path().join("kept"));
    region.pause(node);
    copy(&data, &kept);
    region.resume(node);
    region.wait_serving(3).await;
    for round in 0..4 {
        set_enabled(&region.client(&[]), &key, round % 2 == 1).await.expect("changed");
    }
    RealEnv.sleep(Duration::from_millis(1500)).await;
    region.kill(node);
    copy(&kept, &data);
    region.start_node(node);
    check_excluded(&mut region, node, "older copy", &key, &blob).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_the_disk_of_another_node_does_not_start() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let leader = region.leader().await;
    let [one, two] = [1, 2, 3].into_iter().filter(|n| *n != leader).collect::<Vec<u16>>()[..]
    else {
        panic!("two followers")
    };
    region.stop(one);
    region.stop(two);
    let (own, others) = (region.node_dir(one).join("data"), region.node_dir(two).join("data"));
    let kept = region.dir.path().join("kept");
    copy(&own, &kept);
    copy(&others, &own);
    // `roots.toml` is the other node's, too, as on a machine that received the whole disk of the
    // other.
    region.start_node(one);
    wait_until("the node exits", PATIENCE, async || region.has_exited(one)).await;
    let log = region.log(one);
    assert!(log.contains(&format!("belongs to node {two}")), "{log}");
    copy(&kept, &own);
    region.start_node(one);
    region.start_node(two);
    region.wait_serving(3).await;
}

/// Returns the files to damage: one of each kind that exists, and every table file.
fn files_to_damage(node: &Path) -> Vec<PathBuf> {
    let own = ["node.pem", "node.key", "root.key", "data/roots.toml"];
    let mut found: Vec<PathBuf> = own.iter().map(|name| node.join(name)).collect();
    for store in ["log", "state"] {
        let dir = node.join("data").join(store);
        let current = fs::read_to_string(dir.join("CURRENT-DB")).expect("read");
        let database = dir.join(current.trim());
        found.push(dir.join("CURRENT-DB"));
        let names: Vec<String> = fs::read_dir(&database)
            .expect("the database")
            .map(|entry| entry.expect("a file").file_name().to_string_lossy().into_owned())
            .collect();
        for kind in ["CURRENT", "IDENTITY"] {
            found.push(database.join(kind));
        }
        for (start, end) in [("MANIFEST-", ""), ("OPTIONS-", ""), ("", ".sst"), ("", ".log")] {
            let mut of_kind: Vec<&String> = names
                .iter()
                .filter(|name| {
                    name.starts_with(start) && name.ends_with(end) && !name.contains("LOG")
                })
                .filter(|name| fs::metadata(database.join(name)).is_ok_and(|meta| meta.len() > 0))
                .collect();
            of_kind.sort();
            let first = if end == ".sst" { 0 } else { of_kind.len().saturating_sub(1) };
            found.extend(of_kind[first..].iter().map(|name| database.join(name)));
        }
    }
    found
}

#[derive(Clone, Copy, Debug)]
enum Damage {
    Halved,
    Flipped,
    Deleted,
}

fn damage(path: &Path, how: Damage) {
    let mut bytes = fs::read(path).expect("read");
    match how {
        Damage::Halved => bytes.truncate(bytes.len() / 2),
        Damage::Flipped => {
            let middle = bytes.len() / 2;
            bytes[middle] ^= 0x10;
        }
        Damage::Deleted => {
            fs::remove_file(path).expect("removed");
            return;
        }
    }
    fs::write(path, bytes).expect("written");
}

/// Damages every kind of file in every way. The node either serves correct results, or exits and
/// reports what is damaged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_file_is_repaired_or_reported() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let client = region.client(&[]);
    let mut keys = Vec::new();
    for _ in 0..40 {
        keys.push(create_key(&client).await.expect("a key"));
    }
    let disabled = keys.pop().expect("a key");
    let blob = encrypt(&client, &keys[0]).await.expect("a ciphertext").ciphertext_blob;
    // The deletion of a key makes every node write its tables to disk, so that there are table
    // files.
    let deleted = create_key(&client).await.expect("a key");
    region.run_ok(&["key", "schedule-deletion", &deleted, "--days", "7"]);
    region.run_ok(&["dev", "clock", "advance", "8d"]);
    wait_until("tables are on disk", PATIENCE, async || {
        region
            .run_ok(&["key", "deletion", "status", &deleted])
            .matches("deleted from every")
            .count()
            == 3
    })
    .await;
    set_enabled(&client, &disabled, false).await.expect("disabled");
    let node = follower(&region).await;
    let (node_dir, kept) = (region.node_dir(node), region.dir.path().join("kept"));
    region.stop(node);
    copy(&node_dir, &kept);
    let mut failures = Vec::new();
    let mut tried = 0;
    for pristine in files_to_damage(&kept) {
        let name = pristine.strip_prefix(&kept).expect("inside").to_owned();
        for how in [Damage::Halved, Damage::Flipped, Damage::Deleted] {
            tried += 1;
            copy(&kept, &node_dir);
            damage(&node_dir.join(&name), how);
            let before = region.log(node).len();
            region.start_node(node);
            let own = region.client_as("dev", &[node], Duration::from_millis(800));
            let end = RealEnv.boot_now() + PATIENCE;
            let verdict = loop {
                if region.has_exited(node) {
                    let log = region.log(node)[before..].to_owned();
                    let file = name.file_name().expect("a name").to_string_lossy().into_owned();
                    let store: PathBuf = name.iter().take(2).collect();
                    let reported = log.contains(&file)
                        || log.contains(&store.display().to_string())
                        || log.contains(&format!("the disk of node {node}"))
                        || log.contains("files of `state`");
                    break if reported {
                        Ok("reported")
                    } else {
                        Err(format!("the damage is not reported: {log}"))
                    };
                }
                match support::encrypt(&own, &keys[0]).await {
                    Ok(_) => break Ok("serves"),
                    Err(error) if RealEnv.boot_now() >= end => {
                        let log = &region.log(node)[before..];
                        break Err(format!("neither serves nor exits: {error}; log: {log}"));
                    }
                    Err(_) => RealEnv.sleep(Duration::from_millis(40)).await,
                }
            };
            match verdict {
                Ok("serves") => {
                    for key in &keys {
                        if code(encrypt(&own, key).await) != "ok" {
                            failures.push(format!("{} {how:?}: key {key} is lost", name.display()));
                        }
                    }
                    if code(encrypt(&own, &disabled).await) != "DisabledException" {
                        failures.push(format!("{} {how:?}: a disabled key works", name.display()));
                    }
                    if !decrypt(&own, &blob).await.is_ok_and(|open| open.plaintext == b"plaintext")
                    {
                        failures.push(format!(
                            "{} {how:?}: a ciphertext is not decrypted correctly",
                            name.display()
                        ));
                    }
                    region.kill(node);
                }
                Ok(_) => {}
                Err(error) => {
                    failures.push(format!("{} {how:?}: {error}", name.display()));
                    if !region.has_exited(node) {
                        region.kill(node);
                    }
                }
            }
        }
    }
    assert!(tried >= 30, "only {tried} cases were tested");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
