//! Custom key stores, the tokens that operators offer, and the work that waits in a token.

mod apply;
pub(crate) mod command;
mod connections;
mod pending_keys;
mod queries;
mod registrations;
pub(crate) mod rows;

use std::io;
use std::sync::Arc;

use keyward_model::{CustomKeyStoreId, KeyId};
use rpds::RedBlackTreeMapSync as Map;

pub use self::command::{HsmChange, KeyStoreCommand, LoginOutcome, NewStoredKey, StoreChange};
pub use self::rows::{
    HsmRegistration, KeyStore, LoginClaim, PendingKey, PinStatus, StoreBackend, StoredKey,
    TokenTask,
};
use crate::invariants::Found;
use crate::load::load_table;
use crate::store::{Store, Table};

/// The part's rows and indexes, and the parts before it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StoresPart {
    pub(crate) earlier: crate::certificates::CertificatesPart,
    hsms: Map<String, Arc<HsmRegistration>>,
    by_id: Map<CustomKeyStoreId, Arc<KeyStore>>,
    /// By cluster id. No inner map is empty.
    pending: Map<String, Map<KeyId, Arc<PendingKey>>>,
    key_counts: Map<CustomKeyStoreId, u32>,
    external_keys: Map<(CustomKeyStoreId, String), KeyId>,
    credential_deletion: u64,
}

pub(crate) fn load(state: &mut StoresPart, store: &dyn Store) -> io::Result<()> {
    load_table(store, Table::KeyStores, |row| state.index_store_row(row))
}

pub(crate) fn check(state: &StoresPart, found: &mut Found) {
    for store in state.key_stores() {
        found.unless(
            state.can_open(&store.credential),
            "custom key store",
            store.id,
            "lacks its domain key",
        );
    }
}
