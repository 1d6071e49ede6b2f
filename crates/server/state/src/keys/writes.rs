//! Writes the rows of keys, and maintains their indexes.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_model::{KeyState, RegionVersion};

use super::import::MaterialDeletion;
use super::multi_region::MultiRegionKey;
use super::rows::{Alias, Key, Tombstone};
use crate::identities::document::default_key_policy;
use crate::keys::KeysPart;
use crate::keys::rows::{AliasesTable, KeyUsesTable, KeysTable, TokensTable};
use crate::links::feed::FeedRef;
use crate::tx::Tx;

impl KeysPart {
    /// Inserts or replaces a key and its index entries.
    pub(super) fn insert_key(&mut self, key: Arc<Key>) {
        let old = self.by_id.get(&key.id).cloned();
        let key = self.share_policy(old.as_ref(), key);
        match old {
            Some(old) => self.unschedule(&old),
            None => {
                if let Some(stored) = &key.store {
                    self.earlier.add_stored_key(key.id, stored);
                }
                self.account_keys.insert_mut((key.account, key.id), ());
                let count = self.key_counts.get(&key.account).copied().unwrap_or(0);
                self.key_counts.insert_mut(key.account, count + 1);
                if count == 0 {
                    self.default_key_policies
                        .insert_mut(key.account, default_key_policy(key.account));
                }
            }
        }
        // Only the primary Region rotates a multi-Region key.
        let is_replica =
            self.multi_region.get(&key.id).and_then(|row| row.primary()).is_some_and(|primary| {
                self.region.as_ref().is_some_and(|facts| facts.region != *primary)
            });
        if key.rotation.enabled && key.state == KeyState::Enabled && !is_replica {
            self.rotations_due.insert_mut((key.rotation.next, key.id), ());
        }
        for expiry in key.expiries() {
            self.expiries.insert_mut(expiry, ());
        }
        if key.pending_material().is_some() && key.staged_material().is_none() && !is_replica {
            self.open_rotations.insert_mut(key.id, ());
        }
        if let Some(date) = key.deletion_date {
            self.deletions_due.insert_mut((date, key.id), ());
        }
        self.by_id.insert_mut(key.id, key);
    }

    pub(super) fn insert_multi_region(&mut self, row: Arc<MultiRegionKey>) {
        if let Some(old) = self.multi_region.get(&row.key) {
            self.earlier.remove_from_feed(old.feed_index);
        }
        self.earlier.add_to_feed(row.feed_index, FeedRef::Key(row.key));
        let key = self.by_id.get(&row.key).cloned();
        self.multi_region.insert_mut(row.key, row);
        // Only the primary Region rotates the key. If another Region is primary now, the key's
        // index entries change.
        if let Some(key) = key {
            self.index_key(key);
        }
    }

    pub(super) fn insert_tombstone(&mut self, tombstone: Arc<Tombstone>) {
        // A replica can be deleted, created again, and deleted again. Only the last deletion
        // counts.
        if let Some(old) = self.tombstones.get(&tombstone.key) {
            self.deletions.remove_mut(&old.number);
        }
        self.deletions.insert_mut(tombstone.number, tombstone.key);
        self.tombstones.insert_mut(tombstone.key, tombstone);
    }

    pub(super) fn insert_alias(&mut self, alias: Arc<Alias>) {
        let slot = (alias.account, alias.name.clone());
        if let Some(old) = self.aliases.get(&slot).cloned() {
            self.take_alias(&old);
        }
        let names = self.alias_names(alias.target).chain([&alias.name]).cloned().collect();
        self.key_aliases.insert_mut(alias.target, names);
        self.aliases.insert_mut(slot, alias);
    }

    pub(super) fn take_alias(&mut self, alias: &Alias) {
        self.aliases.remove_mut(&(alias.account, alias.name.clone()));
        match self.key_aliases.get_mut(&alias.target) {
            Some(names) if names.len() > 1 => drop(names.remove(&alias.name)),
            _ => drop(self.key_aliases.remove_mut(&alias.target)),
        }
    }

    pub(super) fn insert_material_deletion(&mut self, deletion: MaterialDeletion) {
        if let Some(old) = self.last_material_deletions.get(&deletion.material) {
            self.material_deletions.remove_mut(&old.number);
        }
        self.material_deletions.insert_mut(deletion.number, deletion.material);
        self.last_material_deletions.insert_mut(deletion.material, deletion);
    }

    /// Removes a key from the indexes of rotations, deletions and expiry dates.
    fn unschedule(&mut self, key: &Key) {
        self.rotations_due.remove_mut(&(key.rotation.next, key.id));
        self.open_rotations.remove_mut(&key.id);
        if let Some(date) = key.deletion_date {
            self.deletions_due.remove_mut(&(date, key.id));
        }
        for expiry in key.expiries() {
            self.expiries.remove_mut(&expiry);
        }
    }

    /// Removes a key and its index entries.
    pub(super) fn take_key(&mut self, key: &Key) {
        self.unschedule(key);
        self.release_policy(key);
        if let Some(stored) = &key.store {
            self.earlier.remove_stored_key(stored);
        }
        self.account_keys.remove_mut(&(key.account, key.id));
        match self.account_key_count(key.account) {
            0 | 1 => {
                self.key_counts.remove_mut(&key.account);
                self.default_key_policies.remove_mut(&key.account);
            }
            count => self.key_counts.insert_mut(key.account, count - 1),
        }
        self.by_id.remove_mut(&key.id);
    }
}

impl Tx<'_, KeysPart> {
    /// Counts the materials that a key gains, in whatever way. If the backup rule is on, they must
    /// wait for a backup.
    fn note_new_materials(&mut self, before: Option<&Key>, key: &Key) {
        if self.state.version() < RegionVersion::JOURNAL
            || before
                .is_some_and(|it| (&it.materials, &it.imports) == (&key.materials, &key.imports))
        {
            return;
        }
        let held = |key: &Key| -> BTreeSet<_> {
            key.materials.iter().map(|it| it.id).filter(|id| key.has_token(id)).collect()
        };
        for &material in held(key).difference(&before.map(held).unwrap_or_default()) {
            self.backups().note_new_material(key.id, material);
        }
    }

    pub(crate) fn put_key(&mut self, key: Key) {
        self.batch.put::<KeysTable>(&key);
        let before = self.state.key(&key.id).cloned();
        self.note_new_materials(before.as_deref(), &key);
        self.update_lifetime(
            &key,
            before.as_ref().and_then(|key| key.deletion_date),
            key.deletion_date,
        );
        let key = Arc::new(key);
        self.state.index_key(Arc::clone(&key));
        if let Some(before) = before.filter(|_| key.id.is_multi_region()) {
            self.update_version(&before, &key);
        }
    }

    pub(crate) fn put_token(&mut self, material: &keyward_model::KeyMaterialId, token: &[u8]) {
        self.batch.put_bytes::<TokensTable>(material, token.to_vec());
    }

    /// Removes a key with its tokens, aliases, grants, objects, clients and last use.
    pub(crate) fn remove_key(&mut self, key: &Key) {
        // Ids of material that was never imported here come from another Region, without proof. They
        // can be the ids of another key's materials.
        for material in key.materials.iter().filter(|material| key.has_token(&material.id)) {
            self.batch.delete::<TokensTable>(&material.id);
        }
        for alias in self.state.aliases_of(key) {
            self.remove_alias(&alias);
        }
        for grant in self.state.grants_of(key.id, None).cloned().collect::<Vec<_>>() {
            self.remove_grant(&grant);
        }
        self.remove_objects_of(key.id);
        if self.state.key_uses.remove_mut(&key.id) {
            self.batch.delete::<KeyUsesTable>(&key.id);
        }
        self.update_lifetime(key, key.deletion_date, key.deletion_date.or(Some(self.date())));
        self.remove::<KeysTable>(key);
        self.destroy_in_token(key);
    }

    pub(crate) fn remove_alias(&mut self, alias: &Alias) {
        self.remove::<AliasesTable>(alias);
    }
}
