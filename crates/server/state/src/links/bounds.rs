//! Bounds on values that a linked Region sends.

use keyward_model::limits::AUTHORITY_BYTES_MAX;
use keyward_model::{KmsError, Region, Timestamp};

use crate::links::LinksPart;

/// The latest time that is accepted from another Region, in milliseconds: the year 3237. It keeps
/// sums of times from overflowing.
const TIME_MAX_MS: i64 = 40_000_000_000_000;

/// Returns the time, or the nearest one that is accepted from another Region.
pub(crate) fn bounded_time(time: Timestamp) -> Timestamp {
    Timestamp(time.0.clamp(0, TIME_MAX_MS))
}

/// Rejects an authority of another Region whose certificate is too large.
pub(crate) fn check_authority_size(region: &Region, certificate: &[u8]) -> Result<(), KmsError> {
    if certificate.len() <= AUTHORITY_BYTES_MAX {
        return Ok(());
    }
    Err(KmsError::validation(format!(
        "the certificate of {region}'s authority has {} bytes: at most {AUTHORITY_BYTES_MAX} are \
         allowed",
        certificate.len()
    )))
}

impl LinksPart {
    /// Rejects a row whose home Region has the id of another Region.
    pub(crate) fn check_home(
        &self,
        from: &Region,
        home: &Region,
        home_id: &[u8; 16],
    ) -> Result<(), KmsError> {
        let agrees = |id: &[u8; 16], name: &Region| home_id != id || home == name;
        let own_agrees =
            self.region.as_ref().is_none_or(|facts| agrees(&facts.region_id, &facts.region));
        if own_agrees && self.peer_regions().all(|peer| agrees(&peer.region_id, &peer.region)) {
            return Ok(());
        }
        Err(KmsError::validation(format!(
            "{from} replicates a row of Region {home} with the id of another Region"
        )))
    }
}
