//! Queries of access keys.

use std::sync::Arc;

use super::State;
use super::feed::FeedRef;
use crate::access::HomeId;
use crate::access_key::{AccessKeyReplication, AccessKeyView};
use crate::rows::AccessKey;

impl State {
    /// Returns the access key with that id. `None` if it was deleted, or if its home Region is no
    /// longer linked.
    #[must_use]
    pub fn access_key(&self, id: &str) -> Option<&Arc<AccessKey>> {
        self.access_keys.get(id).filter(|key| self.access_key_exists(key))
    }

    pub(super) fn access_key_exists(&self, key: &AccessKey) -> bool {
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

    /// Removes an access key, without a tombstone.
    pub(crate) fn remove_access_key(&mut self, key: &AccessKey) {
        self.footprint.remove(key);
        if let Some(foreign) = self.foreign_replication(key).filter(|_| key.session.is_none()) {
            self.release_foreign_entries(foreign.home_id, 1);
        }
        self.sessions.update(self.region_id(), key, false);
        self.sessions.web.update(&self.access_keys, key, false);
        self.feed.remove_mut(&key.feed_index);
        self.access_keys.remove(&key.id);
    }

    /// Inserts or replaces an access key and its index entries.
    pub(crate) fn index_access_key(&mut self, key: Arc<AccessKey>) {
        self.footprint.put(self.access_keys.get(&key.id), &key);
        if let Some(old) = self.access_keys.get(&key.id) {
            self.feed.remove_mut(&old.feed_index);
        } else if key.session.is_some() {
            self.sessions.update(self.region_id(), &key, true);
            self.sessions.web.update(&self.access_keys, &key, true);
        } else if let Some(foreign) = self.foreign_replication(&key) {
            let entries = self.foreign_entries.get(&foreign.home_id).copied().unwrap_or(0);
            self.foreign_entries.insert_mut(foreign.home_id, entries + 1);
        }
        if key.replication.is_some() {
            self.feed.insert_mut(key.feed_index, FeedRef::AccessKey(key.id.clone()));
        }
        self.access_keys.insert(key.id.as_str().into(), key);
    }
}
