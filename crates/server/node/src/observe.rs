//! The log, and the pages of metrics.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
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
use keyward_terminal::Failure;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use parking_lot::Mutex;
use tower::ServiceExt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt, reload};

use crate::config::{Config, LogFormat, ObserveSection};
use crate::metric_help::describe_metrics;
use crate::old_metrics;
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

/// Standard error, as the log writes to it. A line that cannot be written is lost and counted.
/// (`tracing-subscriber` itself would report the error on standard error, and panic.)
struct StderrWriter;

impl std::io::Write for StderrWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if std::io::stderr().write_all(bytes).is_err() {
            metrics::counter!("keyward_log_lines_lost_total").increment(1);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// The filter of this process's log.
static LOG_FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

fn log_filter(section: &ObserveSection) -> EnvFilter {
    EnvFilter::try_new(&section.log).unwrap_or_else(|_| EnvFilter::new("info"))
}

/// Starts the log. Lines go to standard error.
pub fn start_log(section: &ObserveSection) {
    let (filter, handle) = reload::Layer::new(log_filter(section));
    let lines = fmt::layer().with_writer(|| StderrWriter);
    let lines = match section.log_format {
        LogFormat::Text => lines.with_ansi(false).boxed(),
        LogFormat::Json => lines.json().boxed(),
    };
    // Further nodes in the same process (in tests) share the log of the first one.
    if tracing_subscriber::registry().with(filter).with(lines).try_init().is_ok() {
        let _ = LOG_FILTER.set(handle);
    }
}

/// Replaces the filter of the running log.
pub fn set_log_filter(section: &ObserveSection) -> Result<(), Failure> {
    match LOG_FILTER.get() {
        Some(handle) => handle.reload(log_filter(section)).map_err(Failure::from_error),
        None => Ok(()),
    }
}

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
        Some(metrics) => (StatusCode::OK, old_metrics::with_old_names(metrics.render())),
        None => (StatusCode::NOT_FOUND, "only the first node of a process serves metrics\n".into()),
    }
}
