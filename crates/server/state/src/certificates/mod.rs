//! Certificates of principals, their families, and outside and former authorities.

mod authorities;
pub(crate) mod families;
mod former_authorities;
mod holders;
mod issuing;
mod queries;
pub(crate) mod rows;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use keyward_model::PrincipalArn;
use rpds::RedBlackTreeMapSync;

use self::families::CertificateFamily;
use self::rows::{FormerAuthority, OutsideAuthority};
use crate::ids::Fingerprint;
use crate::invariants::Found;
use crate::load::{load_meta, load_table};
use crate::state::State;
use crate::store::{Store, Table};

/// Key of the row with the replaced certificate authorities.
const META_FORMER_AUTHORITIES: &[u8] = b"former_authorities";

/// Outside authorities by fingerprint and the id of the Region that added them.
///
/// Each call with a certificate of an outside authority looks up that authority. This map is a
/// `BTreeMap`, because reading a range of it allocates nothing.
type Authorities = BTreeMap<(Fingerprint, [u8; 16]), Arc<OutsideAuthority>>;

/// The part's rows and indexes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct CertificatesPart {
    /// Replaced certificate authorities by the id of their Region, oldest first.
    former_authorities: Arc<BTreeMap<[u8; 16], Vec<FormerAuthority>>>,
    families: RedBlackTreeMapSync<(PrincipalArn, Vec<u8>), Arc<CertificateFamily>>,
    /// Outside authorities. There are few.
    authorities: Arc<Authorities>,
}

impl CertificatesPart {
    pub(crate) fn authorities(&self) -> &Authorities {
        &self.authorities
    }
}

impl State {
    /// Returns the replaced certificate authorities by the id of their Region, oldest first.
    #[must_use]
    #[inline]
    pub fn former_authorities(&self) -> &Arc<BTreeMap<[u8; 16], Vec<FormerAuthority>>> {
        &self.certificates.former_authorities
    }
}

pub(crate) fn load(state: &mut State, store: &dyn Store) -> io::Result<()> {
    state.certificates.former_authorities =
        load_meta(store, META_FORMER_AUTHORITIES)?.unwrap_or_default();
    load_table(store, Table::CertificateFamilies, |row| state.index_certificate_family(row))?;
    load_table(store, Table::Authorities, |row| state.index_authority(Arc::new(row)))
}

pub(crate) fn check(state: &State, found: &mut Found) {
    for (arn, _) in state.certificates.families.keys() {
        found.unless(
            state.principal(arn).is_some(),
            "principal",
            arn,
            "has a certificate family, and does not exist",
        );
    }
}
