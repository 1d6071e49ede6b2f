//! The errors of throttled calls. They are cached, because consecutive errors of a bucket are
//! mostly equal.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use keyward_model::{ErrorCode, KmsError, Text, Throttle};
use keyward_quota::{BucketId, Limit, Quota, QuotaName};

/// Builds the throttling errors of one bucket, and caches the texts that they share.
pub(crate) struct ThrottleError {
    name: QuotaName,
    quota: Text,
    scope: Text,
    message: Text,
    /// The details of the latest error.
    latest: ArcSwapOption<Throttle>,
}

impl ThrottleError {
    pub(crate) fn new(id: &BucketId, quota: &Quota, limit: &Limit) -> Arc<Self> {
        let (name, scope) = (quota.name.clone(), id.holder.to_string());
        let message = match name.scope.is_specific() {
            // The quota's name includes the holder.
            true => format!("Rate exceeded: {limit} (quota '{name}')"),
            false => format!("Rate exceeded: {limit} for {scope} (quota '{name}')"),
        };
        Arc::new(Self {
            quota: name.to_string().into(),
            name,
            scope: scope.into(),
            message: message.into(),
            latest: ArcSwapOption::empty(),
        })
    }

    /// Returns the quota's name.
    pub(crate) fn name(&self) -> &QuotaName {
        &self.name
    }

    /// Returns the error of a call that may be retried after `wait`.
    pub(crate) fn error(&self, limit: &Limit, wait: Duration) -> KmsError {
        KmsError {
            throttle: Some(self.throttle(limit, retry_after_ms(wait))),
            ..KmsError::new(ErrorCode::ThrottlingException, self.message.clone())
        }
    }

    fn throttle(&self, limit: &Limit, retry_after_ms: u64) -> Arc<Throttle> {
        if let Some(latest) = &*self.latest.load()
            && latest.retry_after_ms == retry_after_ms
        {
            return Arc::clone(latest);
        }
        let throttle = Arc::new(Throttle {
            quota: self.quota.clone(),
            scope: self.scope.clone(),
            limit: limit.limit,
            window_seconds: limit.window.seconds(),
            retry_after_ms,
        });
        self.latest.store(Some(Arc::clone(&throttle)));
        throttle
    }
}

/// Rounds the retry time up to 1, 2, 5, 10, 20, 50 or 100 milliseconds, and above that to two
/// digits. So consecutive errors are equal, and an API can cache their encoding.
fn retry_after_ms(wait: Duration) -> u64 {
    let ms = u64::try_from(wait.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
    if let Some(step) = [1, 2, 5, 10, 20, 50, 100].into_iter().find(|step| *step >= ms) {
        return step;
    }
    let unit = 10u64.pow(ms.ilog10() - 1);
    ms.div_ceil(unit).saturating_mul(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_time_is_rounded_up() {
        let rounded = |nanos| retry_after_ms(Duration::from_nanos(nanos));
        assert_eq!(
            [rounded(0), rounded(1), rounded(1_000_001), rounded(21_000_000)],
            [1, 1, 2, 50]
        );
        assert_eq!(
            [rounded(100_000_000), rounded(101_000_000), rounded(999_000_000)],
            [100, 110, 1000]
        );
        assert_eq!([rounded(47_100_000_000), rounded(86_400_000_000_000)], [48_000, 87_000_000]);
        assert_eq!(retry_after_ms(Duration::MAX), u64::MAX);
        for ms in 1..100_000 {
            let rounded = retry_after_ms(Duration::from_millis(ms));
            assert!((ms..=ms * 5 / 2).contains(&rounded), "{ms} ms: {rounded}");
        }
    }
}
