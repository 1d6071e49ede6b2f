//! Which certificates of an issuer's servers are trusted. rustls verifies them. This only chooses the
//! trust anchors: the provider's own CA if it has one. Otherwise the host's authorities, and the last
//! certificate that the server sends, if the provider has its thumbprint.

use std::sync::Arc;

use keyward_input::{Input, Kind};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// Returns the settings of TLS for a provider. This may read the host's authorities from the disk.
pub(super) fn client_config(
    ca: Option<&str>,
    thumbprints: Vec<String>,
) -> Result<ClientConfig, String> {
    let own = ca.map(|ca| Input::memory("the provider's CA", ca.as_bytes(), Kind::PEM));
    let roots = own.transpose().and_then(crate::outbound::trusted).map_err(|e| e.to_string())?;
    let provider = keyward_tls::provider();
    let thumbprints = if ca.is_some() { Vec::new() } else { thumbprints };
    let algorithms = provider.signature_verification_algorithms;
    Ok(ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Anchors { roots, thumbprints, algorithms }))
        .with_no_client_auth())
}

#[derive(Debug)]
struct Anchors {
    roots: RootCertStore,
    thumbprints: Vec<String>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Anchors {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (mut roots, top) = (self.roots.clone(), chain.last().unwrap_or(own));
        let thumbprint = hex::encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, top));
        if self.thumbprints.iter().any(|listed| listed.eq_ignore_ascii_case(&thumbprint)) {
            roots.add(top.clone())?;
        }
        let own = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(&own, &roots, chain, now, self.algorithms.all)?;
        verify_server_name(&own, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
