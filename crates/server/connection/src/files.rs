//! A node's certificate and private key, as read from PEM files.

use keyward_authority::{Subject, subject_of};
use keyward_model::{NodeId, Timestamp};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::trust::RegionAuthorities;

/// The content of a node's certificate and key files, PEM.
#[derive(Clone)]
pub struct TlsFiles {
    /// The node's certificate chain.
    pub certificate: Vec<u8>,
    /// The node's private key.
    pub private_key: PrivateKeyPem,
    /// The certificates of the Region's certificate authority, the latest first.
    pub authority: Vec<u8>,
}

impl TlsFiles {
    /// Returns the node's certificate chain and private key.
    pub(super) fn chain_and_key(
        &self,
    ) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
        let chain = certificates(&self.certificate, "the node's certificate")?;
        let key = PrivateKeyDer::from_pem_slice(self.private_key.bytes())
            .map_err(|e| tls_error("the node's private key")(&e))?;
        Ok((chain, key))
    }

    /// Returns the node's certificate and the intermediate certificates up to its authority, DER.
    /// The list is empty if the file cannot be parsed.
    #[must_use]
    pub fn chain(&self) -> Vec<Vec<u8>> {
        chain_of(&self.certificate)
    }

    /// Returns the node's private key, DER.
    ///
    /// # Errors
    /// Fails if a file cannot be parsed.
    pub fn private_key_der(&self) -> Result<zeroize::Zeroizing<Vec<u8>>, TlsError> {
        let (_, key) = self.chain_and_key()?;
        Ok(zeroize::Zeroizing::new(key.secret_der().to_vec()))
    }

    /// Returns the authorities in the node's file.
    pub(super) fn authorities(&self) -> Result<RegionAuthorities, TlsError> {
        let mut own = certificates(&self.authority, "the Region's CA certificate")?.into_iter();
        let latest = own.next().map(|der| der.to_vec()).unwrap_or_default();
        Ok(RegionAuthorities { latest, former: own.map(|der| der.to_vec()).collect() })
    }
}

/// A private key, PEM. It is wiped when dropped.
#[derive(Clone)]
pub struct PrivateKeyPem(zeroize::Zeroizing<Vec<u8>>);

impl PrivateKeyPem {
    /// Wraps the content of a key file.
    #[must_use]
    pub fn new(bytes: Vec<u8>) -> Self {
        Self(zeroize::Zeroizing::new(bytes))
    }

    /// Returns the content of the key file.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
}

/// An unusable certificate or private key.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {what}: {why}")]
pub struct TlsError {
    what: &'static str,
    why: String,
}

/// Returns a function that makes errors about `what`.
pub(super) fn tls_error(what: &'static str) -> impl Copy + Fn(&dyn std::fmt::Display) -> TlsError {
    move |why| TlsError { what, why: why.to_string() }
}

pub(super) fn certificates(
    pem: &[u8],
    what: &'static str,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let list: Vec<_> = CertificateDer::pem_slice_iter(pem)
        .collect::<Result<_, _>>()
        .map_err(|e| tls_error(what)(&e))?;
    if list.is_empty() { Err(tls_error(what)(&"the file has no certificate")) } else { Ok(list) }
}

/// Returns the certificates of a chain (PEM) as DER. The list is empty if it cannot be parsed.
#[must_use]
pub fn chain_of(certificate: &[u8]) -> Vec<Vec<u8>> {
    let chain = certificates(certificate, "the node's certificate").unwrap_or_default();
    chain.iter().map(|der| der.to_vec()).collect()
}

/// Returns when the validity of a certificate (PEM) begins and ends.
#[must_use]
pub fn validity_of(certificate: &[u8]) -> Option<(Timestamp, Timestamp)> {
    let chain = certificates(certificate, "the node's certificate").ok()?;
    let (_, leaf) = X509Certificate::from_der(chain.first()?).ok()?;
    let validity = leaf.validity();
    let at = |time: &x509_parser::time::ASN1Time| Timestamp(time.timestamp() * 1000);
    Some((at(&validity.not_before), at(&validity.not_after)))
}

/// Returns whether `new` (PEM) is a later certificate for the node and the key of `old`.
#[must_use]
pub fn is_renewal(old: &[u8], new: &[u8]) -> bool {
    let what = "the node's certificate";
    let (Ok(old_chain), Ok(new_chain)) = (certificates(old, what), certificates(new, what)) else {
        return false;
    };
    let key_and_begin = |chain: &[CertificateDer<'static>]| {
        let (_, leaf) = X509Certificate::from_der(chain.first()?).ok()?;
        let key = leaf.public_key().raw.to_vec();
        Some((key, leaf.validity().not_before.timestamp()))
    };
    match (key_and_begin(&old_chain), key_and_begin(&new_chain)) {
        (Some((old_key, old_begin)), Some((new_key, new_begin))) => {
            old_key == new_key && new_begin >= old_begin && node_of(old) == node_of(new)
        }
        _ => false,
    }
}

/// Returns the id of the node that a certificate (PEM) names.
#[must_use]
pub fn node_of(certificate: &[u8]) -> Option<NodeId> {
    let chain = certificates(certificate, "the node's certificate").ok()?;
    let (_, leaf) = X509Certificate::from_der(chain.first()?).ok()?;
    match subject_of(&leaf)? {
        Subject::Node(node) | Subject::JoiningNode(node) => Some(node),
        _ => None,
    }
}
