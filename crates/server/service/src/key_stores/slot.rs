//! What a node knows of one store, through all its connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use keyward_env::LogLimit;
use keyward_key_store::StoreError;
use keyward_model::{CustomKeyStoreId, CustomKeyStoreType, KeyId};
use keyward_state::KeyStore;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::inventory::Inventory;
use super::link::{Link, Status};
use super::places::{NodePlaces, Places};

pub(super) struct Slot {
    pub(super) id: CustomKeyStoreId,
    pub(super) store_type: CustomKeyStoreType,
    link: ArcSwapOption<Link>,
    pub(super) places: Places,
    /// Held from a claim to its report, which may outlast a link.
    pub(super) login: tokio::sync::Mutex<()>,
    pub(super) troubles: Mutex<Troubles>,
    pub(super) inventory: Mutex<Inventory>,
    pub(super) inventory_ended: Notify,
    /// When the next keys may be destroyed, in boot time. `None` while that is in progress.
    pub(super) next_destruction: Mutex<Option<Duration>>,
    /// Registered once, so that a call that succeeds takes no lock of the registry.
    pub(super) successes: metrics::Counter,
    pub(super) log_limit: LogLimit,
}

/// The most recent failures that have not been followed by a success.
#[derive(Clone, Default)]
pub(super) struct Troubles {
    /// The error of the last attempt to connect.
    pub(super) connection: Option<StoreError>,
    /// The error of the last call, and when that call ended, in boot time.
    pub(super) call: Option<(StoreError, Duration)>,
    /// The errors of a few individual keys.
    pub(super) keys: BTreeMap<KeyId, StoreError>,
}

/// Returns the counter of the calls to stores of this type with this outcome.
pub(super) fn calls(store_type: CustomKeyStoreType, outcome: &'static str) -> metrics::Counter {
    let store_type = store_type.name();
    metrics::counter!("keyward_key_store_calls_total", "type" => store_type, "outcome" => outcome)
}

impl Slot {
    pub(super) fn new(store: &KeyStore, places: &mut NodePlaces) -> Self {
        Self {
            id: store.id,
            store_type: store.store_type(),
            link: ArcSwapOption::empty(),
            places: places.for_store(store.account),
            login: tokio::sync::Mutex::new(()),
            troubles: Mutex::default(),
            inventory: Mutex::default(),
            inventory_ended: Notify::new(),
            next_destruction: Mutex::new(Some(Duration::ZERO)),
            successes: calls(store.store_type(), "ok"),
            log_limit: LogLimit::new(),
        }
    }

    pub(super) fn link(&self) -> Option<Arc<Link>> {
        self.link.load_full()
    }

    /// Retires the link. Its calls in flight end as they would have.
    pub(super) fn replace_link(&self, link: Option<Arc<Link>>) {
        if link.is_some() {
            *self.troubles.lock() = Troubles::default();
        }
        if let Some(old) = self.link.swap(link) {
            old.set(Status::Retired);
            self.inventory.lock().forget();
        }
    }
}
