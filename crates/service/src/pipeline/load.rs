//! Rejects calls at once when too many are in flight, instead of queueing them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use keyward_model::limits::{CALLS_IN_FLIGHT_MAX, WAITS_IN_FLIGHT_MAX};
use keyward_model::{AccountId, ErrorCode, KmsError};
use parking_lot::Mutex;

/// The calls that share a limit. A flood in one class does not affect the others.
#[derive(Clone, Copy)]
pub(crate) enum Load {
    Keys,
    /// WaitForChange.
    Waits,
    /// IAM, STS and renewals.
    Identities,
    Operators,
    /// Snapshots and reads of audit trails. A backup identity cannot crowd out its own revocation.
    Backups,
    /// Status and repair.
    Repair,
}

/// The calls in flight, for each [`Load`].
#[derive(Default)]
pub(crate) struct InFlight([Arc<Calls>; Load::Repair as usize + 1]);

/// The first half of the places goes to whoever comes, without a lock. Of the second half, an account
/// gets a place only while it has fewer than are free. So it always leaves some for the others.
#[derive(Default)]
struct Calls {
    all: AtomicUsize,
    of_second_half: Mutex<BTreeMap<AccountId, usize>>,
}

/// Counts a call as in flight until it is dropped, whether the call completes or not.
pub(crate) struct Place {
    calls: Arc<Calls>,
    /// The account that is charged for a place in the second half.
    account: Option<AccountId>,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.calls.all.fetch_sub(1, Ordering::Relaxed);
        if let Some(account) = self.account
            && let Entry::Occupied(mut count) = self.calls.of_second_half.lock().entry(account)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

impl InFlight {
    /// Takes a place for a call that this account pays for.
    pub(crate) fn enter(&self, load: Load, payer: Option<AccountId>) -> Result<Place, KmsError> {
        let (max, payer) = match load {
            Load::Waits => (WAITS_IN_FLIGHT_MAX, payer),
            Load::Keys | Load::Identities => (CALLS_IN_FLIGHT_MAX, payer),
            Load::Operators | Load::Backups | Load::Repair => (CALLS_IN_FLIGHT_MAX, None),
        };
        let refuse = |why: String| Err(KmsError::new(ErrorCode::ThrottlingException, why));
        let mut place = Place { calls: Arc::clone(&self.0[load as usize]), account: None };
        let taken = place.calls.all.fetch_add(1, Ordering::Relaxed);
        if taken >= max {
            return refuse(format!(
                "this node has reached its limit of {max} such calls in flight: try again later"
            ));
        }
        let Some(payer) = payer.filter(|_| taken >= max / 2) else { return Ok(place) };
        place.account = Some(payer);
        let held =
            *place.calls.of_second_half.lock().entry(payer).and_modify(|n| *n += 1).or_insert(1);
        if held > max - taken {
            return refuse(format!(
                "account {payer} has reached its share of this node's {max} such calls in flight: \
                 try again later"
            ));
        }
        Ok(place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_account_cannot_take_all_places() {
        for (load, max) in [(Load::Keys, CALLS_IN_FLIGHT_MAX), (Load::Waits, WAITS_IN_FLIGHT_MAX)] {
            let in_flight = InFlight::default();
            let fill = |digit: &str| {
                let enter = |_| in_flight.enter(load, digit.repeat(12).parse().ok()).ok();
                Vec::from_iter((0..2 * max).filter_map(enter))
            };
            let places = ["1", "2", "3"].map(fill);
            assert_eq!(places.each_ref().map(Vec::len), [max * 3 / 4, max / 8, max / 16]);
            drop(places);
            assert!(in_flight.0[load as usize].of_second_half.lock().is_empty());
            assert_eq!(fill("2").len(), max * 3 / 4);
        }
    }
}
