//! The rows of certificate authorities.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::lineage::HistoryId;
use keyward_model::{PrincipalArn, Region, Timestamp};
use keyward_sealed::SealedToken;
use serde::{Deserialize, Serialize};

use crate::identities::holders::Holders;
use crate::identities::rows::{Certifier, DisableCount, Principal, is_disabled};
use crate::ids::{Fingerprint, HomeId};
use crate::tables::{encoded, meta_row, table};

/// A certificate authority outside of Keyward, whose certificates principals may present. It
/// belongs to the Region whose operator added it, and certifies the principals of that Region
/// alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutsideAuthority {
    /// SHA-256 of its certificate.
    pub fingerprint: Fingerprint,
    /// Its certificate, DER.
    pub certificate: Vec<u8>,
    /// The home Region, whose operator added the authority.
    pub home: Region,
    /// The id of the home Region. It distinguishes Regions of the same name.
    pub home_id: [u8; 16],
    /// How often each Region removed the authority, and how many of these removals were lifted by
    /// adding it again. The keys are as in [`crate::Principal::disable_counts`].
    pub removal_counts: BTreeMap<HistoryId, DisableCount>,
    /// When the authority was first added.
    pub created: Timestamp,
    /// The position of the authority's last change in this Region's feed, which other Regions pull.
    pub feed_index: u64,
    /// When the authority last changed.
    pub changed_at: Timestamp,
    /// Who could hold its certificates.
    #[serde(with = "crate::codec::Since::<5>")]
    pub holders: AuthorityHolders,
    /// Whether it was last added after its Region began to store each principal's [`Certifier`].
    #[serde(with = "crate::codec::Since::<19>")]
    pub is_limited: bool,
}

table! {
    /// Outside authorities.
    AuthoritiesTable: Authorities = 16, "authorities" in certificates::CertificatesPart, since OLDEST,
    backup AtOnce, restore Changes, link Sends, budget Ignores;
    row OutsideAuthority, key (Fingerprint, HomeId) as encoded;
    key_of |row| (row.fingerprint, row.home_id);
    index |part, row| part.index_authority(Arc::new(row));
    fn put_authority;
}

impl OutsideAuthority {
    /// Whether the authority is trusted: no Region has removed it since it was last added.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        !is_disabled(&self.removal_counts)
    }

    /// Whether the authority's certificates identify this principal of its home Region.
    #[must_use]
    pub fn certifies(&self, principal: &Principal) -> bool {
        match principal.certifier {
            Certifier::Outside => true,
            Certifier::Region => false,
            Certifier::Unrecorded => !self.is_limited || principal.has_signs_of_outside(),
        }
    }
}

/// A certificate authority that was replaced because a removed node knew its private key. Only
/// registered certificates of this authority are accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerAuthority {
    /// The authority's certificate, DER.
    pub certificate: Vec<u8>,
    /// The private key, sealed. `None` for the authority of another Region. With this key, the
    /// authority certifies its successor, so that callers that know only this authority also trust
    /// the new one.
    pub private_key: Option<SealedToken>,
    /// When the authority was replaced.
    pub replaced: Timestamp,
}

meta_row! {
    FormerAuthoritiesRow: "former_authorities" in certificates::CertificatesPart, since OLDEST, backup AtOnce;
    fn put_former_authorities(BTreeMap<[u8; 16], Vec<FormerAuthority>>) =
        |part, row| part.former_authorities = Arc::new(row)
}

/// Who could hold the certificates of an outside authority. Other Regions do not receive this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorityHolders {
    /// Who added the authority, and so could have its private key.
    pub added_by: Holders,
    /// The operators and approvers that had no certificate of the Region's own authority when the
    /// rule was switched on. They count as separate people.
    pub separate: BTreeSet<PrincipalArn>,
}
