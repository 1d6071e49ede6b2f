//! Queries of principals and access keys.

use std::sync::Arc;

use keyward_model::limits::PRINCIPALS_MAX;
use keyward_model::{PrincipalArn, Region, Timestamp};

use super::access_key::{AccessKeyReplication, AccessKeyView};
use super::built_in::kinds_of_policies;
use super::rows::{AccessKey, ForeignPrincipal, Principal};
use crate::identities::IdentitiesPart;
use crate::ids::HomeId;
use crate::links::rows::PeerRegion;
use crate::page::Page;

/// Maximum number of principals, certificates and access keys of another Region, counted together.
pub(crate) const PRINCIPAL_ENTRIES_MAX: usize = 5 * PRINCIPALS_MAX;

/// A principal in a list.
#[derive(Clone, Debug, PartialEq)]
pub struct ListedPrincipal {
    /// The name and id of the Region that created the principal. `None` for a principal of this Region.
    pub home: Option<(Region, [u8; 16])>,
    /// The principal.
    pub principal: Arc<Principal>,
}

impl ListedPrincipal {
    /// Returns the key by which lists of principals are sorted.
    #[must_use]
    pub fn sort_key(&self) -> (PrincipalArn, [u8; 16]) {
        let home = self.home.as_ref().map_or([0; 16], |(_, id)| *id);
        (self.principal.arn.clone(), home)
    }
}

impl IdentitiesPart {
    /// Returns this Region's access keys and sessions that are valid in linked Regions.
    pub(super) fn shared_access_keys(&self) -> impl Iterator<Item = &Arc<AccessKey>> {
        self.access_keys.values().filter(|key| {
            key.replication.as_ref().is_some_and(|of| of.home_id == self.region_id() && !of.deleted)
        })
    }

    /// Returns the access keys and sessions whose secrets a Region could get before its link was
    /// narrowed. `now` is Region time.
    pub fn exposed_access_keys(
        &self,
        peer: &PeerRegion,
        now: Timestamp,
    ) -> impl Iterator<Item = &Arc<AccessKey>> {
        let narrowed = peer.trust.as_ref().and_then(|trust| trust.narrowed);
        narrowed.into_iter().flat_map(move |until| self.access_keys_shared_until(until, now))
    }

    /// Returns the access keys and sessions whose secrets a wide link could carry until then, and that still work.
    pub fn access_keys_shared_until(
        &self,
        until: Timestamp,
        now: Timestamp,
    ) -> impl Iterator<Item = &Arc<AccessKey>> {
        self.shared_access_keys().filter(move |key| key.created <= until && !key.is_expired(now))
    }

    /// Returns this Region's principal with that ARN.
    #[must_use]
    pub fn principal(&self, arn: &PrincipalArn) -> Option<&Arc<Principal>> {
        self.principals.get(arn.as_str())
    }

    /// Returns the principals of this Region, including deleted ones.
    pub fn principals(&self) -> impl Iterator<Item = &Arc<Principal>> {
        self.principals.values()
    }

    /// Returns the operators of this Region.
    pub fn operators(&self) -> impl Iterator<Item = &Arc<Principal>> {
        self.principals.values().filter(|principal| principal.kinds.operator)
    }

    /// Returns the principal with that ARN that the Region `home_id` created.
    #[must_use]
    pub fn foreign_principal(
        &self,
        arn: &PrincipalArn,
        home_id: &[u8; 16],
    ) -> Option<&Arc<ForeignPrincipal>> {
        self.foreign.get(&(arn.clone(), *home_id))
    }

    /// Whether this Region or a linked one has a principal with that ARN.
    #[must_use]
    pub fn has_principal(&self, arn: &PrincipalArn) -> bool {
        self.principal(arn).is_some()
            || self.foreign_principals_named(arn).any(|row| self.is_linked(&row.home, &row.home_id))
    }

    /// Returns the principals with that ARN that other Regions created.
    pub fn foreign_principals_named(
        &self,
        arn: &PrincipalArn,
    ) -> impl Iterator<Item = &Arc<ForeignPrincipal>> {
        self.foreign
            .range((arn.clone(), [0; 16])..=(arn.clone(), [0xff; 16]))
            .map(|(_, principal)| principal)
    }

    /// Returns the access key with that id. `None` if it was deleted, or if its home Region is no
    /// longer linked.
    #[must_use]
    pub fn access_key(&self, id: &str) -> Option<&Arc<AccessKey>> {
        self.access_keys.get(id).filter(|key| self.access_key_exists(key))
    }

    fn access_key_exists(&self, key: &AccessKey) -> bool {
        let lasts = |id| self.access_keys.get(id).is_some_and(|one| !one.is_expired(self.date()));
        key.replication.as_ref().is_none_or(|replication| !replication.deleted)
            && key.ends_with.as_deref().is_none_or(lasts)
            && self.foreign_replication(key).is_none_or(|of| self.is_linked(&of.home, &of.home_id))
    }

    /// Returns the replication state of an access key that another Region created. `None` if this
    /// Region created it.
    #[must_use]
    pub fn foreign_replication<'a>(&self, key: &'a AccessKey) -> Option<&'a AccessKeyReplication> {
        let own_id = self.region.as_ref().map(|facts| facts.region_id);
        key.replication.as_ref().filter(|replication| Some(replication.home_id) != own_id)
    }

    /// Whether this Region needs the secret to merge a view of the Region `from_id`. Only the home
    /// Region sends the secret.
    #[must_use]
    pub fn needs_secret(&self, from_id: &[u8; 16], view: &AccessKeyView) -> bool {
        view.replication.home_id == *from_id
            && !view.replication.deleted
            && !self.access_keys.contains_key(&view.id)
    }

    /// Returns the Region that created the principal of an access key.
    #[must_use]
    pub fn home_of(&self, key: &AccessKey) -> HomeId {
        match (&key.session, &key.replication) {
            (Some(session), _) => session.principal.home,
            (None, Some(replication)) => replication.home_id,
            (None, None) => self.region_id(),
        }
    }

    /// Returns the access keys of a principal, without its sessions.
    pub fn access_keys_of<'a>(
        &'a self,
        home: HomeId,
        arn: &str,
    ) -> impl Iterator<Item = &'a Arc<AccessKey>> {
        // The ids of sessions sort after the others.
        let lasting = self.access_keys.values().take_while(|key| key.session.is_none());
        lasting.filter(move |key| {
            key.principal.as_str() == arn
                && self.home_of(key) == home
                && self.access_key_exists(key)
        })
    }

    /// Whether this Region may store another principal, certificate or access key of that Region.
    pub(crate) fn has_room_for(&self, home_id: &[u8; 16]) -> bool {
        self.foreign_entries.get(home_id).is_none_or(|entries| *entries < PRINCIPAL_ENTRIES_MAX)
    }

    /// Lists principals by ARN and the id of their Region, beginning after `after`. Principals of
    /// this Region precede others with the same ARN.
    #[must_use]
    pub fn list_principals(
        &self,
        after: Option<&(PrincipalArn, [u8; 16])>,
        limit: usize,
    ) -> Page<ListedPrincipal> {
        let own = self
            .principals
            .values()
            .map(|p| ListedPrincipal { home: None, principal: Arc::clone(p) });
        let linked = self.foreign.values().filter(|row| self.is_linked(&row.home, &row.home_id));
        let foreign = linked.map(|row| ListedPrincipal {
            home: Some((row.home.clone(), row.home_id)),
            principal: Arc::new(row.principal.clone()),
        });
        let later = |listed: &ListedPrincipal| {
            let home = listed.home.as_ref().map_or(self.region_id(), |(_, id)| *id);
            after.is_none_or(|after| listed.sort_key() > *after)
                && !self.is_deleted(&home, &listed.principal.arn)
        };
        let mut own = own.filter(later).peekable();
        let mut foreign = foreign.filter(later).peekable();
        let entries = std::iter::from_fn(move || match (own.peek(), foreign.peek()) {
            (Some(a), Some(b)) if b.sort_key() < a.sort_key() => foreign.next(),
            (Some(_), _) => own.next(),
            (None, _) => foreign.next(),
        });
        Page::take(entries.map(|listed| self.with_present_kinds(listed)), limit)
    }

    /// Sets the kinds of a principal from the built-in policies that are attached to it now.
    fn with_present_kinds(&self, mut listed: ListedPrincipal) -> ListedPrincipal {
        let home = listed.home.as_ref().map_or(self.region_id(), |(_, id)| *id);
        if let Some(entity) = self.entity(&home, listed.principal.arn.as_str()) {
            Arc::make_mut(&mut listed.principal).kinds = kinds_of_policies(&entity.attached);
        }
        listed
    }

    /// Lists access keys by id, beginning after `after`. With `principal`, lists only the access
    /// keys of that principal.
    #[must_use]
    pub fn list_access_keys(
        &self,
        principal: Option<&PrincipalArn>,
        after: Option<&str>,
        limit: usize,
    ) -> Page<Arc<AccessKey>> {
        let entries = self
            .access_keys
            .values()
            .filter(|key| after.is_none_or(|after| key.id.as_str() > after))
            .filter(|key| principal.is_none_or(|arn| key.principal == *arn))
            .filter(|key| self.access_key_exists(key) && !key.is_expired(self.date()))
            .cloned();
        Page::take(entries, limit)
    }
}
