//! Keys in stores. A key in a token has a row from before it is generated until it is destroyed:
//! first an intent, then a KMS key, then a key that waits to be destroyed.

use std::sync::Arc;

use keyward_model::{CustomKeyStoreType, ErrorCode, KeyId, KeyUsage, KmsError};

use crate::apply::{DONE, Tx};
use crate::command::Outcome;
use crate::key_store::{KeyStore, NewStoredKey, PendingKey, StoreRow, TokenTask};
use crate::rows::Key;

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

impl Tx<'_> {
    pub(super) fn begin_key(&mut self, store: &KeyStore, key: KeyId) -> Outcome {
        store.require_connected()?;
        let Some(cluster) = store.cluster() else {
            return Err(KmsError::unsupported("an external key store generates no keys"));
        };
        self.check_new_key(key, store.account)?;
        if self.state.pending_key(cluster, key).is_none() {
            self.add_pending_key(cluster, key, store.account, TokenTask::Generate);
        }
        DONE
    }

    pub(super) fn create_stored_key(&mut self, store: &KeyStore, new: &NewStoredKey) -> Outcome {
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
            self.pending(cluster, new.key, TokenTask::Generate).ok_or_else(|| {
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
            self.remove_store_row(&StoreRow::Pending(intent));
        }
        DONE
    }

    pub(super) fn abandon_key(&mut self, cluster: &str, key: KeyId) -> Outcome {
        if let Some(intent) = self.pending(cluster, key, TokenTask::Generate) {
            self.add_pending_key(cluster, key, intent.account, TokenTask::Destroy);
        }
        DONE
    }

    pub(super) fn forget_destroyed_key(&mut self, cluster: &str, key: KeyId) -> Outcome {
        if let Some(row) = self.pending(cluster, key, TokenTask::Destroy) {
            self.remove_store_row(&StoreRow::Pending(row));
        }
        DONE
    }

    /// Has a deleted key destroyed, if it is in a token.
    pub(in crate::apply) fn destroy_in_token(&mut self, key: &Key) {
        let store = key.store.as_ref().and_then(|stored| self.state.key_store(&stored.store));
        if let Some(cluster) = store.and_then(|store| store.cluster()).map(str::to_owned) {
            self.add_pending_key(&cluster, key.id, key.account, TokenTask::Destroy);
        }
    }

    /// Forgets all intents, because a new history may lack the commands that created their keys.
    /// Such a key may protect data, so it stays in its token as an orphan.
    pub(in crate::apply) fn forget_key_intents(&mut self) {
        let intents = self.state.hsms().flat_map(|hsm| self.intents(&hsm.cluster));
        for intent in intents.collect::<Vec<_>>() {
            self.remove_store_row(&StoreRow::Pending(intent));
        }
    }

    pub(super) fn intents(&self, cluster: &str) -> Vec<Arc<PendingKey>> {
        let rows = self.state.pending_keys(cluster);
        rows.filter(|row| row.task == TokenTask::Generate).cloned().collect()
    }

    fn pending(&self, cluster: &str, key: KeyId, task: TokenTask) -> Option<Arc<PendingKey>> {
        self.state.pending_key(cluster, key).filter(|row| row.task == task).cloned()
    }

    fn add_pending_key(
        &mut self,
        cluster: &str,
        key: KeyId,
        account: keyward_model::AccountId,
        task: TokenTask,
    ) {
        let cluster = cluster.to_owned();
        self.put_pending_key(PendingKey { cluster, key, account, since: self.now, task });
    }

    pub(super) fn put_pending_key(&mut self, row: PendingKey) {
        self.put_store_row(StoreRow::Pending(Arc::new(row)));
    }
}
