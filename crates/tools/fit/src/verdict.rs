//! Whether the traffic fits. Whatever could make a "fits" wrong makes it "unknown".

use keyward_api::Operation;
use keyward_quota::{Covers, Limit, Pool, Profile, Quota, Window};
use serde::Serialize;

use crate::limiter::{Bucket, Limiter};
use crate::quotas::Counting;
use crate::{Quotas, Source, Traffic};

/// Whether the traffic fits.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Verdict {
    /// No more calls are throttled than allowed.
    Fits,
    /// More calls are throttled than allowed.
    Throttled,
    /// The log does not show enough, or no quota applies to any call.
    Unknown,
}

pub(crate) fn percent(part: u64, whole: u64) -> f64 {
    100.0 * part as f64 / whole.max(1) as f64
}

/// Returns the pool of a call whose key may be of another kind than was guessed.
fn other_pool(source: &Source) -> Pool {
    match source.operation {
        _ if !source.is_pool_open => source.pool,
        Operation::Encrypt | Operation::Decrypt | Operation::ReEncrypt => Pool::RsaCrypto,
        Operation::Sign | Operation::Verify => Pool::EccCrypto,
        _ => source.pool,
    }
}

/// Returns whether a limit is AWS's, or one for an account that is no higher than AWS's was for these calls.
fn is_within_aws(bucket: &Bucket<'_>, source: &Source) -> bool {
    let is_within =
        |of_aws: &Limit| of_aws.window == bucket.limit.window && bucket.limit.limit <= of_aws.limit;
    let has_it = |quota: Quota| {
        quota.name.covers == Covers::Pool(source.pool) && quota.limits.iter().any(is_within)
    };
    bucket.counting == Counting::Aws
        || bucket.is_of_account && Profile::of_region(&source.region).0.quotas().any(has_it)
}

/// Returns each reason why traffic that seems to fit may not.
fn doubts(
    traffic: &Traffic<'_>,
    quotas: &Quotas,
    limiter: &Limiter<'_>,
    percent_max: f64,
) -> Vec<String> {
    let Traffic { log, what_if, .. } = traffic;
    let is_too_many = |throttled| percent(throttled, limiter.calls.iter().sum()) > percent_max;
    let mut made = vec![0; log.sources.len()];
    log.calls.iter().for_each(|call| made[call.source as usize] += 1);
    let count = |is: &dyn Fn(&Source, &[usize]) -> bool| -> u64 {
        let all = log.sources.iter().zip(&limiter.routes).zip(&made);
        all.filter(|((source, route), _)| is(source, route)).map(|(_, calls)| calls).sum()
    };
    let is_as_logged = |source: &Source, route: &[usize]| {
        route.iter().map(|at| &limiter.buckets[*at]).any(|bucket| match source.exceeded {
            Some((limit, window)) => {
                let windows = window.seconds().div_ceil(bucket.limit.window.seconds());
                bucket.limit.limit.saturating_mul(windows) <= limit
            }
            None if source.is_of_keyward => quotas.are_in_force,
            None => is_within_aws(bucket, source),
        })
    };
    let logged = count(&|source, route| source.was_throttled && is_as_logged(source, route));
    let hidden = count(&|source, route| source.hides_errors && is_as_logged(source, route));
    let unpublished = count(&|source, route| {
        quotas.is_of_aws() && route.is_empty() && source.pool == Pool::MlKemCrypto
    });
    let open = count(&|source, _| other_pool(source) != source.pool);
    let rates = limiter
        .buckets
        .iter()
        .filter(|it| it.counting == Counting::Keyward && it.limit.window == Window::Second);
    let at_once = rates.map(|it| it.demand.calls.saturating_sub(it.limit.burst)).max().unwrap_or(0);
    let mut heirs = what_if.take_overs.iter().map(|(_, other)| other);
    let stranger = heirs.find(|it| {
        !Profile::of_region(it).1 && log.sources.iter().all(|source| source.region != **it)
    });
    [
        (log.lacks_calls || !log.unreadable.is_empty()).then(|| "The logs are incomplete".to_owned()),
        (logged > 0).then(|| format!("{logged} calls were throttled when they were logged, under these quotas or higher ones")),
        (hidden > 0).then(|| format!("A table cannot show whether {hidden} calls were throttled: export errorCode too, also where it is empty")),
        (log.lacks_arns && quotas.names_principal()).then(|| "A quota names a principal, and a table has no ARNs: export userIdentity too".to_owned()),
        (open > 0 && is_too_many(Limiter::run_in_pools(traffic, quotas, other_pool).throttled)).then(|| {
            format!("{open} calls lack their parameters, and do not fit if their keys are of another kind: export requestParameters too")
        }),
        (log.has_whole_seconds && is_too_many(at_once)).then(|| "The log has whole seconds, and the calls of one second exceed a burst if they arrive at once".to_owned()),
        (unpublished > 0).then(|| format!("AWS publishes no quota for {unpublished} calls with ML-KEM: name one in a file")),
        stranger.map(|name| format!("Neither AWS nor the logs have the Region {name}, which takes over: check its name")),
    ].into_iter().flatten().collect()
}

/// Returns the verdict, and its summary. `growth` is that of the quota that throttles first.
pub(crate) fn judge(
    traffic: &Traffic<'_>,
    quotas: &Quotas,
    limiter: &Limiter<'_>,
    growth: Option<f64>,
    percent_max: f64,
) -> (Verdict, String) {
    let (throttled, calls) = (limiter.throttled, limiter.calls.iter().sum());
    let share = percent(throttled, calls);
    let count = format!("{throttled} of {calls} calls would be throttled ({share:.2} %)");
    if share > percent_max {
        return (Verdict::Throttled, format!("The traffic does not fit: {count}"));
    }
    let Some(growth) = growth else {
        return (
            Verdict::Unknown,
            "Nothing was judged: no quota applies to these calls".to_owned(),
        );
    };
    let doubts = doubts(traffic, quotas, limiter, percent_max).join(". ");
    if !doubts.is_empty() {
        return (
            Verdict::Unknown,
            format!("The traffic may not fit. {doubts}. Apart from that, {count}"),
        );
    }
    let condition = match traffic.what_if.data_key_cache.or(traffic.what_if.bucket_keys) {
        Some(_) => " with one cache for each session",
        None => "",
    };
    let summary = format!(
        "The traffic fits{condition}: {count}. Throttling begins at {growth:.2} times this traffic"
    );
    (Verdict::Fits, summary)
}
