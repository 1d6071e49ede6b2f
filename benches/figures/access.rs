//! The cost of access control: Encrypt with policies and a grant, and a Region with many grants.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use keyward_client::Client;
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use serde_json::json;

use crate::report::figure;
use crate::servers::{
    BenchCall, BenchServer, ServerKind, encrypt_request, median, ratio, report_ratio_interval,
};
use crate::support::{Region, code, create_key, resident_mb};

const ACCOUNT: &str = "arn:aws:iam::111122223333:root";
const PRINCIPAL: &str = "arn:aws:iam::111122223333:user/dev";
const ROUNDS: usize = 24;
const WINDOW: Duration = Duration::from_millis(250);
/// The highest ratio of the CPU times of Encrypt with and without policies and a grant.
const CPU_RATIO_MAX: f64 = 1.1;
const GRANTS_PER_KEY: usize = 50_000;
/// The number of clients that create grants concurrently.
const CREATORS: usize = 128;
const RESTARTS: usize = 4;
const REVOCATIONS: usize = 200;

fn context(tenant: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("tenant".to_owned(), tenant.to_owned())])
}

/// Creates a grant for the data of one tenant. Returns its id.
async fn create_grant(client: &Client, key: &str, tenant: &str) -> String {
    let constraints =
        v1::GrantConstraints { encryption_context_subset: context(tenant), ..Default::default() };
    let request = v1::CreateGrantRequest {
        key_id: key.to_owned(),
        grantee_principal: PRINCIPAL.to_owned(),
        operations: vec!["Encrypt".to_owned(), "Decrypt".to_owned()],
        constraints: Some(constraints),
        ..Default::default()
    };
    let created = client.key_once(request, |mut c, r| async move { c.create_grant(r).await });
    created.await.expect("a grant").grant_id
}

/// Calls an action of IAM on the user `dev`.
async fn change_user(region: &Region, action: &str, parameters: &[(&str, &str)]) {
    let parameters = parameters.iter().chain(&[("UserName", "dev")]);
    let parameters = parameters.map(|&(name, value)| (name.into(), value.into())).collect();
    let operator = region.client_as("operator", &[], Duration::from_secs(10));
    operator.call_action(action, parameters).await.expect("a change of the user");
}

/// Restricts the use of a key: an IAM policy allows tenant `a-1`, and a grant allows tenant `b-1`.
async fn restrict(region: &Region, key: &str) {
    let uses = ["kms:Encrypt", "kms:Decrypt", "kms:GenerateDataKey*"];
    let key_policy = json!({"Version": "2012-10-17", "Statement": [
        {"Effect": "Allow", "Principal": {"AWS": PRINCIPAL}, "Resource": "*",
         "Action": ["kms:Create*", "kms:Describe*", "kms:Put*", "kms:Revoke*"]},
        {"Effect": "Allow", "Principal": {"AWS": ACCOUNT}, "Action": uses, "Resource": "*"},
        {"Effect": "Deny", "Principal": "*", "Action": "kms:*", "Resource": "*",
         "Condition": {"Bool": {"aws:SecureTransport": "false"}}},
    ]});
    // `IfExists` also allows the calls without a context with which a server warms up.
    let iam_policy = json!({"Version": "2012-10-17", "Statement": {
        "Effect": "Allow", "Action": uses, "Resource": format!("arn:aws:kms:*:*:key/{key}"),
        "Condition": {"StringLikeIfExists": {"kms:EncryptionContext:tenant": "a-*"}},
    }});
    let client = region.client(&[]);
    let (key_id, policy) = (key.to_owned(), key_policy.to_string());
    let request = v1::PutKeyPolicyRequest { key_id, policy, ..Default::default() };
    let put = client.key_once(request, |mut c, r| async move { c.put_key_policy(r).await });
    put.await.expect("a key policy");
    create_grant(&client, key, "b-1").await;
    let inline = [("PolicyName", "tenants"), ("PolicyDocument", &iam_policy.to_string())];
    change_user(region, "PutUserPolicy", &inline).await;
    let unconditional = ("PolicyArn", "arn:aws:iam::aws:policy/KeywardKeyUser");
    change_user(region, "DetachUserPolicy", &[unconditional]).await;
    let other =
        client.key_once(encrypt_for(key, "c-1"), |mut c, r| async move { c.encrypt(r).await });
    assert_eq!(code(other.await), "AccessDeniedException", "the conditions must decide");
}

fn encrypt_for(key: &str, tenant: &str) -> v1::EncryptRequest {
    v1::EncryptRequest { encryption_context: context(tenant), ..encrypt_request(key, b"plaintext") }
}

/// Compares Encrypt on two copies of a node: one with the default policies, and one with a key
/// policy, a conditional IAM policy and a grant.
pub async fn measure_policy_cost() {
    let mut region = Region::start(1);
    region.wait_serving(1).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    region.stop(1);
    let plain = BenchServer::start(&region, ServerKind::WithAudit, 1, &key).await;
    region.start_node(1);
    region.wait_serving(1).await;
    restrict(&region, &key).await;
    region.stop(1);
    let restricted = BenchServer::start(&region, ServerKind::WithAudit, 2, &key).await;

    let cases = [(&plain, "a-1"), (&restricted, "a-1"), (&restricted, "b-1")];
    let mut costs = [const { Vec::new() }; 3];
    for round in 0..ROUNDS {
        for turn in 0..cases.len() {
            let case = (round + turn) % cases.len();
            let (server, tenant) = cases[case];
            let call = BenchCall::Encrypt(encrypt_for(&key, tenant));
            let (cost, throttled) = server.measure_cpu_of(&call, WINDOW).await;
            assert!(throttled == 0.0, "calls were throttled");
            costs[case].push(cost);
        }
    }
    let [plain, by_policy, by_grant] = costs;
    println!("CPU time of Encrypt with the default policies: {:.1} µs", median(plain.clone()));
    println!("with a key policy, a conditional IAM policy and a grant:");
    for (name, costs) in [("the policies", by_policy), ("the grant", by_grant)] {
        let name = format!("Encrypt allowed by {name}");
        report_ratio_interval(&name, ratio(&costs, &plain), CPU_RATIO_MAX);
    }
}

/// Compares one node without grants, and with `count` grants on as few keys as possible.
pub async fn measure_many_grants(count: usize) {
    let mut region = Region::start(1);
    region.wait_serving(1).await;
    let mut keys = Vec::new();
    for _ in 0..count.div_ceil(GRANTS_PER_KEY) {
        keys.push(create_key(&region.client(&[])).await.expect("a key"));
    }
    let grant = create_grant(&region.client(&[]), &keys[0], "first").await;
    let (restart_without, empty_mb) = measure_restarts(&mut region).await;
    let (revoke_without, grant) = measure_revocations(&region, &keys[0], grant).await;

    let began = RealEnv.boot_now();
    let create = async |first: usize| {
        let client = region.client(&[]);
        for number in (first..count).step_by(CREATORS) {
            create_grant(&client, &keys[number / GRANTS_PER_KEY], &number.to_string()).await;
        }
    };
    // Grant 0 exists already.
    join_all((1..=CREATORS).map(create)).await;
    let rate = count as f64 / (RealEnv.boot_now() - began).as_secs_f64();
    let busy_mb = resident_mb(region.pid(1));
    println!(
        "{CREATORS} clients create {count} grants: {rate:.0} per second; memory then: {busy_mb} MB"
    );

    let (restart, full_mb) = measure_restarts(&mut region).await;
    let (revoke, _) = measure_revocations(&region, &keys[0], grant).await;
    let bytes = (full_mb.saturating_sub(empty_mb) << 20) as f64 / count as f64;
    println!("with {count} grants, compared with one grant: {bytes:.0} bytes of memory per grant");
    figure("memory after a restart", &format!("{full_mb} MB; with one grant {empty_mb} MB"));
    let (restart, restart_without) = (restart / 1e3, restart_without / 1e3);
    figure("restart", &format!("{restart:.1} s; with one grant {restart_without:.1} s"));
    figure("RevokeGrant", &format!("{revoke:.2} ms; with one grant {revoke_without:.2} ms"));
}

/// Returns the median time until a stopped node serves in milliseconds, and its memory then in MB.
async fn measure_restarts(region: &mut Region) -> (f64, u64) {
    let mut samples = Vec::new();
    for _ in 0..RESTARTS {
        region.stop(1);
        let began = RealEnv.boot_now();
        region.start_node(1);
        region.wait_serving(1).await;
        samples.push((RealEnv.boot_now() - began).as_secs_f64() * 1e3);
    }
    (median(samples), resident_mb(region.pid(1)))
}

/// Revokes and replaces a grant repeatedly. Returns the median latency of RevokeGrant in
/// milliseconds, and the id of the last grant.
async fn measure_revocations(region: &Region, key: &str, mut grant_id: String) -> (f64, String) {
    let client = region.client(&[]);
    let mut samples = Vec::new();
    for _ in 0..REVOCATIONS {
        let request = v1::RevokeGrantRequest { key_id: key.to_owned(), grant_id, dry_run: false };
        let began = RealEnv.boot_now();
        let revoked = client.key_once(request, |mut c, r| async move { c.revoke_grant(r).await });
        revoked.await.expect("a revocation");
        samples.push((RealEnv.boot_now() - began).as_secs_f64() * 1e3);
        grant_id = create_grant(&client, key, "first").await;
    }
    (median(samples), grant_id)
}
