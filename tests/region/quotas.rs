//! Quotas on real nodes: whatever happens to the nodes, callers never get more than the quota and
//! its burst, and can use nearly all of it.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use keyward_client::{CallError, Client, Retry};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;

use crate::bounds::{bound, call_timeout, either, limit, scenarios};
use crate::chaos::clients::client_of;
use crate::chaos::proxy::LinkProxy;
use crate::patient::{create_key, encrypt};
use crate::support::load::OpenLoopLoad;
use crate::support::machines::Machines;
use crate::support::{self, PATIENCE, Region, wait_until};

const PRINCIPAL: &str = "arn:aws:iam::111122223333:user/dev";

async fn encrypt_once(client: &Client, key: &str) -> Result<(), CallError> {
    support::encrypt(client, key).await.map(drop)
}

/// Checks that the loads get at least 95 % of the quota for `seconds`. Outside of a timing test, it
/// only checks that they get some of it.
pub async fn check_rate(what: &str, loads: &[&OpenLoopLoad], seconds: u64, quota: u64) {
    let admitted = || loads.iter().map(|load| load.admitted()).sum::<u64>();
    let before = admitted();
    let rate = OpenLoopLoad::admitted_rate(loads, seconds).await;
    println!("{what}: {rate:.0} calls a second, of {quota}");
    bound!(
        rate >= quota as f64 * 0.95,
        "{what}: only {rate:.1} calls a second of {quota} were admitted"
    );
    wait_until(&format!("{what}: a call is admitted"), PATIENCE, async || admitted() > before)
        .await;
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
async fn a_quota_is_never_exceeded_and_fully_usable_while_nodes_fail_and_join() {
    // On a busy machine, the load would not reach a large quota.
    let rate = either(400, 60);
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let limit = format!("{rate}/s");
    region.run_ok(&["quota", "set", "--principal", PRINCIPAL, "--limit", &limit, "--burst", "100"]);
    let client_of_node = |region: &Region, node: u16| {
        region.client_as("dev", &[node], call_timeout(Duration::from_secs(3)))
    };

    // A client on one node gets the whole quota within 400 ms. Then a client on another node does.
    for node in [1, 2] {
        let load = start_load(vec![client_of_node(&region, node)], &key, rate * 3 / 2);
        RealEnv.sleep(Duration::from_millis(400)).await;
        check_rate("one node", &[&load], 2, rate).await;
    }

    // This load on all nodes runs for the rest of the test.
    let began = RealEnv.boot_now();
    let clients = (1..=3).map(|node| client_of_node(&region, node)).collect();
    let all = start_load(clients, &key, rate * 3 / 2);
    RealEnv.sleep(Duration::from_millis(600)).await;
    check_rate("all nodes", &[&all], 3, rate).await;

    // The leader is killed. A third of the calls fail, and the other nodes may use its share once
    // its lease has expired.
    let leader = region.leader().await;
    let survivors: Vec<_> =
        (1..=3).filter(|node| *node != leader).map(|n| client_of_node(&region, n)).collect();
    let more = start_load(survivors, &key, rate * 3 / 2);
    region.kill(leader);
    RealEnv.sleep(Duration::from_millis(3300)).await;
    let together = [&all, &more];
    check_rate("without the leader", &together, 2, rate).await;
    region.start_node(leader);
    region.wait_serving(3).await;
    check_rate("with the old leader back", &together, 2, rate).await;
    region.join();
    region.wait_serving(4).await;
    check_rate("with a new node", &together, 2, rate).await;

    let took = (RealEnv.boot_now() - began).as_secs_f64();
    let sum = all.admitted() + more.admitted();
    let most = rate as f64 * took + 100.0;
    println!("{sum} calls in {took:.1} s; at most {most:.0}");
    assert!(sum as f64 <= most, "{sum} calls were admitted in {took:.1} s");
    assert!(all.throttled() > 0);
    bound!(more.failed() == 0, "calls on the other nodes failed");
}

/// Followers and leaders are stopped with SIGTERM while callers use more than their quota. No call
/// fails, and in any two seconds, callers get at least 90 % of the quota. A crashed node would keep
/// its third.
async fn a_quota_stays_usable_while_a_node_is_stopped() {
    const RATE: u64 = 100;
    let mut region = Region::start(3);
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
            region.make_leader(1).await;
            region.stop(1);
        }
        admitted += usize::from(encrypt(&client, &key).await.is_ok());
    }
    assert!(admitted > LIMIT / 2 && (admitted <= LIMIT || day() != first_day), "{admitted}");
}

/// A node is isolated from the others while clients call all three nodes. First it is a follower,
/// then the leader.
async fn during_a_partition_a_quota_is_never_exceeded_and_fully_usable_by_the_majority() {
    const BURST: u64 = 50;
    /// Maximum time in which the other nodes lack the share of the isolated node: its lease, and
    /// 400 ms.
    const SHARE_RECOVERY_TIME: Duration = Duration::from_millis(2900 + 400);
    // On a busy machine, the load would not reach a large quota.
    let rate = either(200, 60);
    let Some(mut machines) = Machines::new() else { return };
    let links = LinkProxy::between(&machines).await;
    machines.initialize_region();
    let (calls, burst) = (format!("{rate}/s"), BURST.to_string());
    let principal = "arn:aws:iam::111122223333:user/app";
    let quota = ["quota", "set", "--principal", principal, "--limit", &calls, "--burst", &burst];
    machines.run_ok(1, &quota);
    // The load on any two nodes is 1.5 times the quota.
    let loads: Vec<OpenLoopLoad> = (1..=3)
        .map(|node| {
            OpenLoopLoad::start(
                vec![client_of(&machines, node, "app")],
                rate * 3 / 4,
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
    RealEnv.sleep(Duration::from_millis(600)).await;
    check_rate("all nodes", &all, 2, rate).await;
    for leads in [false, true] {
        let mut leader = None;
        wait_until("a leader is known", limit(Duration::ZERO), async || {
            leader = machines.leader();
            leader.is_some()
        })
        .await;
        let leader = leader.expect("a leader");
        let isolated = if leads { leader } else { 1 + leader % 3 };
        let majority: Vec<&OpenLoopLoad> =
            (1..=3).filter(|node| *node != isolated).map(|node| &loads[node - 1]).collect();
        let failed = || majority.iter().map(|load| load.failed()).sum::<u64>();
        let before = failed();
        links.isolate(isolated);
        RealEnv.sleep(SHARE_RECOVERY_TIME).await;
        let (admitted, without_lease) = (loads[isolated - 1].admitted(), RealEnv.boot_now());
        check_rate(if leads { "without the leader" } else { "without a follower" }, &all, 2, rate)
            .await;
        let stale = loads[isolated - 1].admitted_since(without_lease);
        assert_eq!(stale, 0, "a node without a lease admitted calls");
        bound!(
            loads[isolated - 1].admitted() == admitted,
            "a node without a lease completed calls"
        );
        links.heal();
        check_rate("while the node recovers", &all, 2, rate).await;
        wait_until("the node admits calls again", limit(Duration::from_secs(10)), async || {
            loads[isolated - 1].admitted_since(without_lease) > 0
        })
        .await;
        check_rate("after the node has recovered", &all, 2, rate).await;
        bound!(failed() == before, "calls on the majority failed");
    }
    let worst = OpenLoopLoad::worst_burst(&all, rate);
    println!("at most {worst:.1} calls beyond the rate, with a burst of {BURST}");
    assert!(
        worst <= BURST as f64,
        "{worst:.1} calls beyond the rate, more than the burst of {BURST}"
    );
}

/// A throttling error names the quota, the principal, the limit and the time to retry. A changed
/// quota applies at once.
async fn throttling_errors_describe_the_quota_and_quota_changes_apply_at_once() {
    let region = Region::start(3);
    region.wait_serving(3).await;
    let client = region.client(&[]);
    let key = create_key(&client).await.expect("a key");
    let clients: Vec<_> = (1..=3)
        .map(|node| region.client_as("dev", &[node], call_timeout(Duration::from_secs(3))))
        .collect();
    let burst = async |count: usize| {
        let calls = (0..count).map(|call| encrypt(&clients[call % 3], &key));
        let results = futures_util::future::join_all(calls).await;
        results.into_iter().filter(Result::is_ok).count()
    };

    // Checks a burst of calls against a quota of `rate` calls a second, whose bucket is full.
    let check_burst = async |count: usize, rate: f64, expected: RangeInclusive<usize>| {
        let began = RealEnv.boot_now();
        let admitted = burst(count).await;
        let most = rate * (1.0 + (RealEnv.boot_now() - began).as_secs_f64());
        assert!(admitted > 0 && admitted as f64 <= most, "{admitted} calls, of {most:.1}");
        bound!(expected.contains(&admitted), "{admitted} of a burst of {rate}");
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
    check_burst(60, 5.0, 4..=7).await;
    let error = loop {
        if let Err(error) = encrypt(&clients[0], &key).await {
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
    region.run_ok(&["quota", "delete", "--each-principal", "--covers", "symmetric-crypto"]);
    region.run_ok(&["quota", "set", "--principal", PRINCIPAL, "--limit", "40/m"]);
    // Each minute has a quota of its own. So only calls within one minute count, with a margin for
    // the difference between Region time and this clock.
    let minute = |ahead_ms: i64| (RealEnv.wall_now_ms() + ahead_ms) / 60_000;
    let admitted = loop {
        let has_time = async || minute(-2000) == minute(15_000);
        wait_until("enough of a minute is left", PATIENCE, has_time).await;
        let (first, mut admitted) = (minute(0), 0);
        for _ in 0..6 {
            admitted += burst(30).await;
        }
        if minute(2000) == first {
            break admitted;
        }
        // These calls may have used the quota of the next minute.
        let is_unused = async || minute(-2000) > first + 1;
        wait_until("an unused minute begins", PATIENCE, is_unused).await;
    };
    assert!((either(38, 1)..=40).contains(&admitted), "{admitted} calls, with a quota of 40");
    let usage = region.run_ok(&["quota", "usage"]);
    assert!(usage.contains("40 a minute"), "{usage}");

    // Without a quota no call is throttled.
    region.run_ok(&["quota", "delete", "--principal", PRINCIPAL]);
    assert_eq!(burst(300).await, 300);
    // A new quota applies from the first call on.
    region.run_ok(&["quota", "set", "--account", "111122223333", "--limit", "50/s"]);
    check_burst(300, 50.0, 40..=80).await;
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

scenarios! {
    both: [
        a_quota_is_never_exceeded_and_fully_usable_while_nodes_fail_and_join,
        during_a_partition_a_quota_is_never_exceeded_and_fully_usable_by_the_majority,
        throttling_errors_describe_the_quota_and_quota_changes_apply_at_once,
    ],
    timing_only: [
        a_quota_stays_usable_while_a_node_is_stopped,
    ],
}

/// The list has no pages, and exceeds gRPC's usual 4 MiB.
#[tokio::test(flavor = "multi_thread")]
async fn a_long_list_of_quotas_can_be_read() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let operator = &region.client_as("operator", &[1], PATIENCE);
    let set_all = async |principal: usize| {
        let arn = format!("arn:aws:iam::111122223333:user/{:p>400}/{principal:u>64}", "");
        let create = v1::CreatePrincipalRequest {
            arn: arn.clone(),
            kinds: vec!["user".into()],
            ..Default::default()
        };
        // A repetition finds the principal. Without one, the next call fails.
        drop(operator.call_with(Retry::Safe, create).await);
        let limits = vec![v1::QuotaLimit { window: "second".into(), limit: 100, burst: None }];
        for covers in
            ["all", "symmetric-crypto", "rsa-crypto", "ecc-crypto", "CreateKey", "ListKeys"]
        {
            let name = v1::QuotaName {
                scope: "principal".into(),
                holder: Some(arn.clone()),
                covers: covers.into(),
            };
            let request = v1::SetQuotaRequest { name: Some(name), limits: limits.clone() };
            wait_until("the quota is set", PATIENCE, async || {
                operator.call(request.clone()).await.is_ok()
            })
            .await;
        }
    };
    for first in (0..1400).step_by(20) {
        futures_util::future::join_all((first..first + 20).map(&set_all)).await;
    }
    let listed = operator.call(v1::ListQuotasRequest {}).await.expect("the quotas");
    assert_eq!(listed.quotas.len(), 1400 * 6);
    assert!(
        listed
            .quotas
            .iter()
            .filter_map(|it| Some(it.name.as_ref()?.holder.as_ref()?.len() + 20))
            .sum::<usize>()
            > 4 << 20
    );
}
