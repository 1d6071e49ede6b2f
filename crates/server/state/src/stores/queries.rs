//! The rows of custom key stores in memory, their indexes, and their queries.

use std::sync::Arc;

use keyward_model::{AccountId, CustomKeyStoreId, ErrorCode, KeyId, KmsError};

use super::StoresPart;
use super::rows::{HsmRegistration, KeyStore, PendingKey, StoreRow, StoredKey};

impl StoresPart {
    /// Counts a new key.
    pub(crate) fn add_stored_key(&mut self, key: KeyId, stored: &StoredKey) {
        let count = self.key_counts.get(&stored.store).copied().unwrap_or(0);
        self.key_counts.insert_mut(stored.store, count + 1);
        if let Some(external) = &stored.external_key {
            self.external_keys.insert_mut((stored.store, external.clone()), key);
        }
    }

    pub(crate) fn remove_stored_key(&mut self, stored: &StoredKey) {
        match self.key_counts.get_mut(&stored.store) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.key_counts.remove_mut(&stored.store)),
        }
        if let Some(external) = &stored.external_key {
            self.external_keys.remove_mut(&(stored.store, external.clone()));
        }
    }
}

impl StoresPart {
    /// Returns the store with that id.
    #[must_use]
    pub fn key_store(&self, id: &CustomKeyStoreId) -> Option<&Arc<KeyStore>> {
        self.by_id.get(id)
    }

    /// Returns all stores, by id.
    pub fn key_stores(&self) -> impl Iterator<Item = &Arc<KeyStore>> {
        self.by_id.values()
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
        self.key_counts.get(id).copied().unwrap_or(0)
    }

    /// Returns the KMS key that uses an external key.
    #[must_use]
    pub fn key_with_external_id(&self, store: CustomKeyStoreId, external: &str) -> Option<KeyId> {
        self.external_keys.get(&(store, external.to_owned())).copied()
    }

    /// Returns the token with that cluster id.
    #[must_use]
    pub fn hsm(&self, cluster: &str) -> Option<&Arc<HsmRegistration>> {
        self.hsms.get(cluster)
    }

    /// Returns all registered tokens, by cluster id.
    pub fn hsms(&self) -> impl Iterator<Item = &Arc<HsmRegistration>> {
        self.hsms.values()
    }

    /// Returns the keys that are being generated in a token, or wait to be destroyed there.
    pub fn pending_keys<'a>(
        &'a self,
        cluster: &str,
    ) -> impl Iterator<Item = &'a Arc<PendingKey>> + use<'a> {
        self.pending.get(cluster).into_iter().flat_map(|rows| rows.values())
    }

    /// Returns one of [`Self::pending_keys`].
    #[must_use]
    pub fn pending_key(&self, cluster: &str, key: KeyId) -> Option<&Arc<PendingKey>> {
        self.pending.get(cluster)?.get(&key)
    }

    /// Returns the number of the last deletion of a store's credential (`deletion_count`).
    #[must_use]
    pub fn last_credential_deletion(&self) -> u64 {
        self.credential_deletion
    }

    /// Returns the row of an account that has the same key as `row`.
    pub(super) fn store_row_like(&self, row: &StoreRow) -> Option<StoreRow> {
        match row {
            StoreRow::Store(store) => self.by_id.get(&store.id).cloned().map(StoreRow::Store),
            StoreRow::Pending(row) => {
                self.pending.get(&row.cluster)?.get(&row.key).cloned().map(StoreRow::Pending)
            }
            StoreRow::Hsm(_) | StoreRow::CredentialDeletion(_) => None,
        }
    }

    /// Inserts or replaces a row.
    pub(super) fn insert_store_row(&mut self, row: StoreRow) {
        match row {
            StoreRow::Hsm(hsm) => self.hsms.insert_mut(hsm.cluster.clone(), hsm),
            StoreRow::Store(store) => self.by_id.insert_mut(store.id, store),
            StoreRow::Pending(row) => {
                let mut rows = self.pending.get(&row.cluster).cloned().unwrap_or_default();
                rows.insert_mut(row.key, Arc::clone(&row));
                self.pending.insert_mut(row.cluster.clone(), rows);
            }
            StoreRow::CredentialDeletion(number) => self.credential_deletion = number,
        }
    }

    /// Removes a row that the state has.
    pub(super) fn take_store_row(&mut self, row: &StoreRow) {
        match row {
            StoreRow::Hsm(hsm) => drop(self.hsms.remove_mut(&hsm.cluster)),
            StoreRow::Store(store) => drop(self.by_id.remove_mut(&store.id)),
            StoreRow::Pending(row) => match self.pending.get_mut(&row.cluster) {
                Some(rows) if rows.size() > 1 => drop(rows.remove_mut(&row.key)),
                _ => drop(self.pending.remove_mut(&row.cluster)),
            },
            StoreRow::CredentialDeletion(_) => self.credential_deletion = 0,
        }
    }
}
