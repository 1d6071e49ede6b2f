//! Explains the trouble that this node has with a store.

use std::sync::Arc;
use std::time::Duration;

use keyward_key_store::{Fault, StoreError};
use keyward_raft::NodeEnv;
use keyward_state::KeyStore;

use super::KeyStores;
use super::errors::{explain, explain_code, operator_detail, operator_detail_of_code};
use super::link::{Backend, Status};
use super::slot::Slot;

/// How long a report waits for a new inventory of a token. After that, it has the last one.
const INVENTORY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a failed call is reported, if no other call follows.
const CALL_TROUBLE_LIFETIME: Duration = Duration::from_secs(300);
/// The most keys that a text names.
const NAMED_KEYS_MAX: usize = 3;

/// One node's view of a custom key store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreReport {
    /// What is wrong, for the store's account. It names no path and no address.
    pub trouble: Option<String>,
    /// The causes, only for operators.
    pub detail: Option<String>,
    /// The ARNs of up to 100 keys in the token that the Region does not know.
    pub orphans: Vec<String>,
    /// The number of all such keys.
    pub orphan_count: usize,
    /// Whether the node's last attempt to list the token's keys has succeeded.
    pub was_searched: bool,
}

impl<E: NodeEnv> KeyStores<E> {
    /// Returns what this node knows of a store. Takes at most a second.
    pub async fn report(self: &Arc<Self>, store: &KeyStore) -> StoreReport {
        self.follow_state();
        let Some(slot) = self.slot(&store.id) else { return StoreReport::default() };
        let store_type = slot.store_type;
        if let Some(code) = store.error {
            let state = self.host.node.state();
            let hsm = store.cluster().and_then(|cluster| state.hsm(cluster));
            let seen = slot.troubles.lock().connection.clone();
            let detail = match (hsm, seen) {
                (Some(hsm), _) if !hsm.accounts.contains(&store.account) => format!(
                    "the account may not use the token: to allow it, run `keyward hsm update {} \
                     --add-account {}`",
                    hsm.cluster, store.account
                ),
                (_, Some(error)) => operator_detail(store_type, &error),
                (_, None) => operator_detail_of_code(store_type, code),
            };
            return StoreReport {
                trouble: Some(format!(
                    "The connection failed: {}.",
                    explain_code(store_type, code)
                )),
                detail: Some(detail),
                ..StoreReport::default()
            };
        }
        if !store.is_connected() {
            return StoreReport::default();
        }
        self.host.env().timeout(INVENTORY_TIMEOUT, self.renew_inventory(&slot)).await;
        let troubles = slot.troubles.lock().clone();
        let (found, failure, has_ended) = {
            let inventory = slot.inventory.lock();
            (inventory.found.clone(), inventory.failure.clone(), inventory.began.is_some())
        };
        let (mut sentences, mut details) = (Vec::new(), Vec::new());
        let mut add = |subject: &str, error: &StoreError, prefix: &str| {
            sentences.push(format!("{subject}: {}.", explain(store_type, error.fault)));
            details.push(format!("{prefix}{}", operator_detail(store_type, error)));
        };
        match (slot.link().map(|link| link.status()), &troubles.call) {
            (Some(Status::Down(error)), _) => {
                add("This node cannot use the store, and keeps trying", &error, "");
            }
            (_, Some((error, at))) if self.host.boot_now() < *at + CALL_TROUBLE_LIFETIME => {
                add("The last call from this node failed", error, "");
            }
            _ => {}
        }
        let (state, mut keys) = (self.host.node.state(), troubles.keys);
        let missing = StoreError::new(Fault::KeyNotFound, "it is missing from the token");
        keys.extend(found.missing.iter().map(|key| (*key, missing.clone())));
        keys.retain(|key, _| state.key(key).is_some());
        for (key, error) in keys.iter().take(NAMED_KEYS_MAX) {
            add(&format!("Key {key} cannot be used"), error, &format!("key {key}: "));
        }
        let count = keys.len() + found.missing_count - found.missing.len();
        if count > NAMED_KEYS_MAX {
            sentences.push(format!("In all, {count} keys cannot be used."));
            details.push(format!("in all, {count} keys cannot be used"));
        }
        let was_searched = has_ended && failure.is_none();
        details.extend(failure.map(|cause| format!("cannot list the token's keys: {cause}")));
        StoreReport {
            trouble: (!sentences.is_empty()).then(|| sentences.join(" ")),
            detail: (!details.is_empty()).then(|| details.join("; ")),
            orphans: found.orphans,
            orphan_count: found.orphan_count,
            was_searched,
        }
    }

    /// Waits for the node's login, and for an inventory that has begun after this call.
    async fn renew_inventory(self: &Arc<Self>, slot: &Arc<Slot>) {
        let asked = self.host.boot_now();
        while let Some(link) = slot.link() {
            let (changed, ended) = (link.changed.notified(), slot.inventory_ended.notified());
            let token = match link.status() {
                Status::Up(Backend::Token(token)) => token,
                Status::Connecting => {
                    changed.await;
                    continue;
                }
                _ => return,
            };
            let (began, rest) = {
                let inventory = slot.inventory.lock();
                (inventory.began, inventory.rests_until.saturating_sub(self.host.boot_now()))
            };
            if began.is_some_and(|began| began >= asked) || rest >= INVENTORY_TIMEOUT {
                return;
            }
            if rest.is_zero() {
                self.take_inventory(slot, &link, &token);
                drop(token);
                ended.await;
            } else {
                drop(token);
                self.host.env().sleep(rest).await;
            }
        }
    }
}
