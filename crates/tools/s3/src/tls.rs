//! TLS for the listener, and HTTPS clients for Keyward and for peers.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use keyward_input::{Input, Kind};
use keyward_outgoing::tls_provider;
use rustls_pki_types::PrivateKeyDer;
use tokio_rustls::TlsAcceptor;

use crate::config::{StartError, TlsConfig, read, unusable, warn_if_exposed};
use crate::listener::HEADER_TIMEOUT;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub type Client = legacy::Client<HttpsConnector<HttpConnector>, s3s::Body>;

pub fn acceptor(files: &TlsConfig) -> Result<TlsAcceptor, StartError> {
    let chain = read(&files.certificate, Kind::PEM, Input::chain)?;
    let chain = chain.into_iter().map(Into::into).collect();
    warn_if_exposed(&files.key);
    let key = read(&files.key, Kind::PEM, Input::private_key)?.der.to_vec();
    let key = PrivateKeyDer::try_from(key).map_err(|error| unusable(&files.key, error))?;
    let config = rustls::ServerConfig::builder_with_provider(tls_provider().into())
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| unusable(&files.key, error))?;
    Ok(Arc::new(config).into())
}

/// Returns a client that trusts only the authorities in a file.
pub fn client(authority: &Path) -> Result<Client, StartError> {
    let mut roots = rustls::RootCertStore::empty();
    for certificate in read(authority, Kind::PEM, Input::authorities)? {
        roots.add(certificate.into()).map_err(|error| unusable(authority, error))?;
    }
    let config = rustls::ClientConfig::builder_with_provider(tls_provider().into())
        .with_safe_default_protocol_versions()
        .map_err(|error| unusable(authority, error))?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    let https = HttpsConnectorBuilder::new().with_tls_config(config).https_or_http().enable_http1();
    Ok(legacy::Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        // The client closes an idle connection before the server does.
        .pool_idle_timeout(HEADER_TIMEOUT / 2)
        .build(https.wrap_connector(tcp)))
}
