//! `/livez`, `/readyz` and `/metrics`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{Response, StatusCode};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use keyward_env::{Env, RealEnv};
use keyward_listener::Listener;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tonic::Code;

use crate::plugin::Plugin;

const CONNECTIONS_MAX: usize = 64;
/// A connection has one request, and this much time for it.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The plugin's metrics.
#[derive(Default)]
pub struct Counters {
    calls: Mutex<BTreeMap<(&'static str, i32), u64>>,
    is_healthy: AtomicBool,
    healthy_fallbacks: Mutex<BTreeMap<usize, bool>>,
}

impl Counters {
    pub fn count(&self, method: &'static str, code: Code) {
        *self.calls.lock().entry((method, code.into())).or_default() += 1;
    }

    pub fn set_healthy(&self, is_healthy: bool) {
        self.is_healthy.store(is_healthy, Ordering::Relaxed);
    }

    pub fn set_fallback_healthy(&self, fallback: usize, is_healthy: bool) {
        self.healthy_fallbacks.lock().insert(fallback, is_healthy);
    }

    fn render(&self) -> String {
        const HEALTHY: &str = "keyward_kubernetes_healthy";
        const FALLBACK: &str = "keyward_kubernetes_fallback_healthy";
        const CALLS: &str = "keyward_kubernetes_calls_total";
        let mut page = format!(
            "# HELP {HEALTHY} Whether the last test of the key succeeded.\n\
             # TYPE {HEALTHY} gauge\n\
             {HEALTHY} {}\n\
             # HELP {CALLS} Calls on the socket, by method and gRPC code.\n\
             # TYPE {CALLS} counter\n",
            u8::from(self.is_healthy.load(Ordering::Relaxed))
        );
        for ((method, code), count) in self.calls.lock().iter() {
            let code = Code::from(*code);
            page += &format!("{CALLS}{{method=\"{method}\",code=\"{code:?}\"}} {count}\n");
        }
        page += &format!(
            "# HELP {FALLBACK} Whether the last test of a fallback Region succeeded.\n\
             # TYPE {FALLBACK} gauge\n"
        );
        for (fallback, is_healthy) in self.healthy_fallbacks.lock().iter() {
            page += &format!("{FALLBACK}{{fallback=\"{fallback}\"}} {}\n", u8::from(*is_healthy));
        }
        page
    }
}

async fn respond(plugin: &Plugin, path: &str) -> (StatusCode, String) {
    match path {
        // A restart cannot repair Keyward, so liveness does not depend on it.
        "/livez" => (StatusCode::OK, "ok\n".to_owned()),
        "/readyz" => match plugin.health().await {
            Ok(_) => (StatusCode::OK, "ok\n".to_owned()),
            // The cause names keys and principals, so only the log has it.
            Err(status) => (StatusCode::SERVICE_UNAVAILABLE, format!("{:?}\n", status.code())),
        },
        "/metrics" => (StatusCode::OK, plugin.counters.render()),
        _ => (StatusCode::NOT_FOUND, "there are /livez, /readyz and /metrics\n".to_owned()),
    }
}

/// Serves until the process ends.
pub async fn serve(listener: Listener, plugin: Arc<Plugin>) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let open = listener.accept(std::future::pending(), move |socket, _, _| {
        let (slot, plugin) = (Arc::clone(&slots).try_acquire_owned().ok()?, Arc::clone(&plugin));
        let service = service_fn(move |request: http::Request<_>| {
            let (plugin, uri) = (Arc::clone(&plugin), request.uri().clone());
            async move {
                let (status, text) = respond(&plugin, uri.path()).await;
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
    open.await.closed().await;
}
