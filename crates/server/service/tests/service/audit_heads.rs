//! When a node commits the head of its audit chain.

use std::time::Duration;

use keyward_authority::Issuer;
use keyward_env::{Env, RealEnv};

use crate::common::{OPERATOR, TIMEOUT, caller, region_of_one};

#[tokio::test]
async fn a_node_commits_after_a_call_but_not_while_idle() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_one(directory.path()).await;
    let operator = caller(OPERATOR, Issuer::Own);
    kms.operate("ListQuotas", &operator, TIMEOUT, |call| kms.quotas.list_quotas(call, |_| ()))
        .await
        .unwrap();
    let chain = || kms.node().state().audit_chains().get(&1).cloned();
    // Service events can follow the call, so the node may become idle only later.
    let becomes_idle = async {
        loop {
            let before = chain();
            RealEnv.sleep(Duration::from_secs(1)).await;
            if before.is_some() && before == chain() && kms.trails.uncommitted_records() == 0 {
                return;
            }
        }
    };
    RealEnv.timeout(3 * TIMEOUT, becomes_idle).await.expect("a second without a commit");
}
