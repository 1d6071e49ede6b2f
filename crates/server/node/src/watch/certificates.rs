//! Watches when the certificates of this node, of operators and of callers expire.

use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_model::Timestamp;
use keyward_service::{Expiries, Kms};

use super::INTERVAL;
use super::alarm::{Alarm, Line, Timing};

/// The delay leaves a starting node time to renew its certificate.
const TIMING: Timing = Timing { delay: Duration::from_secs(5), repeat: Duration::from_secs(3600) };
/// Each principal adds this to the time between two updates, because each update reads them all.
const INTERVAL_PER_PRINCIPAL: Duration = Duration::from_millis(1);
/// The most callers that a log line names.
const NAMED_MAX: usize = 10;

pub async fn watch(kms: Arc<Kms<RealEnv>>) {
    let mut alarms: [Alarm; 3] = Default::default();
    while !kms.node().is_stopped() {
        let certificates = Arc::clone(&kms.certificates);
        let expiries = RealEnv.blocking(move || certificates.expiries()).await;
        update(&expiries, &mut alarms);
        let principals = u32::try_from(expiries.principals).unwrap_or(u32::MAX);
        RealEnv.sleep(INTERVAL + INTERVAL_PER_PRINCIPAL * principals).await;
    }
}

#[expect(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
fn update(expiries: &Expiries, [node, operator, caller]: &mut [Alarm; 3]) {
    let now = RealEnv.boot_now();
    // Returns the hours that are left, if a line is due.
    let report = |holder: &'static str, at: Option<Timestamp>, count: usize, alarm: &mut Alarm| {
        metrics::gauge!("keyward_certificate_expiry_timestamp_seconds", "holder" => holder)
            .set(at.map_or(f64::INFINITY, |at| at.0 as f64 / 1000.0));
        metrics::gauge!("keyward_certificates_expiring", "holder" => holder).set(count as f64);
        let is_due = alarm.update(count > 0, now, TIMING) == Some(Line::Raised);
        at.filter(|_| is_due).map(|at| (at.0 - expiries.now.0) / 3_600_000)
    };
    let (own, last, count) = (expiries.node, expiries.operators, expiries.expiring_callers.len());
    if let Some(hours_left) = report("node", own.at, own.is_soon.into(), node) {
        tracing::warn!(
            hours_left,
            "this node's certificate expires soon and could not be renewed: see the errors above"
        );
    }
    if let Some(hours_left) = report("operator", last.at, last.is_soon.into(), operator) {
        tracing::warn!(
            hours_left,
            "all operators' certificates expire soon: renew them (`keyward certificate renew`)"
        );
    }
    if let Some(hours_left) = report("caller", expiries.next_caller, count, caller) {
        let named = expiries.expiring_callers.iter().take(NAMED_MAX);
        let first = named.map(|(_, arn)| arn.as_str()).collect::<Vec<_>>().join(" ");
        tracing::warn!(
            count,
            hours_left,
            first,
            "certificates of callers expire soon: their holders renew them with `keyward \
             certificate renew`"
        );
    }
}
