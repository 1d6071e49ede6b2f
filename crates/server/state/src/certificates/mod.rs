//! Certificates of principals, their families, and outside and former authorities.

mod authorities;
pub(crate) mod families;
mod former_authorities;
mod holders;
mod issuing;
mod queries;
pub(crate) mod rows;

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::PrincipalArn;
use rpds::RedBlackTreeMapSync;

use crate::ids::Fingerprint;
use crate::invariants::Found;
use crate::tables::{Declaration, Schema};

pub use self::families::CertificateFamily;
pub use self::rows::{AuthorityHolders, FormerAuthority, OutsideAuthority};

/// Outside authorities by fingerprint and the id of the Region that added them.
///
/// Each call with a certificate of an outside authority looks up that authority. This map is a
/// `BTreeMap`, because reading a range of it allocates nothing.
type Authorities = BTreeMap<(Fingerprint, [u8; 16]), Arc<OutsideAuthority>>;

/// This part of the state: its own rows and indexes, with all earlier parts nested inside.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CertificatesPart {
    pub(crate) earlier: crate::identities::IdentitiesPart,
    /// Replaced certificate authorities by the id of their Region, oldest first.
    former_authorities: Arc<BTreeMap<[u8; 16], Vec<FormerAuthority>>>,
    families: RedBlackTreeMapSync<(PrincipalArn, Vec<u8>), Arc<CertificateFamily>>,
    /// Outside authorities. There are few.
    authorities: Arc<Authorities>,
}

impl CertificatesPart {
    pub(crate) fn authority_rows(&self) -> &Authorities {
        &self.authorities
    }

    /// Returns the replaced certificate authorities by the id of their Region, oldest first.
    #[must_use]
    #[inline]
    pub fn former_authorities(&self) -> &Arc<BTreeMap<[u8; 16], Vec<FormerAuthority>>> {
        &self.former_authorities
    }
}

/// The part's tables and its rows of `meta`, in the order in which they are loaded.
pub(crate) const ROWS: &[Declaration] = &[
    rows::FormerAuthoritiesRow::DECLARATION,
    families::CertificateFamiliesTable::DECLARATION,
    rows::AuthoritiesTable::DECLARATION,
];

pub(crate) fn check(state: &CertificatesPart, found: &mut Found) {
    for (arn, _) in state.families.keys() {
        found.unless(
            state.principal(arn).is_some(),
            "principal",
            arn,
            "has a certificate family, and does not exist",
        );
    }
}
