//! Rejects calls at once when too many are in flight, instead of queueing them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use keyward_model::limits::{CALLS_IN_FLIGHT_MAX, WAITS_IN_FLIGHT_MAX};
use keyward_model::{AccountId, ErrorCode, KmsError};
use parking_lot::Mutex;

use crate::access::call::Caller;
use crate::audit::Trace;

/// The calls that share a limit. A flood in one class does not affect the others.
#[derive(Clone, Copy)]
pub(crate) enum Load {
    Keys,
    /// WaitForChange.
    Waits,
    /// IAM, STS and renewals.
    Identities,
    /// AssumeRoleWithWebIdentity, which anybody can call.
    WebIdentities,
    Operators,
    /// Snapshots and reads of audit trails. A backup identity cannot crowd out its own revocation.
    Backups,
    /// Status and repair.
    Repair,
}

/// Whose share of the places a call uses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Payer {
    Account(AccountId),
    /// The network of a caller without credentials.
    Network(u64),
}

impl Payer {
    pub(crate) fn of(caller: Option<&Caller>, trace: &Trace) -> Self {
        caller
            .map_or_else(|| Self::Network(network_of(trace)), |caller| Self::Account(caller.payer))
    }
}

/// Returns a number for the client's IPv4 address, or for its IPv6 /64.
pub(crate) fn network_of(trace: &Trace) -> u64 {
    match trace.client.as_ref().and_then(|client| client.ip).map(|ip| ip.to_canonical()) {
        Some(IpAddr::V4(address)) => address.to_bits().into(),
        Some(IpAddr::V6(address)) => (address.to_bits() >> 64) as u64,
        None => 0,
    }
}

/// A shorter wait shows a busy moment, and no overload.
const OVERLOAD_WAIT_MIN: Duration = Duration::from_millis(50);

/// Returns whether a call has waited for a quarter of its timeout. It has then waited about as long
/// in its socket, and its response will wait too. Refusing a cheap call saves little work. But the
/// error still arrives in time, and tells the client to slow down before all of its calls time out.
pub(crate) fn is_late(waited: Duration, timeout: Duration) -> bool {
    waited >= OVERLOAD_WAIT_MIN && waited > timeout / 4
}

pub(crate) fn overloaded() -> KmsError {
    let why = "this node is overloaded, and the call would be late: send fewer \
               calls at once, or add nodes";
    KmsError::new(ErrorCode::ThrottlingException, why)
}

/// The calls in flight, for each [`Load`].
#[derive(Default)]
pub(crate) struct InFlight([Arc<Calls>; Load::Repair as usize + 1]);

/// The first half of the places goes to whoever comes, without a lock. Of the second half, a payer
/// gets a place only while it has fewer than are free. So it always leaves some for the others.
#[derive(Default)]
struct Calls {
    all: AtomicUsize,
    of_second_half: Mutex<BTreeMap<Payer, usize>>,
}

/// Counts a call as in flight until it is dropped, whether the call completes or not.
pub(crate) struct Place {
    calls: Arc<Calls>,
    /// Who is charged for the place. Set only if half of all places were already taken.
    payer: Option<Payer>,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.calls.all.fetch_sub(1, Ordering::Relaxed);
        if let Some(payer) = self.payer
            && let Entry::Occupied(mut count) = self.calls.of_second_half.lock().entry(payer)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

impl InFlight {
    /// Admits a call and counts it as in flight, or throttles it if there are too many.
    pub(crate) fn enter(&self, load: Load, payer: Payer) -> Result<Place, KmsError> {
        let (max, payer) = match load {
            Load::Waits => (WAITS_IN_FLIGHT_MAX, Some(payer)),
            Load::Keys | Load::Identities | Load::WebIdentities => {
                (CALLS_IN_FLIGHT_MAX, Some(payer))
            }
            Load::Operators | Load::Backups | Load::Repair => (CALLS_IN_FLIGHT_MAX, None),
        };
        let refuse = |why: String| Err(KmsError::new(ErrorCode::ThrottlingException, why));
        let mut place = Place { calls: Arc::clone(&self.0[load as usize]), payer: None };
        let taken = place.calls.all.fetch_add(1, Ordering::Relaxed);
        if taken >= max {
            return refuse(format!(
                "this node has reached its limit of {max} such calls in flight: try again later"
            ));
        }
        let Some(payer) = payer.filter(|_| taken >= max / 2) else { return Ok(place) };
        place.payer = Some(payer);
        let held =
            *place.calls.of_second_half.lock().entry(payer).and_modify(|n| *n += 1).or_insert(1);
        if held > max - taken {
            let who = match payer {
                Payer::Account(account) => format!("account {account}"),
                Payer::Network(_) => "this address".to_owned(),
            };
            return refuse(format!(
                "{who} has reached its share of this node's {max} such calls in flight: try again \
                 later"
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
                let payer = Payer::Account(digit.repeat(12).parse().unwrap());
                let enter = |_| in_flight.enter(load, payer).ok();
                Vec::from_iter((0..2 * max).filter_map(enter))
            };
            let places = ["1", "2", "3"].map(fill);
            assert_eq!(places.each_ref().map(Vec::len), [max * 3 / 4, max / 8, max / 16]);
            drop(places);
            assert!(in_flight.0[load as usize].of_second_half.lock().is_empty());
            assert_eq!(fill("2").len(), max * 3 / 4);
        }
    }

    #[test]
    fn a_network_of_strangers_takes_neither_all_places_nor_those_of_signed_calls() {
        let in_flight = InFlight::default();
        let fill = |load, address: &str| {
            let client = keyward_audit::ClientDetails::new(address.parse().ok(), None, None);
            let payer = Payer::of(None, &Trace { client: Some(client.into()), ..Trace::default() });
            Vec::from_iter(
                (0..CALLS_IN_FLIGHT_MAX).filter_map(|_| in_flight.enter(load, payer).ok()),
            )
        };
        let addresses = ["2001:db8::1", "2001:db8::2", "192.0.2.1"];
        let places = addresses.map(|address| fill(Load::WebIdentities, address));
        let (most, rest) = (CALLS_IN_FLIGHT_MAX * 3 / 4, CALLS_IN_FLIGHT_MAX / 8);
        assert_eq!(places.each_ref().map(Vec::len), [most, 0, rest]);
        assert_eq!(fill(Load::Identities, addresses[0]).len(), most);
    }
}
