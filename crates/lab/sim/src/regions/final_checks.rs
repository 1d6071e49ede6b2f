//! Checks at the end of a run of several Regions, after all faults have ended.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use keyward_model::KeyState;

use super::faults::must_promote;
use super::{MultiRegionSample, Regions};
use crate::cluster::operator;
use crate::invariants::regions_agree;
use crate::sleep;

/// How soon after the last fault the Regions must agree. By then leaders are elected, links are
/// restored, and pending moves, rotations and deletions are complete.
const AGREE_WITHIN: Duration = Duration::from_secs(60);
/// How long no Region may publish a change of a key: longer than a round of pulls and housekeeping.
const REST: Duration = Duration::from_secs(2);
/// How soon Regions that agree must come to rest.
const REST_WITHIN: Duration = Duration::from_secs(10);
/// How soon disabled keys and keys that are pending deletion must be usable again.
const RESTORED_WITHIN: Duration = Duration::from_secs(30);
/// How long it takes until all Regions have heard from each other.
const HEARD_WITHIN: Duration = Duration::from_secs(15);
/// How long a node may take to report the state of its links.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How soon a ciphertext must be decrypted. A Region that has just started must first hear from
/// another one.
const DECRYPTS_WITHIN: Duration = Duration::from_secs(10);

/// Checks that all Regions agree on every key.
pub(super) async fn must_agree(regions: &Regions) {
    must_agree_within(regions, AGREE_WITHIN).await;
}

/// Like [`must_agree`], with another time limit.
pub(super) async fn must_agree_within(regions: &Regions, within: Duration) {
    let end = regions.world.now() + within;
    loop {
        let differences = regions_agree::differences(regions);
        regions.check();
        if differences.is_empty() {
            return;
        }
        if regions.world.now() > end {
            let what = format!("{}; {}", differences.join("; "), failing_links(regions).await);
            return regions.add_violation(format!("REGIONS DIFFER after {within:?}: {what}"));
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Checks that the Regions stop changing their keys. Regions that answer each other's changes with
/// new ones for ever also agree now and then.
pub(super) async fn must_come_to_rest(regions: &Regions) {
    let last_changes = || {
        let mut changes = BTreeSet::new();
        for number in 0..regions.clusters.len() {
            let Some(state) = regions.leaders_state(number) else { continue };
            let name = regions.name(number);
            changes.extend(state.multi_region_keys().map(|row| (name, row.key, row.feed_index)));
        }
        changes
    };
    let end = regions.world.now() + REST_WITHIN;
    loop {
        let before = last_changes();
        sleep(REST).await;
        let after = last_changes();
        if after == before {
            return;
        }
        if regions.world.now() > end {
            let changed: Vec<_> = after.symmetric_difference(&before).collect();
            return regions.add_violation(format!("KEYS KEEP CHANGING without calls: {changed:?}"));
        }
    }
}

/// Promotes Regions whose replicas have lost their primary. A Region with old disks may be the last
/// one that has a key, and believe that the primary is in a Region that has deleted the key. No
/// other Region can correct it, so an operator must.
pub(super) async fn promote_orphaned_replicas(regions: &Arc<Regions>) {
    if regions.model.lock().counters.old_copies == 0 {
        return;
    }
    sleep(HEARD_WITHIN).await;
    for at in 0..regions.clusters.len() {
        for lost in (0..regions.clusters.len()).filter(|lost| *lost != at) {
            let (Some(state), Some(other)) =
                (regions.leaders_state(at), regions.leaders_state(lost))
            else {
                continue;
            };
            let orphaned = state.multi_region_keys().any(|row| {
                row.primary() == Some(regions.name(lost)) && other.key(&row.key).is_none()
            });
            if orphaned && !must_promote(regions, at, lost).await {
                let (at, lost) = (regions.name(at), regions.name(lost));
                regions.add_violation(format!("{at} COULD NOT BE PROMOTED in place of {lost}"));
            }
        }
    }
}

/// Describes the links that fail or lag behind, for the text of a violation.
async fn failing_links(regions: &Regions) -> String {
    let mut text = String::new();
    for (number, cluster) in regions.clusters.iter().enumerate() {
        let status = cluster.operate(0, |kms| async move {
            kms.operate("DescribeRegions", &operator(), TIMEOUT, |call| {
                kms.links.regions_status(call, None)
            })
            .await
        });
        let links = status.await.map(|status| status.links).unwrap_or_default();
        let links = links.iter().map(|seen| &seen.link);
        for link in links.filter(|link| link.failing.is_some() || link.behind > 0) {
            text += &format!("{} has link {link:?}; ", regions.name(number));
        }
    }
    text
}

/// Checks that every ciphertext can be decrypted in every Region that has its key.
pub(super) async fn all_decrypt(regions: &Arc<Regions>) {
    restore_keys(regions).await;
    let samples: Vec<MultiRegionSample> = regions.model.lock().samples.clone();
    for sample in &samples {
        for number in 0..regions.clusters.len() {
            let has = |regions: &Regions| {
                regions.leaders_state(number).is_some_and(|state| state.key(&sample.key).is_some())
            };
            let end = regions.world.now() + DECRYPTS_WITHIN;
            while has(regions) && !regions.decrypt(number, sample).await {
                if regions.world.now() > end {
                    let (key, name) = (sample.key, regions.name(number));
                    regions.add_violation(format!(
                        "A CIPHERTEXT DOES NOT DECRYPT at the end: of {key} in {name}, within {DECRYPTS_WITHIN:?}"
                    ));
                    break;
                }
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// Makes all keys usable again.
async fn restore_keys(regions: &Arc<Regions>) {
    let end = regions.world.now() + RESTORED_WITHIN;
    loop {
        let mut unusable = BTreeSet::new();
        for number in 0..regions.clusters.len() {
            let Some(state) = regions.leaders_state(number) else { continue };
            for row in state.multi_region_keys() {
                let Some(key) = state.key(&row.key) else { continue };
                if key.state != KeyState::Enabled {
                    unusable.insert((number, row.key));
                    regions.restore_key(number, row.key, key.state).await;
                }
            }
        }
        if unusable.is_empty() {
            return;
        }
        if regions.world.now() > end {
            let what = format!("KEYS STAY UNUSABLE for {RESTORED_WITHIN:?}: {unusable:?}");
            return regions.add_violation(what);
        }
        sleep(Duration::from_millis(100)).await;
    }
}
