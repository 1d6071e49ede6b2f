//! One request and one response between two parties that share only the bootstrap secret.
//!
//! Each message has an HMAC, keyed by the secret, over the sender's role, the connection's exported key and the
//! message. So a message is useless on any other connection, and a party in the middle is noticed.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use keyward_env::{BoxFuture, Env, LogLimit, RealEnv};
use ring::hmac;
use rustls::{ConnectionCommon, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::server::TlsStream;

use crate::anonymous;
use crate::socket::Socket;

pub(crate) const PROTOCOL: &[u8] = b"keyward-bootstrap/1";
const EXPORTER_LABEL: &[u8] = b"EXPORTER-keyward-bootstrap";
/// The longest message. The server reads it before it knows the sender.
const MESSAGE_BYTES_MAX: u16 = 32 * 1024;

/// The bytes that mark a sender as the client or the server.
const CLIENT: u8 = b'c';
const SERVER: u8 = b's';

/// The first byte of a response.
const ACCEPTED: u8 = 0;
const WRONG_SECRET: u8 = 1;
const NO_SECRET: u8 = 2;

/// The bootstrap secret.
pub struct BootstrapSecret(hmac::Key);

impl BootstrapSecret {
    /// Wraps the bytes of the secret.
    #[must_use]
    pub fn new(secret: &[u8]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, secret))
    }
}

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The host has no address.
    #[error("the name does not resolve ({0})")]
    Unresolved(io::Error),
    /// The connection failed.
    #[error("no answer ({0})")]
    Io(#[from] io::Error),
    /// The server has rejected the HMAC, or its own is wrong.
    #[error("its bootstrap secret is a different one, or a proxy in between terminates TLS")]
    WrongSecret,
    /// The server has no secret.
    #[error("it has no bootstrap secret (bootstrap.secret_file), or this is not its gRPC port")]
    NoSecret,
}

/// One end of a connection.
struct Channel<S> {
    stream: S,
    binding: [u8; 32],
}

/// A message whose HMAC is not verified yet.
struct Unverified {
    tag: [u8; 32],
    body: Vec<u8>,
}

fn binding_of<D>(session: &ConnectionCommon<D>) -> io::Result<[u8; 32]> {
    session.export_keying_material([0; 32], EXPORTER_LABEL, None).map_err(io::Error::other)
}

impl<S: AsyncRead + AsyncWrite + Unpin> Channel<S> {
    fn signed(&self, sender: u8, body: &[u8]) -> Vec<u8> {
        [&[sender][..], &self.binding, body].concat()
    }

    async fn send(&mut self, secret: &BootstrapSecret, sender: u8, body: &[u8]) -> io::Result<()> {
        let length = u16::try_from(body.len()).map_err(io::Error::other)?;
        let tag = hmac::sign(&secret.0, &self.signed(sender, body));
        self.stream.write_all(&[tag.as_ref(), &length.to_be_bytes(), body].concat()).await?;
        self.stream.flush().await
    }

    async fn receive(&mut self) -> io::Result<Unverified> {
        let mut tag = [0; 32];
        self.stream.read_exact(&mut tag).await?;
        let length = self.stream.read_u16().await?;
        if length > MESSAGE_BYTES_MAX {
            return Err(io::Error::other(format!("a message exceeds {MESSAGE_BYTES_MAX} bytes")));
        }
        let mut body = vec![0; length.into()];
        self.stream.read_exact(&mut body).await?;
        Ok(Unverified { tag, body })
    }

    fn verify(&self, secret: &BootstrapSecret, sender: u8, message: Unverified) -> Option<Vec<u8>> {
        let verified = hmac::verify(&secret.0, &self.signed(sender, &message.body), &message.tag);
        verified.ok().map(|()| message.body)
    }
}

/// Sends a request to the node at `host`, and returns its response. The caller limits the time.
///
/// # Errors
/// Fails unless the response comes from somebody who knows the secret.
pub async fn ask_with_secret(
    (host, port): (&str, u16),
    secret: &BootstrapSecret,
    request: &[u8],
) -> Result<Vec<u8>, BootstrapError> {
    let addresses = tokio::net::lookup_host((host, port)).await;
    let addresses: Vec<_> = addresses.map_err(BootstrapError::Unresolved)?.collect();
    let stream = anonymous::connect(host, &addresses, PROTOCOL).await?;
    let stream = stream.ok_or(BootstrapError::NoSecret)?;
    let mut channel = Channel { binding: binding_of(stream.get_ref().1)?, stream };
    channel.send(secret, CLIENT, request).await?;
    match channel.stream.read_u8().await? {
        ACCEPTED => {
            let response = channel.receive().await?;
            channel.verify(secret, SERVER, response).ok_or(BootstrapError::WrongSecret)
        }
        NO_SECRET => Err(BootstrapError::NoSecret),
        _ => Err(BootstrapError::WrongSecret),
    }
}

/// What a node does with requests.
pub trait BootstrapHandler: Send + Sync + 'static {
    /// Returns the current secret, if the node has one.
    fn secret(&self) -> BoxFuture<'_, Option<BootstrapSecret>>;

    /// Responds to a client that knows the secret.
    fn respond(&self, request: Vec<u8>) -> BoxFuture<'_, Vec<u8>>;
}

/// The server side of the bootstrap protocol.
pub struct BootstrapResponder {
    pub(crate) config: Arc<ServerConfig>,
    handler: Box<dyn BootstrapHandler>,
    log_limit: LogLimit,
}

impl BootstrapResponder {
    /// Creates a responder, with a certificate that identifies nobody.
    ///
    /// # Errors
    /// Fails if no key can be generated.
    pub fn new(handler: impl BootstrapHandler) -> io::Result<Self> {
        let config = anonymous::server_config(PROTOCOL)?;
        Ok(Self { config, handler: Box::new(handler), log_limit: LogLimit::new() })
    }

    pub(crate) async fn serve(
        &self,
        stream: TlsStream<Socket>,
        peer: SocketAddr,
    ) -> io::Result<()> {
        let mut channel = Channel { binding: binding_of(stream.get_ref().1)?, stream };
        let request = channel.receive().await?;
        match self.handler.secret().await {
            None => channel.stream.write_u8(NO_SECRET).await?,
            Some(secret) => match channel.verify(&secret, CLIENT, request) {
                Some(request) => {
                    let response = self.handler.respond(request).await;
                    channel.stream.write_u8(ACCEPTED).await?;
                    channel.send(&secret, SERVER, &response).await?;
                }
                None => {
                    if let Some(suppressed) = self.log_limit.allow(RealEnv.boot_now()) {
                        tracing::warn!(%peer, suppressed, "a client has another bootstrap secret");
                    }
                    channel.stream.write_u8(WRONG_SECRET).await?;
                }
            },
        }
        channel.stream.flush().await?;
        // The client has its response, and may have closed the connection.
        let _ = channel.stream.shutdown().await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_message_counts_only_with_its_secret_its_role_and_its_connection() {
        let (secret, other) = (BootstrapSecret::new(&[1; 32]), BootstrapSecret::new(&[2; 32]));
        let cases = [
            (&secret, CLIENT, [7; 32], true),
            (&other, CLIENT, [7; 32], false),
            (&secret, SERVER, [7; 32], false),
            (&secret, CLIENT, [8; 32], false),
        ];
        for (known, expected_sender, binding, counts) in cases {
            let (near, far) = tokio::io::duplex(1024);
            let mut sender = Channel { stream: near, binding: [7; 32] };
            let mut receiver = Channel { stream: far, binding };
            sender.send(&secret, CLIENT, b"hello").await.unwrap();
            let message = receiver.receive().await.unwrap();
            let body = receiver.verify(known, expected_sender, message);
            assert_eq!(body, counts.then(|| b"hello".to_vec()));
        }
    }

    #[tokio::test]
    async fn a_long_message_is_rejected_before_it_is_read() {
        let (mut near, far) = tokio::io::duplex(1024);
        near.write_all(&[0xff; 34]).await.unwrap();
        assert!(Channel { stream: far, binding: [0; 32] }.receive().await.is_err());
    }
}
