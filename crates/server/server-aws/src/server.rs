//! The listener, and HTTP/1.1 and HTTP/2 on its connections.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use http::header::CONNECTION;
use http::{HeaderValue, Method, Request, Version};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use keyward_connection::{Connection, PendingHandshake, Terminator, TlsMode};
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_listener::http::{NEXT_REQUEST_TIMEOUT, http1_or_2, serve};
use keyward_listener::spelling::Spelling;
use keyward_listener::{BindError, InPlace, Listener, StopSignal, rarely};
use keyward_model::Region;
use keyward_service::{Kms, Pipeline};

use crate::closing::Closing;
use crate::health::HealthCheck;
use crate::request::{Client, Services};
use crate::response::REQUEST_ID_SPELLING;

/// The configuration of an [`AwsServer`].
pub struct AwsServerConfig {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// Whether clients connect with TLS. Without TLS, the address must be a loopback address.
    pub tls: bool,
    /// The node's configured Region.
    pub region: Region,
    /// The node's TLS.
    pub terminator: Terminator,
}

/// An error that keeps the server from starting.
#[derive(Debug, thiserror::Error)]
pub enum AwsServerError {
    /// The address cannot be used.
    #[error(transparent)]
    Listen(#[from] BindError),
    /// Other machines could read plaintexts on their way.
    #[error("{0} is not a loopback address: clients can only connect to it with TLS")]
    NeedsTls(SocketAddr),
}

/// A server that is bound to its address and does not serve yet.
pub struct AwsServer {
    listener: Listener,
    config: AwsServerConfig,
}

impl AwsServer {
    /// Binds the address, so that a port conflict shows before anything else starts.
    pub async fn bind(config: AwsServerConfig) -> Result<Self, AwsServerError> {
        let address = config.listen;
        if !config.tls && !address.ip().is_loopback() {
            return Err(AwsServerError::NeedsTls(address));
        }
        Ok(Self { listener: Listener::bind(address).await?, config })
    }

    /// Serves until `stop` completes, then waits for the requests in progress.
    pub fn serve(
        self,
        kms: Arc<Kms<RealEnv>>,
        stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(self.serve_until(kms, stop))
    }

    async fn serve_until(self, kms: Arc<Kms<RealEnv>>, stop: BoxFuture<'static, ()>) {
        let AwsServerConfig { tls, region, terminator, .. } = self.config;
        let tls_mode = if tls { TlsMode::ServerOnly } else { TlsMode::Off };
        let limits = terminator.limits().clone();
        let services = Arc::new(Services {
            pipeline: Pipeline::on_host(Arc::clone(&kms)),
            kms,
            region,
            limits,
        });
        services.kms.links.set_forwarded_handler(Arc::<Services>::downgrade(&services));
        let spelling = Arc::new(Spelling::of(&[REQUEST_ID_SPELLING]).await);
        let serve = move |opened, stop| {
            serve_connection(opened, tls, Arc::clone(&services), Arc::clone(&spelling), stop)
        };
        terminator.serve(self.listener, tls_mode, stop, serve).await;
    }
}

/// Serves a connection. After the stop, it is closed once its requests have their responses.
async fn serve_connection(
    mut connection: Connection,
    tls: bool,
    services: Arc<Services>,
    spelling: Arc<Spelling>,
    mut stop: StopSignal,
) {
    let requests = InPlace::default();
    // As AWS spells all other headers. This includes hyper's own responses to malformed requests.
    let http = http1_or_2(requests.clone()).title_case_headers(true);
    let http = match connection.alpn_protocol() {
        Some(b"h2") => http.http2_only(),
        _ if tls => http.http1_only(),
        // Without TLS there is no ALPN.
        _ => http,
    };
    let address = connection.peer().origin.ip();
    let origin = Arc::clone(&connection.peer().origin);
    let limits = Arc::clone(connection.limits());
    let unidentified = connection.take_unidentified();
    let closing = Arc::new(Closing::new(Arc::clone(&services.kms)));
    let client = Client::new(services, address, limits).one_of(connection.terminating_proxies());
    let client = Arc::new(client);
    let service = {
        let shared = Arc::new((Arc::clone(&client), Arc::clone(&closing), origin, spelling));
        service_fn(move |request: Request<Incoming>| {
            let shared = Arc::clone(&shared);
            async move {
                let (client, closing, origin, spelling) = &*shared;
                let spelling = (request.version() < Version::HTTP_2).then_some(spelling);
                let (kms, check) = (&*closing.kms, HealthCheck::of(&request));
                let is_head = request.method() == Method::HEAD;
                let mut response = match check {
                    Some(check) => Box::pin(check.respond(kms, is_head)).await,
                    None => client.serve(origin, request).await,
                };
                if spelling.is_some() {
                    // The other connections that are ready go first, and then all responses are
                    // written. The code of both steps together is too large for the CPU's caches.
                    rarely(tokio::task::yield_now()).await;
                }
                closing.note_response();
                // A balancer that passes TLS through chooses a node only for a new connection.
                let has_failed = check.is_none() && response.status().is_server_error();
                let must_leave = kms.is_stopping()
                    || (has_failed && !kms.is_ready_now())
                    || client.must_make_room();
                if let Some(spelling) = spelling {
                    // A checker never signs, so its connection could be evicted during a later check.
                    if must_leave || check.is_some() {
                        let close = HeaderValue::from_static("close");
                        response.headers_mut().insert(CONNECTION, close);
                    }
                    spelling.apply(&mut response);
                } else if must_leave {
                    closing.go_away();
                }
                Ok::<_, Infallible>(response)
            }
        })
    };
    let served = http.serve_connection(TokioIo::new(connection), service).into_owned();
    let served = pin!(async {
        serve(served, address, closing.wait(&mut stop), |it| it.graceful_shutdown()).await;
    });
    tokio::select! {
        () = requests.drive(served) => {}
        () = rarely(evicted(unidentified, &client)) => {}
    }
}

/// Completes if the connection must be closed because its client has sent no valid signature
/// or token yet: in favor of other connections, or after [`NEXT_REQUEST_TIMEOUT`]. Later, only a fault
/// rule closes it.
async fn evicted(unidentified: Option<PendingHandshake>, client: &Client) {
    if let Some(mut handshake) = unidentified {
        tokio::select! {
            () = handshake.evicted() => return,
            () = RealEnv.sleep(NEXT_REQUEST_TIMEOUT) => return,
            () = client.identified() => {}
        }
    }
    client.hang_up.notified().await;
}
