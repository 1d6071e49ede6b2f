//! Limits the calls that wait for stores, without a lock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use keyward_env::sabotage::{Bug, on};
use keyward_model::AccountId;
use keyward_model::limits::CALLS_IN_FLIGHT_MAX;

/// The most calls that wait for one store.
const PER_STORE_MAX: usize = 256;
/// While so many calls wait for the stores of an account, or of the node, a store has only its
/// reserve.
const PER_ACCOUNT_MAX: usize = 512;
const SHARED_MAX: usize = 1024;
/// The places that other stores cannot take from a store.
const RESERVE: usize = 8;
/// The most calls that wait on a node, with all reserves.
const NODE_MAX: usize = 2000;
// Beyond half of its places, the pipeline makes all calls take a lock.
const _: () = assert!(NODE_MAX < CALLS_IN_FLIGHT_MAX / 2);

/// The counters that stores share.
#[derive(Default)]
pub(super) struct NodePlaces {
    all: Arc<AtomicUsize>,
    accounts: BTreeMap<AccountId, Arc<AtomicUsize>>,
}

impl NodePlaces {
    /// Returns the counters for a new store: its own, its account's and the node's.
    pub(super) fn for_store(&mut self, account: AccountId) -> Places {
        self.accounts.retain(|_, calls| Arc::strong_count(calls) > 1);
        let account = Arc::clone(self.accounts.entry(account).or_default());
        Places([Arc::default(), account, Arc::clone(&self.all)])
    }
}

/// The numbers of calls that wait for one store, for its account, and on the node.
pub(super) struct Places([Arc<AtomicUsize>; 3]);

/// One call's slot among the calls in flight to a store.
pub(super) struct Place<'a>(&'a Places);

impl Places {
    pub(super) fn enter(&self) -> Option<Place<'_>> {
        let [store, account, node] = self.0.each_ref().map(|n| n.fetch_add(1, Ordering::Relaxed));
        let place = Place(self);
        let is_free = store < PER_STORE_MAX && account < PER_ACCOUNT_MAX && node < SHARED_MAX;
        let is_reserved = store < RESERVE && node < NODE_MAX;
        (is_free || is_reserved || on(Bug::UnboundedStoreCalls)).then_some(place)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        for calls in &self.0.0 {
            calls.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flood(store: &Places) -> Vec<Place<'_>> {
        (0..300).filter_map(|_| store.enter()).collect()
    }

    fn stores(node: &mut NodePlaces, accounts: impl IntoIterator<Item = u32>) -> Vec<Places> {
        let of = |number| node.for_store(format!("{number:012}").parse().unwrap());
        accounts.into_iter().map(of).collect()
    }

    #[test]
    fn stores_that_hang_leave_places_for_other_stores_and_accounts() {
        let mut node = NodePlaces::default();
        let stores = stores(&mut node, [1, 1, 1, 2, 2, 3]);
        let places: Vec<_> = stores.iter().map(flood).collect();
        assert_eq!(places.iter().map(Vec::len).collect::<Vec<_>>(), [256, 256, 8, 256, 248, 8]);
        drop(places);
        assert_eq!(node.all.load(Ordering::Relaxed), 0);
        assert_eq!(flood(&stores[2]).len(), 256);
    }

    #[test]
    fn the_reserves_of_many_stores_are_limited_too() {
        let stores = stores(&mut NodePlaces::default(), 1..200);
        let places: Vec<_> = stores.iter().flat_map(flood).collect();
        assert_eq!(places.len(), NODE_MAX);
    }
}
