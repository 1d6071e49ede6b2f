//! One node's wall clock is a year off, while the node is a follower and while it leads. No key is
//! deleted early, Region time never goes back, and no call fails.

use std::path::Path;
use std::time::Duration;

use keyward_env::{Env, RealEnv};

use crate::patient::{create_key, encrypt, set_enabled};
use crate::support::skip::skip;
use crate::support::{PATIENCE, Region, code, schedule_deletion, wait_until};

/// Path of libfaketime, from Debian. It shifts the wall clock that a process reads through the C
/// library, and no other clock.
const FAKETIME_LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1";

/// Returns whether libfaketime is installed. If not, it skips the test.
pub fn has_faketime() -> bool {
    let installed = Path::new(FAKETIME_LIBRARY).exists();
    if !installed {
        skip(&format!("{FAKETIME_LIBRARY} is not installed (Debian: libfaketime)"));
    }
    installed
}

/// Returns the environment of a node whose wall clock is shifted by the offset in `file`.
pub fn faketime_environment(file: &Path) -> Vec<(String, String)> {
    let file = file.display().to_string();
    let set = [
        ("LD_PRELOAD", FAKETIME_LIBRARY),
        ("FAKETIME_TIMESTAMP_FILE", file.as_str()),
        ("FAKETIME_NO_CACHE", "1"),
        ("DONT_FAKE_MONOTONIC", "1"),
    ];
    set.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

async fn clock_offset_ms(region: &Region, node: u64) -> Option<i64> {
    let status = region.status().await?;
    status.nodes.iter().find(|n| n.node_id == node).and_then(|n| n.clock_off_ms)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wall_clock_that_is_a_year_off_deletes_no_key_early() {
    if !has_faketime() {
        return;
    }
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let client = region.client(&[]);
    let (scheduled, kept) =
        (create_key(&client).await.expect("a key"), create_key(&client).await.expect("a key"));
    schedule_deletion(&client, &scheduled, 7).await;
    let real = || RealEnv.wall_now_ms();
    let file = region.dir.path().join("clock");
    for offset in ["+365d", "-365d"] {
        // The clock changes while the node is a follower.
        let leader = region.leader().await;
        let skewed = (1..=3).find(|node| *node != leader).expect("a follower");
        std::fs::write(&file, "+0").expect("written");
        region.stop(skewed);
        region.environment = faketime_environment(&file);
        region.start_node(skewed);
        region.environment.clear();
        region.wait_serving(3).await;
        std::fs::write(&file, offset).expect("written");
        wait_until("the wrong clock is reported", PATIENCE, async || {
            clock_offset_ms(&region, u64::from(skewed))
                .await
                .is_some_and(|off| off.abs() > 300 * 86_400_000)
        })
        .await;
        // Certificates are checked against Region time, so the node with the wrong clock serves
        // like the others.
        assert_eq!(code(encrypt(&region.client(&[skewed]), &kept).await), "ok", "{offset}");
        // If the node becomes the leader, it transfers leadership to another node by itself.
        drop(region.run(&["cluster", "transfer", "--to", &skewed.to_string()]));
        wait_until("a node with a right clock leads", PATIENCE, async || {
            region.leader().await != skewed
        })
        .await;
        for round in 0..4 {
            let changer = region.client(&[]);
            set_enabled(&changer, &kept, round % 2 == 1).await.expect("changed");
            RealEnv.sleep(Duration::from_millis(500)).await;
        }
        let status = region.status().await.expect("a status");
        let region_time = status.time.expect("a time").seconds * 1000;
        let error_ms = region_time - real();
        assert!(error_ms.abs() < 60_000, "{offset}: Region time is off by {error_ms} ms");
        let state = region.run_ok(&["key", "show", &scheduled]);
        assert!(state.contains("PendingDeletion"), "{offset}: {state}");
        let new_key = create_key(&region.client(&[])).await.expect("a key");
        let described = region.run_ok(&["--output", "json", "key", "show", &new_key]);
        let described: serde_json::Value = serde_json::from_str(&described).expect("JSON");
        let year = described["CreationDate"].as_str().expect("a date")[..4].to_owned();
        let old = region.run_ok(&["--output", "json", "key", "show", &kept]);
        let old: serde_json::Value = serde_json::from_str(&old).expect("JSON");
        assert_eq!(year, old["CreationDate"].as_str().expect("a date")[..4], "{offset}");
        // A node that starts with a wrong clock serves. With a clock in the past it warns.
        region.stop(skewed);
        region.environment = faketime_environment(&file);
        region.start_node(skewed);
        region.environment.clear();
        region.wait_serving(3).await;
        if offset.starts_with('-') {
            assert!(region.log(skewed).contains("is not valid yet"), "{}", region.log(skewed));
        }
        region.stop(skewed);
        region.start_node(skewed);
        region.wait_serving(3).await;
    }
}
