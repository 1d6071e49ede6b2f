//! The rows that decide who may do what (`docs/govern/policies.md`): principals, IAM entities, access
//! keys, sessions, approvals and break-glass.

pub(crate) mod access_key;
pub(crate) mod ancestor;
pub(crate) mod apply;
pub(crate) mod approval;
pub(crate) mod asked;
mod aws_policies;
pub(crate) mod break_glass;
pub(crate) mod built_in;
mod certificate_records;
mod changing_roles;
pub(crate) mod document;
pub(crate) mod entity;
pub(crate) mod holders;
pub(crate) mod issuer_keys;
pub(crate) mod oidc_provider;
pub(crate) mod policy_change;
pub(crate) mod queries;
pub(crate) mod rows;
pub(crate) mod service_scope;
pub(crate) mod session;
pub(crate) mod signing_keys;
pub(crate) mod sizes;
pub(crate) mod web_identity;
mod web_sessions;
mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::{AccountId, PrincipalArn};
use rpds::RedBlackTreeMapSync;

use self::entity::Entities;
use self::session::Sessions;
use crate::ids::HomeId;
use crate::invariants::Found;
use crate::named_rows::NamedRows;
use crate::tables::{Declaration, Schema};

pub use self::access_key::{AccessKeyReplication, AccessKeyUpdate, AccessKeyView};
pub use self::ancestor::{Ancestor, Credential};
pub use self::apply::ended_rows::{EndedRow, TOMBSTONE_KEPT_DAYS};
pub use self::approval::{Approval, ApprovalRule, ApproverProof};
pub use self::asked::Asked;
pub use self::break_glass::{
    BREAK_GLASS_ROLE, BreakGlass, BreakGlassChange, BreakGlassOpening, Consent, Keepers, Openers,
};
pub use self::built_in::{BUILT_IN_PREFIX, built_in_policies};
pub use self::changing_roles::ChangingRole;
pub use self::document::{BoundPolicy, Document, closed_key_policy, default_key_policy};
pub use self::entity::{Entity, EntityChange, PolicyVersion};
pub use self::holders::Holders;
pub use self::issuer_keys::{ISSUER_KEYS_BYTES_MAX, IssuerKeys, KeySource};
pub use self::oidc_provider::{OidcProvider, ProviderChange};
pub use self::policy_change::PolicyChange;
pub use self::queries::ListedPrincipal;
pub use self::rows::{
    AccessKey, CertificateRecord, Certifier, DisableCount, ForeignPrincipal, Principal,
    PrincipalKinds,
};
pub use self::service_scope::ServiceScope;
pub use self::session::{EXPIRED_SESSION_KEPT_MS, NewSession, PrincipalRef, Session, SessionKind};
pub use self::signing_keys::{SIGNING_SERVICES_MAX, SecretRenewal, SigningScopes, day_of};
pub use self::web_identity::WebIdentity;

/// This part of the state: its own rows and indexes, with all earlier parts nested inside.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct IdentitiesPart {
    pub(crate) earlier: crate::backups::BackupsPart,
    entities: Arc<BTreeMap<HomeId, Entities>>,
    /// The fetched keys of OpenID Connect providers, by their home Region and ARN.
    issuer_keys: RedBlackTreeMapSync<(HomeId, String), Arc<IssuerKeys>>,
    sessions: Sessions,
    /// The two-person rule. `None` while it is off.
    approval_rule: Option<Arc<ApprovalRule>>,
    /// Approvals by id, including some that have expired.
    approvals: Arc<BTreeMap<String, Arc<Approval>>>,
    /// The break-glass identity of each account that has one.
    break_glass: Arc<BTreeMap<AccountId, BreakGlass>>,
    principals: NamedRows<Principal>,
    /// Access keys by id, including those of other Regions and tombstones.
    access_keys: NamedRows<AccessKey>,
    /// Principals of other Regions, by ARN and the id of their Region.
    foreign: RedBlackTreeMapSync<(PrincipalArn, [u8; 16]), Arc<ForeignPrincipal>>,
    /// How many principals, certificates and access keys of each other Region are stored here, by
    /// that Region's id.
    foreign_entries: RedBlackTreeMapSync<[u8; 16], usize>,
}

impl IdentitiesPart {
    pub(crate) fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    pub(crate) fn principal_rows(&self) -> &NamedRows<Principal> {
        &self.principals
    }

    pub(crate) fn foreign(
        &self,
    ) -> &RedBlackTreeMapSync<(PrincipalArn, [u8; 16]), Arc<ForeignPrincipal>> {
        &self.foreign
    }

    pub(crate) fn entities(&self) -> &BTreeMap<HomeId, Entities> {
        &self.entities
    }

    pub(crate) fn access_keys(&self) -> &NamedRows<AccessKey> {
        &self.access_keys
    }

    /// Returns the two-person rule. `None` while it is off.
    #[must_use]
    #[inline]
    pub fn approval_rule(&self) -> &Option<Arc<ApprovalRule>> {
        &self.approval_rule
    }

    /// Returns the approvals by id, including some that have expired.
    #[must_use]
    #[inline]
    pub fn approvals(&self) -> &Arc<BTreeMap<String, Arc<Approval>>> {
        &self.approvals
    }

    /// Returns the break-glass identity of each account that has one.
    #[must_use]
    #[inline]
    pub fn break_glass(&self) -> &Arc<BTreeMap<AccountId, BreakGlass>> {
        &self.break_glass
    }
}

/// The part's tables and its rows of `meta`, in the order in which they are loaded.
pub(crate) const ROWS: &[Declaration] = &[
    entity::EntitiesTable::DECLARATION,
    issuer_keys::IssuerKeysTable::DECLARATION,
    approval::ApprovalRuleRow::DECLARATION,
    approval::ApprovalsTable::DECLARATION,
    break_glass::BreakGlassTable::DECLARATION,
    rows::PrincipalsTable::DECLARATION,
    rows::AccessKeysTable::DECLARATION,
    rows::ForeignPrincipalsTable::DECLARATION,
];

pub(crate) fn check(state: &IdentitiesPart, found: &mut Found) {
    // The tombstone of an access key has no secret.
    for key in state.access_keys.values().filter(|key| key.secret.domain_key_id().is_some()) {
        found.unless(state.can_open(&key.secret), "access key", &key.id, "lacks its domain key");
    }
}
