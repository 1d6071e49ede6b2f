//! Accepted connections, as streams of plaintext.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};
use tokio_rustls::server::TlsStream;

use super::PeerInfo;
use crate::limits::{IdentityLimits, PendingHandshake, Reservation};
use crate::proxies::Proxies;
use crate::socket::Socket;

/// The bytes of a connection as clients of this crate see them: without TLS.
pub(super) enum Stream {
    Tls(Box<TlsStream<Socket>>),
    /// The client uses no TLS.
    Plain(Socket),
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

/// An accepted connection whose handshake is done.
pub struct Connection {
    /// `h2` writes a frame that is too large for its own buffer in two pieces, head and payload.
    /// The `BufWriter` joins them, so that they become one TLS record.
    pub(super) stream: BufWriter<Stream>,
    pub(super) peer: PeerInfo,
    /// Counts the connection against the limit of its identity.
    pub(super) reservation: Reservation,
    /// Counts the connection against the limit of the node.
    pub(super) _place: Reservation,
    pub(super) is_passed_through: bool,
    /// Set if the client presented no certificate.
    pub(super) unidentified: Option<PendingHandshake>,
    /// Set if the other end is a trusted proxy that terminates HTTP.
    pub(super) proxies: Option<Arc<Proxies>>,
}

impl Connection {
    /// Returns the other end.
    pub const fn peer(&self) -> &PeerInfo {
        &self.peer
    }

    /// Returns the protocol that the client has chosen in the TLS handshake (ALPN), for example
    /// `h2`.
    pub fn alpn_protocol(&self) -> Option<&[u8]> {
        match self.stream.get_ref() {
            Stream::Tls(stream) => stream.get_ref().1.alpn_protocol(),
            Stream::Plain(_) => None,
        }
    }

    /// Takes the handshake of a client without a certificate. None if the client presented one,
    /// or is a trusted proxy.
    ///
    /// Drop the handshake once a request proves who the client is. Until then, close the connection
    /// when [`PendingHandshake::evicted`] completes. Otherwise strangers could use up the node's
    /// file descriptors.
    pub fn take_unidentified(&mut self) -> Option<PendingHandshake> {
        self.unidentified.take()
    }

    /// Returns all trusted proxies, if the other end is one that names the client of each request.
    pub fn terminating_proxies(&self) -> Option<Arc<Proxies>> {
        self.proxies.clone()
    }

    /// Returns whether a proxy has named the client in a PROXY header.
    pub const fn is_passed_through(&self) -> bool {
        self.is_passed_through
    }

    /// Returns the limits of the other end's identity.
    pub const fn limits(&self) -> &Arc<IdentityLimits> {
        self.reservation.limits()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    // Vectored writes stay off. TLS copies the data in any case. With vectored writes, `h2` would
    // write each frame of more than 256 bytes on its own, with a system call and a TLS record each.
    // Without them, it gathers frames of up to 1,024 bytes.
}
