//! Connects the current authority of a Region with those that it has replaced.

use keyward_env::Entropy;
use keyward_model::{Region, Timestamp};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::authority::{NAME_CHARS_MAX, parse};
use crate::{Authority, AuthorityError};

/// How many removals back the authorities are that also certify the current one directly. rustls
/// follows six intermediate certificates, and Java five once it has to search for a path.
const SHORTCUTS: [usize; 3] = [6, 11, 16];

/// Returns how the names of a Region's authorities begin.
fn name_prefix(region: &str) -> String {
    format!("Keyward {region} ")
}

/// Returns a unique name for an authority of a Region.
pub(crate) fn new_name(region: &str, entropy: &dyn Entropy) -> String {
    let mut number = [0; 4];
    entropy.fill(&mut number);
    name_prefix(region) + &hex::encode(number)
}

/// Returns whether an authority limits the number of intermediate authorities below it.
pub(crate) fn has_path_limit(certificate: &X509Certificate<'_>) -> bool {
    let constraints = certificate.basic_constraints().ok().flatten();
    constraints.is_some_and(|constraints| constraints.value.path_len_constraint.is_some())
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
/// Each authority certifies the next one, the newest first. OpenSSL tries only the first issuer that
/// fits, so it must be able to walk back along one path until it meets an authority that it trusts.
/// Shortcuts follow, for libraries that search for a path but would not go that far.
///
/// The CA files of a Region that an earlier release created allow one intermediate authority. A
/// certificate whose subject is also its issuer does not count (RFC 5280, section 4.2.1.9), so there
/// the successors keep the name, and the path ends at the first other name. rustls and Go count such
/// certificates all the same, so there every former authority issues a shortcut.
pub fn succession_chain(
    former: &[Authority],
    current: &Authority,
    entropy: &dyn Entropy,
    now: Timestamp,
) -> Result<Vec<Vec<u8>>, AuthorityError> {
    let own = parse(current.certificate())?;
    let is_limited = has_path_limit(&own);
    let has_own_name =
        |other: &Authority| parse(other.certificate()).map(|it| it.subject() == own.subject());
    let (mut chain, mut later) = (Vec::new(), current);
    for earlier in former.iter().rev() {
        if is_limited && !has_own_name(later)? {
            break;
        }
        chain.push(earlier.certify_successor(later, entropy, now)?);
        later = earlier;
    }
    // Java takes certificates for one path as long as their names fit, or until it meets a key that
    // it trusts. So it needs to see where this path ends.
    if former.len() > 1 && has_own_name(later)? {
        chain.push(later.certify_successor(later, entropy, now)?);
    }
    for (distance, earlier) in (1..).zip(former.iter().rev()).skip(1) {
        if is_limited || SHORTCUTS.contains(&distance) {
            chain.push(earlier.certify_successor(current, entropy, now)?);
        }
    }
    // GnuTLS finds a trusted authority in the middle of the path only if the last certificate names
    // it. This one names the two that clients most likely have.
    if let ([_, .., previous], false) = (former, is_limited) {
        chain.push(previous.certify_successor(current, entropy, now)?);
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

    /// Returns the subject and the issuer of each certificate of the chain, as indexes of `count`
    /// authorities. The first `limited` ones have a path limit, and each its own name.
    fn chain_of(count: usize, limited: usize) -> Vec<(usize, usize)> {
        let old = |_| Authority::generate_with_path_limit("eu-west-1", &OsEntropy, NOW).unwrap();
        let mut all: Vec<_> = (0..limited).map(old).collect();
        all.resize_with(limited.max(1), || generate("eu-west-1"));
        while all.len() < count {
            let last = all.last().unwrap().certificate();
            let next = Authority::generate_successor("eu-west-1", last, false, &OsEntropy, NOW);
            all.push(next.unwrap());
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
        assert_eq!(chain_of(1, 0), []);
        assert_eq!(chain_of(4, 0), [(3, 2), (2, 1), (1, 0), (3, 2)]);
        assert_eq!(chain_of(8, 0)[6..], [(1, 0), (7, 1), (7, 6)]);
        assert_eq!(chain_of(2, 1), [(1, 0)]);
        assert_eq!(chain_of(4, 1), [(3, 2), (2, 1), (1, 0), (0, 0), (3, 1), (3, 0)]);
        assert_eq!(chain_of(4, 2), [(3, 2), (2, 1), (1, 0), (3, 1), (3, 0)]);
        assert_eq!(chain_of(4, 3), [(3, 2), (2, 1), (3, 1), (3, 0)]);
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
