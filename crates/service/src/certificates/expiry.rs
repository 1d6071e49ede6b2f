//! Warnings before certificates expire.

use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_env::Env;
use keyward_model::Timestamp;
use keyward_state::{Principal, State};

use super::Certificates;

/// How often certificates are checked for expiry.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// The log warns this long before a certificate expires.
const EXPIRY_WARNING_MS: i64 = 14 * Timestamp::DAY_MS;

impl<E: Env> Certificates<E> {
    /// Reports when certificates expire, as a metric, and as a warning in the log two weeks ahead.
    pub(crate) fn check_expiry(&self, state: &State) {
        let now = self.host.boot_now();
        let next = Duration::from_secs(self.next_expiry_check.load(Ordering::Relaxed));
        if now < next || state.region.is_none() {
            return;
        }
        self.next_expiry_check.store((now + EXPIRY_CHECK_INTERVAL).as_secs(), Ordering::Relaxed);
        let own = state.node_certificates.get(&self.host.node.id()).map(|own| own.not_after);
        let certificates = [
            (
                own,
                "node",
                "this node's certificate expires soon and could not be renewed: see the errors \
                 above",
            ),
            (
                operators_expire(state),
                "operator",
                "all operators' certificates expire soon: renew them (`keyward certificate renew`)",
            ),
        ];
        for (expires, holder, what) in certificates {
            let Some(expires) = expires else { continue };
            metrics::gauge!("keyward_certificate_expiry_timestamp_seconds", "holder" => holder)
                .set(expires.0 as f64 / 1000.0);
            let left_ms = expires.0 - self.host.now().0;
            let lifetime = self.credentials.get().map_or(Duration::ZERO, |c| c.lifetime());
            let renews_itself = holder == "node" && left_ms > lifetime.as_millis() as i64 / 4;
            if left_ms < EXPIRY_WARNING_MS && !renews_itself {
                tracing::warn!(hours_left = left_ms / 3_600_000, "{what}");
            }
        }
    }
}

/// Returns when the last certificate of the last operator expires. From then on nobody can operate
/// the Region. Returns None if an operator has a certificate of an outside authority.
#[must_use]
pub fn operators_expire(state: &State) -> Option<Timestamp> {
    let last = |operator: &Principal| {
        let valid =
            operator.certificates.values().filter(|record| !record.revoked && !record.superseded);
        valid.map(|record| record.not_after).max()
    };
    let operators = state.operators().filter(|operator| !operator.is_disabled());
    operators.map(|operator| last(operator)).try_fold(None, |latest: Option<Timestamp>, one| {
        one.map(|one| Some(latest.map_or(one, |latest| latest.max(one))))
    })?
}
