//! Lets monitoring see why a node has failed, if one of its disks takes no writes. A node that exited at
//! once would only be known to be down.

use std::io::{self, ErrorKind, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use keyward_env::{Env, RealEnv};
use keyward_listener::Listener;
use keyward_terminal::Failure;
use metrics_exporter_prometheus::PrometheusBuilder;

use crate::config::Config;
use crate::{notify, observe};

/// How long the cause is reported. By default, Prometheus scrapes once a minute.
const REPORT_TIME: Duration = Duration::from_secs(70);
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The size of the test write: roughly as much as a node writes when it starts.
const PROBE_BYTES: usize = 4 << 20;

/// Reports the cause at `observe.listen`, until the disks take writes again or the time is over. Returns at
/// once if they take writes now.
pub(crate) async fn report(config: &Config, failure: &Failure) {
    // A disk that has never held this node's data is more likely to be a mistake in the configuration.
    let Some(address) = config.observe.listen.filter(|_| config.node.data.join("log").exists())
    else {
        return;
    };
    let directories = unwritable(config).await;
    if directories.is_empty() {
        return;
    }
    tracing::error!(%failure, ?directories, seconds = REPORT_TIME.as_secs(),
        "a disk takes no writes: this node reports that in its metrics, and then exits");
    notify::send(&notify::extend_timeout(2 * REPORT_TIME));
    let repaired = async {
        while !unwritable(config).await.is_empty() {
            RealEnv.sleep(PROBE_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = RealEnv.timeout(REPORT_TIME, repaired) => {}
        () = serve(address, config, &directories) => {}
    }
}

async fn serve(address: SocketAddr, config: &Config, directories: &[&'static str]) {
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || {
        crate::metric_help::describe_metrics();
        metrics::gauge!("keyward_serving").set(0);
        for directory in directories {
            metrics::gauge!("keyward_disk_unwritable", "directory" => *directory).set(1);
        }
    });
    let why = format!("not ready: a disk takes no writes ({})\n", directories.join(", "));
    let routes = Router::new()
        .route("/metrics", get(recorder.handle().render()))
        .route("/livez", get("alive\n"))
        .fallback((StatusCode::SERVICE_UNAVAILABLE, why));
    // The node's own listener may still be closing.
    let listener = loop {
        match Listener::bind(address).await {
            Ok(listener) => break listener,
            Err(_) => RealEnv.sleep(PROBE_INTERVAL).await,
        }
    };
    observe::serve_routes(listener, routes, config.proxy.clone()).await;
}

/// Returns the directories that take no writes, even with the space of the ballast.
async fn unwritable(config: &Config) -> Vec<&'static str> {
    let config = config.clone();
    let find = move || {
        crate::reserve::make_room(&config);
        let all = [("data", config.node.data.clone()), ("audit", config.audit_directory())];
        let failing =
            all.into_iter().filter(|(_, path)| probe(path).is_err_and(|it| is_of_disk(&it)));
        failing.map(|(name, _)| name).collect()
    };
    RealEnv.blocking(find).await
}

fn probe(directory: &Path) -> io::Result<()> {
    let mut file = tempfile::tempfile_in(directory)?;
    file.write_all(&vec![1; PROBE_BYTES])?;
    file.sync_all()
}

fn is_of_disk(error: &io::Error) -> bool {
    !matches!(
        error.kind(),
        ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied
    )
}
