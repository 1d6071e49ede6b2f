//! The memory of a node after many changes that leave the same amount of state.

use std::sync::Arc;

use keyward_client::{Client, Retry};
use keyward_env::RealEnv;
use keyward_proto::v1;

use crate::report::{Verdict, figure, figure_with_limit};
use crate::scale::create_keys;
use crate::support::{Region, resident_mb};

/// The number of keys, each with one change in flight.
const KEYS: usize = 125;
const CHANGES_PER_CYCLE: usize = 5;
const RATIO_MAX: f64 = 1.2;

/// Compares the memory after `count` changes with that after the first tenth.
pub async fn measure_memory_after_changes(count: usize) {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let (keys, client) = (create_keys(&region, KEYS).await, region.client(&[]));
    let cycles = count / 10 / KEYS / CHANGES_PER_CYCLE;
    let mut memory = Vec::new();
    for tenth in 0..10 {
        let start = |key: &String| {
            let (client, key) = (Arc::clone(&client), key.clone());
            RealEnv.start(async move {
                for number in tenth * cycles..(tenth + 1) * cycles {
                    cycle(&client, &key, number).await;
                }
            })
        };
        for task in keys.iter().map(start).collect::<Vec<_>>() {
            task.await.expect("the task completes");
        }
        memory.push(resident_mb(region.pid(1)));
        println!("after {} changes: {} MB", (tenth + 1) * count / 10, memory[tenth]);
    }
    let ratio = memory[9] as f64 / memory[0] as f64;
    figure(&format!("memory after {} changes", count / 10), &format!("{} MB", memory[0]));
    figure_with_limit(
        &format!("after {count}"),
        &format!("{} MB; {ratio:.2} x", memory[9]),
        &RATIO_MAX.to_string(),
        Verdict::of(ratio <= RATIO_MAX),
    );
}

/// Replaces a description, and adds and removes an alias and a grant. No name is used twice. As from
/// an SDK, each change has an invocation id, so it leaves a receipt.
async fn cycle(client: &Client, key: &str, number: usize) {
    macro_rules! change {
        ($method:ident, $request:expr) => {
            client
                .key(Retry::IfUnsent, $request, |mut c, r| async move { c.$method(r).await })
                .await
                .expect("a change")
        };
    }
    let (key_id, name) = (|| key.to_owned(), || format!("alias/{key}-{number}"));
    change!(
        update_key_description,
        v1::UpdateKeyDescriptionRequest { key_id: key_id(), description: name() }
    );
    change!(create_alias, v1::CreateAliasRequest { alias_name: name(), target_key_id: key_id() });
    change!(delete_alias, v1::DeleteAliasRequest { alias_name: name() });
    let grant = v1::CreateGrantRequest {
        key_id: key_id(),
        grantee_principal: "arn:aws:iam::111122223333:user/dev".to_owned(),
        operations: vec!["Encrypt".to_owned()],
        ..Default::default()
    };
    let grant_id = change!(create_grant, grant).grant_id;
    change!(
        revoke_grant,
        v1::RevokeGrantRequest { key_id: key_id(), grant_id, ..Default::default() }
    );
}
