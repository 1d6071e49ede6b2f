//! The pages of metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use keyward_api::Operation;
use keyward_connection::{Proxies, skip_proxy_header};
use keyward_env::{Env, RealEnv};
use keyward_listener::{Listener, http};
use keyward_model::ErrorCode;
use keyward_service::Kms;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use parking_lot::Mutex;
use tower::ServiceExt;

use crate::config::{Config, ObserveSection};
use crate::metric_help::describe_metrics;
use crate::usage_metrics::UsageMetrics;

/// The interval between updates of the metrics of the process.
const PROCESS_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which the recorder aggregates its samples. Until then, it keeps every sample.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new connection may stay silent.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(25);

/// The errors of calls that are Keyward's fault.
const WATCHED_ERRORS: [ErrorCode; 3] = [
    ErrorCode::DependencyTimeoutException,
    ErrorCode::KeyUnavailableException,
    ErrorCode::KMSInternalException,
];

/// The metrics of this process.
#[derive(Clone)]
pub struct Metrics {
    /// The global recorder. It never forgets a series.
    global: PrometheusHandle,
    /// The groups of [`replace_series`].
    groups: Arc<Mutex<BTreeMap<&'static str, PrometheusHandle>>>,
}

impl Metrics {
    fn render(&self) -> String {
        let groups: Vec<_> = self.groups.lock().values().cloned().collect();
        groups.iter().chain([&self.global]).map(PrometheusHandle::render).collect()
    }
}

/// Replaces a group of series with those that `set` sets. So the series of a removed member, root,
/// link or quota disappear. A metric must be in one group only, or in none.
pub fn replace_series(metrics: Option<&Metrics>, group: &'static str, set: impl FnOnce()) {
    let Some(Metrics { groups, .. }) = metrics else {
        return metrics::with_local_recorder(&metrics::NoopRecorder, set);
    };
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || {
        describe_metrics();
        set();
    });
    // The lock is free again when the former series are dropped.
    let _former = groups.lock().insert(group, recorder.handle());
}

/// Installs the metrics recorder and runs its upkeep. Returns `None` if the process already has a
/// recorder.
#[must_use]
pub fn start_metrics() -> Option<Metrics> {
    let seconds = [
        0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
        5.0, 10.0,
    ];
    let handle = PrometheusBuilder::new().set_buckets(&seconds).ok()?.install_recorder().ok()?;
    let recorder = handle.clone();
    RealEnv.spawn(async move {
        loop {
            RealEnv.sleep(UPKEEP_INTERVAL).await;
            recorder.run_upkeep();
        }
    });
    describe_metrics();
    metrics::gauge!("keyward_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1.0);
    metrics::gauge!("process_start_time_seconds").set(RealEnv.wall_now_ms() as f64 / 1000.0);
    initialize_counters();
    Some(Metrics { global: handle, groups: Arc::default() })
}

/// Initializes the counters that alerts watch. To Prometheus, a counter whose first value is 1 has
/// never increased, so these start at 0.
fn initialize_counters() {
    for operation in Operation::ALL {
        for outcome in WATCHED_ERRORS.map(ErrorCode::name).into_iter().chain(["ok"]) {
            metrics::counter!("keyward_calls_total", "operation" => operation.name(), "outcome" => outcome)
                .increment(0);
        }
    }
    for reason in keyward_connection::REJECTION_REASONS {
        metrics::counter!("keyward_connections_rejected_total", "reason" => reason).increment(0);
    }
    for reason in keyward_service::AUTHENTICATION_FAILURES {
        metrics::counter!("keyward_authentication_failures_total", "reason" => reason).increment(0);
    }
    for outcome in ["decided", "refused"] {
        metrics::counter!("keyward_costly_decisions_total", "outcome" => outcome).increment(0);
    }
    metrics::counter!("keyward_audit_throttled_calls_total").increment(0);
    metrics::counter!("keyward_log_lines_lost_total").increment(0);
    metrics::counter!("keyward_lost_material_calls_total").increment(0);
    metrics::counter!("keyward_service_requests_rejected_total").increment(0);
    metrics::counter!("keyward_pending_deletion_uses_total").increment(0);
}

/// Keeps the metrics of the process current. The `process_` metrics have the names
/// that Prometheus's own client libraries use.
pub async fn update_process_metrics(kms: Arc<Kms<RealEnv>>, config: Config) {
    let stamp = config.node.data.join(keyward_server_grpc::LAST_BACKUP_FILE);
    while !kms.node().is_stopped() {
        let stamp = stamp.clone();
        RealEnv
            .blocking(move || {
                // If a value cannot be read, its metric keeps the last one.
                let _ = update_process_stats();
                let saved = std::fs::metadata(stamp).and_then(|metadata| metadata.modified()).ok();
                let since = saved.and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok());
                if let Some(since) = since {
                    metrics::gauge!("keyward_backup_timestamp_seconds").set(since.as_secs_f64());
                }
            })
            .await;
        RealEnv.sleep(PROCESS_INTERVAL).await;
    }
}

#[expect(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
fn update_process_stats() -> std::io::Result<()> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    // proc_pid_stat(5): the second field, the process name, may contain any character. The third
    // field follows it.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let fields: Vec<u64> =
        fields.split_whitespace().map(|field| field.parse().unwrap_or(0)).collect();
    let field = |number: usize| fields.get(number - 3).copied().unwrap_or(0);
    let ticks = field(14) + field(15);
    metrics::counter!("process_cpu_seconds_total")
        .absolute(ticks / rustix::param::clock_ticks_per_second().max(1));
    metrics::gauge!("process_threads").set(field(20) as f64);
    metrics::gauge!("process_virtual_memory_bytes").set(field(23) as f64);
    let resident = field(24) * rustix::param::page_size() as u64;
    metrics::gauge!("process_resident_memory_bytes").set(resident as f64);
    let open = std::fs::read_dir("/proc/self/fd")?.count();
    metrics::gauge!("process_open_fds").set(open as f64);
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    metrics::gauge!("process_max_fds").set(limit.map_or(f64::INFINITY, |most| most as f64));
    Ok(())
}

/// Serves health checks and metrics until the future is dropped.
pub async fn serve(
    listener: Listener,
    kms: Arc<Kms<RealEnv>>,
    metrics: Option<Metrics>,
    section: ObserveSection,
    proxies: Proxies,
) {
    let usage = UsageMetrics::new(Arc::clone(&kms), section.usage_by);
    let port = section.listen.map_or(0, |address| address.port());
    let router: Router = Router::new()
        .route("/targets", get(crate::targets::serve).with_state((Arc::clone(&kms), port)))
        .merge(crate::health::routes(kms))
        .route("/metrics", get(metrics_page))
        .route("/metrics/usage", get(UsageMetrics::serve).with_state(usage))
        .with_state(metrics);
    serve_routes(listener, router, proxies).await;
}

/// Serves these routes until the future is dropped.
pub async fn serve_routes(listener: Listener, router: Router, proxies: Proxies) {
    let proxies = Arc::new(proxies);
    let connections = listener.accept(std::future::pending(), |socket, peer, mut stop| {
        let (router, proxies) = (router.clone(), Arc::clone(&proxies));
        let service = service_fn(move |request| router.clone().oneshot(request));
        Some(async move {
            let opened = skip_proxy_header(socket, &proxies);
            let Some(Ok(socket)) = RealEnv.timeout(FIRST_BYTES_TIMEOUT, opened).await else {
                return;
            };
            let served = http::http1_or_2(keyward_listener::InPlace::NEVER)
                .serve_connection(TokioIo::new(socket), service)
                .into_owned();
            http::serve(served, peer.ip(), stop.wait(), |it| it.graceful_shutdown()).await;
        })
    });
    connections.await.closed().await;
}

async fn metrics_page(State(metrics): State<Option<Metrics>>) -> (StatusCode, String) {
    match metrics {
        Some(metrics) => (StatusCode::OK, metrics.render()),
        None => (StatusCode::NOT_FOUND, "only the first node of a process serves metrics\n".into()),
    }
}
