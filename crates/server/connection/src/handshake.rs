//! The server's side of a TLS handshake, and what remains of one that has failed.

use std::io;

use tokio_rustls::Accept;
use tokio_rustls::server::TlsStream;

use crate::socket::Socket;

/// A handshake that has failed.
pub(crate) struct FailedHandshake {
    pub(crate) error: io::Error,
    /// The socket, if the client's certificate was rejected. With TLS 1.3, such a client takes the
    /// handshake for done, and sends its request before it reads the alert.
    pub(crate) rejected: Option<Socket>,
}

impl From<io::Error> for FailedHandshake {
    fn from(error: io::Error) -> Self {
        Self { error, rejected: None }
    }
}

/// Runs a handshake to its end.
pub(crate) async fn finish(accept: Accept<Socket>) -> Result<TlsStream<Socket>, FailedHandshake> {
    use rustls::Error::{InvalidCertificate, NoCertificatesPresented};
    accept.into_fallible().await.map_err(|(error, socket)| {
        let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
        let is_rejected = matches!(inner, Some(InvalidCertificate(_) | NoCertificatesPresented));
        FailedHandshake { error, rejected: is_rejected.then_some(socket) }
    })
}
