//! `/metrics/usage`: the usage report of the current month, for Prometheus. It has its own path,
//! because computing it reads all keys from the disk.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use keyward_env::{Env, RealEnv};
use keyward_model::KmsError;
use keyward_model::limits::CALL_TIMEOUT_DEFAULT;
use keyward_service::Kms;
use keyward_usage::{Grouping, Report, Row};
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::sync::Mutex;

use crate::metric_help::describe_metrics;

/// How long a computed page is reused. Anybody who reaches the port can request it.
const PAGE_LIFETIME: Duration = Duration::from_secs(30);

pub(crate) struct UsageMetrics {
    kms: Arc<Kms<RealEnv>>,
    groupings: Vec<Grouping>,
    /// The boot time at which the last page expires, and that page.
    page: Mutex<(Duration, String)>,
}

impl UsageMetrics {
    pub(crate) fn new(kms: Arc<Kms<RealEnv>>, groupings: Vec<Grouping>) -> Arc<Self> {
        Arc::new(Self { kms, groupings, page: Mutex::default() })
    }

    pub(crate) async fn serve(
        State(this): State<Arc<Self>>,
    ) -> Result<String, (StatusCode, String)> {
        let mut page = this.page.lock().await;
        if page.0 <= RealEnv.boot_now() {
            // Set first, so that a client which disconnects cannot cause one report after another.
            *page = (RealEnv.boot_now() + PAGE_LIFETIME, String::new());
            match this.render().await {
                Ok(text) => page.1 = text,
                Err(error) => tracing::warn!(%error, "failed to compute the metrics of usage"),
            }
        }
        if page.1.is_empty() {
            return Err((
                StatusCode::SERVICE_UNAVAILABLE,
                "no usage report: check observe.usage_by and the log, and try again in 30 s\n"
                    .to_owned(),
            ));
        }
        Ok(page.1.clone())
    }

    async fn render(&self) -> Result<String, KmsError> {
        let (mut reports, usage) = (Vec::new(), &self.kms.usage);
        let gaps = usage.gaps(&usage.usage_query(Grouping::Account)?.hours).len();
        for by in &self.groupings {
            let report = self
                .kms
                .usage
                .usage_report(self.kms.usage.usage_query(*by)?, CALL_TIMEOUT_DEFAULT)
                .await?;
            reports.push((format!("{by:?}").to_lowercase(), report));
        }
        let render = move || {
            // A new recorder has no gauges of last month's rows.
            let recorder = PrometheusBuilder::new().build_recorder();
            metrics::with_local_recorder(&recorder, || {
                describe_metrics();
                metrics::gauge!("keyward_usage_gaps").set(gaps as f64);
                reports.into_iter().for_each(set_gauges);
            });
            recorder.handle().render()
        };
        Ok(RealEnv.blocking(render).await)
    }
}

fn set_gauges((by, report): (String, Report)) {
    metrics::gauge!("keyward_usage_truncated", "by" => by.clone())
        .set(u8::from(report.is_truncated));
    metrics::gauge!("keyward_usage_free_tier_dollars").set(report.free_tier);
    for Row { name, figures, .. } in report.rows {
        let labels = [("by", by.clone()), ("name", name)];
        for (metric, value) in [
            ("keyward_usage_calls", figures.calls as f64),
            ("keyward_usage_denied_calls", figures.denied as f64),
            ("keyward_usage_throttled_calls", figures.throttled as f64),
            ("keyward_usage_failed_calls", figures.failed as f64),
            ("keyward_usage_key_months", figures.key_months),
            ("keyward_usage_key_cost_dollars", figures.key_cost),
            ("keyward_usage_request_cost_dollars", figures.request_cost),
            ("keyward_usage_bucket_key_saved_calls", figures.bucket_key_saved_calls as f64),
            ("keyward_usage_bucket_key_savings_dollars", figures.bucket_key_savings),
            ("keyward_usage_caching_saved_calls", figures.caching_saved_calls as f64),
            ("keyward_usage_caching_savings_dollars", figures.caching_savings),
        ] {
            metrics::gauge!(metric, &labels).set(value);
        }
    }
}
