//! The connections to one proxy. They speak HTTP/1.1, and are kept for later requests.

use std::error::Error;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use keyward_env::{Env, RealEnv};
use keyward_key_store::{Fault, StoreError, StoreFuture};
use keyward_model::describe;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio_rustls::TlsConnector;

use crate::response::invalid;

/// The most connections to a proxy. Further requests wait.
pub(crate) const CONNECTIONS_MAX: usize = 64;
/// A connection that is idle for this long is not used again: a firewall may have forgotten it.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// How long a connection may take to open after its caller has given up. Without this, a distant
/// proxy would never be reached, since a new connection takes three round trips.
const OPEN_GRACE: Duration = Duration::from_secs(2);
/// The largest head of a response, and the largest body.
const RESPONSE_BYTES_MAX: usize = 32 << 10;

/// Opens connections to one proxy, if the node's settings allow that.
pub trait Dialer: Send + Sync + 'static {
    /// Connects, and returns the settings for the handshake too.
    fn dial(&self) -> StoreFuture<'_, (TcpStream, Arc<ClientConfig>)>;

    /// Returns a number that changes with the settings. Older connections are not used again.
    fn generation(&self) -> u64;
}

struct Connection {
    sender: SendRequest<String>,
    generation: u64,
    last_used: Duration,
    /// Dropping this closes the socket, whatever the proxy does.
    _open: oneshot::Sender<()>,
}

/// The right to use or open one connection.
type Place = OwnedSemaphorePermit;

pub(crate) struct Pool {
    host: ServerName<'static>,
    dialer: Box<dyn Dialer>,
    places: Arc<Semaphore>,
    /// The last one is used first.
    idle: Mutex<Vec<Connection>>,
}

/// Closes the connections that were idle during a whole request, unless it is forgotten. If one
/// connection has silently died, the others must not fail one call each.
struct Suspicion<'a>(&'a Pool, Duration);

impl Drop for Suspicion<'_> {
    fn drop(&mut self) {
        self.0.idle.lock().retain(|connection| connection.last_used > self.1);
    }
}

impl Pool {
    pub(crate) fn new(host: ServerName<'static>, dialer: Box<dyn Dialer>) -> Arc<Self> {
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        Arc::new(Self { host, dialer, places, idle: Mutex::default() })
    }

    /// Sends a request, which must be safe to repeat. Returns the status and the body.
    pub(crate) async fn exchange(
        self: &Arc<Self>,
        request: Request<String>,
    ) -> Result<(StatusCode, Vec<u8>), StoreError> {
        let place = Arc::clone(&self.places).acquire_owned().await.map_err(|_| stopping())?;
        if let Some(mut connection) = self.take_idle() {
            let suspicion = Suspicion(self, RealEnv.boot_now());
            let sent = connection.send(request.clone()).await;
            std::mem::forget(suspicion);
            match sent {
                Ok(response) => return self.receive(connection, response).await,
                Err(error) if error.is_parse() => return Err(failed(&error)),
                // The proxy has closed the idle connection.
                Err(_) => {}
            }
        }
        let (mut connection, _place) = self.open_for_any_caller(place).await?;
        let response = connection.send(request).await.map_err(|error| failed(&error))?;
        self.receive(connection, response).await
    }

    fn take_idle(&self) -> Option<Connection> {
        let (now, generation) = (RealEnv.boot_now(), self.dialer.generation());
        let mut idle = self.idle.lock();
        idle.retain(|one| {
            one.generation == generation
                && now < one.last_used + IDLE_MAX
                && !one.sender.is_closed()
        });
        idle.pop()
    }

    fn keep(&self, mut connection: Connection) {
        connection.last_used = RealEnv.boot_now();
        self.idle.lock().push(connection);
    }

    /// Opens a connection on a task of its own, which keeps it if the caller has left.
    async fn open_for_any_caller(
        self: &Arc<Self>,
        place: Place,
    ) -> Result<(Connection, Place), StoreError> {
        let (pool, (mut done, opened)) = (Arc::clone(self), oneshot::channel());
        RealEnv.spawn(async move {
            let mut opening = pin!(pool.open());
            let in_time = tokio::select! {
                opened = &mut opening => Some(opened),
                () = done.closed() => None,
            };
            if let Some(opened) = in_time {
                drop(done.send(opened.map(|connection| (connection, place))));
            } else if let Some(Ok(connection)) = RealEnv.timeout(OPEN_GRACE, opening).await {
                pool.keep(connection);
            }
        });
        opened.await.map_err(|_| stopping())?
    }

    async fn open(&self) -> Result<Connection, StoreError> {
        let generation = self.dialer.generation();
        let (tcp, tls) = self.dialer.dial().await?;
        let stream = TlsConnector::from(tls).connect(self.host.clone(), tcp).await;
        let stream = TokioIo::new(stream.map_err(|error| broken(&error))?);
        let handshake = Builder::new().max_buf_size(RESPONSE_BYTES_MAX).handshake(stream);
        let (sender, driver) = handshake.await.map_err(|error| failed(&error))?;
        let (open, closed) = oneshot::channel();
        RealEnv.spawn(async move {
            // The request in progress gets the driver's error.
            tokio::select! {
                _ = driver => {}
                _ = closed => {}
            }
        });
        Ok(Connection { sender, generation, last_used: RealEnv.boot_now(), _open: open })
    }

    async fn receive(
        &self,
        connection: Connection,
        response: Response<Incoming>,
    ) -> Result<(StatusCode, Vec<u8>), StoreError> {
        let (status, mut body, mut bytes) = (response.status(), response.into_body(), Vec::new());
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|_| invalid("its body is incomplete"))?;
            let piece = frame.into_data().unwrap_or_default();
            if bytes.len() + piece.len() > RESPONSE_BYTES_MAX {
                return Err(invalid(format!("it has more than {RESPONSE_BYTES_MAX} bytes")));
            }
            bytes.extend_from_slice(&piece);
        }
        self.keep(connection);
        Ok((status, bytes))
    }
}

impl Connection {
    async fn send(&mut self, request: Request<String>) -> hyper::Result<Response<Incoming>> {
        self.sender.ready().await?;
        self.sender.send_request(request).await
    }
}

fn stopping() -> StoreError {
    StoreError::new(Fault::Unreachable, "the node is stopping")
}

fn failed(error: &hyper::Error) -> StoreError {
    if error.is_parse() { invalid(error) } else { broken(error) }
}

/// Explains why a connection has ended. With TLS 1.3, a proxy rejects the client's certificate only
/// after the handshake.
fn broken(error: &(dyn Error + 'static)) -> StoreError {
    let tls = std::iter::successors(Some(error), |&cause| cause.source()).find_map(|cause| {
        cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref::<rustls::Error>()
    });
    match tls {
        Some(tls) => StoreError::new(Fault::Tls, format!("TLS failed: {}", describe(tls))),
        None => {
            let why = format!("the proxy has closed the connection: {}", describe(error));
            StoreError::new(Fault::Unreachable, why)
        }
    }
}
