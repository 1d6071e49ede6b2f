//! Custom key stores, the tokens that operators offer, and the work that waits in a token.

mod apply;
pub(crate) mod command;
mod connections;
mod pending_keys;
mod queries;
mod registrations;
pub(crate) mod rows;

use std::sync::Arc;

use keyward_model::{CustomKeyStoreId, KeyId};
use rpds::RedBlackTreeMapSync as Map;

use crate::invariants::Found;
use crate::tables::{Declaration, Schema};

pub use self::command::{HsmChange, KeyStoreCommand, LoginOutcome, NewStoredKey, StoreChange};
pub use self::rows::{
    HsmRegistration, KeyStore, LoginClaim, PendingKey, PinStatus, StoreBackend, StoredKey,
    TokenTask,
};

/// This part of the state: its own rows and indexes, with all earlier parts nested inside.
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

/// The part's tables and its rows of `meta`, in the order in which they are loaded.
pub(crate) const ROWS: &[Declaration] = &[rows::KeyStoresTable::DECLARATION];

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
