//! Observability: logs, metrics, `/livez` and `/readyz`.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use keyward_api::Operation;
use keyward_console::Failure;
use keyward_env::{Env, RealEnv};
use keyward_hsm::{RootHealth, RootStatus};
use keyward_listener::{Listener, http};
use keyward_model::{ErrorCode, Region};
use keyward_service::Kms;
use keyward_usage::Grouping;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tower::ServiceExt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt, reload};

use crate::config::{Config, LogFormat, ObserveSection};
use crate::metric_help::describe_metrics;
use crate::old_metrics;
use crate::usage_metrics::UsageMetrics;

/// The interval between updates of the gauges.
const GAUGE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between updates of the metrics of the process and its disks.
const PROCESS_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which the recorder aggregates its samples. Until then, it keeps every sample.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);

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
    let filter = EnvFilter::try_new(&section.log).unwrap_or_else(|_| EnvFilter::new("info"));
    // For every call, cryptoki logs a line for each mechanism of the token that it does not know.
    match "cryptoki::mechanism=off".parse() {
        Ok(quiet) if !section.log.contains("cryptoki") => filter.add_directive(quiet),
        _ => filter,
    }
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

/// Installs the metrics recorder and runs its upkeep. Returns `None` if the process already has a
/// recorder.
#[must_use]
pub fn start_metrics() -> Option<PrometheusHandle> {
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
    Some(handle)
}

/// Initializes the counters that alerts watch. To Prometheus, a counter whose first value is 1 has
/// never increased, so these start at 0.
fn initialize_counters() {
    for operation in Operation::ALL {
        for outcome in ["ok", ErrorCode::DependencyTimeoutException.name()] {
            metrics::counter!("keyward_calls_total", "operation" => operation.name(), "outcome" => outcome)
                .increment(0);
        }
    }
    for reason in keyward_connection::REJECTION_REASONS {
        metrics::counter!("keyward_connections_rejected_total", "reason" => reason).increment(0);
    }
    metrics::counter!("keyward_log_lines_lost_total").increment(0);
    metrics::counter!("keyward_pending_deletion_uses_total").increment(0);
}

/// Keeps the metrics of the process and its disks current. The `process_` metrics have the names
/// that Prometheus's own client libraries use.
pub async fn update_process_metrics(kms: Arc<Kms<RealEnv>>, config: Config) {
    let disks = [("data", config.node.data.clone()), ("audit", config.audit_directory())];
    let stamp = config.node.data.join(keyward_server_grpc::LAST_BACKUP_FILE);
    while !kms.node().is_stopped() {
        let (disks, stamp) = (disks.clone(), stamp.clone());
        RealEnv
            .blocking(move || {
                // If a value cannot be read, its metric keeps the last one.
                let _ = update_process_stats();
                let _ = update_disk_gauges(&disks);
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

#[expect(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
fn update_disk_gauges(disks: &[(&'static str, PathBuf)]) -> std::io::Result<()> {
    for (name, directory) in disks {
        let space = rustix::fs::statvfs(directory)?;
        let bytes = |blocks: u64| (blocks * space.f_frsize) as f64;
        metrics::gauge!("keyward_disk_size_bytes", "directory" => *name).set(bytes(space.f_blocks));
        metrics::gauge!("keyward_disk_free_bytes", "directory" => *name).set(bytes(space.f_bavail));
    }
    Ok(())
}

/// Keeps the gauges of the node current.
#[expect(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
pub async fn update_gauges(kms: Arc<Kms<RealEnv>>, alarm: Duration) {
    let mut late = BTreeSet::new();
    while !kms.node().is_stopped() {
        let status = kms.node().status();
        let cache = kms.hsm().cache_stats();
        let serves = kms.node().admit_now().is_ok();
        let state = kms.node().state();
        metrics::gauge!("keyward_keys_pending_deletion").set(state.pending_deletion_count() as f64);
        let expiry = state.expiries().next().map(|(date, ..)| date.0 - kms.node().region_now().0);
        metrics::gauge!("keyward_key_material_expiry_seconds")
            .set(expiry.map_or(f64::INFINITY, |ms| ms as f64 / 1000.0));
        let unpurged = state.deletion_count().saturating_sub(status.purged);
        metrics::gauge!("keyward_deletions_unpurged").set(unpurged as f64);
        metrics::counter!("keyward_recovered_node_requests_total")
            .absolute(kms.node().rejected_exclusions());
        let (version, newest) = (state.version(), keyward_state::RegionVersion::NEWEST);
        metrics::gauge!("keyward_region_version").set(version.number());
        metrics::gauge!("keyward_region_version_supported").set(newest.number());
        let is_pending = state.region.is_some() && version < newest;
        metrics::gauge!("keyward_upgrade_pending").set(u8::from(is_pending));
        metrics::gauge!("keyward_raft_term").set(status.term as f64);
        metrics::gauge!("keyward_raft_is_leader").set(f64::from(u8::from(kms.node().leads())));
        metrics::gauge!("keyward_raft_leader_id").set(status.leader.unwrap_or(0) as f64);
        metrics::gauge!("keyward_raft_committed_index").set(status.committed as f64);
        metrics::gauge!("keyward_raft_applied_index").set(status.applied as f64);
        metrics::gauge!("keyward_lease_seconds").set(status.lease_ms as f64 / 1000.0);
        metrics::gauge!("keyward_lease_serving").set(f64::from(u8::from(serves)));
        metrics::gauge!("keyward_keys").set(kms.node().state().key_count() as f64);
        let fullest = state.account_budgets().map(|(_, budget)| budget.ratio()).fold(0.0, f64::max);
        metrics::gauge!("keyward_budget_used_ratio", "of" => "fullest_account").set(fullest);
        metrics::gauge!("keyward_budget_used_ratio", "of" => "region")
            .set(state.budget(keyward_state::BudgetScope::Region).ratio());
        metrics::gauge!("keyward_unsealed_keys").set(cache.keys as f64);
        metrics::counter!("keyward_unsealed_hits_total").absolute(cache.hits);
        metrics::counter!("keyward_unsealed_misses_total").absolute(cache.misses);
        metrics::counter!("keyward_unsealed_evictions_total").absolute(cache.evictions);
        metrics::gauge!("keyward_audit_uncommitted_records")
            .set(kms.trails.uncommitted_records() as f64);
        metrics::gauge!("keyward_audit_chain_broken")
            .set(f64::from(u8::from(kms.trails.is_chain_broken())));
        update_quota_metrics(&kms);
        update_link_gauges(&kms, alarm, &mut late);
        RealEnv.sleep(GAUGE_INTERVAL).await;
    }
}

/// Updates the metrics of each quota. The accounts and principals that a quota limits have no
/// metrics of their own, because there may be a hundred thousand.
fn update_quota_metrics(kms: &Kms<RealEnv>) {
    let mut sums = std::collections::BTreeMap::<[String; 4], [u64; 4]>::new();
    for figures in kms.quotas.stats(RealEnv.boot_now()) {
        let (scope, covers) = (&figures.quota.scope, &figures.quota.covers);
        let name = [
            scope.kind().to_owned(),
            scope.holder().unwrap_or_default(),
            covers.to_string(),
            figures.limit.window.to_string(),
        ];
        let sum = sums.entry(name).or_default();
        let one = [figures.admitted, figures.throttled, figures.share.rate, figures.tokens];
        sum.iter_mut().zip(one).for_each(|(sum, one)| *sum += one);
    }
    for (name, [admitted, throttled, share, tokens]) in sums {
        let old_label = ("quota", old_metrics::quota_label(&name));
        let labels: Vec<metrics::Label> = ["scope", "holder", "covers", "window"]
            .into_iter()
            .zip(name)
            .chain([old_label])
            .map(|(label, value)| metrics::Label::new(label, value))
            .collect();
        metrics::counter!("keyward_quota_admitted_total", labels.clone()).absolute(admitted);
        metrics::counter!("keyward_quota_throttled_total", labels.clone()).absolute(throttled);
        metrics::gauge!("keyward_quota_share", labels.clone()).set(share as f64);
        metrics::gauge!("keyward_quota_tokens", labels).set(tokens as f64);
    }
}

/// Updates the gauges of the links with other Regions. Only the leader measures them, so they are 0
/// on every other node.
fn update_link_gauges(kms: &Kms<RealEnv>, alarm: Duration, late: &mut BTreeSet<Region>) {
    metrics::gauge!("keyward_multi_region_admitted")
        .set(f64::from(u8::from(kms.links.is_admitted())));
    let leads = kms.node().leads();
    for link in kms.links.link_status() {
        let region = link.region.to_string();
        let set = |name: &'static str, value: f64| {
            let value = if leads { value } else { 0.0 };
            metrics::gauge!(name, "region" => region.clone()).set(value);
        };
        let seconds = |ms: Option<u64>| ms.unwrap_or(0) as f64 / 1000.0;
        set("keyward_region_last_contact_seconds", seconds(link.last_contact_ms));
        set("keyward_region_behind", link.behind as f64);
        set("keyward_region_behind_seconds", seconds(link.behind_ms));
        set("keyward_region_unreplicated", link.unshipped as f64);
        set("keyward_region_unreplicated_seconds", seconds(link.unshipped_ms));
        let is_late = leads && link.lag().is_none_or(|lag| lag > alarm);
        set("keyward_region_alarm", f64::from(u8::from(is_late)));
        match is_late {
            true if late.insert(link.region.clone()) => tracing::warn!(
                region = %link.region,
                alarm_seconds = alarm.as_secs(),
                unshipped = link.unshipped,
                failing = link.failing,
                "the replication lag exceeds regions.alarm_seconds: changes that are not shipped \
                 yet would be lost with this Region (`keyward region status`)"
            ),
            false if late.remove(&link.region) => {
                tracing::info!(region = %link.region, "the replication lag is below \
                                                       regions.alarm_seconds again");
            }
            _ => {}
        }
    }
}

#[derive(Clone)]
struct ObserveState {
    kms: Arc<Kms<RealEnv>>,
    metrics: Option<PrometheusHandle>,
}

/// Serves health checks and metrics until the process ends.
pub async fn serve(
    listener: Listener,
    kms: Arc<Kms<RealEnv>>,
    metrics: Option<PrometheusHandle>,
    usage_by: Vec<Grouping>,
) {
    let usage = UsageMetrics::new(Arc::clone(&kms), usage_by);
    let router: Router = Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics_page))
        .route("/metrics/usage", get(UsageMetrics::serve).with_state(usage))
        .with_state(ObserveState { kms, metrics });
    let connections = listener.accept(std::future::pending(), |socket, peer, mut stop| {
        let router = router.clone();
        let service = service_fn(move |request| router.clone().oneshot(request));
        let served =
            http::http1_or_2().serve_connection(TokioIo::new(socket), service).into_owned();
        Some(async move {
            http::serve(served, peer.ip(), stop.wait(), |it| it.graceful_shutdown()).await;
        })
    });
    connections.await.closed().await;
}

async fn livez(State(state): State<ObserveState>) -> (StatusCode, String) {
    match state.kms.node().fatal_error() {
        None => (StatusCode::OK, "alive\n".to_owned()),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("consensus has stopped: {why}\n")),
    }
}

async fn readyz(State(state): State<ObserveState>) -> (StatusCode, String) {
    let not_ready = |why: String| (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n"));
    if let Some(why) = state.kms.node().fatal_error() {
        return not_ready(format!("consensus has stopped: {why}"));
    }
    if state.kms.is_stopping() {
        return not_ready("this node is stopping".to_owned());
    }
    if state.kms.node().state().region.is_none() {
        return not_ready("this node is not a member of a Region yet".to_owned());
    }
    // Checked before the lease, because a leader gives up its lease when the audit trail fails.
    if let Some(why) = state.kms.audit().failing() {
        return not_ready(format!("cannot write the audit trail: {why}"));
    }
    if let Err(rejection) = state.kms.node().admit_now() {
        return not_ready(rejection.to_string());
    }
    if let Err(error) = state.kms.hsm().check_available() {
        return not_ready(error.to_string());
    }
    let failing = |status: &RootStatus| matches!(status.health, RootHealth::Failing { .. });
    let roots = state.kms.hsm().roots();
    if roots.iter().all(failing) {
        let reasons = roots.iter().map(|status| match &status.health {
            RootHealth::Failing { reason, .. } => format!("{}: {reason}", status.id),
            _ => status.id.to_string(),
        });
        return not_ready(format!(
            "no root responds (unsealed keys stay usable for a while): {}",
            reasons.collect::<Vec<_>>().join("; ")
        ));
    }
    (StatusCode::OK, "ready\n".to_owned())
}

async fn metrics_page(State(state): State<ObserveState>) -> (StatusCode, String) {
    match &state.metrics {
        Some(handle) => (StatusCode::OK, old_metrics::with_old_names(handle.render())),
        None => (StatusCode::NOT_FOUND, "only the first node of a process serves metrics\n".into()),
    }
}
