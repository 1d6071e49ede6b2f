//! The rows of principals and access keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::lineage::HistoryId;
use keyward_model::{PrincipalArn, Region, RegionVersion, Timestamp};
use keyward_sealed::SealedToken;
use serde::{Deserialize, Serialize};

use super::access_key::AccessKeyReplication;
use super::holders::Holders;
use super::session::Session;
use super::signing_keys::SigningScopes;
use crate::identities::IdentitiesPart;
use crate::ids::HomeId;
use crate::tables::{encoded, raw, table};

/// What an operator has created a principal as. `administrator` and `user` stand for built-in
/// policies. They are cleared once IAM changes the principal, and its entity is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrincipalKinds {
    /// Operates the cluster and manages principals. Neither uses nor manages keys.
    pub operator: bool,
    /// Manages keys, but does not use them.
    pub administrator: bool,
    /// Uses keys, but does not manage them.
    pub user: bool,
    /// Copies snapshots and audit trails, and does nothing else.
    #[serde(with = "crate::codec::Since::<7>")]
    pub backup: bool,
}

impl PrincipalKinds {
    /// The kinds of a backup identity.
    pub const BACKUP: Self =
        Self { operator: false, administrator: false, user: false, backup: true };

    /// Whether the principal serves only the Region that created it. It is not replicated, and has
    /// neither policies nor access keys.
    #[must_use]
    pub const fn is_local(self) -> bool {
        self.operator || self.backup
    }
}

/// A caller that is known by its ARN: its kinds and its certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Principal {
    /// The principal's ARN, which names the account.
    pub arn: PrincipalArn,
    /// What the principal may do.
    pub kinds: PrincipalKinds,
    /// How often each Region disabled the principal. The key is the id of the Region's history; a
    /// new history begins when a Region is recovered or restored. The principal is disabled while
    /// any entry has a `total` above `lifted`.
    pub disable_counts: BTreeMap<HistoryId, DisableCount>,
    /// When the principal was created.
    pub created: Timestamp,
    /// Certificates that the authority of the principal's Region issued, by serial number.
    pub certificates: BTreeMap<Vec<u8>, CertificateRecord>,
    /// The position of the principal's last change in this Region's feed, which other Regions pull.
    /// Zero for operators and backup identities, which are not replicated.
    pub feed_index: u64,
    /// When the principal last changed.
    pub changed_at: Timestamp,
    /// Whose certificates the principal was created for.
    #[serde(with = "crate::codec::Since::<19>")]
    pub certifier: Certifier,
}

/// Whose certificates a principal was created for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Certifier {
    /// The principal was created before a Region stored this.
    #[default]
    Unrecorded,
    /// Only those of its Region's authority.
    Region,
    /// Also those of its Region's outside authorities.
    Outside,
}

impl Certifier {
    /// Returns what a Region of this version stores.
    pub(crate) fn stored_at(self, version: RegionVersion) -> Self {
        if version >= RegionVersion::OUTSIDE_PRINCIPALS { self } else { Self::Unrecorded }
    }
}

table! {
    /// Principals and their certificates.
    PrincipalsTable: Principals = 4, "principals" in identities::IdentitiesPart, since OLDEST,
    backup AtOnce, restore Changes, link Sends, budget Counts;
    row Principal, key PrincipalArn as |arn| arn.as_str().into();
    key_of |principal| principal.arn.clone();
    replaces |part, principal| part.principals.get(principal.arn.as_str());
    index index_principal(Arc<Principal>) = IdentitiesPart::insert_principal;
    unindex IdentitiesPart::take_principal;
    fn put_principal;
}

impl Principal {
    /// Whether the principal is disabled.
    #[must_use]
    pub fn is_disabled(&self) -> bool {
        is_disabled(&self.disable_counts)
    }

    /// Whether a row without a [`Certifier`] shows that it was created for outside authorities. Only an
    /// operator's request without a signing request leaves kinds and no certificate.
    pub(crate) fn has_signs_of_outside(&self) -> bool {
        self.certificates.is_empty() && self.kinds != PrincipalKinds::default()
    }
}

/// How often one Region disabled a principal, and how many of these times were lifted since. Both
/// numbers only grow.
///
/// Enabling sets `lifted` to the `total` that the home Region knows. If another Region disabled the
/// principal again without the home Region knowing, its `total` is higher, and the principal stays
/// disabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisableCount {
    /// How many times the Region disabled the principal.
    pub total: u64,
    /// How many of these disablings have been lifted.
    pub lifted: u64,
}

/// Whether `total` is above `lifted` for any Region.
pub(crate) fn is_disabled(counts: &BTreeMap<HistoryId, DisableCount>) -> bool {
    counts.values().any(|count| count.total > count.lifted)
}

/// A principal that another Region created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForeignPrincipal {
    /// The home Region, which created the principal and whose authority issues its certificates.
    pub home: Region,
    /// The id of the home Region. It distinguishes Regions of the same name.
    pub home_id: [u8; 16],
    /// The principal.
    pub principal: Principal,
}

table! {
    /// Principals of other Regions.
    ForeignPrincipalsTable: ForeignPrincipals = 15, "foreign_principals" in identities::IdentitiesPart, since OLDEST,
    backup AtOnce, restore Changes, link Sends, budget Counts;
    row ForeignPrincipal, key (PrincipalArn, HomeId) as encoded;
    key_of |row| (row.principal.arn.clone(), row.home_id);
    replaces |part, row| part.foreign_principal(&row.principal.arn, &row.home_id);
    index index_foreign_principal(Arc<ForeignPrincipal>) = IdentitiesPart::insert_foreign_principal;
    unindex IdentitiesPart::take_foreign_principal;
    fn put_foreign_principal;
}

/// The record of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateRecord {
    /// When the certificate expires.
    pub not_after: Timestamp,
    /// Whether the certificate is revoked.
    pub revoked: bool,
    /// For a renewal: the serial number of the first certificate of its family.
    #[serde(with = "crate::codec::Since::<4>")]
    pub family: Option<Vec<u8>>,
    /// For a renewal: the longest lifetime of the family's certificates, in seconds.
    #[serde(with = "crate::codec::Since::<5>")]
    pub lifetime_seconds: Option<u32>,
    /// Whether renewals have replaced the certificate. It is rejected, but its family lives on.
    #[serde(with = "crate::codec::Since::<5>")]
    pub superseded: bool,
}

/// An access key, with which a principal signs its requests in AWS's protocol instead of presenting
/// a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKey {
    /// The id, which each signed request contains: `AKIA` and 16 letters or digits.
    pub id: String,
    /// The principal that the key belongs to.
    pub principal: PrincipalArn,
    /// The secret, sealed. With `signing_scopes`, the signing keys for these scopes instead.
    pub secret: SealedToken,
    /// When the key was created.
    pub created: Timestamp,
    /// Whether the Region accepts requests that are signed with the key.
    pub active: bool,
    /// When the key was last used in this Region. Nodes report uses every minute. `None` if no use
    /// was reported.
    pub last_used: Option<Timestamp>,
    /// The replication state. `None` for a local access key, which is valid in this Region only.
    #[serde(with = "crate::codec::Since::<2>")]
    pub replication: Option<AccessKeyReplication>,
    /// The position of the key's last change in this Region's feed. Zero for a local access key.
    #[serde(with = "crate::codec::Since::<2>")]
    pub feed_index: u64,
    /// When that change was made.
    #[serde(with = "crate::codec::Since::<2>")]
    pub changed_at: Timestamp,
    /// The session, if the access key is temporary. Its id then begins with `ASIA`.
    #[serde(with = "crate::codec::Since::<3>")]
    pub session: Option<Arc<Session>>,
    /// Set if the home Region has sent signing keys, and not the secret.
    #[serde(with = "crate::codec::Since::<5>")]
    pub signing_scopes: Option<SigningScopes>,
    /// Who obtained the access key or the session. Other Regions do not receive this.
    #[serde(with = "crate::codec::Since::<5>")]
    pub obtained_by: Holders,
    /// The break-glass session from which the access key derives, and with which it ends.
    #[serde(with = "crate::codec::Since::<5>")]
    pub ends_with: Option<String>,
    /// How often a local access key was disabled. Its sessions end each time.
    #[serde(with = "crate::codec::Since::<5>")]
    pub local_disablings: u64,
}

table! {
    /// Access keys with their sealed secrets.
    AccessKeysTable: AccessKeys = 18, "access_keys" in identities::IdentitiesPart, since OLDEST,
    backup AtOnce, restore Changes, link Sends, budget Counts;
    row AccessKey, key String as raw;
    key_of |key| key.id.clone();
    replaces |part, key| part.access_keys.get(&key.id);
    index index_access_key(Arc<AccessKey>) = IdentitiesPart::insert_access_key;
    unindex IdentitiesPart::take_access_key;
    fn put_access_key;
}
