//! Rejects calls at once when too many are in flight, instead of queueing them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use keyward_model::limits::{CALLS_IN_FLIGHT_MAX, WAITS_IN_FLIGHT_MAX};
use keyward_model::{ErrorCode, KmsError};

/// The calls that share a limit. A flood in one class does not affect the others.
#[derive(Clone, Copy)]
pub(crate) enum Load {
    Keys,
    /// WaitForChange.
    Waits,
    /// IAM, STS and renewals.
    Identities,
    Operators,
    /// Status and repair.
    Repair,
}

/// The number of calls in flight, for each [`Load`].
#[derive(Default)]
pub(crate) struct InFlight([Arc<AtomicUsize>; Load::Repair as usize + 1]);

/// Counts a call as in flight until it is dropped, whether the call completes or not.
pub(crate) struct Place(Arc<AtomicUsize>);

impl Drop for Place {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl InFlight {
    pub(crate) fn enter(&self, load: Load) -> Result<Place, KmsError> {
        let max = match load {
            Load::Waits => WAITS_IN_FLIGHT_MAX,
            Load::Keys | Load::Identities | Load::Operators | Load::Repair => CALLS_IN_FLIGHT_MAX,
        };
        let place = Place(Arc::clone(&self.0[load as usize]));
        if place.0.fetch_add(1, Ordering::Relaxed) < max {
            return Ok(place);
        }
        let why = format!(
            "this node has reached its limit of {max} such calls in flight: try again later"
        );
        Err(KmsError::new(ErrorCode::ThrottlingException, why))
    }
}
