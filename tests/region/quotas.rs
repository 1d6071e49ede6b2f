//! Quotas on real nodes: whatever happens to the nodes, callers never get more than the quota and
//! its burst, and can use nearly all of it.

use std::sync::Arc;
use std::time::Duration;

use keyward_client::{CallError, Client, Retry};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;

use crate::chaos::clients::client_of;
use crate::chaos::proxy::LinkProxy;
use crate::support::load::OpenLoopLoad;
use crate::support::machines::Machines;
use crate::support::{Region, create_key, encrypt, wait_until};

const PRINCIPAL: &str = "arn:aws:iam::111122223333:user/dev";

async fn encrypt_once(client: &Client, key: &str) -> Result<(), CallError> {
    encrypt(client, key).await.map(drop)
}

fn start_load(clients: Vec<Arc<Client>>, key: &str, calls_per_second: u64) -> OpenLoopLoad {
    let key = key.to_owned();
    OpenLoopLoad::start(clients, calls_per_second, move |client| {
        let key = key.clone();
        async move { encrypt_once(&client, &key).await }
    })
}

/// Callers use the whole quota: on one node, on all nodes, after the leader was killed, after it
/// restarted, and after a node joined.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quota_is_never_exceeded_and_fully_usable_while_nodes_fail_and_join() {
    const RATE: u64 = 400;
    let mut region = Region::start_alone(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let limit = format!("{RATE}/s");
    region.run_ok(&["quota", "set", "--principal", PRINCIPAL, "--limit", &limit, "--burst", "100"]);
    let client_of_node =
        |region: &Region, node: u16| region.client_as("dev", &[node], Duration::from_secs(3));
    let check_rate = |what: &str, rate: f64| {
        println!("{what}: {rate:.0} calls a second, of {RATE}");
        assert!(
            rate >= RATE as f64 * 0.95,
            "{what}: only {rate:.1} calls a second of {RATE} were admitted"
        );
    };

    // A client on one node gets the whole quota within 400 ms. Then a client on another node does.
    for node in [1, 2] {
        let load = start_load(vec![client_of_node(&region, node)], &key, RATE * 3 / 2);
        RealEnv.sleep(Duration::from_millis(400)).await;
        check_rate("one node", OpenLoopLoad::admitted_rate(&[&load], 2).await);
    }

    // This load on all nodes runs for the rest of the test.
    let began = RealEnv.boot_now();
    let clients = (1..=3).map(|node| client_of_node(&region, node)).collect();
    let all = start_load(clients, &key, RATE * 3 / 2);
    RealEnv.sleep(Duration::from_millis(600)).await;
    check_rate("all nodes", OpenLoopLoad::admitted_rate(&[&all], 3).await);

    // The leader is killed. A third of the calls fail, and the other nodes may use its share once
    // its lease has expired.
    let leader = region.leader().await;
    let survivors: Vec<_> =
        (1..=3).filter(|node| *node != leader).map(|n| client_of_node(&region, n)).collect();
    let more = start_load(survivors, &key, RATE * 3 / 2);
    region.kill(leader);
    RealEnv.sleep(Duration::from_millis(3300)).await;
    let together = [&all, &more];
    check_rate("without the leader", OpenLoopLoad::admitted_rate(&together, 2).await);
    region.start_node(leader);
    region.wait_serving(3).await;
    check_rate("with the old leader back", OpenLoopLoad::admitted_rate(&together, 2).await);
    region.join();
    region.wait_serving(4).await;
    check_rate("with a new node", OpenLoopLoad::admitted_rate(&together, 2).await);

    let took = (RealEnv.boot_now() - began).as_secs_f64();
    let sum = all.admitted() + more.admitted();
    let most = RATE as f64 * took + 100.0;
    println!("{sum} calls in {took:.1} s; at most {most:.0}");
    assert!(sum as f64 <= most, "{sum} calls were admitted in {took:.1} s");
    assert!(all.throttled() > 0);
    assert_eq!(more.failed(), 0, "calls on the other nodes failed");
}

/// Followers and leaders are stopped with SIGTERM while callers use more than their quota. No call
/// fails, and in any two seconds, callers get at least 90 % of the quota. A crashed node would keep
/// its third.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quota_stays_usable_while_a_node_is_stopped() {
    const RATE: u64 = 100;
    let mut region = Region::start_alone(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let limit = format!("{RATE}/s");
    // The smallest bursts of a prepaid bucket and of a shared bucket. Node 1 leads at first.
    for (burst, stopped) in [("5", 3), ("5", 1), ("30", 3), ("30", 2)] {
        region.run_ok(&[
            "quota",
            "set",
            "--principal",
            PRINCIPAL,
            "--limit",
            &limit,
            "--burst",
            burst,
        ]);
        // Each client begins with another node, and continues with the next one.
        let orders = [[1, 2, 3], [2, 3, 1], [3, 1, 2]];
        let clients =
            orders.map(|nodes| region.client_as("dev", &nodes, Duration::from_secs(3))).to_vec();
        let key = key.clone();
        let load = OpenLoopLoad::start(clients, RATE * 3 / 2, move |client| {
            let key = key.clone();
            async move {
                match encrypt_once(&client, &key).await {
                    // The stopped node accepts no connections. Errors of a server are not retried.
                    Err(error) if error.code.is_none() => encrypt_once(&client, &key).await,
                    result => result,
                }
            }
        });
        RealEnv.sleep(Duration::from_secs(3)).await;
        region.stop(stopped);
        RealEnv.sleep(Duration::from_secs(3)).await;
        let lowest = load.lowest_rate(Duration::from_secs(2), Duration::from_secs(1));
        println!("node {stopped} is stopped: at least {lowest:.0} calls a second, of {RATE}");
        assert!(lowest >= 0.9 * RATE as f64, "only {lowest:.1} of {RATE} calls a second");
        assert_eq!(load.failed(), 0, "calls failed while node {stopped} was stopped");
        drop(load);
        region.start_node(stopped);
        region.wait_serving(3).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_leader_hands_over_the_usage_of_a_day() {
    const LIMIT: usize = 60;
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let day = || RealEnv.wall_now_ms() / keyward_model::Timestamp::DAY_MS;
    let first_day = day();
    region.run_ok(&["quota", "set", "--principal", PRINCIPAL, "--limit", &format!("{LIMIT}/d")]);
    let client = region.client(&[3]);
    let mut admitted = 0;
    for call in 0..2 * LIMIT {
        if call == LIMIT / 2 {
            // Node 1 leads a new Region.
            region.stop(1);
        }
        admitted += usize::from(encrypt_once(&client, &key).await.is_ok());
    }
    assert!(admitted > LIMIT / 2 && (admitted <= LIMIT || day() != first_day), "{admitted}");
}

/// A node is isolated from the others while clients call all three nodes. First it is a follower,
/// then the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn during_a_partition_a_quota_is_never_exceeded_and_fully_usable_by_the_majority() {
    const RATE: u64 = 200;
    const BURST: u64 = 50;
    /// Maximum time in which the other nodes lack the share of the isolated node: its lease, and
    /// 400 ms.
    const SHARE_RECOVERY_TIME: Duration = Duration::from_millis(2900 + 400);
    let Some(mut machines) = Machines::new() else { return };
    let links = LinkProxy::between(&machines).await;
    machines.initialize_region();
    let (limit, burst) = (format!("{RATE}/s"), BURST.to_string());
    let principal = "arn:aws:iam::111122223333:user/app";
    let quota = ["quota", "set", "--principal", principal, "--limit", &limit, "--burst", &burst];
    machines.run_ok(1, &quota);
    // The load on any two nodes is 1.5 times the quota.
    let loads: Vec<OpenLoopLoad> = (1..=3)
        .map(|node| {
            OpenLoopLoad::start(
                vec![client_of(&machines, node, "app")],
                RATE * 3 / 4,
                |client| async move {
                    let request = v1::GenerateRandomRequest {
                        number_of_bytes: Some(8),
                        custom_key_store_id: None,
                    };
                    let call = client
                        .key_once(request, |mut c, r| async move { c.generate_random(r).await });
                    call.await.map(drop)
                },
            )
        })
        .collect();
    let all: Vec<&OpenLoopLoad> = loads.iter().collect();
    let check_rate = async |what: &str| {
        let rate = OpenLoopLoad::admitted_rate(&all, 2).await;
        println!("{what}: {rate:.0} calls a second, of {RATE}");
        assert!(
            rate >= RATE as f64 * 0.95,
            "{what}: only {rate:.1} calls a second of {RATE} were admitted"
        );
    };
    RealEnv.sleep(Duration::from_millis(600)).await;
    check_rate("all nodes").await;
    for leads in [false, true] {
        let leader = machines.leader().expect("a leader");
        let isolated = if leads { leader } else { 1 + leader % 3 };
        let majority: Vec<&OpenLoopLoad> =
            (1..=3).filter(|node| *node != isolated).map(|node| &loads[node - 1]).collect();
        let failed = || majority.iter().map(|load| load.failed()).sum::<u64>();
        let before = failed();
        links.isolate(isolated);
        RealEnv.sleep(SHARE_RECOVERY_TIME).await;
        let admitted = loads[isolated - 1].admitted();
        check_rate(if leads { "without the leader" } else { "without a follower" }).await;
        assert_eq!(
            loads[isolated - 1].admitted(),
            admitted,
            "a node without a lease admitted calls"
        );
        links.heal();
        check_rate("while the node recovers").await;
        wait_until("the node admits calls again", Duration::from_secs(10), async || {
            loads[isolated - 1].admitted() > admitted
        })
        .await;
        check_rate("after the node has recovered").await;
        assert_eq!(failed(), before, "calls on the majority failed");
    }
    let worst = OpenLoopLoad::worst_burst(&all, RATE);
    println!("at most {worst:.1} calls beyond the rate, with a burst of {BURST}");
    assert!(
        worst <= BURST as f64,
        "{worst:.1} calls beyond the rate, more than the burst of {BURST}"
    );
}

/// A throttling error names the quota, the principal, the limit and the time to retry. A changed
/// quota applies at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn throttling_errors_describe_the_quota_and_quota_changes_apply_at_once() {
    let region = Region::start_alone(3);
    region.wait_serving(3).await;
    let client = region.client(&[]);
    let key = create_key(&client).await.expect("a key");
    let clients: Vec<_> =
        (1..=3).map(|node| region.client_as("dev", &[node], Duration::from_secs(3))).collect();
    let burst = async |count: usize| {
        let calls = (0..count).map(|call| encrypt_once(&clients[call % 3], &key));
        let results = futures_util::future::join_all(calls).await;
        results.into_iter().filter(Result::is_ok).count()
    };

    // Small quotas are enforced as exactly as large ones.
    region.run_ok(&[
        "quota",
        "set",
        "--each-principal",
        "--covers",
        "symmetric-crypto",
        "--limit",
        "5/s",
    ]);
    RealEnv.sleep(Duration::from_millis(1200)).await;
    let admitted = burst(60).await;
    assert!((4..=7).contains(&admitted), "{admitted} of a burst of 5");
    let error = loop {
        if let Err(error) = encrypt_once(&clients[0], &key).await {
            break error;
        }
    };
    assert_eq!(error.code.as_deref(), Some("ThrottlingException"));
    assert!(error.retryable);
    let throttle = error.throttle.expect("a quota");
    assert_eq!(throttle.quota, "each-principal: symmetric-crypto");
    assert_eq!(throttle.scope, format!("principal {PRINCIPAL}"));
    assert_eq!((throttle.limit, throttle.window_seconds), (5, 1));
    assert!((1..=1000).contains(&throttle.retry_after_milliseconds), "{throttle:?}");
    // Clients wait and retry by themselves.
    let request = v1::EncryptRequest {
        key_id: key.clone(),
        plaintext: b"plaintext".to_vec(),
        ..Default::default()
    };
    let retried = client.key(Retry::Safe, request, |mut c, r| async move { c.encrypt(r).await });
    retried.await.expect("a ciphertext");

    // All nodes share a quota per minute, and it is not exceeded.
    region.run_ok(&["quota", "set", "--principal", PRINCIPAL, "--limit", "40/m"]);
    region.run_ok(&["quota", "delete", "--each-principal", "--covers", "symmetric-crypto"]);
    let mut admitted = 0;
    for _ in 0..6 {
        admitted += burst(30).await;
    }
    // The test may continue into the next minute, which has a quota of its own.
    assert!((38..=40).contains(&admitted) || (41..=80).contains(&admitted), "{admitted}");
    let usage = region.run_ok(&["quota", "usage"]);
    assert!(usage.contains("40 a minute"), "{usage}");

    // Without a quota no call is throttled.
    region.run_ok(&["quota", "delete", "--principal", PRINCIPAL]);
    assert_eq!(burst(300).await, 300);
    // A new quota applies from the first call on.
    region.run_ok(&["quota", "set", "--account", "111122223333", "--limit", "50/s"]);
    let admitted = burst(300).await;
    assert!((40..=80).contains(&admitted), "{admitted}");
    for (arguments, expected) in [
        (&["quota", "set", "--each-principal", "--limit", "0/s"][..], "disable the principal"),
        (&["quota", "set", "--each-principal", "--limit", "99999999999/s"], "at most 10000000"),
        (&["quota", "set", "--each-account", "--limit", "5/s", "--limit", "6/s"], "name one"),
        (
            &["quota", "set", "--each-account", "--limit", "5/s", "--limit", "4/m"],
            "raise the limit",
        ),
        (
            &["quota", "set", "--each-account", "--covers", "Encrypt", "--limit", "5/s"],
            "symmetric-crypto",
        ),
        (&["quota", "set", "--each-account", "--limit", "5/m", "--burst", "5"], "--limit CALLS/s"),
        (
            &["quota", "set", "--principal", "arn:aws:iam::111122223333:user/x", "--limit", "5/s"],
            "keyward principal list",
        ),
        (&["quota", "profile", "apply", "aws-moon"], "keyward quota profile list"),
    ] {
        let output = region.run(arguments);
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && error.contains(expected), "{arguments:?}: {error}");
    }
    assert_eq!(
        region.run_ok(&["quota", "list"]).lines().count(),
        2,
        "an invalid command changed the quotas"
    );
}
