//! The listener, and HTTP/1.1 and HTTP/2 on its connections.

use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use keyward_connection::{Connection, PendingHandshake, Terminator, TlsMode};
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_model::Region;
use keyward_service::{Kms, Pipeline};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

use crate::request::{Client, Services};

/// The most accepted connections that wait to be served.
const QUEUED_CONNECTIONS_MAX: usize = 64;
/// The most bytes of a request's headers.
pub(crate) const HEADER_BYTES_MAX: u32 = 16 * 1024;
/// How long an HTTP/1.1 connection may take until the headers of the next request have arrived.
/// Most SDKs close idle connections earlier, after 60 or 90 s. So a client rarely sends a request
/// just when the server closes the connection.
const NEXT_REQUEST_TIMEOUT: Duration = Duration::from_secs(100);
/// The HTTP/2 flow-control window of a request: the most bytes that a client can send before the
/// server reads them.
const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
/// The flow-control window of all requests on an HTTP/2 connection together.
const CONNECTION_WINDOW_BYTES: u32 = 512 * 1024;
/// The server sends an HTTP/2 ping when it has received nothing for this long.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// The server closes an HTTP/2 connection that does not respond to a ping within this time.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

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
    #[error("cannot listen on {address}: {why}; is another process using it?")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The cause.
        why: std::io::Error,
    },
    /// Other machines could read plaintexts on their way.
    #[error("{0} is not a loopback address: clients can only connect to it with TLS")]
    NeedsTls(SocketAddr),
}

/// A server that is bound to its address and does not serve yet.
pub struct AwsServer {
    listener: TcpListener,
    config: AwsServerConfig,
}

impl AwsServer {
    /// Binds the address, so that a port conflict shows before anything else starts.
    pub async fn bind(config: AwsServerConfig) -> Result<Self, AwsServerError> {
        let address = config.listen;
        if !config.tls && !address.ip().is_loopback() {
            return Err(AwsServerError::NeedsTls(address));
        }
        let listener = TcpListener::bind(address)
            .await
            .map_err(|why| AwsServerError::Listen { address, why })?;
        Ok(Self { listener, config })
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
        let terminator = terminator.for_another_listener();
        let tls_mode = if tls { TlsMode::ServerOnly } else { TlsMode::Off };
        let (ready, mut connections) = mpsc::channel(QUEUED_CONNECTIONS_MAX);
        RealEnv.spawn(terminator.clone().accept_with(tls_mode, self.listener, ready));

        let limits = terminator.limits().clone();
        let services = Arc::new(Services {
            pipeline: Pipeline::on_host(Arc::clone(&kms)),
            kms,
            region,
            limits,
        });
        services.kms.links.set_forwarded_handler(Arc::<Services>::downgrade(&services));
        // Without TLS there is no ALPN, so the first bytes of a connection show its version.
        let default = if tls { http().http1_only() } else { http() };
        let http2 = http().http2_only();
        let (stopping, stopped) = watch::channel(());
        let mut stop = pin!(stop);
        loop {
            let connection = tokio::select! {
                biased;
                () = &mut stop => break,
                connection = connections.recv() => connection,
            };
            let Some(connection) = connection else { break };
            let is_http2 = connection.alpn_protocol().is_some_and(|protocol| protocol == b"h2");
            let http = if is_http2 { &http2 } else { &default };
            serve_connection(http, connection, &services, stopped.clone());
        }
        terminator.stop_accepting();
        stopping.send_replace(());
        drop((connections, stopped));
        stopping.closed().await;
    }
}

fn http() -> Builder<TaskExecutor> {
    let mut http = Builder::new(TaskExecutor);
    http.http1()
        .timer(TokioTimer::new())
        .header_read_timeout(NEXT_REQUEST_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX as usize);
    http.http2()
        .timer(TokioTimer::new())
        .max_header_list_size(HEADER_BYTES_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT);
    http
}

/// Serves a connection on a task of its own. When `stopped` changes, the connection is closed once
/// its requests have their responses.
fn serve_connection(
    http: &Builder<TaskExecutor>,
    mut connection: Connection,
    services: &Arc<Services>,
    mut stopped: watch::Receiver<()>,
) {
    let origin = Arc::clone(&connection.peer().origin);
    let limits = Arc::clone(connection.limits());
    let unidentified = connection.take_unidentified();
    let client = Arc::new(Client::new(Arc::clone(services), origin.ip(), limits));
    let service = {
        let client = Arc::clone(&client);
        service_fn(move |request: Request<Incoming>| {
            let (client, origin) = (Arc::clone(&client), Arc::clone(&origin));
            async move { Ok::<_, Infallible>(client.serve(&origin, request).await) }
        })
    };
    let served = http.serve_connection(TokioIo::new(connection), service).into_owned();
    RealEnv.spawn(async move {
        let mut served = pin!(served);
        let ended = tokio::select! {
            ended = served.as_mut() => ended,
            () = evicted(unidentified, &client) => return,
            _ = stopped.changed() => {
                served.as_mut().graceful_shutdown();
                served.await
            }
        };
        if let Err(error) = ended {
            tracing::debug!(error = keyward_model::describe(&*error), "a connection broke");
        }
    });
}

/// Completes if the connection must be closed because its client has not signed a valid request
/// yet: in favor of other connections, or after [`NEXT_REQUEST_TIMEOUT`].
async fn evicted(unidentified: Option<PendingHandshake>, client: &Client) {
    if let Some(mut handshake) = unidentified {
        tokio::select! {
            () = handshake.evicted() => return,
            () = RealEnv.sleep(NEXT_REQUEST_TIMEOUT) => return,
            () = client.identified() => {}
        }
    }
    std::future::pending().await
}

/// Runs the tasks of hyper.
#[derive(Clone)]
struct TaskExecutor;

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for TaskExecutor {
    fn execute(&self, task: F) {
        RealEnv.spawn(task);
    }
}
