//! KMS keys in custom key stores.

use std::sync::Arc;

use keyward_model::{CustomKeyStoreType, ErrorCode, KeyId, KeyState, KeyUsage, KmsError};

use super::rows::Key;
use crate::keys::KeysPart;
use crate::outcome::{DONE, Outcome};
use crate::stores::command::NewStoredKey;
use crate::stores::rows::{KeyStore, StoreRow, TokenTask};
use crate::tx::Tx;

/// Returns whether the parts of a new key fit each other and the store.
fn fits(new: &NewStoredKey, store_type: CustomKeyStoreType) -> bool {
    let is_symmetric = new.key_type.is_symmetric_encryption();
    let is_external = store_type == CustomKeyStoreType::External;
    new.key_type.origin == store_type.origin()
        && !new.key.is_multi_region()
        && (is_symmetric || (!is_external && new.key_type.usage == KeyUsage::SignVerify))
        && new.material.is_some() == is_symmetric
        && new.stored.public_key.is_none() == is_symmetric
        && new.stored.external_key.is_some() == is_external
}

impl KeysPart {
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
}

impl Tx<'_, KeysPart> {
    pub(crate) fn begin_key(&mut self, store: &KeyStore, key: KeyId) -> Outcome {
        store.require_connected()?;
        let Some(cluster) = store.cluster() else {
            return Err(KmsError::unsupported("an external key store generates no keys"));
        };
        self.check_new_key(key, store.account)?;
        if self.state.pending_key(cluster, key).is_none() {
            self.stores().add_pending_key(cluster, key, store.account, TokenTask::Generate);
        }
        DONE
    }

    pub(crate) fn create_stored_key(&mut self, store: &KeyStore, new: &NewStoredKey) -> Outcome {
        store.require_connected()?;
        if !fits(new, store.store_type()) {
            return Err(KmsError::unsupported(format!(
                "custom key store {} cannot hold such a key",
                store.id
            )));
        }
        let external = new.stored.external_key.as_ref();
        if let Some(other) = external.and_then(|id| self.state.key_with_external_id(store.id, id)) {
            return Err(KmsError::new(
                ErrorCode::XksKeyAlreadyInUseException,
                format!("KMS key {other} uses this external key: each KMS key needs its own"),
            ));
        }
        let intent = store.cluster().map(|cluster| {
            self.state.pending(cluster, new.key, TokenTask::Generate).ok_or_else(|| {
                KmsError::new(
                    ErrorCode::DependencyTimeoutException,
                    "the token took too long to generate the key, which will be destroyed: try again",
                )
            })
        });
        let intent = intent.transpose()?;
        self.create_key(
            new.key,
            new.account,
            (&new.description, &new.tags, &new.policy),
            new.key_type,
            new.material.as_ref().map(|(material, token)| (*material, token)),
            Some(Arc::new(new.stored.clone())),
        )?;
        if let Some(intent) = intent {
            self.stores().remove_store_row(&StoreRow::Pending(intent));
        }
        DONE
    }

    /// Schedules the destruction of a deleted key in its token, if it is in one.
    pub(super) fn destroy_in_token(&mut self, key: &Key) {
        let store = key.store.as_ref().and_then(|stored| self.state.key_store(&stored.store));
        if let Some(cluster) = store.and_then(|store| store.cluster()).map(str::to_owned) {
            self.stores().add_pending_key(&cluster, key.id, key.account, TokenTask::Destroy);
        }
    }
}
