//! A certificate of any authority, for clients that present none themselves.

use std::sync::Arc;

use keyward_model::Timestamp;
use rustls::ServerConfig;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::files::{PrivateKeyPem, TlsError, certificates, tls_error};

/// A chain and its private key, which fit each other and were valid when they were read.
#[derive(Clone)]
pub struct ServerCertificate {
    pub(crate) acceptor: TlsAcceptor,
    chain: Vec<CertificateDer<'static>>,
    expires: Timestamp,
}

impl ServerCertificate {
    /// Checks a chain (PEM, in the order of TLS) and its key.
    ///
    /// # Errors
    /// Fails if clients could not connect with them at the time `now`.
    pub fn new(chain: &[u8], key: &PrivateKeyPem, now: Timestamp) -> Result<Self, TlsError> {
        let (wrong, wrong_key) = (tls_error("the certificate"), tls_error("the private key"));
        let chain = certificates(chain, "the certificate")?;
        let mut expires = Timestamp(i64::MAX);
        // Clients may know other paths to a root, so later certificates may have expired.
        for (der, whose) in chain.iter().zip(["it", "its issuer"]) {
            let (_, certificate) = X509Certificate::from_der(der).map_err(|e| wrong(&e))?;
            let (begins, ends) = (certificate.validity.not_before, certificate.validity.not_after);
            if now.0 >= ends.timestamp() * 1000 {
                return Err(wrong(&format!("{whose} expired on {ends}")));
            }
            if now.0 < begins.timestamp() * 1000 {
                return Err(wrong(&format!("{whose} is not valid before {begins}")));
            }
            expires = expires.min(Timestamp(ends.timestamp() * 1000));
        }
        let key = PrivateKeyDer::from_pem_slice(key.bytes()).map_err(|e| wrong_key(&e))?;
        let acceptor = server_only_acceptor(chain.clone(), key).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => wrong_key(&"it does not match the certificate"),
            rustls::Error::InvalidCertificate(_) => wrong(&error),
            _ => wrong_key(&"expected RSA of 2,048 to 4,096 bits, P-256, P-384 or Ed25519"),
        })?;
        Ok(Self { acceptor, chain, expires })
    }

    /// Returns when the certificate or its issuer expires, whichever is first.
    #[must_use]
    pub const fn expires(&self) -> Timestamp {
        self.expires
    }
}

impl PartialEq for ServerCertificate {
    fn eq(&self, other: &Self) -> bool {
        self.chain == other.chain
    }
}

/// Returns an acceptor of HTTP/2 and HTTP/1.1 that asks for no certificate.
pub(crate) fn server_only_acceptor(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<TlsAcceptor, rustls::Error> {
    let provider = Arc::new(keyward_outgoing::tls_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}
