//! The connections to one server.
//!
//! The client of `hyper-util` does not suit the short deadline of an XKS proxy. It stops opening a
//! connection when the caller gives up, so it never reaches a distant proxy. And when idle
//! connections have died silently, each of them fails one call.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use keyward_env::{BoxFuture, Env, RealEnv};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio_rustls::TlsConnector;

use crate::client::{Body, SendError};
use crate::route::{Dialed, Route};

/// A connection that is idle for this long is not used again: a firewall may have forgotten it.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The limits of a client's connections.
#[derive(Clone, Copy)]
pub struct Limits {
    /// The most requests in progress. Further ones wait.
    pub busy: usize,
    /// The most connections that are kept.
    pub idle: usize,
    /// The size of the buffers, and so of the largest head of a response.
    pub buffer_bytes: usize,
    /// How long a connection may take to open, if the caller waits longer.
    pub open: Duration,
    /// How long it may go on opening, for a later request, after its caller has given up.
    pub open_grace: Duration,
}

impl Limits {
    /// The limits for a caller that bounds the number and the duration of its requests itself.
    pub const USUAL: Self = Self {
        busy: Semaphore::MAX_PERMITS,
        idle: 8,
        buffer_bytes: 32 << 10,
        open: Duration::from_secs(3600),
        open_grace: Duration::ZERO,
    };
}

pub(crate) struct Connection {
    sender: SendRequest<Body>,
    generation: u64,
    last_used: Duration,
    /// Dropping this closes the socket, whatever the server does.
    _open: oneshot::Sender<()>,
}

impl Connection {
    fn open(
        Dialed { tcp, tls }: Dialed,
        generation: u64,
        buffer_bytes: usize,
    ) -> BoxFuture<'static, io::Result<Self>> {
        Box::pin(async move {
            match tls {
                Some((name, config)) => {
                    Self::start(
                        TlsConnector::from(config).connect(name, tcp).await?,
                        generation,
                        buffer_bytes,
                    )
                    .await
                }
                None => Self::start(tcp, generation, buffer_bytes).await,
            }
        })
    }

    async fn start(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        generation: u64,
        buffer_bytes: usize,
    ) -> io::Result<Self> {
        let handshake = Builder::new().max_buf_size(buffer_bytes).handshake(TokioIo::new(stream));
        let (sender, driver) = handshake.await.map_err(io::Error::other)?;
        let (open, closed) = oneshot::channel();
        RealEnv.spawn(async move {
            // The request in progress gets the driver's error. An idle connection ends in order.
            tokio::select! {
                biased;
                _ = driver => {}
                _ = closed => {}
            }
        });
        Ok(Self { sender, generation, last_used: Duration::ZERO, _open: open })
    }

    /// The error has the request if no byte of it was sent.
    pub async fn send(
        &mut self,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, (hyper::Error, Option<Box<Request<Body>>>)> {
        // Ignore the error: if the connection is closed, `try_send_request` returns the request.
        drop(self.sender.ready().await);
        self.sender.try_send_request(request).await.map_err(|mut error| {
            let unsent = error.take_message().map(Box::new);
            (error.into_error(), unsent)
        })
    }
}

/// A permit to use or open one connection.
pub(crate) type Place = OwnedSemaphorePermit;

pub(crate) struct Pool<E> {
    route: Box<dyn Route<Error = E>>,
    limits: Limits,
    places: Arc<Semaphore>,
    /// The last one is used first.
    idle: Mutex<Vec<Connection>>,
}

/// A guard that, when dropped, closes the pooled connections that have not been used since the
/// given time. Forgetting the guard keeps them open.
struct Suspicion<'a>(&'a Mutex<Vec<Connection>>, Duration);

impl Drop for Suspicion<'_> {
    fn drop(&mut self) {
        self.0.lock().retain(|connection| connection.last_used > self.1);
    }
}

impl<E: Send + 'static> Pool<E> {
    pub fn new(route: Box<dyn Route<Error = E>>, limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            route,
            limits,
            places: Arc::new(Semaphore::new(limits.busy)),
            idle: Mutex::default(),
        })
    }

    pub async fn place(&self) -> Result<Place, SendError<E>> {
        Arc::clone(&self.places).acquire_owned().await.map_err(|_| stopping())
    }

    /// If the caller gives up on `request`, closes the connections that were idle all the while. When one
    /// has silently died, the others must not fail one call each.
    pub async fn doubting<T>(&self, request: impl Future<Output = T>) -> T {
        let suspicion = Suspicion(&self.idle, RealEnv.boot_now());
        let outcome = request.await;
        std::mem::forget(suspicion);
        outcome
    }

    pub fn take_idle(&self) -> Option<Connection> {
        let (now, generation) = (RealEnv.boot_now(), self.route.generation());
        let mut idle = self.idle.lock();
        idle.retain(|one| {
            one.generation == generation
                && now < one.last_used + IDLE_MAX
                && !one.sender.is_closed()
        });
        idle.pop()
    }

    pub fn keep(&self, mut connection: Connection) {
        connection.last_used = RealEnv.boot_now();
        let mut idle = self.idle.lock();
        if idle.len() < self.limits.idle {
            idle.push(connection);
        }
    }

    /// Opens a connection on a task of its own, which keeps it if the caller has left.
    pub async fn open_for_any_caller(
        self: &Arc<Self>,
        place: Place,
    ) -> Result<(Connection, Place), SendError<E>> {
        let (pool, (mut done, opened)) = (Arc::clone(self), oneshot::channel());
        RealEnv.spawn(async move {
            let mut opening = pin!(pool.open());
            let in_time = tokio::select! {
                opened = &mut opening => Some(opened),
                () = done.closed() => None,
            };
            if let Some(opened) = in_time {
                drop(done.send(opened.map(|connection| (connection, place))));
            } else if let Some(Ok(connection)) =
                RealEnv.timeout(pool.limits.open_grace, opening).await
            {
                pool.keep(connection);
            }
        });
        let opened = RealEnv.timeout(self.limits.open, opened).await;
        opened
            .ok_or_else(|| SendError::Open(io::ErrorKind::TimedOut.into()))?
            .map_err(|_| stopping())?
    }

    async fn open(&self) -> Result<Connection, SendError<E>> {
        let generation = self.route.generation();
        let dialed = self.route.dial().await.map_err(SendError::Dial)?;
        Connection::open(dialed, generation, self.limits.buffer_bytes)
            .await
            .map_err(SendError::Open)
    }
}

fn stopping<E>() -> SendError<E> {
    SendError::Open(io::Error::other("the process is stopping"))
}
