//! Nodes are killed, paused, stopped, removed and added.

use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use keyward_client::Retry;
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;

use crate::bounds::{bound, expect_no_failure, limit, scenarios, stop_load};
use crate::patient::{create_key, decrypt, encrypt, set_enabled};
use crate::support::{self, Load, PATIENCE, Region, code, find_file_containing, wait_until};

/// A key is disabled through one node. The next call on each other node must already fail, in every
/// round.
async fn disabling_a_key_applies_to_the_next_call_on_every_node() {
    disable_and_enable_a_key(1000).await;
}

pub async fn disable_and_enable_a_key(rounds: u16) {
    let region = Region::start(3);
    region.wait_serving(3).await;
    let clients = [1, 2, 3].map(|node| region.client(&[node]));
    let key = create_key(&clients[0]).await.expect("a key");
    for round in 0..rounds {
        let changer = &clients[usize::from(round) % 3];
        set_enabled(changer, &key, false).await.expect("disabled");
        for (node, client) in clients.iter().enumerate() {
            let got = code(encrypt(client, &key).await);
            assert_eq!(got, "DisabledException", "round {round}, node {}", node + 1);
        }
        set_enabled(changer, &key, true).await.expect("enabled");
        for (node, client) in clients.iter().enumerate() {
            assert_eq!(code(encrypt(client, &key).await), "ok", "round {round}, node {}", node + 1);
        }
    }
}

/// The leader is killed several times. The other nodes reject no call, and no acknowledged change
/// is lost.
async fn a_killed_leader_fails_no_call_on_other_nodes_and_loses_no_acknowledged_change() {
    kill_leaders(3).await;
}

pub async fn kill_leaders(rounds: u16) {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let mut acknowledged = vec![key.clone()];
    for _ in 0..rounds {
        let leader = region.leader().await;
        let survivors: Vec<u16> = (1..=3).filter(|node| *node != leader).collect();
        let stop = Arc::new(AtomicBool::new(false));
        let calls = Arc::new(AtomicU64::new(0));
        let load: Vec<_> = survivors
            .iter()
            .map(|node| {
                let client = region.client(&[*node]);
                let (stop, calls, key) = (Arc::clone(&stop), Arc::clone(&calls), key.clone());
                RealEnv.start(async move {
                    let mut failures = Vec::new();
                    while !stop.load(Ordering::Relaxed) {
                        if let Err(error) = support::encrypt(&client, &key).await {
                            failures.push(error);
                        }
                        calls.fetch_add(1, Ordering::Relaxed);
                        RealEnv.sleep(Duration::from_millis(1)).await;
                    }
                    failures
                })
            })
            .collect();
        wait_until("100 calls were made", limit(Duration::from_secs(5)), async || {
            calls.load(Ordering::Relaxed) > 100
        })
        .await;
        region.kill(leader);
        let killed = RealEnv.boot_now();
        acknowledged.push(create_key(&region.client(&survivors)).await.expect("a key"));
        let outage = RealEnv.boot_now() - killed;
        bound!(outage < Duration::from_secs(2), "no change was possible for {outage:?}");
        stop.store(true, Ordering::Relaxed);
        for client in load {
            expect_no_failure(&client.await.expect("the task completes"));
        }
        region.start_node(leader);
        region.wait_serving(3).await;
    }
    for node in 1..=3 {
        let client = region.client(&[node]);
        for key in &acknowledged {
            assert_eq!(code(encrypt(&client, key).await), "ok", "key {key} on node {node}");
        }
    }
}

/// A node that was paused during a change must not serve the old state.
async fn a_node_paused_beyond_its_lease_serves_no_stale_state() {
    let region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    for _ in 0..3 {
        let leader = region.leader().await;
        let paused = (1..=3).find(|node| *node != leader).expect("a follower");
        let others: Vec<u16> = (1..=3).filter(|node| *node != paused).collect();
        let stale = region.client(&[paused]);
        assert_eq!(code(encrypt(&stale, &key).await), "ok");
        region.pause(paused);
        let began = RealEnv.boot_now();
        set_enabled(&region.client(&others), &key, false).await.expect("disabled");
        let took = RealEnv.boot_now() - began;
        bound!(took < Duration::from_secs(4), "a paused node delayed the change for {took:?}");
        region.resume(paused);
        for _ in 0..50 {
            assert_ne!(
                code(encrypt(&stale, &key).await),
                "ok",
                "the node served the state from before the pause"
            );
        }
        region.wait_serving(3).await;
        assert_eq!(code(encrypt(&stale, &key).await), "DisabledException");
        set_enabled(&region.client(&others), &key, true).await.expect("enabled");
    }
}

/// A paused leader is replaced, and does not serve the old state when it resumes.
async fn a_paused_leader_is_replaced_and_serves_no_stale_state() {
    let region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let old = region.leader().await;
    let others: Vec<u16> = (1..=3).filter(|node| *node != old).collect();
    let stale = region.client(&[old]);
    assert_eq!(code(encrypt(&stale, &key).await), "ok");
    region.pause(old);
    set_enabled(&region.client(&others), &key, false).await.expect("disabled");
    region.resume(old);
    for _ in 0..50 {
        assert_ne!(code(encrypt(&stale, &key).await), "ok", "the old leader served stale state");
    }
    region.wait_serving(3).await;
    assert_eq!(code(encrypt(&stale, &key).await), "DisabledException");
}

/// A leader without a majority rejects calls with a descriptive error once its lease has expired.
/// It recovers by itself.
async fn a_leader_without_a_majority_rejects_calls_until_it_has_one_again() {
    let region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let leader = region.leader().await;
    let others: Vec<u16> = (1..=3).filter(|node| *node != leader).collect();
    let alone = region.client(&[leader]);
    others.iter().for_each(|node| region.pause(*node));
    let began = RealEnv.boot_now();
    wait_until("the isolated leader rejects calls", limit(Duration::from_secs(5)), async || {
        code(support::encrypt(&alone, &key).await) == "DependencyTimeoutException"
    })
    .await;
    bound!(RealEnv.boot_now() - began < Duration::from_secs(4));
    let error = support::encrypt(&alone, &key).await.expect_err("an error");
    assert!(error.retryable && error.message.contains("majority"), "{error}");
    let change = region.client_as("dev", &[leader], Duration::from_secs(1));
    let error = support::set_enabled(&change, &key, false).await.expect_err("an error");
    assert!(error.retryable, "{error}");
    others.iter().for_each(|node| region.resume(*node));
    region.wait_serving(3).await;
    // The outcome of the failed change was unknown, so it may have taken effect since.
    set_enabled(&region.client(&[]), &key, true).await.expect("enabled");
    assert_eq!(code(encrypt(&alone, &key).await), "ok");
}

/// All nodes are killed and restarted. Keys, aliases and ciphertexts still work.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_keeps_all_acknowledged_changes_when_all_nodes_are_killed() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    region.run_ok(&["alias", "create", "alias/kept", &key]);
    let blob = encrypt(&region.client(&[1]), "alias/kept").await.expect("a ciphertext");
    for node in 1..=3 {
        region.kill(node);
    }
    for node in 1..=3 {
        region.start_node(node);
    }
    region.wait_serving(3).await;
    for node in 1..=3 {
        let client = region.client(&[node]);
        let opened = decrypt(&client, &blob.ciphertext_blob).await.expect("a plaintext");
        assert_eq!(opened.plaintext, b"plaintext");
        assert_eq!(code(encrypt(&client, "alias/kept").await), "ok");
    }
}

/// A rolling restart with SIGTERM, under load. Each node transfers its leadership. The running
/// nodes reject no call, from before a node receives the signal until it serves again.
async fn a_rolling_restart_fails_no_call_on_other_nodes() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    for node in 1..=3u16 {
        let leader = region.leader().await;
        let others: Vec<u16> = (1..=3).filter(|n| *n != node).collect();
        let clients = others.iter().map(|n| region.client(&[*n])).collect();
        let load = Load::start(clients, &key, Duration::from_millis(1));
        RealEnv.sleep(Duration::from_millis(200)).await;
        region.stop(node);
        let began = RealEnv.boot_now();
        let changer = region.client(&others);
        set_enabled(&changer, &key, true).await.expect("a change");
        let took = RealEnv.boot_now() - began;
        bound!(took < Duration::from_secs(4), "node {node} (leader was {leader}): {took:?}");
        region.start_node(node);
        region.wait_serving(3).await;
        let calls = stop_load(load).await;
        println!(
            "node {node} (leader: {leader}): first change after {took:?}; {} calls, slowest {:?}",
            calls.succeeded, calls.slowest
        );
    }
}

/// A node is removed, and joins again with an empty disk. Leadership is transferred on request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_can_be_removed_and_added_and_leadership_transferred() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let blob = encrypt(&region.client(&[1]), &key).await.expect("a ciphertext").ciphertext_blob;
    // Node 3 leads first, so that the others send it its own log entries after its disk was
    // emptied.
    region.make_leader(3).await;
    region.run_ok(&["alias", "create", "alias/from-3", &key]);
    region.make_leader(1).await;
    region.copy_ca_file(3);
    region.run_ok(&["cluster", "remove", "3", "--timeout", "20"]);
    assert_eq!(region.status().await.expect("a status").nodes.len(), 2);
    region.stop_removed(3);
    std::fs::remove_dir_all(region.node_dir(3).join("data")).expect("removed");
    region.start_node(3);
    // The node can only return with a new id: its disk no longer has what it acknowledged, and its
    // certificate is invalid.
    let address = region.endpoint(3);
    wait_until("the emptied node is up", PATIENCE, async || {
        region.log(3).matches("the node is up").count() >= 2
    })
    .await;
    let output = region.run(&["cluster", "add", "3", &address, "--timeout", "30"]);
    assert!(!output.status.success(), "an emptied node was added with its old id");
    region.stop(3);
    assert_eq!(region.join(), 4);
    region.wait_serving(3).await;
    let new_node = region.client(&[4]);
    assert_eq!(decrypt(&new_node, &blob).await.expect("a plaintext").plaintext, b"plaintext");
    // A new domain key needs a copy for each root, also for that of the new node.
    region.run_ok(&["cluster", "rotate-domain-key"]);
    let new_key = create_key(&region.client(&[2])).await.expect("a key");
    assert_eq!(code(encrypt(&new_node, &new_key).await), "ok");
    assert_eq!(decrypt(&new_node, &blob).await.expect("a plaintext").plaintext, b"plaintext");
    wait_until("the new node is a voter", PATIENCE, async || {
        let status = region.status().await.unwrap_or_default();
        status.nodes.iter().any(|node| node.node_id == 4 && node.role == "voter")
    })
    .await;
    region.make_leader(4).await;
    let unknown = region.run(&["cluster", "remove", "9"]);
    assert!(String::from_utf8_lossy(&unknown.stderr).contains("NotFoundException"));
    assert!(find_file_containing(region.dir.path(), b"plaintext").is_none());
}

/// A node that joins after the start of the log was purged receives a snapshot, and serves from it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_receives_a_snapshot_if_the_log_was_purged() {
    /// A node takes a snapshot every 10,000 entries, and keeps 2,000 entries before it.
    const KEYS: u64 = 12_500;
    const CREATORS: usize = 64;
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    region.make_leader(1).await;
    let left = Arc::new(AtomicU64::new(KEYS));
    let creators: Vec<_> = (0..CREATORS)
        .map(|_| {
            let (client, left) = (region.client(&[1]), Arc::clone(&left));
            RealEnv.start(async move {
                let mut last = None;
                let take = |n: u64| n.checked_sub(1);
                while left.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
                    last = Some(create_key(&client).await.expect("a key"));
                }
                last
            })
        })
        .collect();
    let mut keys = Vec::new();
    for creator in creators {
        keys.extend(creator.await.expect("the task completes"));
    }
    // A follower that is still catching up has no lease, and the commands do not wait for one.
    region.wait_serving(3).await;
    region.run_ok(&["cluster", "remove", "3", "--timeout", "20"]);
    region.stop_removed(3);
    region.wait_serving(2).await;
    let new_node = region.join();
    region.wait_serving(3).await;
    let client = region.client(&[new_node]);
    for key in &keys {
        assert_eq!(code(encrypt(&client, key).await), "ok", "key {key}");
    }
    let state = region.node_dir(new_node).join("data/state/CURRENT-DB");
    let current = std::fs::read_to_string(state).expect("read");
    assert_eq!(current.trim(), "db-2", "the state was not received as a snapshot");
    // The node restarts with the installed state, and continues from there.
    region.kill(new_node);
    region.start_node(new_node);
    region.wait_serving(3).await;
    let last = create_key(&region.client(&[1])).await.expect("a key");
    for key in keys.iter().take(5).chain([&last]) {
        assert_eq!(code(encrypt(&client, key).await), "ok", "key {key}");
    }
}

/// A node that was down during many changes receives what it missed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_down_catches_up_with_many_changes() {
    /// More entries than a node keeps in memory.
    const CHANGES: u64 = 22_000;
    const CHANGERS: usize = 64;
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    region.make_leader(1).await;
    let first = create_key(&region.client(&[1])).await.expect("a key");
    region.kill(3);
    let left = Arc::new(AtomicU64::new(CHANGES));
    let changers: Vec<_> = (0..CHANGERS)
        .map(|_| {
            let (client, left) = (region.client(&[1]), Arc::clone(&left));
            RealEnv.start(async move {
                let key = create_key(&client).await.expect("a key");
                let take = |n: u64| n.checked_sub(1);
                while left.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
                    set_enabled(&client, &key, true).await.expect("changed");
                }
                key
            })
        })
        .collect();
    let mut keys = vec![first];
    for changer in changers {
        keys.push(changer.await.expect("the task completes"));
    }
    region.start_node(3);
    region.wait_serving(3).await;
    let client = region.client(&[3]);
    for key in &keys {
        assert_eq!(code(encrypt(&client, key).await), "ok", "key {key}");
    }
}

/// A follower forwards an operator's command to a leader that does not respond. The follower then
/// calls the next leader, or reports at once that the outcome is unknown.
async fn an_operator_command_does_not_wait_for_a_lost_leader() {
    const RESPONSE_TIME_MAX: Duration = Duration::from_secs(12);
    let region = Region::start(3);
    region.wait_serving(3).await;
    let roles = async || {
        let leader = region.leader().await;
        (leader, leader % 3 + 1, (leader + 1) % 3 + 1)
    };
    let start = |through: u16, arguments: &[&str]| {
        let mut command = region.command(&["--timeout", "60"]);
        command.args(arguments).env("KEYWARD_ENDPOINTS", region.endpoint(through));
        command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("keyward runs")
    };
    let finish = |command: Child| {
        let began = RealEnv.boot_now();
        let output = command.wait_with_output().expect("keyward ends");
        let (took, error) = (RealEnv.boot_now() - began, String::from_utf8_lossy(&output.stderr));
        bound!(took < RESPONSE_TIME_MAX, "the command took {took:?}: {error}");
        (output.status.code(), error.into_owned())
    };

    let (leader, through, other) = roles().await;
    region.pause(leader);
    let transferred = finish(start(through, &["cluster", "transfer", "--to", &other.to_string()]));
    // On a busy machine, another node may win the election.
    bound!(transferred == (Some(0), String::new()), "{transferred:?}");
    region.resume(leader);
    region.wait_serving(3).await;

    // A rotation stays at the leader while a node is paused. Repeating it would create a second
    // domain key, so its outcome is reported as unknown.
    let (leader, through, other) = roles().await;
    let operator = region.client_as("operator", &[through], PATIENCE);
    let domain_keys = async || {
        let request = v1::ClusterStatusRequest {};
        let call = operator
            .operator(Retry::Safe, request, |mut c, r| async move { c.cluster_status(r).await });
        call.await.map_or(0, |status| status.domain_keys)
    };
    region.pause(other);
    let rotation = start(through, &["cluster", "rotate-domain-key"]);
    wait_until("the rotation has begun", PATIENCE, async || domain_keys().await == 2).await;
    region.pause(leader);
    region.resume(other);
    let (status, error) = finish(rotation);
    assert_eq!(status, Some(4), "{error}");
    // On a busy machine, the called node may have become the leader, and wait for the paused one.
    let is_lost = error.contains(&format!("node {leader} was lost as the leader"));
    assert!(is_lost || error.contains("has not fetched it yet"), "{error}");
    bound!(is_lost, "{error}");
    region.resume(leader);
    region.wait_serving(3).await;
    assert_eq!(domain_keys().await, 2);
}

/// The leader's explanation must pass the follower before either of them, or the caller, gives up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_waits_until_its_deadline_says_for_what() {
    let region = Region::start(3);
    region.wait_serving(3).await;
    let leader = region.leader().await;
    let (through, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    region.pause(other);
    let mut command = region.command(&["--timeout", "20", "cluster", "rotate-domain-key"]);
    command.env("KEYWARD_ENDPOINTS", region.endpoint(through));
    let error = String::from_utf8(command.output().expect("keyward runs").stderr).expect("text");
    region.resume(other);
    assert!(error.contains(&format!("node {other} has not fetched it yet")), "{error}");
}

scenarios! {
    both: [
        disabling_a_key_applies_to_the_next_call_on_every_node,
        a_killed_leader_fails_no_call_on_other_nodes_and_loses_no_acknowledged_change,
        a_node_paused_beyond_its_lease_serves_no_stale_state,
        a_paused_leader_is_replaced_and_serves_no_stale_state,
        a_leader_without_a_majority_rejects_calls_until_it_has_one_again,
        a_rolling_restart_fails_no_call_on_other_nodes,
        an_operator_command_does_not_wait_for_a_lost_leader,
    ],
}
