//! One node's connections to custom key stores, and its calls to them.
//!
//! The connections follow the Region's state: the leader connects a store that is CONNECTING, and
//! every node one that is CONNECTED. A slow or dead store delays only the calls on its own keys.
//!
//! * `slot.rs` has what the node knows of one store, and `link.rs` one connection.
//! * `connection.rs` connects, checks the health, and reconnects. `login.rs` tries a token's PIN.
//! * `calls.rs` uses a store, within the limits of `places.rs`. `errors.rs` has AWS's errors.
//! * `relay.rs` uses it through another node.
//! * `destruction.rs` destroys deleted keys in a token. `inventory.rs` compares the token's keys
//!   with the state.
//! * `report.rs` explains a store's trouble. `operator.rs` has the RPCs that register tokens.

pub(crate) mod calls;
mod connection;
mod destruction;
pub(crate) mod errors;
mod inventory;
mod link;
mod login;
pub(crate) mod operator;
mod places;
mod relay;
pub(crate) mod report;
mod slot;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use keyward_key_store::{Connector, Fault, StoreError};
use keyward_model::{ConnectionErrorCode, ConnectionState, CustomKeyStoreId};
use keyward_raft::NodeEnv;
use keyward_state::{KeyStore, State};
use parking_lot::Mutex;

use crate::compute::queues::Pool;
use crate::host::Host;
use link::{Backend, Link, Status};
use places::NodePlaces;
use slot::Slot;

/// The most checks of proxies that are not stored yet, on a node and for one account.
const CHECKS_MAX: usize = 64;
const CHECKS_PER_ACCOUNT_MAX: usize = 4;

/// The custom key stores, on one node.
pub struct KeyStores<E: NodeEnv> {
    host: Arc<Host<E>>,
    connector: OnceLock<Arc<dyn Connector>>,
    slots: ArcSwap<BTreeMap<CustomKeyStoreId, Arc<Slot>>>,
    /// Locked to change `slots` and their links. A call on a connected store does not lock it.
    places: Mutex<NodePlaces>,
    checks: Pool,
}

impl<E: NodeEnv> KeyStores<E> {
    pub(crate) fn new(host: &Arc<Host<E>>) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            connector: OnceLock::new(),
            slots: ArcSwap::default(),
            places: Mutex::default(),
            checks: Pool::new(CHECKS_MAX, CHECKS_PER_ACCOUNT_MAX),
        })
    }

    /// Sets the way to the stores. Call it once, before [`Kms::start`](crate::Kms::start). Without
    /// it, the node reaches no store.
    pub fn set_connector(&self, connector: Arc<dyn Connector>) {
        drop(self.connector.set(connector));
    }

    fn connector(&self) -> Result<&dyn Connector, StoreError> {
        let none = || StoreError::new(Fault::NotAllowed, "this node reaches no key stores");
        self.connector.get().map(|connector| &**connector).ok_or_else(none)
    }

    fn slot(&self, store: &CustomKeyStoreId) -> Option<Arc<Slot>> {
        self.slots.load().get(store).cloned()
    }

    /// Waits at most `timeout` for a store.
    async fn within<T: Send>(
        &self,
        timeout: Duration,
        call: impl Future<Output = Result<T, StoreError>> + Send,
    ) -> Result<T, StoreError> {
        self.host.env().timeout(timeout, call).await.unwrap_or_else(|| {
            let detail = format!("no response within {} ms", timeout.as_millis());
            Err(StoreError::new(Fault::Timeout, detail))
        })
    }

    /// Opens and closes connections as the state demands. Waits for nothing.
    pub(crate) fn follow_state(self: &Arc<Self>) {
        let mut places = self.places.lock();
        // Read under the lock, so that no older state follows a newer one.
        let (node, mut slots) = (&self.host.node, self.slots.load_full());
        let (state, is_stopped) = (node.state(), node.is_stopped());
        if !state.key_stores().map(|store| &store.id).eq(slots.keys()) {
            let kept = |store: &Arc<KeyStore>| slots.get(&store.id).cloned();
            let mut new = |store: &Arc<KeyStore>| Arc::new(Slot::new(store, &mut places));
            let next: BTreeMap<_, _> = state
                .key_stores()
                .map(|store| (store.id, kept(store).unwrap_or_else(|| new(store))))
                .collect();
            for (_, deleted) in slots.iter().filter(|(id, _)| !next.contains_key(id)) {
                deleted.replace_link(None);
            }
            slots = Arc::new(next);
            self.slots.store(Arc::clone(&slots));
        }
        for slot in slots.values() {
            let wanted = state.key_store(&slot.id).filter(|store| {
                !is_stopped && (store.is_connected() || (store.is_active() && node.leads()))
            });
            let revision = slot.link().map(|link| link.store.revision);
            if revision == wanted.map(|store| store.revision) {
                continue;
            }
            // Without a lease, the state may be an old one from the disk.
            let link = wanted.filter(|_| node.admit_now().is_ok()).map(Link::new);
            slot.replace_link(link.clone());
            if let Some(link) = link {
                self.host.env().spawn(Arc::clone(self).run_link(Arc::clone(slot), link));
            }
        }
    }

    /// Follows the state, starts the work in tokens that is due, and sets the gauges. Waits for
    /// nothing. Returns how many stores with keys are down in tokens. A proxy does not count, because
    /// it belongs to an account.
    pub(crate) fn run_round(self: &Arc<Self>, state: &State) -> u32 {
        self.follow_state();
        let (mut failing, mut orphans, mut missing, mut in_tokens) = (0u32, 0, 0, 0);
        for slot in self.slots.load_full().values() {
            match slot.link().map(|link| (link.status(), link)) {
                Some((Status::Up(Backend::Token(token)), link)) => {
                    self.destroy_if_due(state, slot, &link, &token);
                    self.take_inventory_if_due(slot, &link, &token);
                }
                Some((Status::Down(_), link)) => {
                    self.find_relay_if_due(&link);
                    failing += 1;
                    in_tokens += u32::from(
                        link.store.cluster().is_some() && state.keys_in_store(&slot.id) > 0,
                    );
                }
                Some(_) => {}
                None => {
                    let failed = state.key_store(&slot.id).filter(|store| {
                        store.connection == ConnectionState::Failed
                            && state.keys_in_store(&slot.id) > 0
                    });
                    failing += u32::from(failed.is_some());
                    in_tokens +=
                        u32::from(failed.is_some_and(|it| has_failed_for_its_token(state, it)));
                }
            }
            let inventory = slot.inventory.lock();
            orphans += inventory.found.orphan_count;
            missing += inventory.found.missing_count;
        }
        metrics::gauge!("keyward_key_stores_failing").set(failing);
        metrics::gauge!("keyward_key_store_orphans").set(orphans as f64);
        metrics::gauge!("keyward_key_store_missing_keys").set(missing as f64);
        in_tokens
    }
}

/// Returns whether a store's failure is due to its token. That excludes a wrong PIN, which the
/// account must fix, and a token that an operator has withdrawn from the account.
fn has_failed_for_its_token(state: &State, store: &KeyStore) -> bool {
    let hsm = store.cluster().and_then(|cluster| state.hsm(cluster));
    hsm.is_some_and(|hsm| hsm.accounts.contains(&store.account))
        && store.error != Some(ConnectionErrorCode::InvalidCredentials)
}
