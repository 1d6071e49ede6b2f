//! GetKeyLastUsage: every node knows the last use of a key, whichever node served it.

use serde_json::Value;

use crate::patient::{create_key, encrypt};
use crate::support::Region;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_use_of_a_key_is_known_after_restarts() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let last_use = |region: &Region| -> Value {
        let output = region.run_ok(&["--output", "json", "key", "last-usage", &key]);
        serde_json::from_str(&output).expect("JSON")
    };
    let unused = last_use(&region);
    assert_eq!((&unused["Operation"], &unused["Timestamp"]), (&"".into(), &"".into()), "{unused}");
    assert_eq!(unused["TrackingStartDate"], unused["KeyCreationDate"]);

    // A node reports its uses when it stops. So the others know of them without it.
    encrypt(&region.client(&[2]), &key).await.expect("a ciphertext");
    region.stop(2);
    let used = last_use(&region);
    assert_eq!(used["Operation"], "Encrypt", "{used}");
    let event = used["CloudTrailEventId"].as_str().expect("an id");
    let directory = region.node_dir(2).join("data/audit").display().to_string();
    let records = region.run_ok(&["--output", "json", "audit", "query", "--directory", &directory]);
    assert!(records.contains(event), "{event} is not in the audit trail of node 2");

    for node in [1, 3] {
        region.stop(node);
    }
    for node in 1..=3 {
        region.start_node(node);
    }
    region.wait_serving(3).await;
    assert_eq!(last_use(&region), used);
}
