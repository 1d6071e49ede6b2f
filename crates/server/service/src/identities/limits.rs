//! The limits on actions, which quotas do not cover. Each node applies them on its own.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_model::limits::ACTIONS_PER_SECOND_MAX;
use keyward_model::{ErrorCode, KmsError, PrincipalArn};
use parking_lot::Mutex;

use crate::compute::queues::Pool;

/// The tokens per second for the requests of one principal to services. An ordinary request takes one.
const SERVICE_TOKENS_PER_SECOND: u64 = 5000;
/// A bucket holds the tokens of this many seconds.
const BURST_SECONDS: u64 = 5;
/// The most threads that strangers can keep busy. Each checks thousands of tokens in a second.
const TOKEN_THREADS: usize = 2;

pub(crate) struct ActionLimits {
    pub(crate) calls: TokenBuckets,
    pub(crate) service_requests: TokenBuckets,
    /// The threads that check the signatures of web identity tokens, with a queue for each network.
    pub(crate) token_checks: Pool<u64>,
}

impl Default for ActionLimits {
    fn default() -> Self {
        let buckets = |per_second| TokenBuckets { per_second, state: Mutex::default() };
        Self {
            calls: buckets(ACTIONS_PER_SECOND_MAX),
            service_requests: buckets(SERVICE_TOKENS_PER_SECOND),
            token_checks: Pool::new(TOKEN_THREADS, TOKEN_THREADS),
        }
    }
}

/// A token bucket for each principal.
pub(crate) struct TokenBuckets {
    per_second: u64,
    /// The time of the last refill in seconds of boot time, and the used tokens.
    state: Mutex<(u64, BTreeMap<PrincipalArn, u64>)>,
}

impl TokenBuckets {
    /// Takes tokens, unless the bucket is empty. It can take more than are left.
    pub(crate) fn take(
        &self,
        principal: &PrincipalArn,
        tokens: u64,
        now: Duration,
    ) -> Result<(), KmsError> {
        let (last_refill, used) = &mut *self.state.lock();
        if *last_refill < now.as_secs() {
            let refill = (now.as_secs() - *last_refill) * self.per_second;
            used.values_mut().for_each(|count| *count = count.saturating_sub(refill));
            used.retain(|_, count| *count > 0);
            *last_refill = now.as_secs();
        }
        let count = used.entry(principal.clone()).or_default();
        if *count >= BURST_SECONDS * self.per_second {
            return Err(KmsError::new(ErrorCode::ThrottlingException, "Rate exceeded"));
        }
        *count += tokens;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_tenant_cannot_use_up_the_limits_of_another() {
        let limits = ActionLimits::default();
        let [greedy, other]: [PrincipalArn; 2] = ["1", "2"]
            .map(|digit| format!("arn:aws:iam::{}:user/a", digit.repeat(12)).parse().unwrap());
        let take = |who, tokens, second| {
            limits.service_requests.take(who, tokens, Duration::from_secs(second)).is_ok()
        };
        assert!(take(&greedy, 30_000, 0) && take(&other, 1, 0));
        assert!(!take(&greedy, 1, 1) && take(&greedy, 1, 2));
    }
}
