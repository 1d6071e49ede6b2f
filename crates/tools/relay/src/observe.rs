//! `/livez`, `/readyz` and `/metrics`.

use std::sync::Arc;
use std::time::Duration;

use http::{Response, StatusCode};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use keyward_env::{Env, RealEnv};
use keyward_listener::Listener;
use tokio::sync::Semaphore;

const CONNECTIONS_MAX: usize = 64;
/// A connection has one request, and this much time for it.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// A server that exposes its health and metrics without authentication.
pub trait Observed: Send + Sync + 'static {
    /// Fails with a word for the cause if the server cannot do its work.
    fn readiness(&self) -> impl Future<Output = Result<(), String>> + Send;
    /// Returns the metrics, in the format of Prometheus.
    fn metrics(&self) -> String;
}

async fn respond(server: &impl Observed, path: &str) -> (StatusCode, String) {
    match path {
        // A restart cannot repair Keyward, so liveness does not depend on it.
        "/livez" => (StatusCode::OK, "ok\n".to_owned()),
        "/readyz" => match server.readiness().await {
            Ok(()) => (StatusCode::OK, "ok\n".to_owned()),
            Err(cause) => (StatusCode::SERVICE_UNAVAILABLE, format!("{cause}\n")),
        },
        "/metrics" => (StatusCode::OK, server.metrics()),
        _ => (StatusCode::NOT_FOUND, "there are /livez, /readyz and /metrics\n".to_owned()),
    }
}

/// Serves in the background, until the process ends.
pub fn observe(listener: Listener, server: Arc<impl Observed>) {
    if let Ok(address) = listener.address() {
        tracing::info!(%address, "serving health checks and metrics");
    }
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let open = listener.accept(std::future::pending(), move |socket, _, _| {
        let (slot, server) = (Arc::clone(&slots).try_acquire_owned().ok()?, Arc::clone(&server));
        let service = service_fn(move |request: http::Request<_>| {
            let (server, uri) = (Arc::clone(&server), request.uri().clone());
            async move {
                let (status, text) = respond(&*server, uri.path()).await;
                let response = Response::builder().status(status);
                response.header("content-type", "text/plain; version=0.0.4").body(text)
            }
        });
        let mut http = keyward_listener::http::http1();
        let connection = http.keep_alive(false).serve_connection(TokioIo::new(socket), service);
        Some(async move {
            let _ = RealEnv.timeout(CONNECTION_TIMEOUT, connection).await;
            drop(slot);
        })
    });
    RealEnv.spawn(async move { open.await.closed().await });
}
