//! The certificate authorities that a node trusts: those of its own Region, those of linked
//! Regions, and outside authorities.

use std::sync::Arc;

use keyward_authority::{Subject, fingerprint, subject_of};
use keyward_model::{Region, Timestamp};
use keyward_state::{Fingerprint, State};
use rustls::RootCertStore;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::files::{TlsError, tls_error};

/// The authorities whose certificates are accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustedAuthorities {
    /// The authorities of the node's own Region. None until the node knows its Region. Until then
    /// it trusts the authorities in its file.
    pub own: Option<RegionAuthorities>,
    /// The authorities of linked Regions.
    pub regions: Vec<TrustedRegion>,
    /// Certificates of outside authorities, DER. Unusable certificates are included.
    pub outside: Vec<Vec<u8>>,
}

impl TrustedAuthorities {
    /// Returns the authorities that the state trusts.
    pub fn of(state: &State) -> Self {
        let authorities = |region_id: &[u8; 16], latest: &Vec<u8>| {
            let former = state.former_authorities().get(region_id).into_iter().flatten();
            RegionAuthorities {
                latest: latest.clone(),
                former: former.map(|former| former.certificate.clone()).collect(),
            }
        };
        let regions = state.peer_regions().map(|peer| TrustedRegion {
            region: peer.region.clone(),
            region_id: peer.region_id,
            authorities: authorities(&peer.region_id, &peer.ca_certificate),
        });
        let trusted = state.authorities().filter(|authority| state.trusts(authority));
        let mut outside: Vec<_> = trusted.map(|authority| authority.certificate.clone()).collect();
        // Several Regions may have added the same authority.
        outside.dedup();
        let own = state.region.as_ref();
        Self {
            own: own.map(|facts| authorities(&facts.region_id, &facts.ca_certificate)),
            regions: regions.collect(),
            outside,
        }
    }
}

/// The certificates (DER) of a Region's current authority and of its former ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionAuthorities {
    /// The current authority.
    pub latest: Vec<u8>,
    /// The replaced authorities, oldest first.
    pub former: Vec<Vec<u8>>,
}

/// Which authority of a Region issued a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IssuedBy {
    Latest,
    /// A removed node knows this authority's key, so only registered certificates count.
    Former,
}

/// Returns whether the key of `authority` (DER) signed the certificate.
fn is_signed_by(authority: &[u8], certificate: &X509Certificate<'_>) -> bool {
    X509Certificate::from_der(authority).is_ok_and(|(_, authority)| {
        certificate.verify_signature(Some(authority.public_key())).is_ok()
    })
}

impl RegionAuthorities {
    /// Returns whether `chain` is that of a joining node, and these authorities are older than its
    /// issuer. The node's state passes through such authorities while it catches up. Removed nodes
    /// know their keys, and the members' chains may no longer lead to them.
    pub(super) fn precede_joining(&self, chain: &[CertificateDer<'_>]) -> bool {
        let leaf = chain.first().and_then(|leaf| X509Certificate::from_der(leaf).ok());
        leaf.is_some_and(|(_, leaf)| {
            matches!(subject_of(&leaf), Some(Subject::JoiningNode(_)))
                && self.issuer_of(&leaf, &[]).is_none()
        })
    }

    /// Returns which of the authorities issued the certificate. `intermediates` are the other
    /// certificates that the peer sent.
    pub(super) fn issuer_of(
        &self,
        certificate: &X509Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Option<IssuedBy> {
        // If the Region has replaced its authority, this node may not know the new one yet. But
        // the peer sends a certificate of the new authority that the one known here has signed, or
        // a path of successors that leads to it.
        let parsed = intermediates.iter().map_while(|der| X509Certificate::from_der(der).ok());
        let others: Vec<_> = parsed.map(|(_, other)| other).collect();
        let has_signed = |issuer: &X509Certificate<'_>, signed: &X509Certificate<'_>| {
            issuer.is_ca() && signed.verify_signature(Some(issuer.public_key())).is_ok()
        };
        let path = others.iter().zip([certificate].into_iter().chain(&others));
        let path = path.take_while(|(issuer, signed)| has_signed(issuer, signed));
        let direct = others.iter().filter(|issuer| has_signed(issuer, certificate));
        let mut issuers = path.map(|(issuer, _)| issuer).chain(direct);
        if is_signed_by(&self.latest, certificate)
            || issuers.any(|issuer| is_signed_by(&self.latest, issuer))
        {
            return Some(IssuedBy::Latest);
        }
        let is_former = self.former.iter().any(|former| is_signed_by(former, certificate));
        is_former.then_some(IssuedBy::Former)
    }
}

/// An outside authority, with a verifier that trusts no other one: only a verifier that trusts a
/// single authority can tell which one issued a chain.
#[derive(Clone)]
pub(super) struct OutsideVerifier {
    /// The authority's certificate, DER.
    pub(super) certificate: Vec<u8>,
    pub(super) fingerprint: Fingerprint,
    pub(super) not_after: Timestamp,
    pub(super) verifier: Arc<dyn ClientCertVerifier>,
}

impl OutsideVerifier {
    pub(super) fn new(certificate: &[u8]) -> Result<Self, TlsError> {
        let wrong = tls_error("an outside authority's certificate");
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from(certificate.to_vec())).map_err(|e| wrong(&e))?;
        let (_, parsed) = X509Certificate::from_der(certificate).map_err(|e| wrong(&e))?;
        let not_after = Timestamp(parsed.validity().not_after.timestamp().saturating_mul(1000));
        let provider = Arc::new(keyward_outgoing::tls_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
            .build()
            .map_err(|e| wrong(&e))?;
        let fingerprint = fingerprint(certificate);
        Ok(Self { certificate: certificate.to_vec(), fingerprint, not_after, verifier })
    }
}

/// A linked Region and its authorities.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustedRegion {
    /// The name of the Region.
    pub region: Region,
    /// Distinguishes Regions of the same name.
    pub region_id: [u8; 16],
    /// The current and the former certificate authorities of the Region.
    pub authorities: RegionAuthorities,
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use keyward_authority::{Authority, signing_request, succession_chain};
    use keyward_env::OsEntropy;
    use keyward_model::limits::FORMER_AUTHORITIES_MAX;
    use rustls_pki_types::UnixTime;

    use super::*;
    use crate::verifier::shortcuts_first;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    /// rustls limits the length of a path, and the number of signatures that it checks.
    #[test]
    fn every_chain_verifies_with_each_authority_and_not_for_a_removed_node() {
        for generate in [Authority::generate, Authority::generate_with_path_limit] {
            let mut all = vec![generate("eu-west-1", &OsEntropy, NOW).unwrap()];
            for last in 0..FORMER_AUTHORITIES_MAX {
                let former = all[last].certificate();
                let next = Authority::create_successor(
                    rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
                    "eu-west-1",
                    former,
                    last == 0,
                    &OsEntropy,
                    NOW,
                );
                all.push(next.unwrap());
            }
            // The longest chains of each shape, also once the original authority has been dropped.
            for count in [6, 7, 8, 9, 10, 11, 16] {
                check_chain(&all[..count]);
                check_chain(&all[1..=count]);
            }
            check_chain(&all);
        }
    }

    fn check_chain(all: &[Authority]) {
        let (current, former) = all.split_last().unwrap();
        let chain = succession_chain(former, current, &OsEntropy, NOW).unwrap();
        let chain: Vec<_> = chain.into_iter().map(CertificateDer::from).collect();
        let (_, request) = signing_request().unwrap();
        let issue = |issuer: &Authority| {
            let issued = issuer.issue_node(&request, 1, &[], &OsEntropy, NOW).unwrap();
            CertificateDer::from(issued.certificate)
        };
        let at = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
        let client_accepts = |trusted: &Authority, issuer| {
            let verifier = OutsideVerifier::new(trusted.certificate()).unwrap().verifier;
            verifier.verify_client_cert(&issue(issuer), &chain, at).is_ok()
        };
        assert!(all.iter().all(|trusted| client_accepts(trusted, current)));
        assert!(former.iter().all(|stolen| !client_accepts(current, stolen)));

        // A node that knows the first `count` authorities, because it has missed the later removals.
        let node_finds = |count: usize, issuer| {
            let mut former: Vec<_> =
                all[..count].iter().map(|it| it.certificate().to_vec()).collect();
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(former.iter().map(|der| der.as_slice().into()));
            let provider = Arc::new(keyward_outgoing::tls_provider());
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
            let leaf = issue(issuer);
            verifier
                .build()
                .unwrap()
                .verify_client_cert(&leaf, &shortcuts_first(&chain), at)
                .unwrap();
            let known = RegionAuthorities { latest: former.pop().unwrap(), former };
            known.issuer_of(&X509Certificate::from_der(&leaf).unwrap().1, &chain)
        };
        for count in 1..=all.len() {
            assert_eq!(node_finds(count, current), Some(IssuedBy::Latest), "{count}");
        }
        for stolen in former {
            assert_eq!(node_finds(all.len(), stolen), Some(IssuedBy::Former));
        }
    }
}
