//! The room for sessions that began with a web identity (`docs/govern/policies.md`, "Limits").
//!
//! Thousands of workloads can share a role, or even a subject. So these sessions are not counted
//! like others. They share a part of their account's budget, and no subject gets all of it.
//!
//! **These numbers decide whether a command is rejected, so changing one needs a Region version.**

use std::ops::Bound;
use std::sync::Arc;

use keyward_model::{AccountId, ErrorCode, KmsError, Timestamp};
use ring::digest::{SHA256, digest};
use rpds::RedBlackTreeMapSync;
use serde::Serialize;

use super::ancestor::Credential;
use super::rows::AccessKey;
use super::session::{Session, SessionKind};
use super::web_identity::WebIdentity;
use crate::budgets::limits::{BudgetScope, BudgetUse};
use crate::budgets::sizes::Charged;
use crate::codec;
use crate::identities::IdentitiesPart;
use crate::named_rows::NamedRows;

/// A subject may hold this many times the free room, and so two thirds of the room. An account has
/// the same share of the Region's room.
const SUBJECT_SHARE: u64 = 2;
/// A role's sessions may take up to this multiple of the remaining free space, which is more than a
/// single subject may take.
const ROLE_SHARE: u64 = 8;
/// How long an expired session is kept when room is scarce. One of its calls may be in flight, and
/// create another session.
const EXPIRED_KEPT_MS_MIN: i64 = 60_000;
/// Maximum number of an account's origins that one search for ended sessions checks.
const ORIGINS_CHECKED_MAX: usize = 512;

/// A hash that stands for names of any length.
type Name = [u8; 16];

fn name(parts: &impl Serialize) -> Name {
    let hash = digest(&SHA256, &codec::encode(parts));
    std::array::from_fn(|at| hash.as_ref()[at])
}

/// Whose sessions are summed up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    Region,
    Account(AccountId),
    /// The role of the first session in a chain.
    Role(Name),
    Subject(Name),
}

fn holders(session: &Session, identity: &WebIdentity) -> [Holder; 4] {
    [
        Holder::Region,
        Holder::Account(session.source.arn.account()),
        Holder::Role(name(&session.source)),
        Holder::Subject(name(&(&identity.provider_id, &identity.subject))),
    ]
}

impl Session {
    /// Returns the identity whose room the session takes. The sessions of services have their own
    /// limits, so that a service cannot use up the room of its callers.
    pub(crate) fn room_holder(&self) -> Option<&WebIdentity> {
        let is_forwarded = matches!(self.kind, SessionKind::Forwarded { .. });
        self.web_identity.as_deref().filter(|_| !is_forwarded)
    }
}

impl AccessKey {
    /// Returns the session and its identity, if it takes room. No replicated session does, whatever
    /// another Region claims.
    pub(crate) fn web_session(&self) -> Option<(&Session, &WebIdentity)> {
        let session = self.session.as_deref().filter(|_| self.replication.is_none())?;
        Some((session, session.room_holder()?))
    }

    fn expiry_slot(&self) -> Option<(AccountId, Timestamp, String)> {
        let (session, _) = self.web_session()?;
        Some((session.source.arn.account(), session.expires, self.id.clone()))
    }
}

/// The indexes of these sessions. They do not depend on the order in which rows are loaded.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct WebSessions {
    bytes: RedBlackTreeMapSync<Holder, u64>,
    /// For the id of an access key, how many sessions derive from it.
    derived: RedBlackTreeMapSync<String, u64>,
    /// The sessions from which none derives, by account and expiry.
    leaves: RedBlackTreeMapSync<(AccountId, Timestamp, String), ()>,
    /// The first sessions of chains, by account and origin: the provider, the client id and the role.
    /// The sessions of an origin end together.
    origins: RedBlackTreeMapSync<(AccountId, Name, String), ()>,
}

/// Adds to a sum, or subtracts from it. Returns the new sum. A sum of zero has no entry.
fn add<K: Ord + Clone>(sums: &mut RedBlackTreeMapSync<K, u64>, key: &K, n: u64, up: bool) -> u64 {
    let old = sums.get(key).copied().unwrap_or(0);
    let new = if up { old.saturating_add(n) } else { old.saturating_sub(n) };
    match new {
        0 => drop(sums.remove_mut(key)),
        _ => sums.insert_mut(key.clone(), new),
    }
    new
}

fn set<K: Ord>(all: &mut RedBlackTreeMapSync<K, ()>, key: K, is_member: bool) {
    match is_member {
        true => all.insert_mut(key, ()),
        false => drop(all.remove_mut(&key)),
    }
}

impl WebSessions {
    fn bytes_of(&self, holder: Holder) -> u64 {
        self.bytes.get(&holder).copied().unwrap_or(0)
    }

    /// Records that an access key was added or removed. `all` has the other access keys.
    pub(crate) fn update(&mut self, all: &NamedRows<AccessKey>, key: &AccessKey, is_added: bool) {
        let chained = key.session.iter().filter(|session| session.web_identity.is_some());
        for ancestor in chained.flat_map(|session| &session.ancestors) {
            let Credential::AccessKey(id) = &ancestor.credential else { continue };
            let derived = add(&mut self.derived, id, 1, is_added);
            if let Some(slot) = all.get(id).and_then(|earlier| earlier.expiry_slot()) {
                set(&mut self.leaves, slot, derived == 0);
            }
        }
        let Some(((session, identity), slot)) = key.web_session().zip(key.expiry_slot()) else {
            return;
        };
        let (account, bytes) = key.charge();
        for holder in holders(session, identity) {
            add(&mut self.bytes, &holder, bytes, is_added);
        }
        set(&mut self.leaves, slot, is_added && !self.derived.contains_key(&key.id));
        if session.ancestors.is_empty() {
            let client = (&identity.provider_id, &identity.audience, identity.audience_added);
            let origin = name(&(client, &session.source, session.disablings));
            set(&mut self.origins, (account, origin, key.id.clone()), is_added);
        }
    }
}

/// The bytes that these sessions take of a budget, and how many more they may take.
struct Room {
    used: u64,
    free: u64,
}

impl Room {
    /// They get three quarters of what other rows leave, so those always have room to grow. In a
    /// full budget, they get half of the reserve for sessions.
    fn within(budget: BudgetUse, used: u64) -> Self {
        let left = budget.limit.saturating_sub(budget.used.saturating_sub(used));
        Self { used, free: (left / 4 * 3).max(budget.limit / 32).saturating_sub(used) }
    }
}

impl IdentitiesPart {
    fn room_of(&self, account: AccountId) -> Room {
        let used = self.sessions.web.bytes_of(Holder::Account(account));
        Room::within(self.budget(BudgetScope::Account(account)), used)
    }

    /// Fails if the session's subject, role or account has its share of the room.
    pub(super) fn check_shares(
        &self,
        session: &Session,
        identity: &WebIdentity,
    ) -> Result<(), KmsError> {
        let [of_region, of_account, of_role, of_subject] =
            holders(session, identity).map(|holder| self.sessions.web.bytes_of(holder));
        let account = session.source.arn.account();
        let free = self.room_of(account).free;
        let free_in_region = Room::within(self.budget(BudgetScope::Region), of_region).free;
        let (holder, budget) = if free == 0 {
            (format!("account {account}"), BudgetScope::Account(account))
        } else if of_subject >= SUBJECT_SHARE * free {
            ("the token's subject".to_owned(), BudgetScope::Account(account))
        } else if of_role >= ROLE_SHARE * free {
            (session.source.arn.to_string(), BudgetScope::Account(account))
        } else if of_account >= SUBJECT_SHARE * free_in_region {
            (format!("account {account}"), BudgetScope::Region)
        } else {
            return Ok(());
        };
        Err(KmsError::new(
            ErrorCode::ThrottlingException,
            format!(
                "{holder} has too many web identity sessions: reuse them until they expire, or ask \
                 an operator to raise the budget of {budget} with `keyward quota budget set`"
            ),
        ))
    }

    /// Fails if there is no room for a session of a web identity, and none can be made. So a caller
    /// that is over its share costs no entry in the log. `now` is Region time.
    pub fn check_web_session_room(
        &self,
        session: &Session,
        now: Timestamp,
    ) -> Result<(), KmsError> {
        let Some(identity) = session.room_holder() else { return Ok(()) };
        self.check_shares(session, identity).or_else(|error| {
            self.removable_web_sessions(session, identity, now).next().map(drop).ok_or(error)
        })
    }

    /// Returns the sessions that make room for a new one of the same account. None of them is valid.
    pub(super) fn removable_web_sessions<'a>(
        &'a self,
        new: &Session,
        identity: &WebIdentity,
        now: Timestamp,
    ) -> impl Iterator<Item = &'a Arc<AccessKey>> + use<'a> {
        let account = new.source.arn.account();
        let (room, is_full) = (self.room_of(account), self.check_shares(new, identity).is_err());
        // While there is plenty of room, an expired session stays to tell its caller why it fails.
        let is_scarce = is_full || 3 * room.used > room.free;
        let first = (account, Timestamp(i64::MIN), String::new());
        let leaves = self.sessions.web.leaves.range(first..).map(|(slot, ())| slot);
        let expired = leaves.take_while(move |(of, expires, _)| {
            is_scarce && *of == account && expires.0 < now.0 - EXPIRED_KEPT_MS_MIN
        });
        let ended = is_full.then(|| self.sessions_of_ended_origins(account)).into_iter().flatten();
        expired.map(|(.., id)| id).chain(ended).filter_map(|id| self.access_keys.get(id))
    }

    fn sessions_of_ended_origins(&self, account: AccountId) -> impl Iterator<Item = &String> {
        let from = |start| {
            let slots = self.sessions.web.origins.range((start, Bound::Unbounded));
            slots.map(|(slot, ())| slot)
        };
        let first = from(Bound::Included((account, [0; 16], String::new()))).next();
        // This sorts after every id.
        let next = move |(of, origin, _): &&(AccountId, Name, String)| {
            from(Bound::Excluded((*of, *origin, char::MAX.to_string()))).next()
        };
        std::iter::successors(first, next)
            .take_while(move |(of, ..)| *of == account)
            .take(ORIGINS_CHECKED_MAX)
            .filter(|(.., id)| self.has_origin_ended(id))
            .flat_map(move |first| {
                let slots = from(Bound::Included(first.clone()));
                slots.take_while(|slot| (slot.0, slot.1) == (first.0, first.1)).map(|(.., id)| id)
            })
    }

    /// Returns whether a first session has ended with its provider, its client id or its role.
    fn has_origin_ended(&self, id: &str) -> bool {
        let found = self.access_keys.get(id).and_then(|key| key.web_session());
        found.is_some_and(|(session, identity)| {
            let role = self.principal_of(&session.source.home, &session.source.arn);
            !self.has_web_identity(identity)
                || role.is_none_or(|role| role.created != session.source.created)
                || self.disablings(session) > session.disablings
        })
    }
}
