//! Queries of keys and aliases.

use std::ops::Bound;
use std::sync::Arc;

use keyward_model::{AccountId, AliasName, KeyId, Region, Timestamp};

use super::multi_region::MultiRegionKey;
use super::rows::{Alias, Key, KeyUse, Tombstone};
use crate::identities::document::BoundPolicy;
use crate::keys::KeysPart;
use crate::page::Page;

impl KeysPart {
    /// Returns the policy of a key, which must be a key of this state.
    #[must_use]
    pub fn key_policy<'a>(&'a self, key: &'a Key) -> &'a BoundPolicy {
        key.policy.as_deref().unwrap_or_else(|| &self.default_key_policies[&key.account])
    }

    /// Returns whether a rotation that `primary` has begun waits for a backup of this Region.
    #[must_use]
    pub fn holds_up_rotation_of(&self, primary: &Region) -> bool {
        self.waiting().keys().any(|(key, material)| {
            let pending = self.key(key).and_then(|key| key.pending_material());
            self.multi_region(key).and_then(|row| row.primary()) == Some(primary)
                && pending.is_some_and(|pending| pending.id == *material)
        })
    }

    /// Whether that Region has this key too.
    #[must_use]
    pub fn is_replicated_in(&self, key: &KeyId, region: &Region) -> bool {
        let replication = self.multi_region(key).and_then(|row| row.replication.as_ref());
        replication.is_some_and(|replication| replication.related.contains_key(region))
    }

    /// Returns the key with that id.
    #[must_use]
    pub fn key(&self, id: &KeyId) -> Option<&Arc<Key>> {
        self.by_id.get(id)
    }

    /// Returns the number of keys in the Region.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.by_id.size()
    }

    /// Returns the number of keys that the account owns.
    #[must_use]
    pub fn account_key_count(&self, account: AccountId) -> u32 {
        self.key_counts.get(&account).copied().unwrap_or(0)
    }

    /// Returns the account's alias of that name.
    #[must_use]
    pub fn alias(&self, account: AccountId, name: &AliasName) -> Option<&Arc<Alias>> {
        self.aliases.get(&(account, name.clone()))
    }

    /// Returns the names of a key's aliases.
    pub fn alias_names(&self, key: KeyId) -> impl Iterator<Item = &AliasName> {
        self.key_aliases.get(&key).into_iter().flatten()
    }

    /// Returns whether a key is an AWS managed key. Only such a key has a reserved alias.
    #[must_use]
    pub fn is_aws_managed(&self, key: &Key) -> bool {
        self.alias_names(key.id).any(AliasName::is_reserved)
    }

    /// Returns at most `limit` keys whose automatic rotation is due at `now`.
    #[must_use]
    pub fn rotations_due(&self, now: Timestamp, limit: usize) -> Vec<KeyId> {
        self.rotations_due
            .iter()
            .take_while(|((due, _), ())| *due <= now)
            .map(|((_, key), ())| *key)
            .filter(|key| !self.open_rotations.contains_key(key))
            .take(limit)
            .collect()
    }

    /// Returns at most `limit` keys with a pending material.
    #[must_use]
    pub fn open_rotations(&self, limit: usize) -> Vec<KeyId> {
        self.open_rotations.iter().map(|(key, ())| *key).take(limit).collect()
    }

    /// Returns at most `limit` keys whose waiting period is over at `now`, with their deletion
    /// dates.
    #[must_use]
    pub fn deletions_due(&self, now: Timestamp, limit: usize) -> Vec<(KeyId, Timestamp)> {
        self.deletions_due
            .iter()
            .take_while(|((date, _), ())| *date <= now)
            .map(|((date, key), ())| (*key, *date))
            .take(limit)
            .collect()
    }

    /// Returns the number of keys that wait for their deletion.
    #[must_use]
    pub fn pending_deletion_count(&self) -> usize {
        self.deletions_due.size()
    }

    /// Returns the number of the last deletion of a key, of imported key material, or of the
    /// credential of a custom key store.
    #[must_use]
    pub fn deletion_count(&self) -> u64 {
        let of_key = self.deletions.last().map_or(0, |(number, _)| *number);
        let of_material = self.material_deletions.last().map_or(0, |(number, _)| *number);
        of_key.max(of_material).max(self.last_credential_deletion()).max(self.last_object_purge)
    }

    /// Returns the tombstones of the keys that were deleted after the deletion with that number.
    pub fn deleted_after(&self, number: u64) -> impl Iterator<Item = &Arc<Tombstone>> {
        self.deletions
            .range((Bound::Excluded(number), Bound::Unbounded))
            .filter_map(|(_, key)| self.tombstones.get(key))
    }

    /// Returns the last recorded use of a key. A node may have used the key since, and not reported
    /// that yet.
    #[must_use]
    pub fn key_use(&self, key: &KeyId) -> Option<&KeyUse> {
        self.key_uses.get(key)
    }

    /// Returns the tombstone of a deleted key. `None` if a replica of the key was created again
    /// since.
    #[must_use]
    pub fn tombstone(&self, key: &KeyId) -> Option<&Arc<Tombstone>> {
        self.tombstones.get(key).filter(|_| !self.by_id.contains_key(key))
    }

    /// Returns the replication row of a multi-Region key.
    #[must_use]
    pub fn multi_region(&self, key: &KeyId) -> Option<&Arc<MultiRegionKey>> {
        self.multi_region.get(key)
    }

    /// Returns the replication rows of all multi-Region keys, including deleted ones.
    pub fn multi_region_keys(&self) -> impl Iterator<Item = &Arc<MultiRegionKey>> {
        self.multi_region.values()
    }

    /// Returns the keys of all accounts, by account and id, beginning after `after`.
    pub fn keys_after(&self, after: Option<(AccountId, KeyId)>) -> impl Iterator<Item = &Arc<Key>> {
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

    /// Finds a key that exists although it was deleted. No sequence of commands leads to such a
    /// state, so the rows are damaged. A replica that was created again after a deletion does not
    /// count: its generation is higher than the deleted one.
    #[must_use]
    pub fn resurrected_key(&self) -> Option<KeyId> {
        let own_region = self.region.as_ref().map(|facts| &facts.region);
        let is_new_replica = |id: &KeyId| {
            self.multi_region(id).is_some_and(|row| {
                row.replication.as_ref().is_some_and(|replication| {
                    own_region.is_none_or(|region| {
                        row.deleted_generation(region) < replication.generation
                    })
                })
            })
        };
        self.deleted_after(0)
            .map(|tombstone| tombstone.key)
            .find(|id| self.key(id).is_some() && !is_new_replica(id))
    }

    /// Returns all keys, in no particular order.
    pub fn keys(&self) -> impl Iterator<Item = &Arc<Key>> {
        self.by_id.values()
    }
}
