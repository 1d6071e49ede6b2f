//! The effect of one account whose 64 callers run the most costly key policy. Compares the 99th
//! percentile of another account's calls in windows with and without that load, and watches the
//! leases. Clients and nodes share the cores of this machine.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keyward_client::{Client, Retry};
use keyward_env::{Env, RealEnv};
use keyward_model::limits::ALIASES_PER_KEY_MAX;
use keyward_proto::v1;
use serde_json::json;

use crate::report::{Verdict, figure, figure_with_limit};
use crate::servers::median;
use crate::support::{Region, code, create_key, encrypt};

const COSTLY_PRINCIPAL: &str = "arn:aws:iam::444455556666:user/costly";
const CALLERS: u32 = 64;
const NODES: [u16; 3] = [1, 2, 3];
/// The interval between the other account's calls on each node.
const CALL_INTERVAL: Duration = Duration::from_millis(4);
const STATUS_INTERVAL: Duration = Duration::from_millis(100);
/// The costly callers start one after the other during this time, before a window.
const RAMP: Duration = Duration::from_millis(500);
const WINDOW: Duration = Duration::from_secs(3);
const ROUNDS: usize = 5;
const TIMEOUT: Duration = Duration::from_secs(10);
/// The highest ratio of the 99th percentiles with and without the costly calls.
const RATIO_MAX: f64 = 3.0;

/// Creates a key on which Encrypt has the most costly decision: it ends just below the work limit,
/// and denies. Its explanation then repeats the work twice. At the limit, it would do so only once.
async fn create_costly_key(client: &Client) -> String {
    let key = create_key(client).await.expect("a key");
    let stem = "a".repeat(247);
    for number in 0..ALIASES_PER_KEY_MAX {
        let alias_name = format!("alias/{stem}{number:03}");
        let request = v1::CreateAliasRequest { alias_name, target_key_id: key.clone() };
        let created = client.key_once(request, |mut c, r| async move { c.create_alias(r).await });
        created.await.expect("an alias");
    }
    let allow = |action: &str, condition| {
        json!({"Effect": "Allow", "Principal": {"AWS": COSTLY_PRINCIPAL}, "Action": action,
               "Resource": "*", "Condition": condition})
    };
    let search = format!("*{}b*", "a?".repeat(127));
    let names = vec![format!("alias/{stem}bbb").to_uppercase(); 62];
    let policy = json!({"Version": "2012-10-17", "Statement": [
        allow("kms:Encrypt", json!({"ForAnyValue:StringLike": {"kms:ResourceAliases": search}})),
        allow("kms:Encrypt", json!({"ForAnyValue:StringEqualsIgnoreCase": {"kms:ResourceAliases": names}})),
        allow("kms:PutKeyPolicy", json!({"Bool": {"aws:SecureTransport": true}})),
    ]});
    let (key_id, policy) = (key.clone(), policy.to_string());
    let request = v1::PutKeyPolicyRequest { key_id, policy, ..Default::default() };
    let put = client.key_once(request, |mut c, r| async move { c.put_key_policy(r).await });
    put.await.expect("a key policy");
    let denial = encrypt(client, &key).await.expect_err("a denial").to_string();
    assert!(denial.contains("no resource-based policy allows"), "past the work limit: {denial}");
    key
}

/// Calls from [`CALLERS`] tasks until `end`, each as fast as it gets responses. Returns the error
/// code of each call.
async fn call_costly_key(clients: &[Arc<Client>], key: &str, end: Duration) -> Vec<String> {
    let callers = (0..CALLERS).zip(clients.iter().cycle()).map(|(number, client)| {
        let (client, key) = (Arc::clone(client), key.to_owned());
        RealEnv.start(async move {
            RealEnv.sleep(RAMP * number / CALLERS).await;
            let mut codes = Vec::new();
            while RealEnv.boot_now() < end {
                codes.push(code(encrypt(&client, &key).await));
            }
            codes
        })
    });
    join_all(callers).await.into_iter().flat_map(|codes| codes.expect("a task's result")).collect()
}

/// Calls every node at a steady rate for one window. Returns the 99th percentile of the latency in
/// milliseconds, and the number of failed calls.
async fn measure_p99(clients: &[Arc<Client>], key: &str) -> (f64, usize) {
    let began = RealEnv.boot_now();
    let call_node = async |client: &Arc<Client>| {
        let (mut calls, mut next) = (Vec::new(), began);
        while next < began + WINDOW {
            let has_failed = encrypt(client, key).await.is_err();
            // From the scheduled time, so a slow call also counts for the calls that it delays.
            calls.push(((RealEnv.boot_now() - next).as_secs_f64() * 1e3, has_failed));
            next += CALL_INTERVAL;
            RealEnv.sleep(next.saturating_sub(RealEnv.boot_now())).await;
        }
        calls
    };
    let mut calls = join_all(clients.iter().map(call_node)).await.concat();
    calls.sort_unstable_by(|a, b| a.0.total_cmp(&b.0));
    (calls[calls.len() * 99 / 100].0, calls.iter().filter(|(_, has_failed)| *has_failed).count())
}

/// Asks for the cluster's status until `end`. Returns how often a node had no lease, and the terms.
async fn watch_leases(operator: &Client, end: Duration) -> (usize, BTreeSet<u64>) {
    let (mut missing, mut terms) = (0, BTreeSet::new());
    while RealEnv.boot_now() < end {
        let request = v1::ClusterStatusRequest {};
        let status = operator
            .operator(Retry::Safe, request, |mut c, r| async move { c.cluster_status(r).await });
        let nodes = status.await.map(|status| status.nodes).unwrap_or_default();
        let serving = nodes.iter().filter(|node| node.reachable && node.lease != "none");
        missing += NODES.len() - serving.clone().count();
        terms.extend(serving.map(|node| node.term));
        RealEnv.sleep(STATUS_INTERVAL).await;
    }
    (missing, terms)
}

/// Measures rounds of one window of each kind. Returns whether all limits are met.
pub async fn measure_costly_policy() -> bool {
    let region = Region::start(3);
    region.wait_serving(3).await;
    let out = region.pki("costly").display().to_string();
    let kinds = ["--kind", "administrator", "--kind", "user"];
    region
        .run_ok(&[&["principal", "create", COSTLY_PRINCIPAL, "--out", &out], &kinds[..]].concat());
    let [costly, others] =
        ["costly", "dev"].map(|name| NODES.map(|node| region.client_as(name, &[node], TIMEOUT)));
    let operator = region.client_as("operator", &[], TIMEOUT);
    let costly_key = create_costly_key(&costly[0]).await;
    let key = create_key(&others[0]).await.expect("a key");
    measure_p99(&others, &key).await;

    let (mut p99, mut codes) = ([Vec::new(), Vec::new()], BTreeMap::<String, usize>::new());
    let (mut failed, mut missing_leases, mut terms) = (0, 0, BTreeSet::new());
    for is_costly in [false, true].repeat(ROUNDS) {
        let end = RealEnv.boot_now() + RAMP + WINDOW;
        let measure = async {
            RealEnv.sleep(RAMP).await;
            measure_p99(&others, &key).await
        };
        let load = call_costly_key(if is_costly { &costly } else { &[] }, &costly_key, end);
        let (load, window, leases) = tokio::join!(load, measure, watch_leases(&operator, end));
        load.into_iter().for_each(|code| *codes.entry(code).or_default() += 1);
        p99[usize::from(is_costly)].push(window.0);
        failed += window.1;
        missing_leases += leases.0;
        terms.extend(leases.1);
    }

    println!("results of the costly calls: {codes:?}");
    assert!(codes.contains_key("AccessDeniedException"), "no costly call was decided");
    let [quiet, loaded] = p99;
    let ratio = median(loaded.iter().zip(&quiet).map(|(loaded, quiet)| loaded / quiet).collect());
    let (quiet, loaded) = (median(quiet), median(loaded));
    figure("p99 of the other account", &format!("{loaded:.2} ms; without the load {quiet:.2} ms"));
    let lost = missing_leases + terms.len().saturating_sub(1);
    let limits = [
        (
            "p99 with the load, to p99 without",
            format!("{ratio:.2} x"),
            RATIO_MAX,
            ratio <= RATIO_MAX,
        ),
        ("failed calls of the other account", failed.to_string(), 0.0, failed == 0),
        ("missing leases and elections", lost.to_string(), 0.0, lost == 0),
    ];
    for (name, value, limit, is_met) in &limits {
        figure_with_limit(name, value, &limit.to_string(), Verdict::of(*is_met));
    }
    limits.iter().all(|(.., is_met)| *is_met)
}
