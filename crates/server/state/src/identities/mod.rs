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
use std::io;
use std::sync::Arc;

use keyward_model::{AccountId, PrincipalArn};
use rpds::RedBlackTreeMapSync;

use self::approval::{Approval, ApprovalRule};
use self::break_glass::BreakGlass;
use self::entity::Entities;
use self::issuer_keys::IssuerKeys;
use self::rows::{AccessKey, ForeignPrincipal, Principal};
use self::session::Sessions;
use crate::ids::HomeId;
use crate::invariants::Found;
use crate::load::{load_meta, load_table};
use crate::named_rows::NamedRows;
use crate::state::State;
use crate::store::{Store, Table};

/// Key of the row with the two-person rule.
pub(crate) const META_APPROVAL_RULE: &[u8] = b"approval_rule";

/// The part's rows and indexes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct IdentitiesPart {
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

    pub(crate) fn principals(&self) -> &NamedRows<Principal> {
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
}

impl State {
    /// Returns the two-person rule. `None` while it is off.
    #[must_use]
    #[inline]
    pub fn approval_rule(&self) -> &Option<Arc<ApprovalRule>> {
        &self.identities.approval_rule
    }

    /// Returns the approvals by id, including some that have expired.
    #[must_use]
    #[inline]
    pub fn approvals(&self) -> &Arc<BTreeMap<String, Arc<Approval>>> {
        &self.identities.approvals
    }

    /// Returns the break-glass identity of each account that has one.
    #[must_use]
    #[inline]
    pub fn break_glass(&self) -> &Arc<BTreeMap<AccountId, BreakGlass>> {
        &self.identities.break_glass
    }
}

pub(crate) fn load(state: &mut State, store: &dyn Store) -> io::Result<()> {
    load_table(store, Table::Entities, |row| state.index_entity(row))?;
    load_table(store, Table::IssuerKeys, |row| state.index_issuer_keys(row))?;
    state.identities.approval_rule = load_meta(store, META_APPROVAL_RULE)?.unwrap_or_default();
    load_table(store, Table::Approvals, |approval: Arc<Approval>| {
        state.budgets.footprint.put(None, &*approval);
        Arc::make_mut(&mut state.identities.approvals).insert(approval.id.clone(), approval);
    })?;
    load_table(store, Table::BreakGlass, |(account, seal)| {
        Arc::make_mut(&mut state.identities.break_glass).insert(account, seal);
    })?;
    load_table(store, Table::Principals, |row| state.index_principal(Arc::new(row)))?;
    load_table(store, Table::AccessKeys, |row| state.index_access_key(Arc::new(row)))?;
    load_table(store, Table::ForeignPrincipals, |row| state.index_foreign_principal(Arc::new(row)))
}

pub(crate) fn check(state: &State, found: &mut Found) {
    // The tombstone of an access key has no secret.
    for key in
        state.identities.access_keys.values().filter(|key| key.secret.domain_key_id().is_some())
    {
        found.unless(state.can_open(&key.secret), "access key", &key.id, "lacks its domain key");
    }
}
