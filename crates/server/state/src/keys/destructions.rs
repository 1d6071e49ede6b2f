//! When keys and imported materials are destroyed.

use keyward_model::{KeyId, KeyMaterialId, Timestamp};

use crate::keys::KeysPart;

/// The longest waiting period of a deletion.
const WAIT_DAYS_MAX: u8 = 30;

/// A pending deletion of a key, or expiry of imported material.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Destruction {
    /// When it is due.
    pub date: Timestamp,
    /// The key.
    pub key: KeyId,
    /// The material that expires. `None` if the whole key is deleted.
    pub material: Option<KeyMaterialId>,
}

impl KeysPart {
    /// Returns the deletions and then the expiries that are due at `now`, each earliest first.
    pub fn destructions_due(&self, now: Timestamp) -> impl Iterator<Item = Destruction> {
        let deletions = self.deletions_due.keys().take_while(move |(date, _)| *date <= now);
        let deletions = deletions.map(|&(date, key)| Destruction { date, key, material: None });
        let expiries = self.expiries().take_while(move |(date, ..)| *date <= now);
        deletions.chain(expiries.map(|(date, key, id)| Destruction {
            date,
            key,
            material: Some(id),
        }))
    }

    /// Returns the date of a destruction, postponed by the time of its wait that nobody has witnessed.
    #[must_use]
    pub fn end_of_wait(&self, due: &Destruction) -> Timestamp {
        let Some(key) = self.key(&due.key) else { return due.date };
        let days = if key.deletion_days == 0 { WAIT_DAYS_MAX } else { key.deletion_days };
        let began = match &due.material {
            // The time of the import can be in the future if Region time was set back after a jump.
            Some(id) => key
                .imports
                .get(id)
                .and_then(|import| import.imported)
                .filter(|at| *at <= self.date()),
            None => Some(Timestamp(due.date.0 - i64::from(days) * Timestamp::DAY_MS)),
        };
        self.clock.end_of_wait(began.unwrap_or(key.created), due.date)
    }
}
