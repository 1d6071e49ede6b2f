//! Accepts connections, limits their number and their idle time, and drains them at the end.

use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use keyward_env::{Env, LogLimit, RealEnv};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use crate::front::Server;
use crate::limits::{Connection, Connections};
use crate::payload::STALL_TIMEOUT;

/// How long a connection can wait for the complete head of its next request.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(20);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const LINGER_TIMEOUT: Duration = Duration::from_secs(10);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const BUFFER_BYTES_MAX: usize = 128 << 10;

/// Serves until `stop` completes, and then finishes the requests in flight.
pub async fn serve(
    listener: TcpListener,
    tls: TlsAcceptor,
    server: Arc<Server>,
    stop: impl Future,
) {
    let (draining, mut connections, log_limit) =
        (watch::Sender::new(()), Connections::default(), LogLimit::new());
    let warn = |problem: String| {
        if let Some(suppressed) = log_limit.allow(RealEnv.boot_now()).map(std::num::NonZero::new) {
            tracing::warn!(suppressed, "rejected a connection: {problem}");
        }
    };
    let mut stop = pin!(stop);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = &mut stop => break,
        };
        match accepted {
            Ok((tcp, address)) => {
                let address = address.ip().to_canonical();
                let Some(connection) = connections.admit(address) else {
                    warn(format!("too many connections, in total or from {address}"));
                    continue;
                };
                let (tls, server, draining) = (tls.clone(), server.clone(), draining.subscribe());
                let serve = serve_one(tcp, address, connection.clone(), tls, server, draining);
                RealEnv.spawn(async move {
                    tokio::select! {
                        () = serve => {}
                        () = connection.evicted.notified() => {}
                    }
                });
            }
            Err(error) => {
                warn(error.to_string());
                RealEnv.sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
    drop(listener);
    draining.send_replace(());
    if RealEnv.timeout(DRAIN_TIMEOUT, draining.closed()).await.is_none() {
        tracing::warn!("aborting {} unfinished requests", draining.receiver_count());
    }
}

async fn serve_one(
    tcp: TcpStream,
    address: IpAddr,
    connection: Arc<Connection>,
    tls: TlsAcceptor,
    server: Arc<Server>,
    mut draining: watch::Receiver<()>,
) {
    // Without this option, the connection is only slower.
    let _ = tcp.set_nodelay(true);
    let handshake = tls.accept(Socket { tcp, stalled: None });
    let Some(Ok(mut stream)) = RealEnv.timeout(HANDSHAKE_TIMEOUT, handshake).await else { return };
    let service = hyper::service::service_fn(move |mut request: http::Request<Incoming>| {
        request.extensions_mut().insert(connection.clone());
        server.clone().respond(request.map(Into::into), address).map(Ok::<_, Infallible>).boxed()
    });
    {
        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .max_buf_size(BUFFER_BYTES_MAX);
        let mut http = pin!(builder.serve_connection(TokioIo::new(&mut stream), service));
        let result = tokio::select! {
            result = &mut http => result,
            _ = draining.changed() => {
                http.as_mut().graceful_shutdown();
                http.await
            }
        };
        if let Err(error) = result {
            return tracing::debug!(%address, "a connection failed: {error}");
        }
    }
    drop(draining);
    // Closing with unread data would reset the connection. A client that is still sending a
    // rejected body would then lose the error (RFC 9112, section 9.6).
    let mut tcp = stream.into_inner().0.tcp;
    let _ = tcp.shutdown().await;
    RealEnv.timeout(LINGER_TIMEOUT, tokio::io::copy(&mut tcp, &mut tokio::io::sink())).await;
}

/// A socket whose writes fail if the client stops reading.
struct Socket {
    tcp: TcpStream,
    stalled: Option<BoxFuture<'static, ()>>,
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.tcp).poll_write_vectored(cx, data);
        if written.is_ready() {
            self.stalled = None;
            return written;
        }
        let timer = self.stalled.get_or_insert_with(|| RealEnv.sleep(STALL_TIMEOUT).boxed());
        timer.poll_unpin(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}
