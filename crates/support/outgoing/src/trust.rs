//! Which certificates of a server are trusted. rustls verifies chains and signatures.

use std::path::PathBuf;
use std::sync::Arc;

use keyward_input::{Input, InputError, Kind};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    WantsClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name,
};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

/// Returns the file that `SSL_CERT_FILE` names, or else that of the system.
#[must_use]
pub fn host_authorities_file() -> Option<PathBuf> {
    let named = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty());
    named.map(PathBuf::from).or_else(keyward_input::system_authorities_file)
}

/// Returns whether a connection has failed because of the server's certificate.
#[must_use]
pub fn is_untrusted(error: &(dyn std::error::Error + 'static)) -> bool {
    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref().and_then(std::io::Error::get_ref) {
        Some(inner) => is_untrusted(inner),
        None => {
            matches!(error.downcast_ref(), Some(Error::InvalidCertificate(_)))
                || error.source().is_some_and(is_untrusted)
        }
    }
}

/// The certificates that a client trusts. Clones share them.
#[derive(Clone, Debug)]
pub struct Trust {
    certificates: Arc<[Vec<u8>]>,
    roots: Arc<RootCertStore>,
    thumbprints: Vec<String>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    /// Trusts the usable ones of these certificates (DER).
    #[must_use]
    pub fn new(certificates: Vec<Vec<u8>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().map(|it| it.as_slice().into()));
        // `ring` has no P-521.
        let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
        Self {
            certificates: certificates.into(),
            roots: roots.into(),
            thumbprints: Vec::new(),
            algorithms,
        }
    }

    /// Trusts the authorities in `own`, or else those of the host, which it reads from the disk.
    pub fn read(own: Option<Input>) -> Result<Self, InputError> {
        let of_host = || Some(Input::file(host_authorities_file()?, Kind::PEM));
        let authorities =
            own.map(Ok).or_else(of_host).map(|file| file?.authorities()).transpose()?;
        Ok(Self::new(authorities.unwrap_or_default()))
    }

    /// Also trusts the last certificate that a server sends, if its SHA-1 is one of these.
    #[must_use]
    pub fn with_thumbprints(self, thumbprints: Vec<String>) -> Self {
        Self { thumbprints, ..self }
    }

    /// Returns whether no authority is usable.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.roots.is_empty()
    }

    /// Returns the settings of TLS, without the client's own certificate.
    #[must_use]
    pub fn tls(self) -> ConfigBuilder<ClientConfig, WantsClientCert> {
        ClientConfig::builder_with_provider(keyward_tls::provider().into())
            .with_safe_default_protocol_versions()
            .expect("ring has the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self))
    }
}

/// Checks a self-signed certificate that is trusted itself. That of a plain `openssl req -x509` is
/// marked as a CA, and has its name only in its subject. rustls refuses both, and curl neither.
fn serves_itself(der: &CertificateDer<'_>, name: &ServerName<'_>, now: UnixTime) -> bool {
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else { return false };
    let has_name = match certificate.subject_alternative_name() {
        Ok(Some(_)) => {
            ParsedCertificate::try_from(der).and_then(|it| verify_server_name(&it, name)).is_ok()
        }
        Ok(None) => {
            let common = certificate.subject().iter_common_name().last();
            common
                .and_then(|it| it.as_str().ok())
                .is_some_and(|it| it.eq_ignore_ascii_case(&name.to_str()))
        }
        Err(_) => false,
    };
    let validity = certificate.validity();
    let period = validity.not_before.timestamp()..=validity.not_after.timestamp();
    let may_serve = |usage: &x509_parser::extensions::KeyUsage| {
        usage.digital_signature() || usage.key_encipherment() || usage.key_agreement()
    };
    has_name
        && certificate.key_usage().is_ok_and(|it| it.is_none_or(|it| may_serve(it.value)))
        && certificate.subject() == certificate.issuer()
        && i64::try_from(now.as_secs()).is_ok_and(|now| period.contains(&now))
        && certificate.extended_key_usage().is_ok_and(|it| it.is_none_or(|it| it.value.server_auth))
}

impl ServerCertVerifier for Trust {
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
        let is_listed =
            self.thumbprints.iter().any(|listed| listed.eq_ignore_ascii_case(&thumbprint));
        let is_trusted = is_listed && top == own || self.certificates.iter().any(|it| *it == **own);
        if is_trusted && serves_itself(own, name, now) {
            return Ok(ServerCertVerified::assertion());
        }
        if is_listed {
            Arc::make_mut(&mut roots).add(top.clone())?;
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
