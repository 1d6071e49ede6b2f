//! The rows of custom key stores in memory, their indexes, and their queries.

use std::sync::Arc;

use keyward_model::{AccountId, CustomKeyStoreId, ErrorCode, KeyId, KeyState, KmsError};
use rpds::RedBlackTreeMapSync as Map;

use super::{HsmRegistration, KeyStore, PendingKey, StoreRow};
use crate::rows::Key;
use crate::state::State;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct KeyStores {
    hsms: Map<String, Arc<HsmRegistration>>,
    stores: Map<CustomKeyStoreId, Arc<KeyStore>>,
    /// By cluster id. No inner map is empty.
    pending: Map<String, Map<KeyId, Arc<PendingKey>>>,
    key_counts: Map<CustomKeyStoreId, u32>,
    external_keys: Map<(CustomKeyStoreId, String), KeyId>,
    credential_deletion: u64,
}

impl KeyStores {
    /// Counts a new key.
    pub(crate) fn add_key(&mut self, key: &Key) {
        let Some(stored) = &key.store else { return };
        let count = self.key_counts.get(&stored.store).copied().unwrap_or(0);
        self.key_counts.insert_mut(stored.store, count + 1);
        if let Some(external) = &stored.external_key {
            self.external_keys.insert_mut((stored.store, external.clone()), key.id);
        }
    }

    pub(crate) fn remove_key(&mut self, key: &Key) {
        let Some(stored) = &key.store else { return };
        match self.key_counts.get_mut(&stored.store) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.key_counts.remove_mut(&stored.store)),
        }
        if let Some(external) = &stored.external_key {
            self.external_keys.remove_mut(&(stored.store, external.clone()));
        }
    }
}

impl State {
    /// Returns the store with that id.
    #[must_use]
    pub fn key_store(&self, id: &CustomKeyStoreId) -> Option<&Arc<KeyStore>> {
        self.key_stores.stores.get(id)
    }

    /// Returns all stores, by id.
    pub fn key_stores(&self) -> impl Iterator<Item = &Arc<KeyStore>> {
        self.key_stores.stores.values()
    }

    /// Returns the stores of an account, by id.
    pub fn key_stores_of(&self, account: AccountId) -> impl Iterator<Item = &Arc<KeyStore>> {
        self.key_stores().filter(move |store| store.account == account)
    }

    /// Returns the store that a caller names. Those of other accounts do not exist for it.
    pub fn own_key_store(&self, account: AccountId, id: &str) -> Result<&Arc<KeyStore>, KmsError> {
        let store = id.parse().ok().and_then(|id| self.key_store(&id));
        store.filter(|store| store.account == account).ok_or_else(|| {
            KmsError::new(
                ErrorCode::CustomKeyStoreNotFoundException,
                format!("account {account} has no custom key store with the id {id:?}"),
            )
        })
    }

    /// Returns the store that uses a token.
    #[must_use]
    pub fn key_store_of_cluster(&self, cluster: &str) -> Option<&Arc<KeyStore>> {
        self.key_stores().find(|store| store.cluster() == Some(cluster))
    }

    /// Returns the number of KMS keys in a store.
    #[must_use]
    pub fn keys_in_store(&self, id: &CustomKeyStoreId) -> u32 {
        self.key_stores.key_counts.get(id).copied().unwrap_or(0)
    }

    /// Returns the KMS key that uses an external key.
    #[must_use]
    pub fn key_with_external_id(&self, store: CustomKeyStoreId, external: &str) -> Option<KeyId> {
        self.key_stores.external_keys.get(&(store, external.to_owned())).copied()
    }

    /// Returns the token with that cluster id.
    #[must_use]
    pub fn hsm(&self, cluster: &str) -> Option<&Arc<HsmRegistration>> {
        self.key_stores.hsms.get(cluster)
    }

    /// Returns all registered tokens, by cluster id.
    pub fn hsms(&self) -> impl Iterator<Item = &Arc<HsmRegistration>> {
        self.key_stores.hsms.values()
    }

    /// Returns the keys that are being generated in a token, or wait to be destroyed there.
    pub fn pending_keys<'a>(
        &'a self,
        cluster: &str,
    ) -> impl Iterator<Item = &'a Arc<PendingKey>> + use<'a> {
        self.key_stores.pending.get(cluster).into_iter().flat_map(|rows| rows.values())
    }

    /// Returns one of [`Self::pending_keys`].
    #[must_use]
    pub fn pending_key(&self, cluster: &str, key: KeyId) -> Option<&Arc<PendingKey>> {
        self.key_stores.pending.get(cluster)?.get(&key)
    }

    /// Returns the key state that callers see. `Unavailable` follows from the key's store, so that
    /// the key has its own state again when the store is connected.
    #[must_use]
    #[inline]
    pub fn key_state(&self, key: &Key) -> KeyState {
        let Some(stored) = &key.store else { return key.state };
        let is_connected = self.key_store(&stored.store).is_some_and(|store| store.is_connected());
        match key.state {
            KeyState::Enabled | KeyState::Disabled if !is_connected => KeyState::Unavailable,
            state => state,
        }
    }

    /// Returns the number of the last deletion of a store's credential ([`Self::deletion_count`]).
    #[must_use]
    pub fn last_credential_deletion(&self) -> u64 {
        self.key_stores.credential_deletion
    }

    /// Inserts or replaces a row.
    pub(crate) fn index_store_row(&mut self, row: StoreRow) {
        let all = &mut self.key_stores;
        match row {
            StoreRow::Hsm(hsm) => all.hsms.insert_mut(hsm.cluster.clone(), hsm),
            StoreRow::Store(store) => {
                self.footprint.put(all.stores.get(&store.id), &store);
                all.stores.insert_mut(store.id, store);
            }
            StoreRow::Pending(row) => {
                let mut rows = all.pending.get(&row.cluster).cloned().unwrap_or_default();
                self.footprint.put(rows.get(&row.key), &row);
                rows.insert_mut(row.key, Arc::clone(&row));
                all.pending.insert_mut(row.cluster.clone(), rows);
            }
            StoreRow::CredentialDeletion(number) => all.credential_deletion = number,
        }
    }

    /// Removes a row that the state has.
    pub(crate) fn unindex_store_row(&mut self, row: &StoreRow) {
        let all = &mut self.key_stores;
        match row {
            StoreRow::Hsm(hsm) => drop(all.hsms.remove_mut(&hsm.cluster)),
            StoreRow::Store(store) => {
                self.footprint.remove(&**store);
                all.stores.remove_mut(&store.id);
            }
            StoreRow::Pending(row) => {
                self.footprint.remove(&**row);
                match all.pending.get_mut(&row.cluster) {
                    Some(rows) if rows.size() > 1 => drop(rows.remove_mut(&row.key)),
                    _ => drop(all.pending.remove_mut(&row.cluster)),
                }
            }
            StoreRow::CredentialDeletion(_) => all.credential_deletion = 0,
        }
    }
}
