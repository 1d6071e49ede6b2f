//! A node that is down or hard to reach does not stop a healthy majority.

use std::fs;
use std::time::Duration;

use keyward_env::{Env, RealEnv};

use crate::bounds::{call_timeout, limit, scenarios};
use crate::patient::{create_key, encrypt};
use crate::support::{Region, code, wait_until};

/// Maximum time until the healthy majority serves.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(5);
/// Longer than the remaining time of any earlier lease.
const LONGER_THAN_A_LEASE: Duration = Duration::from_secs(3);

/// Checks that these nodes serve, accept changes, and continue to serve.
async fn check_serving(region: &Region, nodes: &[u16], key: &str) {
    for node in nodes {
        let client = region.client_as("dev", &[*node], call_timeout(Duration::from_secs(1)));
        wait_until("a healthy node serves", limit(RECOVERY_TIME_MAX), async || {
            code(encrypt(&client, key).await) == "ok" && create_key(&client).await.is_ok()
        })
        .await;
    }
    let end = RealEnv.boot_now() + LONGER_THAN_A_LEASE;
    while RealEnv.boot_now() < end {
        for node in nodes {
            let client = region.client_as("dev", &[*node], call_timeout(Duration::from_secs(1)));
            assert_eq!(code(encrypt(&client, key).await), "ok", "node {node} continues to serve");
        }
        RealEnv.sleep(Duration::from_millis(100)).await;
    }
}

/// After a power failure, the other nodes cannot connect to node 3, because of a firewall or a new
/// address. Node 3 can connect to them, and starts first.
async fn an_unreachable_node_does_not_stop_the_region() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let (config, endpoint) = (region.config(3), region.endpoint(3));
    let other_endpoint = format!("127.0.0.1:{}", region.port_base + 13);
    let text = fs::read_to_string(&config).expect("its configuration");
    let listens = format!("listen = \"{endpoint}\"");
    assert!(text.contains(&listens) && !text.contains("advertise"), "{text}");
    let moved = format!("listen = \"{other_endpoint}\"\nadvertise = \"{endpoint}\"");
    fs::write(&config, text.replace(&listens, &moved)).expect("written");
    for _ in 0..4 {
        (1..=3).for_each(|node| region.kill(node));
        region.start_node(3);
        RealEnv.sleep(Duration::from_millis(1500)).await;
        region.start_node(1);
        region.start_node(2);
        check_serving(&region, &[1, 2], &key).await;
    }
}

/// Node 3 is down. If node 2 were removed as well, no node could serve, and the removal could not
/// be undone.
async fn removing_a_node_fails_if_the_region_would_lose_its_majority() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    region.make_leader(1).await;
    region.kill(3);
    // For as long as a lease lasts, the leader may still count node 3 as reachable.
    RealEnv.sleep(LONGER_THAN_A_LEASE).await;
    let output = region.run(&["cluster", "remove", "2"]);
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && error.contains("would lose its majority"), "{error}");
    check_serving(&region, &[1, 2], &key).await;
    region.run_ok(&["cluster", "remove", "3"]);
    check_serving(&region, &[1, 2], &key).await;
}

/// Node 3 was isolated, and an operator recovered it as if the other nodes were lost. They still
/// run, and have acknowledged changes since.
async fn a_minority_recovered_by_mistake_does_not_stop_the_majority() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    region.stop(3);
    // The paused nodes do not respond, as if the network had failed.
    [1, 2].iter().for_each(|node| region.pause(*node));
    let config = region.config(3).display().to_string();
    region.run_ok(&["cluster", "recover", "--config", &config, "--lost", "1,2"]);
    [1, 2].iter().for_each(|node| region.resume(*node));
    check_serving(&region, &[1, 2], &key).await;
    region.start_node(3);
    wait_until("the majority logs an alarm", limit(Duration::from_secs(10)), async || {
        [1, 2].iter().all(|node| region.log(*node).contains("the Region exists twice"))
    })
    .await;
    check_serving(&region, &[1, 2], &key).await;
    // The majority also continues if its nodes restart one by one.
    for node in [1, 2] {
        region.kill(node);
        region.start_node(node);
        check_serving(&region, &[1, 2], &key).await;
    }
}

scenarios! {
    both: [
        an_unreachable_node_does_not_stop_the_region,
        removing_a_node_fails_if_the_region_would_lose_its_majority,
        a_minority_recovered_by_mistake_does_not_stop_the_majority,
    ],
}
