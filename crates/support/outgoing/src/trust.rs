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
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

const DIRECTORY_FILES_MAX: usize = 4096;

/// Returns the file that `SSL_CERT_FILE` names, or else that of the system.
#[must_use]
pub fn host_authorities_file() -> Option<PathBuf> {
    let named = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty());
    named.map(PathBuf::from).or_else(keyward_input::system_authorities_file)
}

/// Returns the authorities in the directories that `SSL_CERT_DIR` names. As for curl, only readable files
/// count, under the names that `openssl rehash` gives them.
#[must_use]
pub fn directory_authorities() -> Vec<Vec<u8>> {
    let is_hashed = |(hash, number): (&str, &str)| {
        hash.len() == 8 && hex::decode(hash).is_ok() && number.parse::<u8>().is_ok()
    };
    let named = std::env::var_os("SSL_CERT_DIR").unwrap_or_default();
    let entries = std::env::split_paths(&named).flat_map(std::fs::read_dir).flatten().flatten();
    let files = entries
        .filter(|it| it.file_name().to_string_lossy().split_once('.').is_some_and(is_hashed));
    files
        .take(DIRECTORY_FILES_MAX)
        .flat_map(|it| Input::file(it.path(), Kind::PEM)?.authorities())
        .flatten()
        .collect()
}

/// Returns whether a connection has failed because of the server's certificate.
#[must_use]
pub fn is_untrusted(error: &(dyn std::error::Error + 'static)) -> bool {
    matches!(tls_error(error), Some(Error::InvalidCertificate(_)))
}

/// Returns the error of TLS among the causes of an error.
#[must_use]
pub fn tls_error<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a Error> {
    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref().and_then(std::io::Error::get_ref) {
        Some(inner) => tls_error(inner),
        None => error.downcast_ref().or_else(|| tls_error(error.source()?)),
    }
}

#[cfg(feature = "all-algorithms")]
fn provider() -> Arc<CryptoProvider> {
    // `ring` has no P-521.
    let CryptoProvider { signature_verification_algorithms, .. } =
        rustls::crypto::aws_lc_rs::default_provider();
    Arc::new(CryptoProvider { signature_verification_algorithms, ..crate::tls_provider() })
}

/// Returns the process's default crypto provider, as gRPC does, or else that of `ring`.
#[cfg(not(feature = "all-algorithms"))]
#[expect(deprecated, reason = "its successor needs AWS-LC, which the Rust client does without")]
fn provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default()
        .cloned()
        .unwrap_or_else(|| rustls::crypto::ring::default_provider().into())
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
        let algorithms = provider().signature_verification_algorithms;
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
        let further = if own.is_none() { directory_authorities() } else { Vec::new() };
        let authorities =
            own.map(Ok).or_else(of_host).map(|file| file?.authorities()).transpose()?;
        Ok(Self::new([authorities.unwrap_or_default(), further].concat()))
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
        ClientConfig::builder_with_provider(provider())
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
