//! Paginated lists of keys, aliases, principals and access keys.

use std::ops::Bound;
use std::sync::Arc;

use keyward_model::{AccountId, AliasName, KeyId, PrincipalArn, Region};

use super::State;
use crate::access::kinds_of_policies;
use crate::rows::{AccessKey, Alias, Key, Principal};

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

/// A page of a list.
pub struct Page<T> {
    /// The entries.
    pub items: Vec<T>,
    /// Whether more entries follow.
    pub truncated: bool,
}

impl<T> Page<T> {
    pub(crate) fn take(entries: impl Iterator<Item = T>, limit: usize) -> Self {
        let mut entries = entries;
        let items: Vec<T> = entries.by_ref().take(limit).collect();
        Self { items, truncated: entries.next().is_some() }
    }
}

impl State {
    /// Returns the keys of all accounts, by account and id, beginning after `after`.
    pub fn keys_after(
        &self,
        after: Option<(AccountId, KeyId)>,
    ) -> impl Iterator<Item = &Arc<crate::Key>> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.account_keys.range((from, Bound::Unbounded)).filter_map(|((_, id), ())| self.key(id))
    }

    /// Lists the account's keys by id, beginning after `after`.
    #[must_use]
    pub fn list_keys(&self, account: AccountId, after: Option<KeyId>, limit: usize) -> Page<KeyId> {
        let from = match after {
            Some(id) => Bound::Excluded((account, id)),
            None => Bound::Included((account, KeyId::from_parts(false, [0; 16]))),
        };
        let entries = self
            .account_keys
            .range((from, Bound::Unbounded))
            .map(|((owner, id), ())| (*owner, *id))
            .take_while(move |(owner, _)| *owner == account)
            .map(|(_, id)| id);
        Page::take(entries, limit)
    }

    /// Lists the account's aliases by name, beginning after `after`. With `target`, lists only the
    /// aliases of that key.
    #[must_use]
    pub fn list_aliases(
        &self,
        account: AccountId,
        target: Option<KeyId>,
        after: Option<&AliasName>,
        limit: usize,
    ) -> Page<Arc<Alias>> {
        let later = |name: &AliasName| after.is_none_or(|after| name > after);
        match target {
            Some(key) => {
                let entries = self
                    .alias_names(key)
                    .filter(|name| later(name))
                    .filter_map(|name| self.alias(account, name).cloned());
                Page::take(entries, limit)
            }
            None => {
                let entries = self
                    .aliases
                    .iter()
                    .skip_while(|((owner, _), _)| *owner < account)
                    .take_while(|((owner, _), _)| *owner == account)
                    .filter(|((_, name), _)| later(name))
                    .map(|(_, alias)| Arc::clone(alias));
                Page::take(entries, limit)
            }
        }
    }

    /// Returns every alias of the key.
    pub(crate) fn aliases_of(&self, key: &Key) -> Vec<Arc<Alias>> {
        self.list_aliases(key.account, Some(key.id), None, usize::MAX).items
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
