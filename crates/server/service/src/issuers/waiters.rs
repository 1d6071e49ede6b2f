//! Limits the calls that wait for fetches.

use std::collections::BTreeMap;

use keyward_model::AccountId;
use parking_lot::Mutex;

/// The most calls that wait for the issuers of one account.
const PER_ACCOUNT_MAX: usize = 256;
/// While so many calls wait on a node, an account has only its reserve.
const SHARED_MAX: usize = 1024;
/// The places that other accounts cannot take from an account.
const RESERVE: usize = 8;

#[derive(Default)]
pub(super) struct Waiters(Mutex<BTreeMap<AccountId, usize>>);

/// One call's slot among the waiting calls.
pub(super) struct Place<'a>(&'a Waiters, AccountId);

impl Waiters {
    pub(super) fn enter(&self, account: AccountId) -> Option<Place<'_>> {
        let mut counts = self.0.lock();
        let max =
            if counts.values().sum::<usize>() < SHARED_MAX { PER_ACCOUNT_MAX } else { RESERVE };
        let count = counts.entry(account).or_default();
        (*count < max).then(|| {
            *count += 1;
            Place(self, account)
        })
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut counts = self.0.0.lock();
        match counts.get_mut(&self.1) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(counts.remove(&self.1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_with_slow_issuers_leave_places_for_another() {
        let waiters = Waiters::default();
        let flood = |number: u8| {
            let account = format!("11112222333{number}").parse().unwrap();
            (0..10_000).filter_map(|_| waiters.enter(account)).collect::<Vec<_>>()
        };
        let places: Vec<_> = (0..6).map(flood).collect();
        assert_eq!(places.iter().map(Vec::len).collect::<Vec<_>>(), [256, 256, 256, 256, 8, 8]);
        drop(places);
        assert!(waiters.0.lock().is_empty());
    }
}
