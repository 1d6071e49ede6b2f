//! The connections of clients: TLS, and limits on their number and their idle time.

use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::Extensions;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use keyward_env::{Env, LogLimit, RealEnv};
use keyward_listener::{Listener, StopSignal};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::front::Server;
use crate::limits::{Connection, Connections};
use crate::payload::STALL_TIMEOUT;

/// How long a connection can wait for the complete head of its next request.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(20);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const LINGER_TIMEOUT: Duration = Duration::from_secs(10);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);
const BUFFER_BYTES_MAX: usize = 128 << 10;

/// Serves until `stop` completes, and then finishes the requests in flight.
pub async fn serve(
    listener: Listener,
    tls: TlsAcceptor,
    server: Arc<Server>,
    stop: impl Future<Output = ()>,
) {
    let (mut connections, log_limit) = (Connections::default(), LogLimit::new());
    let spellings = Arc::new(crate::spelling::extensions().await);
    let admit = |tcp, peer: SocketAddr, stop| {
        let address = peer.ip().to_canonical();
        let Some(connection) = connections.admit(address) else {
            let suppressed = std::num::NonZero::new(log_limit.allow(RealEnv.boot_now())?);
            tracing::warn!(
                suppressed,
                "rejected a connection: too many connections, in total or from {address}"
            );
            return None;
        };
        let shared = (tls.clone(), server.clone(), spellings.clone());
        let serve = serve_one(tcp, address, connection.clone(), shared, stop);
        Some(async move {
            tokio::select! {
                () = serve => {}
                () = connection.evicted.notified() => {}
            }
        })
    };
    let open = listener.accept(stop, admit).await;
    if RealEnv.timeout(DRAIN_TIMEOUT, open.closed()).await.is_none() {
        tracing::warn!("aborting {} unfinished requests", open.count());
    }
}

async fn serve_one(
    tcp: TcpStream,
    address: IpAddr,
    connection: Arc<Connection>,
    (tls, server, spellings): (TlsAcceptor, Arc<Server>, Arc<Extensions>),
    mut stop: StopSignal,
) {
    let handshake = tls.accept(Socket { tcp, stalled: None });
    let Some(Ok(mut stream)) = RealEnv.timeout(HANDSHAKE_TIMEOUT, handshake).await else { return };
    let service = hyper::service::service_fn(move |mut request: http::Request<Incoming>| {
        request.extensions_mut().insert(connection.clone());
        let spellings = Extensions::clone(&spellings);
        let spell = |mut response: s3s::HttpResponse| {
            *response.extensions_mut() = spellings;
            Ok::<_, Infallible>(response)
        };
        server.clone().respond(request.map(Into::into), address).map(spell).boxed()
    });
    let served = keyward_listener::http::http1()
        .title_case_headers(false)
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(BUFFER_BYTES_MAX)
        .serve_connection(TokioIo::new(&mut stream), service);
    let served =
        keyward_listener::http::serve(served, address, stop.wait(), |it| it.graceful_shutdown());
    if !served.await {
        return;
    }
    drop(stop);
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
