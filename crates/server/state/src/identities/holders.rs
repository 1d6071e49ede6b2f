//! Who could hold a credential. The two-person rule counts two credentials as one person if they
//! have a holder in common.

use std::collections::BTreeSet;

use keyward_model::{PrincipalArn, SERVICE_ARN_PREFIX};
use serde::{Deserialize, Serialize};

/// A set of this size stands for everybody, so that a chain of credentials cannot grow it further.
const EVERYBODY: usize = 16;
/// A set that contains a service of this name also stands for everybody.
const ANY_WEB_IDENTITY: &str = "web-identity.invalid";

/// The principal of a credential, and the holders of the credential that obtained it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holders(BTreeSet<PrincipalArn>);

impl Holders {
    /// Returns the holders of what a web identity obtains. The Region does not know who can get a
    /// token from the issuer, so that is everybody.
    #[must_use]
    pub fn of_web_identity() -> Self {
        Self(format!("{SERVICE_ARN_PREFIX}{ANY_WEB_IDENTITY}").parse().into_iter().collect())
    }

    /// Returns whether the credential derives from a web identity.
    #[must_use]
    pub fn has_web_identity(&self) -> bool {
        self.iter()
            .any(|arn| arn.as_str().strip_prefix(SERVICE_ARN_PREFIX) == Some(ANY_WEB_IDENTITY))
    }

    fn is_everybody(&self) -> bool {
        self.0.len() >= EVERYBODY || self.has_web_identity()
    }

    /// Returns whether nothing is recorded, as for credentials from before Region version 5.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the holders, in the order of their ARNs.
    pub fn iter(&self) -> impl Iterator<Item = &PrincipalArn> {
        self.0.iter()
    }

    /// Adds holders.
    #[must_use]
    pub fn with<'a>(mut self, more: impl IntoIterator<Item = &'a PrincipalArn>) -> Self {
        for arn in more {
            if self.0.len() < EVERYBODY {
                self.0.insert(arn.clone());
            }
        }
        self
    }

    /// Returns somebody who could hold both credentials.
    #[must_use]
    pub fn common<'a>(&'a self, other: &'a Self) -> Option<&'a PrincipalArn> {
        match (self.is_everybody(), other.is_everybody()) {
            (true, _) => other.0.first(),
            (_, true) => self.0.first(),
            _ => self.0.intersection(&other.0).next(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holders(numbers: std::ops::Range<usize>) -> Holders {
        let arn = |n| format!("arn:aws:iam::111122223333:user/{n}").parse().unwrap();
        Holders::default().with(&numbers.map(arn).collect::<Vec<PrincipalArn>>())
    }

    #[test]
    fn a_long_chain_of_credentials_hides_no_holder() {
        assert!(holders(0..3).common(&holders(3..5)).is_none());
        assert!(holders(0..4).common(&holders(3..5)).is_some());
        let (long, last) = (holders(0..100), holders(99..100));
        assert_eq!(long.iter().count(), EVERYBODY);
        assert!(long.common(&last).is_some() && last.common(&long).is_some());
    }

    #[test]
    fn anybody_could_hold_what_a_web_identity_has_obtained() {
        let (person, obtained) =
            (holders(0..1), holders(1..2).with(Holders::of_web_identity().iter()));
        assert!(obtained.has_web_identity() && !person.has_web_identity());
        assert!(obtained.common(&person).is_some() && person.common(&obtained).is_some());
    }
}
