//! Certificates, in whichever order a file has them.

use std::cmp::Reverse;
use std::path::PathBuf;

use x509_parser::error::X509Error;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::pem::CERTIFICATE;
use crate::{Block, Input, InputError};

/// Maximum number of certificates in the file of a chain. Ordering them compares each pair.
const CHAIN_MAX: usize = 256;

/// Returns the file with the authorities that the system trusts, wherever its distribution keeps it.
#[must_use]
pub fn system_authorities_file() -> Option<PathBuf> {
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"]
        .into_iter()
        .map(PathBuf::from)
        .find(|path| path.exists())
}
/// The prefix of the names of the Regions' own authorities.
const OWN_AUTHORITY: &str = "Keyward";

type Parsed<'a> = (&'a Block, X509Certificate<'a>);

fn has_issued(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    issuer.subject().as_raw() == certificate.issuer().as_raw()
        && issuer.public_key().raw != certificate.public_key().raw
        && certificate.verify_signature(Some(issuer.public_key()))
            != Err(X509Error::SignatureVerificationError)
}

impl Input {
    fn parsed<'a>(&self, blocks: &'a [Block]) -> Result<Vec<Parsed<'a>>, InputError> {
        let parse = |block: &'a Block| match X509Certificate::from_der(&block.der) {
            Ok((_, certificate)) => Ok((block, certificate)),
            Err(_) => {
                Err(self.error(format!("line {}: this is not an X.509 certificate", block.line)))
            }
        };
        blocks.iter().map(parse).collect()
    }

    /// Returns the only certificate, DER.
    pub fn certificate(&self) -> Result<Vec<u8>, InputError> {
        let blocks = self.blocks(&[CERTIFICATE], "certificate")?;
        self.parsed(&blocks)?;
        Ok(self.only(blocks, "certificate")?.der.to_vec())
    }

    /// Returns the certificates of a CA file, DER: those of Regions first, and the latest first.
    pub fn authorities(&self) -> Result<Vec<Vec<u8>>, InputError> {
        let blocks = self.blocks(&[CERTIFICATE], "certificate")?;
        let mut all = self.parsed(&blocks)?;
        all.sort_by_key(|(_, certificate)| {
            let mut names =
                certificate.subject().iter_common_name().filter_map(|n| n.as_str().ok());
            let is_own = names.any(|name| name.starts_with(OWN_AUTHORITY));
            Reverse((certificate.is_ca(), is_own, certificate.validity().not_before.timestamp()))
        });
        Ok(all.iter().map(|(block, _)| block.der.to_vec()).collect())
    }

    /// Returns a chain in the order of TLS, DER: the holder's certificate, and then the issuer of
    /// each certificate. The remaining ones follow. A file that has such an order keeps its own.
    pub fn chain(&self) -> Result<Vec<Vec<u8>>, InputError> {
        let blocks = self.blocks(&[CERTIFICATE], "certificate")?;
        if blocks.len() > CHAIN_MAX {
            return Err(self.error(format!("a chain has at most {CHAIN_MAX} certificates")));
        }
        let mut rest = self.parsed(&blocks)?;
        let mut leaves: Vec<_> = (0..rest.len())
            .filter(|at| !rest.iter().any(|(_, other)| has_issued(&rest[*at].1, other)))
            .collect();
        if leaves.iter().any(|at| !rest[*at].1.is_ca()) {
            leaves.retain(|at| !rest[*at].1.is_ca());
        }
        if let [first, second, ..] = leaves[..] {
            return Err(self.error(format!(
                "it holds several certificates that are not one chain, at lines {} and {}: keep \
                 the one that belongs to the private key, and its issuers",
                rest[first].0.line, rest[second].0.line
            )));
        }
        // A Region's chain has several certificates of one authority, and one that fits no other, in
        // the order that TLS libraries need.
        let is_in_place = |at: usize| {
            let issued = rest.iter().position(|(_, other)| has_issued(&rest[at].1, other));
            issued.map_or(at > 1, |issued| issued < at)
        };
        if leaves.first() == Some(&0) && (1..rest.len()).all(is_in_place) {
            return Ok(rest.iter().map(|(block, _)| block.der.to_vec()).collect());
        }
        let mut chain = vec![rest.remove(leaves.first().copied().unwrap_or(0))];
        // An authority can have two certificates. Only the one that another has signed leads on.
        rest.sort_by_key(|(_, one)| one.subject().as_raw() == one.issuer().as_raw());
        while let Some(at) =
            rest.iter().position(|(_, issuer)| has_issued(issuer, &chain[chain.len() - 1].1))
        {
            chain.push(rest.remove(at));
        }
        Ok(chain.iter().chain(&rest).map(|(block, _)| block.der.to_vec()).collect())
    }
}
