//! Connects the current authority of a Region with those that it has replaced.

use keyward_env::Entropy;
use keyward_model::{Region, Timestamp};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::authority::NAME_CHARS_MAX;
use crate::{Authority, AuthorityError};

/// Returns how the names of a Region's authorities begin.
pub(crate) fn name_prefix(region: &str) -> String {
    format!("Keyward {region} ")
}

/// Returns the common name of a certificate's subject.
pub(crate) fn name_of<'a>(certificate: &'a X509Certificate<'_>) -> &'a str {
    let name = certificate.subject().iter_common_name().find_map(|name| name.as_str().ok());
    name.unwrap_or_default()
}

/// Returns whether a certificate (DER) is that of an authority which has named itself after this
/// Region. The certificate must be signed with its own key, so no Region can claim the authority of
/// another Region, or an outside one.
#[must_use]
pub fn is_authority_of(region: &Region, certificate: &[u8]) -> bool {
    let Ok(([], certificate)) = X509Certificate::from_der(certificate) else { return false };
    let prefix: String = name_prefix(region.as_str()).chars().take(NAME_CHARS_MAX).collect();
    // The oldest names end with the Region.
    format!("{} ", name_of(&certificate)).starts_with(&prefix)
        && certificate.is_ca()
        && certificate.verify_signature(None).is_ok()
}

/// Returns the certificates (DER) that follow a certificate of `current` in a handshake, so that a
/// client accepts it whichever of the `former` authorities (oldest first) it trusts.
///
/// There are two parts, because TLS libraries find a path in two ways:
///
/// 1. Each former authority certifies the current one, the newest first. Libraries that try every
///    path, such as rustls, find the one certificate that they need.
/// 2. Each former authority certifies the next former one. OpenSSL tries only the first issuer that
///    fits, so it walks back through all authorities until it meets one that it trusts.
///
/// A CA file allows one intermediate authority. Certificates whose subject is also their issuer do
/// not count (RFC 5280, section 4.2.1.9), so successors keep the name. The second part ends at the
/// first authority of another name, beyond which the path would be too long.
pub fn succession_chain(
    former: &[Authority],
    current: &Authority,
    entropy: &dyn Entropy,
    now: Timestamp,
) -> Result<Vec<Vec<u8>>, AuthorityError> {
    let mut chain = Vec::new();
    for authority in former.iter().rev() {
        chain.push(authority.certify_successor(current, entropy, now)?);
    }
    for (earlier, later) in former.iter().zip(former.iter().skip(1)).rev() {
        if !later.has_name_of(current)? {
            break;
        }
        chain.push(earlier.certify_successor(later, entropy, now)?);
    }
    Ok(chain)
}

#[cfg(test)]
mod tests {
    use keyward_env::OsEntropy;

    use super::*;
    use crate::signing_request;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    fn generate(region: &str) -> Authority {
        Authority::generate(region, &OsEntropy, NOW).unwrap()
    }

    /// Returns the subject and the issuer of each certificate of the chain, as indexes of the
    /// authorities. The first `names` authorities each have a new name.
    fn chain_of(count: usize, names: usize) -> Vec<(usize, usize)> {
        let mut all: Vec<_> = (0..names).map(|_| generate("eu-west-1")).collect();
        while all.len() < count {
            let last = all.last().unwrap().certificate();
            all.push(Authority::generate_successor(last, &OsEntropy, NOW).unwrap());
        }
        let (current, former) = all.split_last().unwrap();
        let parse = |der| X509Certificate::from_der(der).unwrap().1;
        let chain = succession_chain(former, current, &OsEntropy, NOW).unwrap();
        let own: Vec<_> = all.iter().map(|one| parse(one.certificate())).collect();
        let indexes = |link: X509Certificate<'_>| {
            let subject = own.iter().position(|one| one.public_key() == link.public_key());
            let signed = |one: &X509Certificate<'_>| link.verify_signature(Some(one.public_key()));
            (subject.unwrap(), own.iter().position(|one| signed(one).is_ok()).unwrap())
        };
        chain.iter().map(|der| indexes(parse(der))).collect()
    }

    /// A removed node knows the keys of earlier authorities, so none of them may be certified by a
    /// later one.
    #[test]
    fn authorities_certify_only_later_ones() {
        assert_eq!(chain_of(1, 1), []);
        assert_eq!(chain_of(2, 1), [(1, 0)]);
        assert_eq!(chain_of(4, 1), [(3, 2), (3, 1), (3, 0), (2, 1), (1, 0)]);
        assert_eq!(chain_of(4, 2), [(3, 2), (3, 1), (3, 0), (2, 1), (1, 0)]);
        assert_eq!(chain_of(4, 3), [(3, 2), (3, 1), (3, 0), (2, 1)]);
    }

    #[test]
    fn a_region_cannot_claim_the_authority_of_another_one() {
        let region: Region = "eu-west-1".parse().unwrap();
        let [own, other] = ["eu-west-1", "eu-west-10"].map(generate);
        assert!(is_authority_of(&region, own.certificate()));
        assert!(!is_authority_of(&region, other.certificate()));
        // The right name, but the issuer need not have the key.
        let certified = other.certify_successor(&own, &OsEntropy, NOW).unwrap();
        assert!(!is_authority_of(&region, &certified));
        let (_, request) = signing_request().unwrap();
        let node = own.issue_node(&request, 1, &[], &OsEntropy, NOW).unwrap();
        assert!(!is_authority_of(&region, &node.certificate));
        assert!(!is_authority_of(&region, &[own.certificate(), b"x"].concat()));
        assert!(!is_authority_of(&region, b"junk"));
    }
}
