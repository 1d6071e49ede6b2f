//! HTTP, health and metrics.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use ipnet::IpNet;
use keyward_api::actions::{self, calls};
use keyward_env::{Env, LogLimit, RealEnv};
use keyward_listener::Listener;
use keyward_relay::{Observed, Regions};
use keyward_terminal::Failure;
use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::Value;

use crate::jwk::Point;
use crate::limits::{Addresses, CONNECTIONS_MAX, Turns};
use crate::names::Name;
use crate::protocol::{Keys, Refusal, Request};

const BODY_BYTES_MAX: usize = 4096;
/// How long the headers of a request may take, and then its body.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request tries to reach the Region: long enough for an election.
const REGION_WAIT: Duration = Duration::from_secs(5);
/// How long a request may take, including its wait for a turn.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);

/// The options of the server.
pub struct Settings {
    /// The address for clevis.
    pub listen: SocketAddr,
    /// The networks that may connect.
    pub allowed: Vec<IpNet>,
    /// The requests a second for each address.
    pub rate: u32,
    /// The name for URLs without one.
    pub default: Option<Name>,
    /// The address for health checks and metrics.
    pub observe: Option<SocketAddr>,
}

struct Server {
    regions: Arc<Regions>,
    default: Option<Name>,
    turns: Turns,
    is_healthy: AtomicBool,
    requests: Mutex<BTreeMap<(&'static str, u16), u64>>,
    refused: Mutex<BTreeMap<&'static str, u64>>,
}

async fn read_point(body: Incoming) -> Result<Point, Refusal> {
    let refusal =
        || Refusal::bad_request("the body must have at most 4096 bytes, and arrive within 5 s");
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(refusal());
    }
    let read = RealEnv.timeout(READ_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await;
    let json = read.and_then(Result::ok).ok_or_else(refusal)?.to_bytes();
    Point::from_request(&json).map_err(Refusal::bad_request)
}

impl Server {
    async fn answer(
        &self,
        (address, name): (IpAddr, Option<&Name>),
        request: &Request<'_>,
        body: Incoming,
    ) -> Result<Value, Refusal> {
        let name = name.ok_or_else(|| {
            Refusal::bad_request("the URL needs a name, because the server has no --default")
        })?;
        let recovery = match request {
            Request::Recover(key) => Ok((*key, read_point(body).await?)),
            Request::Advertise(signer) => Err(*signer),
        };
        let keys =
            Keys { regions: &self.regions, name, address, until: RealEnv.boot_now() + REGION_WAIT };
        let in_turn = async {
            let busy = || {
                Refusal::new(StatusCode::TOO_MANY_REQUESTS, "too many requests wait for this name")
            };
            let _turn = self.turns.take(name).await.ok_or_else(busy)?;
            match recovery {
                Ok((key, point)) => keys.recover(key, point).await,
                Err(signer) => keys.advertise(signer).await,
            }
        };
        let late = || {
            Err(Refusal::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "the Region has not answered in time",
            ))
        };
        RealEnv.timeout(ANSWER_TIMEOUT, in_turn).await.unwrap_or_else(late)
    }

    async fn respond(
        &self,
        address: IpAddr,
        request: http::Request<Incoming>,
    ) -> http::Result<Response<String>> {
        let (head, body) = request.into_parts();
        let (name, action, result) = match Request::parse(&head.method, head.uri.path()) {
            Ok((name, request)) => {
                let name = name.or_else(|| self.default.clone());
                let result = self.answer((address, name.as_ref()), &request, body).await;
                (
                    name,
                    if matches!(request, Request::Recover(_)) { "unlock" } else { "advertise" },
                    result,
                )
            }
            Err(refusal) => (None, "other", Err(refusal)),
        };
        let name = name.map(tracing::field::display);
        let (status, media_type, text) = match result {
            Ok(json) => {
                tracing::info!(%address, name, action, "served");
                let media_type = if action == "unlock" {
                    "application/jwk+json"
                } else {
                    "application/jose+json"
                };
                (StatusCode::OK, media_type, json.to_string())
            }
            Err(Refusal { status, cause }) => {
                tracing::warn!(%address, name, action, status = status.as_u16(), cause, "refused");
                let shown = if status == StatusCode::BAD_REQUEST {
                    &cause
                } else {
                    "the server's log has the cause"
                };
                (status, "text/plain", format!("{shown}\n"))
            }
        };
        *self.requests.lock().entry((action, status.as_u16())).or_default() += 1;
        Response::builder()
            .status(status)
            .header("content-type", media_type)
            .header("cache-control", "no-store")
            .body(text)
    }

    /// Asks the Region who the server is, so that the log shows a wrong setting before a machine boots.
    async fn watch_health(&self) {
        let mut last = None;
        loop {
            let identity = self.regions.call(false, |node| async move {
                Ok(node.client.act(actions::Request::new(calls::GetCallerIdentity)).await?.arn)
            });
            let identity = identity.await;
            let is_healthy = identity.is_ok();
            match identity {
                _ if last.replace(is_healthy) == Some(is_healthy) => {}
                Ok(caller) => tracing::info!(caller, "healthy"),
                Err(cause) => tracing::warn!(%cause, "cannot call the Region"),
            }
            self.is_healthy.store(is_healthy, Ordering::Relaxed);
            RealEnv.sleep(if is_healthy { HEALTH_INTERVAL } else { HEALTH_INTERVAL / 5 }).await;
        }
    }
}

impl Observed for Server {
    async fn readiness(&self) -> Result<(), String> {
        self.is_healthy.load(Ordering::Relaxed).ok_or_else(|| "Unavailable".to_owned())
    }

    fn metrics(&self) -> String {
        let head = |name, kind, help| {
            format!("# HELP keyward_tang_{name} {help}\n# TYPE keyward_tang_{name} {kind}\n")
        };
        let mut page =
            head("healthy", "gauge", "Whether the Region has accepted the server's last test.");
        page += &format!(
            "keyward_tang_healthy {}\n",
            u8::from(self.is_healthy.load(Ordering::Relaxed))
        );
        page += &head("requests_total", "counter", "Requests, by action and HTTP status.");
        for ((action, status), count) in self.requests.lock().iter() {
            page += &format!(
                "keyward_tang_requests_total{{action=\"{action}\",status=\"{status}\"}} {count}\n"
            );
        }
        page += &head(
            "refused_connections_total",
            "counter",
            "Connections that were closed at once, by limit.",
        );
        for (limit, count) in self.refused.lock().iter() {
            page +=
                &format!("keyward_tang_refused_connections_total{{limit=\"{limit}\"}} {count}\n");
        }
        page
    }
}

/// Serves until `stop` completes. Needs no Region to start.
pub async fn serve(
    settings: Settings,
    regions: Arc<Regions>,
    stop: impl Future<Output = ()>,
) -> Result<(), Failure> {
    let Settings { listen, allowed, rate, default, observe } = settings;
    let maximum = getrlimit(Resource::Nofile).maximum;
    let is_raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).is_ok();
    if !is_raised || maximum.is_some_and(|it| it < CONNECTIONS_MAX as u64 + 256) {
        tracing::warn!("the limit on open files may not allow {CONNECTIONS_MAX} connections");
    }
    let (is_healthy, requests, refused) = Default::default();
    let server =
        Arc::new(Server { regions, default, turns: Turns::new(), is_healthy, requests, refused });
    let listener = Listener::bind(listen).await.map_err(Failure::from_error)?;
    if let Some(address) = observe {
        let listener = Listener::bind(address).await.map_err(Failure::from_error)?;
        keyward_relay::observe(listener, Arc::clone(&server));
    }
    tracing::info!(address = %listener.address().unwrap_or(listen), ?allowed, "listening");
    let watched = Arc::clone(&server);
    RealEnv.spawn(async move { watched.watch_health().await });
    let (mut addresses, log_limit) = (Addresses::new(allowed, rate), LogLimit::new());
    let open = listener.accept(stop, |socket, peer, stop| {
        let (address, now, server) = (peer.ip().to_canonical(), RealEnv.boot_now(), Arc::clone(&server));
        let admitted = addresses.admit(address, now).inspect_err(|limit| {
            *server.refused.lock().entry(limit).or_default() += 1;
            if let Some(suppressed) = log_limit.allow(now) {
                tracing::warn!(%address, limit, suppressed, "closed a connection: see --allow and --rate");
            }
        });
        let admitted = admitted.ok()?;
        let service = service_fn(move |request| {
            let server = Arc::clone(&server);
            async move { server.respond(address, request).await }
        });
        let mut http = keyward_listener::http::http1();
        // A client that has closed its side must still be in the log.
        let http = http.keep_alive(false).half_close(true).header_read_timeout(READ_TIMEOUT);
        let connection = http.serve_connection(TokioIo::new(socket), service);
        Some(async move {
            let _ = RealEnv.timeout(3 * READ_TIMEOUT + ANSWER_TIMEOUT, connection).await;
            drop((admitted, stop));
        })
    });
    open.await.closed().await;
    Ok(())
}
