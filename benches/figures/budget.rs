//! The memory that one account adds to a node when it fills the default budget.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::join_all;
use keyward_client::{CallError, Client};
use keyward_proto::v1;
use serde_json::json;

use crate::report::{Verdict, figure_with_limit};
use crate::support::{Region, code, create_key, encrypt, resident_mb};

const PRINCIPAL: &str = "arn:aws:iam::111122223333:user/dev";
const CALLERS: usize = 32;
/// 512 MB in the unit of [`resident_mb`].
const ADDED_MIB_MAX: u64 = 512_000_000 >> 20;
/// A key holds more grants, but then has a limit of its own.
const GRANTS_PER_KEY: usize = 25_000;

/// Calls `create` with new numbers until the budget rejects it. Returns how many calls succeeded.
async fn fill(
    region: &Region,
    create: impl AsyncFn(&Client, usize) -> Result<(), CallError>,
) -> usize {
    let next = AtomicUsize::new(0);
    let caller = async |client: Arc<Client>| loop {
        if let Err(error) = create(&client, next.fetch_add(1, Ordering::Relaxed)).await {
            assert!(error.to_string().contains("used up its budget"), "{error}");
            assert_eq!(code(Err::<(), _>(error)), "LimitExceededException");
            break;
        }
    };
    join_all((0..CALLERS).map(|_| caller(region.client(&[])))).await;
    next.into_inner() - CALLERS
}

/// Creates a grant with the largest constraint. Its text is most of its size, so that the estimate
/// has the least margin.
async fn create_grant(client: &Client, key: &str, number: usize) -> Result<(), CallError> {
    let pairs = (0..8).map(|pair| (format!("{pair}{number:0>380}"), "v".repeat(384)));
    let request = v1::CreateGrantRequest {
        key_id: key.to_owned(),
        grantee_principal: PRINCIPAL.to_owned(),
        operations: vec!["Encrypt".to_owned()],
        constraints: Some(v1::GrantConstraints {
            encryption_context_subset: pairs.collect(),
            ..Default::default()
        }),
        ..Default::default()
    };
    client.key_once(request, |mut c, r| async move { c.create_grant(r).await }).await.map(drop)
}

/// Returns a key policy that no other key has, and that is large once it is compiled.
fn policy(number: usize) -> String {
    let resources: Vec<_> = (0..500).map(|at| format!("arn:{number}-{at}")).collect();
    let statements = json!([
        {"Effect": "Allow", "Principal": {"AWS": PRINCIPAL}, "Action": "kms:*", "Resource": "*"},
        {"Effect": "Deny", "Principal": "*", "Action": "kms:Sign", "Resource": resources},
    ]);
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

/// Gives a key a policy of its own, and uses the key, so that the node compiles the policy.
async fn put_policy(client: &Client, key: &str, number: usize) -> Result<(), CallError> {
    let (key_id, policy) = (key.to_owned(), policy(number));
    let request = v1::PutKeyPolicyRequest { key_id, policy, ..Default::default() };
    client.key_once(request, |mut c, r| async move { c.put_key_policy(r).await }).await?;
    encrypt(client, key).await.map(drop)
}

/// Fills the budget of a new node's account with one kind of row, and then its reserve with
/// policies.
async fn measure(
    rows: &str,
    create: impl AsyncFn(&Client, &[String], usize) -> Result<(), CallError>,
) {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let (client, empty) = (region.client(&[]), resident_mb(region.pid(1)));
    let mut keys = Vec::new();
    for _ in 0..500 {
        keys.push(create_key(&client).await.expect("a key"));
    }
    let count = fill(&region, async |client, number| create(client, &keys, number).await).await;
    let in_reserve = async |client: &Client, number: usize| {
        put_policy(client, &keys[number], count + CALLERS + number).await
    };
    fill(&region, in_reserve).await;
    let added = resident_mb(region.pid(1)).saturating_sub(empty);
    let value = format!("{} MB, {count} rows", (added << 20) / 1_000_000);
    figure_with_limit(rows, &value, "512 MB", Verdict::of(added <= ADDED_MIB_MAX));
}

/// Measures one node for each kind of row.
pub async fn measure_full_account() {
    measure("grants with the largest constraints", async |client, keys, number| {
        create_grant(client, &keys[number / GRANTS_PER_KEY], number).await
    })
    .await;
    measure("keys with large policies", async |client, _, number| {
        let request = v1::CreateKeyRequest { policy: Some(policy(number)), ..Default::default() };
        let created = client.key_once(request, |mut c, r| async move { c.create_key(r).await });
        encrypt(client, &created.await?.key_metadata.unwrap_or_default().key_id).await.map(drop)
    })
    .await;
    measure("keys with 50 short tags", async |client, _, _| {
        let tag = |number: u8| v1::Tag { tag_key: number.to_string(), tag_value: "v".to_owned() };
        let request =
            v1::CreateKeyRequest { tags: (0..50).map(tag).collect(), ..Default::default() };
        client.key_once(request, |mut c, r| async move { c.create_key(r).await }).await.map(drop)
    })
    .await;
}
