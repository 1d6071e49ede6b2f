//! gRPC on the socket, with its limits.

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use keyward_env::{BoxFuture, Env, LogLimit, RealEnv};
use keyward_listener::Listener;
use keyward_relay::Regions;
use keyward_terminal::Failure;
use tokio::net::UnixStream;
use tokio::sync::{Semaphore, watch};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;

use crate::aws::AwsData;
use crate::history::History;
use crate::plugin::Plugin;
use crate::socket::Socket;
use crate::v2::key_management_service_server::KeyManagementServiceServer;

/// Kubernetes allows 32 KiB of annotations, and 1 KiB each for the ciphertext and the `key_id`.
const MESSAGE_BYTES_MAX: usize = 40 * 1024;
/// An API server has one connection for each provider.
const CONNECTIONS_MAX: usize = 32;
/// The calls in progress on one connection. A client queues further ones.
const STREAMS_MAX: u32 = 128;
/// The calls in progress on all connections. Further ones are rejected.
const CALLS_MAX: usize = 256;
const CONNECTION_WINDOW_BYTES: u32 = 128 * 1024;
/// The time for a call, including the time in which its request arrives.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long calls in progress can delay a stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// What the plugin serves, and where.
pub struct Settings {
    /// The key that encrypts seeds: an id, an alias, or the ARN of either.
    pub key: String,
    /// The cluster's name in the encryption context.
    pub cluster: String,
    /// The path of the socket.
    pub socket: PathBuf,
    /// The file that keeps the `key_id`.
    pub state: PathBuf,
    /// The address of health checks and metrics.
    pub observe: Option<SocketAddr>,
    /// The data of AWS's plugin that stays readable.
    pub aws: AwsData,
}

/// Serves the socket until `stop` completes. Needs no Region to start.
pub async fn serve(
    settings: Settings,
    regions: Arc<Regions>,
    stop: impl Future<Output = ()>,
) -> Result<(), Failure> {
    if settings.state == settings.socket {
        return Err(Failure::usage("--state and --socket are the same file"));
    }
    let history = History::open(&settings.state, &settings.cluster)?;
    let observe = match settings.observe {
        Some(address) => Some(Listener::bind(address).await.map_err(Failure::from_error)?),
        None => None,
    };
    let socket = Socket::bind(&settings.socket).await?;
    tracing::info!(socket = %settings.socket.display(), key = settings.key, "listening");
    let fallbacks = regions.fallbacks();
    let plugin = Arc::new(Plugin::new(settings, regions, history));
    if let Some(listener) = observe {
        keyward_relay::observe(listener, Arc::clone(&plugin));
    }
    // The log shows a wrong setting before an API server asks.
    let first = Arc::clone(&plugin);
    RealEnv.spawn(async move { drop(first.health().await) });
    for fallback in fallbacks {
        RealEnv.spawn(crate::fallbacks::watch(Arc::clone(&plugin), fallback));
    }
    let calls = Calls {
        service: KeyManagementServiceServer::from_arc(plugin)
            .max_decoding_message_size(MESSAGE_BYTES_MAX),
        slots: Arc::new(Semaphore::new(CALLS_MAX)),
    };
    // Each connection holds one receiver.
    let (stopping, log_limit, mut stop) = (watch::Sender::new(()), LogLimit::new(), pin!(stop));
    loop {
        let accepted = tokio::select! {
            () = &mut stop => break,
            accepted = socket.listener.accept() => accepted,
        };
        let cause = match accepted {
            Ok(_) if stopping.receiver_count() >= CONNECTIONS_MAX => {
                format!("{CONNECTIONS_MAX} connections are open")
            }
            Ok((stream, _)) => {
                RealEnv.spawn(serve_connection(stream, calls.clone(), stopping.subscribe()));
                continue;
            }
            Err(error) => {
                RealEnv.sleep(ACCEPT_RETRY_DELAY).await;
                error.to_string()
            }
        };
        if let Some(suppressed) = log_limit.allow(RealEnv.boot_now()) {
            tracing::warn!(cause, suppressed, "failed to accept a connection");
        }
    }
    drop(socket);
    stopping.send_replace(());
    RealEnv.timeout(STOP_TIMEOUT, stopping.closed()).await;
    tracing::info!("stopped");
    Ok(())
}

#[derive(Clone)]
struct Calls {
    service: KeyManagementServiceServer<Plugin>,
    slots: Arc<Semaphore>,
}

impl Calls {
    /// Takes a slot before the request's body is read.
    fn respond(
        &self,
        request: http::Request<Incoming>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, Infallible>> {
        let (slot, response) =
            (Arc::clone(&self.slots).try_acquire_owned(), self.service.clone().call(request));
        Box::pin(async move {
            let Ok(_slot) = slot else {
                let why = format!("{CALLS_MAX} calls are in progress: try again");
                return Ok(Status::resource_exhausted(why).into_http());
            };
            let late = || Ok(Status::deadline_exceeded("the call took too long").into_http());
            RealEnv.timeout(CALL_TIMEOUT, response).await.unwrap_or_else(late)
        })
    }
}

async fn serve_connection(stream: UnixStream, calls: Calls, mut stopping: watch::Receiver<()>) {
    let stream = crate::resets::logged(stream);
    let connection = keyward_listener::http::http2(keyward_listener::InPlace::NEVER)
        .max_concurrent_streams(STREAMS_MAX)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .serve_connection(TokioIo::new(stream), service_fn(move |request| calls.respond(request)));
    let stop = async {
        let _ = stopping.changed().await;
    };
    let peer = Ipv4Addr::LOCALHOST.into();
    keyward_listener::http::serve(connection, peer, stop, |it| it.graceful_shutdown()).await;
}
