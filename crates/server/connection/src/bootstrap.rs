//! One request and one response between two parties that share only the bootstrap secret.
//!
//! They use TLS 1.3 on the gRPC port, with a protocol name (ALPN) of their own. No certificate is
//! verified. Instead each message has an HMAC, keyed by the secret, over the sender's role, the
//! connection's exported key (RFC 8446, section 7.5) and the message. So a message is useless on any
//! other connection, and a party in the middle is noticed.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use keyward_authority::Authority;
use keyward_env::{BoxFuture, Env, LogLimit, RealEnv};
use keyward_model::Timestamp;
use ring::hmac;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::server::Acceptor;
use rustls::{
    ClientConfig, ConnectionCommon, DigitallySignedStruct, ServerConfig, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, TlsConnector};

use crate::handshake::{FailedHandshake, finish};
use crate::socket::Socket;

const PROTOCOL: &[u8] = b"keyward-bootstrap/1";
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

/// Accepts any certificate whose key has signed the handshake.
#[derive(Debug)]
struct AnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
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
    let provider = Arc::new(keyward_outgoing::tls_provider());
    let mut config = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate(provider)))
        .with_no_client_auth();
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let addresses = tokio::net::lookup_host((host, port)).await;
    let addresses: Vec<_> = addresses.map_err(BootstrapError::Unresolved)?.collect();
    let socket = TcpStream::connect(&addresses[..]).await?;
    socket.set_nodelay(true)?;
    let stream = TlsConnector::from(Arc::new(config)).connect(name, socket).await;
    let stream = stream.map_err(|error| {
        let alert = rustls::Error::AlertReceived(rustls::AlertDescription::NoApplicationProtocol);
        match error.get_ref().and_then(|inner| inner.downcast_ref()) == Some(&alert) {
            true => BootstrapError::NoSecret,
            false => error.into(),
        }
    })?;
    if stream.get_ref().1.alpn_protocol() != Some(PROTOCOL) {
        return Err(BootstrapError::NoSecret);
    }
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

    /// Returns whether the node also serves other protocols. If not, their connections are closed.
    fn serves_others(&self) -> bool;
}

/// The server side of the bootstrap protocol.
pub struct BootstrapResponder {
    config: Arc<ServerConfig>,
    handler: Box<dyn BootstrapHandler>,
    log_limit: LogLimit,
}

impl BootstrapResponder {
    /// Creates a responder, with a certificate that identifies nobody.
    ///
    /// # Errors
    /// Fails if no key can be generated.
    pub fn new(handler: impl BootstrapHandler) -> io::Result<Self> {
        let now = Timestamp(RealEnv.wall_now_ms());
        let own = Authority::generate("bootstrap", &*RealEnv.entropy(), now);
        let own = own.map_err(io::Error::other)?;
        let key = PrivateKeyDer::Pkcs8(own.private_key().to_vec().into());
        let provider = Arc::new(keyward_outgoing::tls_provider());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(io::Error::other)?
            .with_no_client_auth()
            .with_single_cert(vec![own.certificate().to_vec().into()], key)
            .map_err(io::Error::other)?;
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        config.send_tls13_tickets = 0;
        Ok(Self {
            config: Arc::new(config),
            handler: Box::new(handler),
            log_limit: LogLimit::new(),
        })
    }

    /// Serves a connection of this protocol to its end, and returns `None`. Passes any other one to
    /// `others`. All this counts as a handshake, so the limits of handshakes apply.
    pub(super) async fn accept(
        &self,
        socket: Socket,
        peer: SocketAddr,
        others: &TlsAcceptor,
    ) -> Result<Option<TlsStream<Socket>>, FailedHandshake> {
        let start = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        if !start.client_hello().alpn().into_iter().flatten().eq([PROTOCOL]) {
            return match self.handler.serves_others() {
                true => finish(start.into_stream(Arc::clone(others.config()))).await.map(Some),
                false => Ok(None),
            };
        }
        let stream = start.into_stream(Arc::clone(&self.config)).await?;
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
        Ok(None)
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
