//! Creates, changes and deletes stores. States and errors follow the AWS KMS API reference.

use std::sync::Arc;

use keyward_model::limits::KEY_STORES_PER_ACCOUNT_MAX;
use keyward_model::{AccountId, ConnectionState, CustomKeyStoreId, ErrorCode, KmsError};
use keyward_sealed::SealedToken;

use super::command::StoreChange;
use super::rows::{
    HsmRegistration, KeyStore, PendingKey, PinStatus, StoreBackend, StoreRow, TokenTask,
};
use crate::ids::Fingerprint;
use crate::outcome::{DONE, Outcome, Reply};
use crate::stores::StoresPart;
use crate::stores::rows::KeyStoresTable;
use crate::tx::Tx;

/// Returns the URI of a proxy, in a form in which equal ones are equal.
fn proxy_uri(backend: &StoreBackend) -> Option<String> {
    let StoreBackend::Proxy { endpoint, path, .. } = backend else { return None };
    let endpoint = endpoint.trim_suffix(":443");
    Some(endpoint.to_ascii_lowercase() + path)
}

fn replace(field: &mut String, new: Option<&String>) {
    if let Some(new) = new {
        field.clone_from(new);
    }
}

impl StoresPart {
    pub(crate) fn own_store(
        &self,
        account: AccountId,
        id: CustomKeyStoreId,
    ) -> Result<KeyStore, KmsError> {
        self.own_key_store(account, &id.to_string()).map(|store| KeyStore::clone(store))
    }
}

impl Tx<'_, StoresPart> {
    pub(crate) fn create_key_store(
        &mut self,
        id: CustomKeyStoreId,
        account: AccountId,
        name: &str,
        backend: &StoreBackend,
        trust_anchor: Option<Fingerprint>,
        credential: &SealedToken,
    ) -> Outcome {
        if self.state.key_store(&id).is_some() {
            let message = format!("custom key store {id} exists already: try again");
            return Err(KmsError::new(ErrorCode::KMSInternalException, message));
        }
        let store = KeyStore {
            id,
            account,
            name: name.to_owned(),
            created: self.now,
            backend: backend.clone(),
            credential: credential.clone(),
            generation: 1,
            revision: 1,
            connection: ConnectionState::Disconnected,
            error: None,
            pin: PinStatus::Untried,
            claim: None,
        };
        self.check_unique_in_account(&store)?;
        if let Some(cluster) = store.cluster() {
            let expected = self.free_cluster(account, cluster)?.trust_anchor;
            if expected.is_some() && expected != trust_anchor {
                return Err(KmsError::new(
                    ErrorCode::IncorrectTrustAnchorException,
                    format!(
                        "TrustAnchorCertificate is not the trust anchor of {cluster}: ask an \
                         operator for the certificate, and give it as PEM"
                    ),
                ));
            }
        }
        if self.state.key_stores_of(account).count() >= KEY_STORES_PER_ACCOUNT_MAX {
            return Err(KmsError::limit_exceeded(format!(
                "account {account} has {KEY_STORES_PER_ACCOUNT_MAX} custom key stores, the most \
                 allowed: delete one"
            )));
        }
        self.put_key_store(store);
        Ok(Reply::KeyStore(id))
    }

    /// Applies a change to a store. `deletions` is the value of
    /// [`crate::KeysPart::deletion_count`].
    pub(crate) fn update_key_store(
        &mut self,
        old: &KeyStore,
        change: &StoreChange,
        deletions: u64,
    ) -> Outcome {
        let mut new = old.clone();
        replace(&mut new.name, change.name.as_ref());
        // Whether the change is one that AWS allows only while the store is disconnected.
        let is_offline = match &mut new.backend {
            StoreBackend::Token { cluster, .. } => {
                replace(cluster, change.cluster.as_ref());
                Some(cluster.as_str()) != old.cluster() || change.credential.is_some()
            }
            StoreBackend::Proxy { endpoint, path, access_key_id } => {
                let moves = change.endpoint.as_ref().is_some_and(|new| new != endpoint);
                replace(endpoint, change.endpoint.as_ref());
                replace(path, change.path.as_ref());
                replace(access_key_id, change.access_key_id.as_ref());
                moves
            }
        };
        match old.connection {
            ConnectionState::Disconnected => {}
            ConnectionState::Connected if !is_offline => {}
            _ => return Err(old.invalid_state("disconnect it before this update")),
        }
        self.check_unique_in_account(&new)?;
        let moved = old.cluster().zip(change.cluster.as_deref()).filter(|(from, to)| from != to);
        if let Some((from, to)) = moved {
            self.move_to_related_cluster(old.account, from, to)?;
            new.change_token();
        }
        if let Some(credential) = &change.credential {
            new.credential = credential.clone();
            new.generation += 1;
            new.pin = PinStatus::Untried;
            self.note_credential_deletion(deletions);
        }
        if new.backend != old.backend || new.generation != old.generation {
            new.revision += 1;
        }
        self.put_key_store(new);
        DONE
    }

    /// The keys that wait to be destroyed in the store's token keep their rows.
    pub(crate) fn delete_key_store(&mut self, store: KeyStore, deletions: u64) -> Outcome {
        if let keys @ 1.. = self.state.keys_in_store(&store.id) {
            return Err(KmsError::new(
                ErrorCode::CustomKeyStoreHasCMKsException,
                format!(
                    "custom key store {} still has KMS keys ({keys}): schedule their deletion, and \
                     wait until they are deleted",
                    store.id
                ),
            ));
        }
        if store.connection != ConnectionState::Disconnected {
            return Err(store.invalid_state("disconnect it first"));
        }
        if let Some(cluster) = store.cluster() {
            for key in self.intents(cluster) {
                self.abandon_key(cluster, key.key)?;
            }
        }
        self.remove_store_row(&StoreRow::Store(Arc::new(store)));
        self.note_credential_deletion(deletions);
        DONE
    }

    /// Makes all nodes purge the old credential from their files.
    fn note_credential_deletion(&mut self, deletions: u64) {
        self.put_store_row(StoreRow::CredentialDeletion(deletions + 1));
    }

    /// Only the account's own stores count, so that no error reveals those of another.
    fn check_unique_in_account(&self, store: &KeyStore) -> Result<(), KmsError> {
        let others = || self.state.key_stores_of(store.account).filter(|one| one.id != store.id);
        if let Some(other) = others().find(|other| other.name == store.name) {
            return Err(KmsError::new(
                ErrorCode::CustomKeyStoreNameInUseException,
                format!(
                    "custom key store {} has the name {:?}: choose another",
                    other.id, other.name
                ),
            ));
        }
        let uri = proxy_uri(&store.backend);
        match others().find(|other| uri.is_some() && proxy_uri(&other.backend) == uri) {
            None => Ok(()),
            Some(other) => Err(KmsError::new(
                ErrorCode::XksProxyUriInUseException,
                format!(
                    "custom key store {} has this endpoint and path: choose another path",
                    other.id
                ),
            )),
        }
    }

    /// Returns a token that the account may use, and that no store uses.
    fn free_cluster(&self, account: AccountId, id: &str) -> Result<&HsmRegistration, KmsError> {
        let Some(hsm) = self.state.hsm(id).filter(|hsm| hsm.accounts.contains(&account)) else {
            return Err(KmsError::new(
                ErrorCode::CloudHsmClusterNotFoundException,
                format!(
                    "account {account} has no cluster {id}: an operator offers a token to an \
                     account with `keyward hsm register`"
                ),
            ));
        };
        if self.state.key_store_of_cluster(id).is_some() {
            return Err(KmsError::new(
                ErrorCode::CloudHsmClusterInUseException,
                format!("another custom key store uses {id}: each store needs its own cluster"),
            ));
        }
        Ok(hsm)
    }

    /// Checks that `to` could be a copy of `from`. A copy also has the keys that wait to be
    /// destroyed.
    fn move_to_related_cluster(
        &mut self,
        account: AccountId,
        from: &str,
        to: &str,
    ) -> Result<(), KmsError> {
        // UpdateCustomKeyStore has no error for a cluster that is in use.
        let new = self.free_cluster(account, to).map_err(|error| match error.code {
            ErrorCode::CloudHsmClusterInUseException => KmsError::new(
                ErrorCode::CloudHsmClusterInvalidConfigurationException,
                error.message,
            ),
            _ => error,
        })?;
        let old = self.state.hsm(from);
        if old.is_none_or(|old| (&old.label, old.trust_anchor) != (&new.label, new.trust_anchor)) {
            return Err(KmsError::new(
                ErrorCode::CloudHsmClusterNotRelatedException,
                format!(
                    "{to} is no copy of {from}: a store can move only to a token with the same \
                     label and trust anchor"
                ),
            ));
        }
        for row in self.state.pending_keys(from).cloned().collect::<Vec<_>>() {
            self.abandon_key(from, row.key)?;
            let (cluster, task) = (to.to_owned(), TokenTask::Destroy);
            self.put_pending_key(PendingKey { cluster, task, ..PendingKey::clone(&row) });
        }
        Ok(())
    }

    pub(crate) fn put_key_store(&mut self, store: KeyStore) {
        self.put_store_row(StoreRow::Store(Arc::new(store)));
    }

    pub(crate) fn remove_store_row(&mut self, row: &StoreRow) {
        self.remove::<KeyStoresTable>(row);
    }
}
