//! Verification of certificates in handshakes, by the Region's time.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use keyward_authority::{Subject, subject_of};
use keyward_env::{Env, RealEnv};
use keyward_raft::Node;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::time_provider::TimeProvider;
use rustls::{DigitallySignedStruct, DistinguishedName, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::prelude::{FromDer, X509Certificate};

/// The clock that decides whether a certificate has expired.
///
/// Once the node serves, this is the Region's time: one wrong wall clock then neither admits an
/// expired certificate nor rejects a valid one. Before that, it is the node's own wall clock.
#[derive(Debug, Default)]
pub struct HandshakeClock {
    node: OnceLock<WeakNode>,
}

struct WeakNode(Weak<Node<RealEnv>>);

impl fmt::Debug for WeakNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WeakNode")
    }
}

impl HandshakeClock {
    /// Switches to the Region's time, as `node` knows it.
    pub fn use_region_time(&self, node: &Arc<Node<RealEnv>>) {
        // A server serves one node, once.
        let _ = self.node.set(WeakNode(Arc::downgrade(node)));
    }

    /// Returns the node that knows the Region's time.
    pub(super) fn node(&self) -> Option<Arc<Node<RealEnv>>> {
        self.node.get().and_then(|node| node.0.upgrade())
    }

    /// Returns the time at which to verify this certificate.
    ///
    /// A node learns the Region's time from other nodes, so it must be able to connect to them even
    /// if its own clock is wrong. Until it knows the Region's time, it therefore ignores the
    /// validity period of their certificates.
    ///
    /// Region time can jump. A node without a lease may have missed that, so it also accepts what its own
    /// clock accepts of other nodes. What the Region has issued before its time returned stays valid.
    fn verification_time(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> UnixTime {
        let Ok((_, certificate)) = X509Certificate::from_der(certificate) else { return now };
        let at = |time: x509_parser::time::ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0);
        let validity = certificate.validity();
        let (begins, ends) = (at(validity.not_before), at(validity.not_after));
        if (begins..=ends).contains(&now.as_secs()) {
            return now;
        }
        let is_node = matches!(subject_of(&certificate), Some(Subject::Node(_)));
        let own_clock = u64::try_from(RealEnv.wall_now_ms() / 1000).unwrap_or(0);
        let now = match self.node().filter(|node| node.knows_time()) {
            None if is_node => now.as_secs().max(begins).min(ends),
            Some(node)
                if is_node && node.admit_now().is_err() && (begins..=ends).contains(&own_clock) =>
            {
                own_clock
            }
            Some(node) if was_issued(&node, &certificate) => now.as_secs().max(begins),
            _ => return now,
        };
        UnixTime::since_unix_epoch(Duration::from_secs(now))
    }
}

/// Returns whether a certificate names a current or former authority of the Region as its issuer,
/// and became valid no later than the time of the Region's state. Verifies no signature.
fn was_issued(node: &Node<RealEnv>, certificate: &X509Certificate<'_>) -> bool {
    let state = node.state();
    let former = state.former_authorities().get(&state.region_id()).into_iter().flatten();
    let own =
        state.region.iter().map(|it| &it.ca_certificate).chain(former.map(|it| &it.certificate));
    let mut authorities = own.filter_map(|der| X509Certificate::from_der(der).ok());
    authorities.any(|(_, authority)| authority.subject() == certificate.issuer())
        && certificate.validity().not_before.timestamp()
            <= (state.time.0 - state.clock_offset_ms) / 1000
}

impl TimeProvider for HandshakeClock {
    fn current_time(&self) -> Option<UnixTime> {
        let now = self.node().map_or_else(|| RealEnv.wall_now_ms(), |node| node.wall_now().0);
        let since = Duration::from_millis(u64::try_from(now).ok()?);
        Some(UnixTime::since_unix_epoch(since))
    }
}

/// Moves the certificates with the key of the first one to the front. rustls tries each intermediate
/// certificate with each trusted authority of that name, and gives up after 100 signatures. Without
/// this order, a node that has missed two of many removals would not get to the one that it needs.
pub(super) fn shortcuts_first<'a>(
    intermediates: &'a [CertificateDer<'_>],
) -> Vec<CertificateDer<'a>> {
    let key = |der: &'a [u8]| {
        X509Certificate::from_der(der).ok().map(|(_, it)| it.tbs_certificate.subject_pki.raw)
    };
    let first = intermediates.first().and_then(|der| key(der));
    let mut sorted: Vec<&[u8]> = intermediates.iter().map(AsRef::as_ref).collect();
    sorted.sort_by_cached_key(|der| key(der) != first);
    sorted.into_iter().map(CertificateDer::from).collect()
}

/// Verifies certificates as rustls does, at the time that [`HandshakeClock::verification_time`]
/// returns.
#[derive(Debug)]
pub(super) struct CertificateVerifier<V: ?Sized> {
    pub(super) clock: Arc<HandshakeClock>,
    pub(super) inner: Arc<V>,
}

macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            self.inner.verify_tls12_signature(message, certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            self.inner.verify_tls13_signature(message, certificate, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.inner.supported_verify_schemes()
        }
    };
}

impl ClientCertVerifier for CertificateVerifier<dyn ClientCertVerifier> {
    /// Names no authorities to clients. They have one certificate and need no help to choose it,
    /// and a list with long names of outside authorities would not fit into the handshake.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let now = self.clock.verification_time(leaf, now);
        self.inner.verify_client_cert(leaf, &shortcuts_first(intermediates), now)
    }

    verify_signatures!();
}

impl ServerCertVerifier for CertificateVerifier<WebPkiServerVerifier> {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let now = self.clock.verification_time(leaf, now);
        self.inner.verify_server_cert(leaf, &shortcuts_first(intermediates), name, ocsp, now)
    }

    verify_signatures!();
}
