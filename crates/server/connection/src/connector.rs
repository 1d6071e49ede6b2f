//! The client side of TLS: connections to nodes of this Region and of others.

use std::io;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::files::{TlsError, tls_error};
use super::verifier::{CertificateVerifier, HandshakeClock};

/// Returns a connector that trusts `roots` and presents `chain`.
pub(super) fn connector(
    roots: RootCertStore,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    clock: &Arc<HandshakeClock>,
) -> Result<TlsConnector, TlsError> {
    let provider = Arc::new(keyward_outgoing::tls_provider());
    let time_provider: Arc<dyn TimeProvider> = Arc::<HandshakeClock>::clone(clock);
    let inner = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
        .build()
        .map_err(|e| tls_error("the Region's CA certificate")(&e))?;
    let verifier = Arc::new(CertificateVerifier { clock: Arc::clone(clock), inner });
    let mut config = ClientConfig::builder_with_details(provider, time_provider)
        .with_safe_default_protocol_versions()
        .map_err(|e| tls_error("the default TLS versions")(&e))?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(chain, key)
        .map_err(|e| tls_error("the node's certificate and key")(&e))?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(TlsConnector::from(Arc::new(config)))
}

/// Returns a connector for nodes of another Region, whose authority is `authority` (DER).
pub fn region_connector(
    authority: &[u8],
    chain: &[Vec<u8>],
    private_key: &[u8],
    clock: &Arc<HandshakeClock>,
) -> Result<TlsConnector, TlsError> {
    let mut roots = RootCertStore::empty();
    let what = "another Region's CA certificate";
    roots.add(CertificateDer::from(authority.to_vec())).map_err(|e| tls_error(what)(&e))?;
    let chain = chain.iter().map(|der| CertificateDer::from(der.clone())).collect();
    let key = PrivateKeyDer::Pkcs8(private_key.to_vec().into());
    connector(roots, chain, key, clock)
}

/// Opens a TLS connection to `host`.
pub async fn connect(
    connector: &TlsConnector,
    host: &str,
    port: u16,
) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    // A URI has an IPv6 address in brackets.
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let socket = TcpStream::connect((host, port)).await?;
    socket.set_nodelay(true)?;
    connector.connect(name, socket).await
}
