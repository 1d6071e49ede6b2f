//! Writes principals and access keys, and maintains their indexes.

use std::sync::Arc;

use super::rows::{AccessKey, ForeignPrincipal, Principal};
use crate::identities::IdentitiesPart;
use crate::identities::rows::AccessKeysTable;
use crate::ids::HomeId;
use crate::links::feed::FeedRef;
use crate::tx::Tx;

impl IdentitiesPart {
    /// Removes an access key, without a tombstone.
    pub(super) fn take_access_key(&mut self, key: &AccessKey) {
        if let Some(foreign) = self.foreign_replication(key).filter(|_| key.session.is_none()) {
            self.release_foreign_entries(foreign.home_id, 1);
        }
        self.sessions.update(self.region_id(), key, false);
        self.sessions.web.update(&self.access_keys, key, false);
        self.earlier.remove_from_feed(key.feed_index);
        self.access_keys.remove(&key.id);
    }

    /// Inserts or replaces an access key and its index entries.
    pub(super) fn insert_access_key(&mut self, key: Arc<AccessKey>) {
        if let Some(old) = self.access_keys.get(&key.id) {
            self.earlier.remove_from_feed(old.feed_index);
        } else if key.session.is_some() {
            self.sessions.update(self.region_id(), &key, true);
            self.sessions.web.update(&self.access_keys, &key, true);
        } else if let Some(foreign) = self.foreign_replication(&key) {
            let entries = self.foreign_entries.get(&foreign.home_id).copied().unwrap_or(0);
            self.foreign_entries.insert_mut(foreign.home_id, entries + 1);
        }
        if key.replication.is_some() {
            self.earlier.add_to_feed(key.feed_index, FeedRef::AccessKey(key.id.clone()));
        }
        self.access_keys.insert(key.id.as_str().into(), key);
    }

    pub(super) fn insert_principal(&mut self, principal: Arc<Principal>) {
        if let Some(old) = self.principals.get(principal.arn.as_str()) {
            self.earlier.remove_from_feed(old.feed_index);
        }
        if principal.feed_index > 0 {
            let item = FeedRef::Principal(principal.arn.clone());
            self.earlier.add_to_feed(principal.feed_index, item);
        }
        self.derive_entity(self.region_id(), &principal);
        self.principals.insert(principal.arn.as_str().into(), principal);
    }

    pub(super) fn insert_foreign_principal(&mut self, row: Arc<ForeignPrincipal>) {
        let slot = (row.principal.arn.clone(), row.home_id);
        let entries = |row: &ForeignPrincipal| 1 + row.principal.certificates.len();
        let mut total = self.foreign_entries.get(&slot.1).copied().unwrap_or(0) + entries(&row);
        if let Some(old) = self.foreign.get(&slot) {
            total -= entries(old);
            self.earlier.remove_from_feed(old.principal.feed_index);
        }
        self.foreign_entries.insert_mut(slot.1, total);
        let item = FeedRef::Foreign(slot.0.clone(), slot.1);
        self.earlier.add_to_feed(row.principal.feed_index, item);
        self.derive_entity(row.home_id, &row.principal);
        self.foreign.insert_mut(slot, row);
    }

    pub(super) fn take_principal(&mut self, principal: &Principal) {
        self.earlier.remove_from_feed(principal.feed_index);
        self.principals.remove(principal.arn.as_str());
    }

    pub(super) fn take_foreign_principal(&mut self, row: &ForeignPrincipal) {
        self.earlier.remove_from_feed(row.principal.feed_index);
        self.foreign.remove_mut(&(row.principal.arn.clone(), row.home_id));
        self.release_foreign_entries(row.home_id, 1 + row.principal.certificates.len());
    }

    /// Stops counting principals, certificates or access keys of another Region.
    pub(super) fn release_foreign_entries(&mut self, home: HomeId, entries: usize) {
        match self.foreign_entries.get(&home).map_or(0, |all| all.saturating_sub(entries)) {
            0 => drop(self.foreign_entries.remove_mut(&home)),
            left => self.foreign_entries.insert_mut(home, left),
        }
    }
}

impl Tx<'_, IdentitiesPart> {
    pub(crate) fn remove_access_key(&mut self, key: &AccessKey) {
        self.remove::<AccessKeysTable>(key);
        if key.is_break_glass() {
            self.remove_ended_access_keys();
        }
    }
}
