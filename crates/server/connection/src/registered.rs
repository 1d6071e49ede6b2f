//! TLS for the KMIP port. Its clients are known by the fingerprints of their certificates, whoever has issued
//! them, and its own key stays in the HSM.

use std::fmt;
use std::sync::Arc;

use keyward_authority::{Issuer, fingerprint};
use keyward_model::Timestamp;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, Signer, SigningKey, SingleCertAndKey};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, OtherError, ServerConfig,
    SignatureAlgorithm, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, UnixTime};
use tokio_rustls::TlsAcceptor;
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

use crate::files::{TlsError, tls_error};
use crate::{CertifiedPrincipal, HandshakeClock, Terminator};

/// Signs a message with ECDSA, P-256 and SHA-256.
pub type Sign = dyn Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync;

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP256_SHA256;

#[derive(Clone)]
struct HeldKey(Arc<Sign>);

impl fmt::Debug for HeldKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HeldKey")
    }
}

impl SigningKey for HeldKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&SCHEME).then(|| Box::new(self.clone()) as _)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for HeldKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        (self.0)(message).ok_or_else(|| rustls::Error::General("the HSM did not sign".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}

/// Why a certificate is rejected, with all that a person needs to find its holder.
#[derive(Debug, thiserror::Error)]
#[error("{cause}; its subject is {subject:?}, and its fingerprint {fingerprint}")]
pub(crate) struct Rejected {
    cause: &'static str,
    subject: String,
    fingerprint: String,
}

/// Returns the client that a certificate proves at this time.
pub(crate) fn client_of(
    clock: &HandshakeClock,
    der: &[u8],
) -> Result<CertifiedPrincipal, Rejected> {
    let (own, node) = (fingerprint(der), clock.node());
    let state = node.as_ref().map(|node| node.state());
    let is_expired = match (state.as_ref().and_then(|it| it.kmip_client_with(&own)), &node) {
        (Some((client, certificate)), Some(node)) if node.wall_now() < certificate.not_after => {
            return Ok(CertifiedPrincipal {
                fingerprint: keyward_authority::fingerprint(der),
                principal: client.arn.clone(),
                serial: own.to_vec(),
                not_before: Timestamp(0),
                not_after: certificate.not_after,
                issuer: Issuer::Registered,
            });
        }
        (known, _) => known.is_some(),
    };
    let parsed = X509Certificate::from_der(der).ok().map(|(_, it)| it);
    let cause = match &parsed {
        _ if is_expired => "the certificate has expired",
        Some(it) if it.version() == X509Version::V1 => {
            "the certificate is of X.509 version 1: issue it again with any extension, and register that"
        }
        _ => "no KMIP client has this certificate: see `keyward kmip client add --certificate`",
    };
    let subject = parsed.map(|it| format!("{:.200}", it.subject().to_string())).unwrap_or_default();
    Err(Rejected { cause, subject, fingerprint: hex::encode(own) })
}

#[derive(Debug)]
struct Verifier {
    clock: Arc<HandshakeClock>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        client_of(&self.clock, leaf)
            .map_err(|why| CertificateError::Other(OtherError(Arc::new(why))))?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl Terminator {
    /// Presents this certificate (DER) from now on in [`TlsMode::Registered`](crate::TlsMode). Open connections stay open.
    ///
    /// # Errors
    /// Fails if this build's algorithms do not support TLS.
    pub fn set_kmip_certificate(
        &self,
        certificate: Vec<u8>,
        sign: Arc<Sign>,
    ) -> Result<(), TlsError> {
        let provider = Arc::new(keyward_outgoing::tls_provider());
        let algorithms = provider.signature_verification_algorithms;
        let key = CertifiedKey::new(vec![certificate.into()], Arc::new(HeldKey(sign)));
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|e| tls_error("the default TLS versions")(&e))?
            .with_client_cert_verifier(Arc::new(Verifier {
                clock: Arc::clone(&self.clock),
                algorithms,
            }))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        self.kmip_acceptor.store(Some(Arc::new(TlsAcceptor::from(Arc::new(config)))));
        Ok(())
    }
}
