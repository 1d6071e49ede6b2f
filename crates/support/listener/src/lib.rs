//! The listener of every protocol. It binds an address, runs each connection on a task of its own,
//! and stops gracefully. `http.rs` has the settings of HTTP/1.1 and HTTP/2, and `spelling.rs` the
//! spelling of header names. `in_place.rs` decides which requests of HTTP/2 get a task.
//!
//! **Invariant:** this crate sees connections, and no requests. TLS and the limits of clients
//! belong to its users.

pub mod http;
mod idle_timer;
mod in_place;
pub mod spelling;
mod wakes;

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use keyward_env::{Env, LogLimit, RealEnv};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub use in_place::InPlace;
pub use wakes::rarely;

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The most connections that are accepted after the stop.
const BACKLOG_MAX: usize = 1024;

/// An address cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {why}; is another process using it?")]
pub struct BindError {
    /// The address.
    pub address: SocketAddr,
    /// The cause.
    pub why: io::Error,
}

/// An address that is bound, and is not served yet.
pub struct Listener(TcpListener);

impl Listener {
    /// Binds an address.
    pub async fn bind(address: SocketAddr) -> Result<Self, BindError> {
        TcpListener::bind(address).await.map(Self).map_err(|why| BindError { address, why })
    }

    /// Returns the address, with the port that the system chose if it was 0.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    /// Accepts connections until `stop` completes. `admit` returns the task that serves a
    /// connection, or `None` to close it before the next one is accepted.
    pub async fn accept<F: Future<Output = ()> + Send + 'static>(
        self,
        stop: impl Future<Output = ()>,
        mut admit: impl FnMut(TcpStream, SocketAddr, StopSignal) -> Option<F>,
    ) -> OpenConnections {
        let (stopping, log_limit) = (watch::Sender::new(false), LogLimit::new());
        let mut start = |(socket, peer): (TcpStream, SocketAddr)| {
            // Without this option, the connection is only slower.
            let _ = socket.set_nodelay(true);
            if let Some(task) = admit(socket, peer, StopSignal(stopping.subscribe())) {
                RealEnv.spawn(task);
            }
        };
        let mut stop = pin!(stop);
        loop {
            let accepted = tokio::select! {
                biased;
                () = &mut stop => break,
                accepted = self.0.accept() => accepted,
            };
            if let Err(error) = accepted.map(&mut start) {
                // Most likely the process has no file descriptors left, and some are closed soon.
                if let Some(suppressed) = log_limit.allow(RealEnv.boot_now()) {
                    tracing::warn!(%error, suppressed, "failed to accept a connection");
                }
                RealEnv.sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
        stopping.send_replace(true);
        // The system has already established these, and their clients may have sent something.
        (0..BACKLOG_MAX).map_while(|_| self.0.accept().now_or_never()?.ok()).for_each(start);
        OpenConnections(stopping)
    }
}

/// Tells a connection that its listener stops. The connection counts as open until this value and
/// its clones are dropped.
#[derive(Clone)]
pub struct StopSignal(watch::Receiver<bool>);

impl StopSignal {
    /// Completes once the listener has stopped.
    pub async fn wait(&mut self) {
        // An error means that the listener is gone.
        let _ = self.0.wait_for(|stopped| *stopped).await;
    }
}

/// The connections of a listener that has stopped.
#[must_use = "requests may be in progress"]
pub struct OpenConnections(watch::Sender<bool>);

impl OpenConnections {
    /// Completes when no connection is open.
    pub async fn closed(&self) {
        self.0.closed().await;
    }

    /// Returns how many stop signals are held.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.receiver_count()
    }
}

#[cfg(test)]
mod tests {
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_stop_frees_the_port_and_finishes_the_request_in_progress() {
        let listener = Listener::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = listener.address().unwrap();
        let taken = Listener::bind(address).await.err().unwrap().to_string();
        assert!(taken.contains(&format!("cannot listen on {address}")), "{taken}");
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();

        // The request stops the listener, and gets its response only afterwards.
        let arrived = watch::Sender::new(());
        let mut arrival = arrived.subscribe();
        let stop = async { arrival.changed().await.unwrap() };
        let open = listener.accept(stop, |socket, peer, mut stop| {
            let (arrived, signal) = (arrived.clone(), stop.clone());
            let service = service_fn(move |_| {
                arrived.send_replace(());
                let mut signal = signal.clone();
                async move {
                    signal.wait().await;
                    hyper::Response::builder().body("late".to_owned())
                }
            });
            let http = http::http1_or_2(InPlace::NEVER)
                .serve_connection(TokioIo::new(socket), service)
                .into_owned();
            Some(async move {
                assert!(
                    http::serve(http, peer.ip(), stop.wait(), |it| it.graceful_shutdown()).await
                );
            })
        });
        let open = open.await;
        assert!(open.closed().now_or_never().is_none());
        assert!(TcpStream::connect(address).await.is_err());
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200") && response.ends_with("late"), "{response}");
        open.closed().await;
    }
}
