//! TLS 1.3 on the gRPC port without certificates, for the protocols of `bootstrap.rs` and `unlock.rs`. Each has a
//! name (ALPN) of its own, and binds its proofs to the connection's exported key (RFC 8446, section 7.5).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use keyward_authority::Authority;
use keyward_env::{Env, RealEnv};
use keyward_model::Timestamp;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::server::Acceptor;
use rustls::{ClientConfig, DigitallySignedStruct, ServerConfig, SignatureScheme};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, TlsConnector, client, server};

use crate::handshake::{FailedHandshake, finish};
use crate::socket::Socket;
use crate::{Terminator, bootstrap, unlock};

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

/// Connects to one of these addresses of `host`. Returns `None` if the server does not speak `protocol`.
pub(crate) async fn connect(
    host: &str,
    addresses: &[SocketAddr],
    protocol: &[u8],
) -> io::Result<Option<client::TlsStream<TcpStream>>> {
    let provider = Arc::new(keyward_outgoing::tls_provider());
    let mut config = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate(provider)))
        .with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let socket = TcpStream::connect(addresses).await?;
    socket.set_nodelay(true)?;
    let alert = rustls::Error::AlertReceived(rustls::AlertDescription::NoApplicationProtocol);
    match TlsConnector::from(Arc::new(config)).connect(name, socket).await {
        Ok(stream) => {
            Ok(Some(stream).filter(|it| it.get_ref().1.alpn_protocol() == Some(protocol)))
        }
        Err(error) if error.get_ref().and_then(|it| it.downcast_ref()) == Some(&alert) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the server side of `protocol`, with a certificate that identifies nobody.
pub(crate) fn server_config(protocol: &[u8]) -> io::Result<Arc<ServerConfig>> {
    let now = Timestamp(RealEnv.wall_now_ms());
    let own = Authority::generate("anonymous", &*RealEnv.entropy(), now);
    let own = own.map_err(io::Error::other)?;
    let key = PrivateKeyDer::Pkcs8(own.private_key().to_vec().into());
    let provider = Arc::new(keyward_outgoing::tls_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .with_no_client_auth()
        .with_single_cert(vec![own.certificate().to_vec().into()], key)
        .map_err(io::Error::other)?;
    config.alpn_protocols = vec![protocol.to_vec()];
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

impl Terminator {
    /// Serves a connection of these protocols to its end, and returns `None`. Passes any other one to
    /// `others`. All this counts as a handshake, so the limits of handshakes apply.
    pub(crate) async fn accept_by_protocol(
        &self,
        socket: Socket,
        peer: SocketAddr,
        others: &TlsAcceptor,
    ) -> Result<Option<server::TlsStream<Socket>>, FailedHandshake> {
        let start = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        let is = |protocol| start.client_hello().alpn().into_iter().flatten().eq([protocol]);
        let (bootstrap, unlock) = (self.bootstrap.load_full(), self.unlock.load_full());
        if let Some(responder) = bootstrap.filter(|_| is(bootstrap::PROTOCOL)) {
            responder.serve(start.into_stream(Arc::clone(&responder.config)).await?, peer).await?;
        } else if let Some(responder) = unlock.filter(|_| is(unlock::PROTOCOL)) {
            responder.serve(start.into_stream(Arc::clone(&responder.config)).await?).await?;
        } else if !self.is_anonymous {
            return finish(start.into_stream(Arc::clone(others.config()))).await.map(Some);
        }
        Ok(None)
    }
}
