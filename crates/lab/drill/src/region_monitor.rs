//! Samples the state of every Region while a drill runs: its replication lag, and the fraction of
//! its quotas that no node can allocate.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyward_client::{Client, Retry};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use keyward_terminal::Failure;
use parking_lot::Mutex;

use super::deployment::Deployment;
use super::history::RegionSample;
use super::load_end::LoadEnd;
use super::load_generator::micros_since;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a sample. It is shorter than the interval, so that samples do not pile up.
const SAMPLE_TIMEOUT: Duration = Duration::from_millis(900);
const MILLION: u64 = 1_000_000;
/// Regions contact each other at least once per second. After this time without contact, a link
/// counts as down.
const CONTACT_TIMEOUT_MS: u64 = 1500;

/// The samples that were taken so far.
pub type RegionSamples = Arc<Mutex<Vec<RegionSample>>>;

/// Starts a task for each Region that samples it once per second, until the end of the drill.
pub fn start(
    deployment: &Deployment,
    began: Duration,
    end: &LoadEnd,
    samples: &RegionSamples,
) -> Result<(), Failure> {
    for region in &deployment.regions {
        let operator = region.operator_client(SAMPLE_TIMEOUT)?;
        let (region, samples, end) = (region.name.clone(), Arc::clone(samples), end.clone());
        RealEnv.spawn(async move {
            let (mut next, mut contact_ms) = (began, 0);
            while next < began + end.get() {
                RealEnv.sleep(next.saturating_sub(RealEnv.boot_now())).await;
                let sample = take_sample(&operator, &region, began, &mut contact_ms);
                let sample = RealEnv.timeout(SAMPLE_TIMEOUT, sample).await;
                samples.lock().extend(sample.flatten());
                next += SAMPLE_INTERVAL;
            }
        });
    }
    Ok(())
}

/// `contact_ms` is when the Region last had contact with all others, from the beginning of the
/// drill. A new leader does not know that.
async fn take_sample(
    operator: &Client,
    region: &str,
    began: Duration,
    contact_ms: &mut u64,
) -> Option<RegionSample> {
    let at_us = micros_since(began);
    let request = v1::DescribeRegionsRequest { change: None };
    let links = operator
        .region(Retry::Safe, request, |mut c, r| async move { c.describe_regions(r).await })
        .await
        .ok()?
        .links;
    let at_ms = at_us / 1000;
    let since_contact_ms = at_ms.saturating_sub(*contact_ms);
    let lag_ms = links.iter().map(|link| link_lag_ms(link, since_contact_ms)).max().unwrap_or(0);
    let silences = links.iter().map(|link| link.last_contact_milliseconds);
    let silence_ms = silences.map(|ms| ms.unwrap_or(since_contact_ms)).max().unwrap_or(0);
    *contact_ms = at_ms.saturating_sub(silence_ms);
    let request = v1::GetQuotaUsageRequest {};
    let usage = operator.call(request).await;
    let buckets = usage.map(|usage| usage.buckets).unwrap_or_default();
    let headroom_lost_ppm: BTreeMap<String, u64> =
        buckets.iter().filter_map(lost_headroom).collect();
    Some(RegionSample { at_us, region: region.to_owned(), lag_ms, headroom_lost_ppm })
}

/// Returns the replication lag behind another Region. While the link is down, that is the time
/// since the last contact: as the Region reports it, or else `since_contact_ms`.
fn link_lag_ms(link: &v1::RegionLink, since_contact_ms: u64) -> u64 {
    let last_contact = link.last_contact_milliseconds.unwrap_or(since_contact_ms);
    let downtime = if last_contact > CONTACT_TIMEOUT_MS { last_contact } else { 0 };
    link.behind_milliseconds.unwrap_or(0).max(downtime)
}

/// Returns a quota per second, and the fraction of it that no node can allocate, in millionths. A
/// lost node keeps its share until the leader divides the quota again.
fn lost_headroom(bucket: &v1::BucketUsage) -> Option<(String, u64)> {
    let limit =
        bucket.limit.as_ref().filter(|limit| limit.window == "second" && limit.limit > 0)?;
    let allocated: u64 = bucket.nodes.iter().map(|node| node.share).sum();
    // Nodes with prepaid tokens have no shares.
    if allocated == 0 {
        return None;
    }
    let lost = limit.limit.saturating_sub(allocated) * MILLION / limit.limit;
    let covers = bucket.quota.as_ref().map_or("", |name| &name.covers);
    Some((format!("{} ({covers}, {} per second)", bucket.holder, limit.limit), lost))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_of_a_link_that_is_down_is_the_time_since_the_last_contact() {
        let link = |last_contact, behind| v1::RegionLink {
            last_contact_milliseconds: last_contact,
            behind_milliseconds: behind,
            ..Default::default()
        };
        assert_eq!(link_lag_ms(&link(Some(900), None), 5000), 0);
        assert_eq!(link_lag_ms(&link(Some(900), Some(300)), 5000), 300);
        assert_eq!(link_lag_ms(&link(Some(4000), Some(300)), 5000), 4000);
        assert_eq!(link_lag_ms(&link(None, None), 5000), 5000);
    }

    #[test]
    fn headroom_that_no_node_has_is_lost() {
        let node = |share| v1::NodeQuotaUsage { share, ..Default::default() };
        let bucket = |shares: &[u64]| v1::BucketUsage {
            limit: Some(v1::QuotaLimit { window: "second".to_owned(), limit: 100, burst: None }),
            nodes: shares.iter().map(|share| node(*share)).collect(),
            ..Default::default()
        };
        let lost = |shares| lost_headroom(&bucket(shares)).map(|(_, lost)| lost);
        assert_eq!(lost(&[40, 40]), Some(200_000));
        assert_eq!(lost(&[60, 40]), Some(0));
        assert_eq!(lost(&[0, 0]), None);
    }
}
