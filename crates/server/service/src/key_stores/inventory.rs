//! Compares the keys in a token with the state. An *orphan* is a key in the token with an ARN of the
//! store's Region and account, which the state does not know. It is only reported: after a restore
//! from an old snapshot, it may be the only way to some data.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use keyward_key_store::{Fault, Token, TokenKey};
use keyward_model::{KeyId, key_arn};
use keyward_raft::NodeEnv;
use keyward_state::{Key, KeyStore, State};

use super::KeyStores;
use super::link::Link;
use super::slot::Slot;

const INTERVAL: Duration = Duration::from_secs(60);
const LIST_TIMEOUT: Duration = Duration::from_secs(30);
/// After an inventory, a token rests for at least this many times as long as that took.
const REST_FACTOR: u32 = 4;
/// The most keys that a report names.
const NAMED_MAX: usize = 100;

/// The differences between a token and the state.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Differences {
    /// The ARNs of the first `NAMED_MAX` orphans.
    pub(super) orphans: Vec<String>,
    pub(super) orphan_count: usize,
    /// The first keys of the state that the token lacks.
    pub(super) missing: Vec<KeyId>,
    pub(super) missing_count: usize,
}

#[derive(Default)]
pub(super) struct Inventory {
    pub(super) found: Differences,
    /// Why the last inventory has failed.
    pub(super) failure: Option<String>,
    /// When the last one that has ended began, in boot time.
    pub(super) began: Option<Duration>,
    /// The earliest time at which the next inventory may begin.
    pub(super) rests_until: Duration,
    is_running: bool,
    /// Whether a failed inventory was already retried without the usual pause since the last
    /// success.
    was_retried: bool,
}

impl Inventory {
    pub(super) fn forget(&mut self) {
        *self = Self { is_running: self.is_running, ..Self::default() };
    }

    /// A failure says little about a new connection, so the next inventory is due at once. That
    /// holds only once, because the listing itself may be what takes the token down.
    pub(super) fn retry_if_failed(&mut self) {
        if !self.was_retried && self.failure.take().is_some() {
            (self.began, self.rests_until, self.was_retried) = (None, Duration::ZERO, true);
        }
    }
}

/// Compares a token's keys with the states before and after the listing. Both are needed, because a
/// key may be created or destroyed during the listing.
fn compare(store: &KeyStore, listed: Vec<TokenKey>, [before, after]: [&State; 2]) -> Differences {
    let (Some(cluster), Some(facts)) = (store.cluster(), &after.region) else {
        return Differences::default();
    };
    let is_ours = |key: &Arc<Key>| key.store.as_ref().is_some_and(|its| its.store == store.id);
    let has = |state: &State, id: &KeyId| state.key(id).is_some_and(is_ours);
    let knows =
        |state: &State, id: KeyId| has(state, &id) || state.pending_key(cluster, id).is_some();
    let present: BTreeSet<_> =
        listed.iter().map(|key| key.id).filter(|id| has(before, id)).collect();
    let orphans: BTreeSet<_> = listed
        .into_iter()
        .filter(|key| !knows(before, key.id) && !knows(after, key.id))
        .filter(|key| key.arn == key_arn(&facts.region, store.account, key.id))
        .map(|key| key.arn)
        .collect();
    let mut missing = Vec::new();
    if present.len() < before.keys_in_store(&store.id) as usize {
        let ours = before.keys().filter(|key| is_ours(key)).map(|key| key.id);
        missing.extend(ours.filter(|id| !present.contains(id) && has(after, id)));
        missing.sort_unstable();
    }
    Differences {
        orphan_count: orphans.len(),
        orphans: orphans.into_iter().take(NAMED_MAX).collect(),
        missing_count: missing.len(),
        missing: missing.into_iter().take(NAMED_MAX).collect(),
    }
}

impl<E: NodeEnv> KeyStores<E> {
    pub(super) fn take_inventory_if_due(
        self: &Arc<Self>,
        slot: &Arc<Slot>,
        link: &Arc<Link>,
        token: &Arc<dyn Token>,
    ) {
        let began = slot.inventory.lock().began;
        if began.is_none_or(|began| began + INTERVAL <= self.host.boot_now()) {
            self.take_inventory(slot, link, token);
        }
    }

    /// Starts an inventory, unless one is running or the token rests.
    pub(super) fn take_inventory(
        self: &Arc<Self>,
        slot: &Arc<Slot>,
        link: &Arc<Link>,
        token: &Arc<dyn Token>,
    ) {
        let began = self.host.boot_now();
        match &mut *slot.inventory.lock() {
            inventory if inventory.is_running || began < inventory.rests_until => return,
            inventory => inventory.is_running = true,
        }
        let (this, slot) = (Arc::clone(self), Arc::clone(slot));
        let (link, token) = (Arc::clone(link), Arc::clone(token));
        self.host.env().spawn(async move {
            let result = link.unless_retired(this.find_differences(&slot, &link, &*token)).await;
            let now = this.host.boot_now();
            let mut inventory = slot.inventory.lock();
            inventory.is_running = false;
            if let Some(result) = result.filter(|_| !link.is_retired()) {
                inventory.began = Some(began);
                inventory.rests_until = now + now.saturating_sub(began) * REST_FACTOR;
                inventory.failure = result.as_ref().err().cloned();
                match result {
                    Ok(found) => {
                        log_changes(&slot, &inventory.found, &found);
                        (inventory.found, inventory.was_retried) = (found, false);
                    }
                    Err(cause) => {
                        tracing::warn!(store = %slot.id, cause, "failed to list a token's keys");
                    }
                }
            }
            drop(inventory);
            slot.inventory_ended.notify_waiters();
        });
    }

    async fn find_differences(
        &self,
        slot: &Slot,
        link: &Link,
        token: &dyn Token,
    ) -> Result<Differences, String> {
        let before = self.host.node.state();
        let listed = self.within(LIST_TIMEOUT, token.keys()).await.map_err(|error| error.detail)?;
        // With a lease, the state has every key whose generation has begun.
        let after = self.host.admit(self.host.step_deadline()).await.map_err(|e| e.to_string())?;
        // A key that has returned is no trouble any more.
        slot.troubles.lock().keys.retain(|id, error| {
            error.fault != Fault::KeyNotFound || !listed.iter().any(|key| key.id == *id)
        });
        let store = Arc::clone(&link.store);
        Ok(self.host.env().blocking(move || compare(&store, listed, [&before, &after])).await)
    }
}

fn log_changes(slot: &Slot, before: &Differences, now: &Differences) {
    let store = slot.id;
    for key in now.orphans.iter().filter(|key| !before.orphans.contains(key)) {
        tracing::warn!(%store, key, "a token has an orphan: a key that the Region does not know");
    }
    for key in now.missing.iter().filter(|key| !before.missing.contains(key)) {
        tracing::warn!(%store, %key, "a key is missing from its token");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_that_keeps_failing_lets_the_token_rest() {
        let mut inventory = Inventory::default();
        let mut fail_and_reconnect = || {
            inventory.failure = Some("the module has crashed".to_owned());
            (inventory.began, inventory.rests_until) = (Some(INTERVAL), INTERVAL);
            inventory.retry_if_failed();
            (inventory.began.is_none(), inventory.failure.is_some())
        };
        assert_eq!(
            [(); 3].map(|()| fail_and_reconnect()),
            [(true, false), (false, true), (false, true)]
        );
    }
}
