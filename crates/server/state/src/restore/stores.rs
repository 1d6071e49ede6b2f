//! What a restore changes about custom key stores.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_model::{ConnectionState, KeyId};

use super::revocations::EndedAccess;
use crate::state::State;
use crate::stores::rows::{HsmRegistration, KeyStore, PendingKey, PinStatus, StoreRow, TokenTask};
use crate::tx::Tx;

impl Tx<'_, State> {
    /// Disconnects all stores. They may have been disconnected since the backup, their PINs may
    /// have changed, and a rehearsal must not touch the tokens of the living Region.
    pub(super) fn disconnect_restored_stores(&mut self, ended: &mut EndedAccess) {
        for store in self.state.key_stores().cloned().collect::<Vec<_>>() {
            let mut store = KeyStore { claim: None, ..KeyStore::clone(&store) };
            store.enter(ConnectionState::Disconnected, None);
            store.change_token();
            ended.key_stores.insert(store.id);
            self.stores().put_key_store(store);
        }
    }

    /// Leaves a key in its token as an orphan. Only the log of a lost node has its deletion, which may
    /// have been rejected or never committed.
    pub(super) fn leave_in_token(&mut self, key: KeyId) {
        let rows = self.state.hsms().filter_map(|hsm| self.state.pending_key(&hsm.cluster, key));
        for row in rows.cloned().collect::<Vec<_>>() {
            self.stores().remove_store_row(&StoreRow::Pending(row));
        }
    }

    /// Makes a rehearsal forget which keys wait to be destroyed, since the tokens are not its own.
    pub(super) fn forget_token_tasks(&mut self) {
        let rows = self.state.hsms().flat_map(|hsm| self.state.pending_keys(&hsm.cluster));
        for row in rows.cloned().collect::<Vec<_>>() {
            self.stores().remove_store_row(&StoreRow::Pending(row));
        }
    }

    /// Adds a store that was created after the backup. `hsm` is the last known registration of its
    /// token. Returns false if its name or its token belongs to another store.
    pub(super) fn add_merged_store(
        &mut self,
        store: &KeyStore,
        hsm: Option<Arc<HsmRegistration>>,
    ) -> bool {
        if self.state.key_stores_of(store.account).any(|other| other.name == store.name) {
            return false;
        }
        if let Some(cluster) = store.cluster() {
            let Some(hsm) = hsm.filter(|_| self.state.key_store_of_cluster(cluster).is_none())
            else {
                return false;
            };
            self.stores().put_store_row(StoreRow::Hsm(hsm));
        }
        self.stores().put_key_store(store.clone());
        true
    }

    /// Takes over from a later state: the accounts that have lost a token, rejected PINs, and which
    /// of the keys that are certainly `deleted` wait to be destroyed.
    pub(super) fn keep_store_restrictions(&mut self, later: &State, deleted: &BTreeSet<KeyId>) {
        for known in self.state.hsms().cloned().collect::<Vec<_>>() {
            // A sibling may never have had the token.
            if !later.has_seen(self.state, self.now) && later.hsm(&known.cluster).is_none() {
                continue;
            }
            let same = later
                .hsm(&known.cluster)
                .filter(|hsm| (&hsm.module, &hsm.label) == (&known.module, &known.label));
            let accounts = same.map(|hsm| &hsm.accounts & &known.accounts).unwrap_or_default();
            let restricted = HsmRegistration { accounts, ..HsmRegistration::clone(&known) };
            self.stores().replace_registration(&known, restricted);
            for row in later.pending_keys(&known.cluster).filter(|_| same.is_some()) {
                if row.task == TokenTask::Destroy && deleted.contains(&row.key) {
                    let row = PendingKey { since: self.now, ..PendingKey::clone(row) };
                    self.stores().put_pending_key(row);
                }
            }
        }
        for known in self.state.key_stores().cloned().collect::<Vec<_>>() {
            let same = later.key_store(&known.id).filter(|it| it.credential == known.credential);
            if let Some(pin @ PinStatus::Rejected(_)) = same.map(|store| store.pin) {
                self.stores().put_key_store(KeyStore { pin, ..KeyStore::clone(&known) });
            }
        }
    }
}
