//! Connects the current authority of a Region with those that it has replaced.

use keyward_env::Entropy;
use keyward_model::{Region, Timestamp};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::authority::{NAME_CHARS_MAX, parse};
use crate::{Authority, AuthorityError};

/// The limits for the number of certificates that follow the first one. By default, Java accepts a
/// chain of ten certificates, and GnuTLS one of sixteen.
const CHAIN_LIMITS: [usize; 3] = [9, 15, 20];
/// How many intermediate certificates Java follows once it has to search for a path. rustls follows six.
const SEARCH_DEPTH: usize = 5;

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

/// Returns how many intermediate authorities an authority allows below it, if it has a limit.
pub(crate) fn path_limit(certificate: &X509Certificate<'_>) -> Option<usize> {
    let limit = certificate.basic_constraints().ok()??.value.path_len_constraint?;
    usize::try_from(limit).ok()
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
    // The oldest names end right after the Region's name, hence the added space.
    format!("{} ", name_of(&certificate)).starts_with(&prefix)
        && certificate.is_ca()
        && certificate.verify_signature(None).is_ok()
}

/// A certificate in a chain. Authorities are numbered by their age: 0 is the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    /// The second authority certifies the first.
    Certifies(usize, usize),
    /// A certificate that fits no other. Java takes certificates for one path as long as their names
    /// fit, and searches among them only if one does not.
    Separator,
}

/// Returns the certificates (DER) that follow a certificate of `current` in a handshake, so that a
/// client accepts it whichever of the `former` authorities (oldest first) it trusts.
///
/// OpenSSL tries only the first issuer that fits. So the chain begins with a *path*, on which each
/// authority certifies the next one, the newest first. *Shortcuts* follow, by which an authority
/// certifies the current one, for libraries that search but would not go that far.
///
/// Every former authority must issue a certificate, so there are at least as many as those. The path
/// is only as long as keeps the chain within the next of the limits that libraries have. OpenSSL
/// fails with the authorities beyond its end.
///
/// The CA files of a Region that an earlier release created allow one intermediate authority. A
/// certificate whose subject is also its issuer does not count (RFC 5280, section 4.2.1.9), so there
/// the successors keep the name. rustls and Go count such certificates all the same, and need more
/// shortcuts.
pub fn succession_chain<K: rcgen::SigningKey>(
    former: &[Authority<K>],
    current: &Authority<K>,
    entropy: &dyn Entropy,
    now: Timestamp,
) -> Result<Vec<Vec<u8>>, AuthorityError> {
    let all: Vec<_> = std::iter::once(current).chain(former.iter().rev()).collect();
    let parsed: Vec<_> =
        all.iter().map(|one| parse(one.certificate())).collect::<Result<_, _>>()?;
    let (links, depth) = plan(&parsed);
    let issue = |link| match link {
        Link::Certifies(later, earlier) => {
            all[earlier].certify_successor(all[later], depth.map(|depth| depth - 1), entropy, now)
        }
        Link::Separator => {
            Ok(Authority::generate("separator", entropy, now)?.certificate().to_vec())
        }
    };
    links.into_iter().map(issue).collect()
}

/// Returns the best chain for these authorities, the current one first. If they have path limits,
/// also returns how deep libraries may search in it. Among authorities of one name, rustls and Go
/// try every order, and give up after 100 signatures.
fn plan(all: &[X509Certificate<'_>]) -> (Vec<Link>, Option<u8>) {
    let is_limited = path_limit(&all[0]).is_some();
    let depth = |limit| is_limited.then_some(if limit == CHAIN_LIMITS[0] { 2 } else { 1 });
    // A path limit ends the path at the first other name.
    let later = all[..all.len() - 1].iter();
    let longest = later.take_while(|one| !is_limited || one.subject() == all[0].subject()).count();
    let fitting = CHAIN_LIMITS.into_iter().find_map(|limit| {
        let mut chains = (1..=longest).rev().map(|path| links(all, path, depth(limit)));
        Some((chains.find(|chain| chain.len() <= limit)?, depth(limit)))
    });
    // Nothing fits if there is no former authority.
    fitting.unwrap_or_default()
}

/// Returns the chain whose path has this length.
fn links(all: &[X509Certificate<'_>], path: usize, depth: Option<u8>) -> Vec<Link> {
    let has_own_name = |age: &usize| all[*age].subject() == all[0].subject();
    let (mut shortcuts, mut steps) = (Vec::new(), 1);
    for (age, authority) in all.iter().enumerate().skip(2) {
        let steps_max = match depth {
            None if age <= path => SEARCH_DEPTH,
            // Java finds the authority at the end of a path of one name only through a shortcut.
            Some(depth) if age < path => path_limit(authority).unwrap_or(1).min(depth.into()),
            _ => 1,
        };
        steps += 1;
        if steps > steps_max {
            shortcuts.push(age);
            steps = 1;
        }
    }
    // Go gets to these before it gives up, and they serve as a separator.
    shortcuts.sort_by_key(has_own_name);
    // GnuTLS finds a trusted authority in the middle of the path only if a later certificate names
    // it. This is the one that clients most likely have.
    shortcuts.extend((depth.is_none() && path > 1).then_some(1));
    let needs_separator = !shortcuts.is_empty() && (0..all.len()).all(|age| has_own_name(&age));
    (0..path)
        .map(|age| Link::Certifies(age, age + 1))
        .chain(needs_separator.then_some(Link::Separator))
        .chain(shortcuts.into_iter().map(|age| Link::Certifies(0, age)))
        .collect()
}

#[cfg(test)]
mod tests {
    use keyward_env::OsEntropy;
    use keyward_model::limits::FORMER_AUTHORITIES_MAX;

    use super::*;
    use crate::signing_request;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    fn generate(region: &str) -> Authority {
        Authority::generate(region, &OsEntropy, NOW).unwrap()
    }

    /// Returns `count` authorities, the oldest first. An earlier release has created the first `old`.
    fn authorities(count: usize, old: usize) -> Vec<Authority> {
        let limited =
            |_| Authority::generate_with_path_limit("eu-west-1", &OsEntropy, NOW).unwrap();
        let mut all: Vec<_> = (0..old).map(limited).collect();
        all.resize_with(old.max(1), || generate("eu-west-1"));
        while all.len() < count {
            let (last, is_first) = (all.last().unwrap().certificate(), all.len() == 1);
            let next = Authority::create_successor(
                rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
                "eu-west-1",
                last,
                is_first,
                &OsEntropy,
                NOW,
            );
            all.push(next.unwrap());
        }
        all
    }

    /// Returns the subject and the issuer of each certificate of the chain, as indexes of `all`.
    /// Both are 99 in a separator.
    fn chain_of(all: &[Authority]) -> Vec<(usize, usize)> {
        let (current, former) = all.split_last().unwrap();
        let parse = |der| X509Certificate::from_der(der).unwrap().1;
        let chain = succession_chain(former, current, &OsEntropy, NOW).unwrap();
        let own: Vec<_> = all.iter().map(|one| parse(one.certificate())).collect();
        let indexes = |link: X509Certificate<'_>| {
            let subject = own.iter().position(|one| one.public_key() == link.public_key());
            let signed = |one: &X509Certificate<'_>| link.verify_signature(Some(one.public_key()));
            (subject.unwrap_or(99), own.iter().position(|one| signed(one).is_ok()).unwrap_or(99))
        };
        chain.iter().map(|der| indexes(parse(der))).collect()
    }

    /// OpenSSL, Java, Go and GnuTLS were tried with these chains.
    #[test]
    fn a_path_comes_first_and_shortcuts_follow() {
        let chain = |count, old| chain_of(&authorities(count, old));
        assert_eq!(chain(1, 0), []);
        assert_eq!(chain(4, 0), [(3, 2), (2, 1), (1, 0), (3, 2)]);
        assert_eq!(chain(8, 0)[6..], [(1, 0), (7, 1), (7, 6)]);
        assert_eq!(chain(9, 0)[4..], [(4, 3), (8, 2), (8, 1), (8, 0), (8, 7)]);
        assert_eq!(chain(2, 1), [(1, 0)]);
        assert_eq!(chain(4, 2), [(3, 2), (2, 1), (1, 0), (3, 0), (3, 1)]);
        assert_eq!(chain(4, 3), [(3, 2), (2, 1), (3, 1), (3, 0)]);
        assert_eq!(chain(7, 2)[5..], [(1, 0), (6, 0), (6, 3), (6, 1)]);
        assert_eq!(chain_of(&authorities(4, 1)[1..]), [(2, 1), (1, 0), (99, 99), (2, 0)]);
    }

    /// Earlier releases sent one certificate for each former authority.
    #[test]
    fn a_chain_exceeds_the_limit_of_a_library_only_if_it_did_in_earlier_releases() {
        for old in 0..4 {
            let all = authorities(FORMER_AUTHORITIES_MAX + 1, old);
            for former in 1..all.len() {
                let chain = chain_of(&all[..=former]);
                for limit in [9, 15] {
                    assert_eq!(chain.len() > limit, former > limit, "{old} {chain:?}");
                }
                assert!((0..former).all(|one| chain.iter().any(|(_, issuer)| *issuer == one)));
                // A removed node knows the keys of earlier authorities, so none of them may be
                // certified by a later one.
                assert!(chain.iter().all(|(subject, issuer)| subject > issuer), "{chain:?}");
            }
        }
    }

    #[test]
    fn a_region_cannot_claim_the_authority_of_another_one() {
        let region: Region = "eu-west-1".parse().unwrap();
        let [own, other] = ["eu-west-1", "eu-west-10"].map(generate);
        assert!(is_authority_of(&region, own.certificate()));
        assert!(!is_authority_of(&region, other.certificate()));
        // The right name, but the issuer need not have the key.
        let certified = other.certify_successor(&own, None, &OsEntropy, NOW).unwrap();
        assert!(!is_authority_of(&region, &certified));
        let (_, request) = signing_request().unwrap();
        let node = own.issue_node(&request, 1, &[], &OsEntropy, NOW).unwrap();
        assert!(!is_authority_of(&region, &node.certificate));
        assert!(!is_authority_of(&region, &[own.certificate(), b"x"].concat()));
        assert!(!is_authority_of(&region, b"junk"));
    }
}
