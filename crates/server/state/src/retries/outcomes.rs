//! The outcomes of recent commands, so that a repeated command is applied once.

use std::io;
use std::sync::Arc;

use keyward_model::limits::{OUTCOME_KEPT_MS, OUTCOMES_KEPT_MAX};
use keyward_model::{RegionVersion, Timestamp};

use crate::codec;
use crate::ids::CommandId;
use crate::outcome::Outcome;
use crate::retries::RetriesPart;
use crate::store::{StoreSnapshot, Table};
use crate::tables::{Schema, raw, table};
use crate::tx::Tx;

/// The most by which one command can age the recorded outcomes, in milliseconds, however far Region
/// time has advanced since the previous command. It is the longest time that a call may take.
const OUTCOME_GAP_MAX_MS: i64 = 60_000;
/// The most outcomes that one command removes for their age. All those of a burst expire at once, and calls wait
/// for the thread that applies commands.
const EXPIRED_PER_COMMAND_MAX: usize = 256;

table! {
    /// Outcomes of recent commands.
    OutcomesTable: Outcomes = 7, "outcomes" in retries::RetriesPart, since OLDEST,
    backup Later, restore Omits, link Ignores, budget Ignores;
    row (Timestamp, Outcome), key CommandId as raw;
    load RetriesPart::load_outcomes;
}

impl RetriesPart {
    fn load_outcomes(&mut self, rows: &dyn StoreSnapshot) -> io::Result<()> {
        rows.scan(Table::Outcomes, &mut |id, bytes| {
            let id = CommandId::try_from(id)
                .map_err(|_| io::Error::other("table outcomes: a row key has the wrong length"))?;
            let kept = OutcomesTable::decode(bytes)?;
            self.outcome_ages.insert_mut((kept.0, id), ());
            self.outcomes.insert_mut(id, Arc::new(kept));
            Ok(())
        })
    }

    /// Returns the outcome of a recently applied command.
    #[must_use]
    pub fn outcome(&self, id: &CommandId) -> Option<&Outcome> {
        self.outcomes.get(id).map(|recorded| &recorded.1)
    }

    /// Returns the time for the outcome of a command that has moved the stamp from `before` to `now`.
    pub(crate) fn outcome_time(&self, before: Timestamp, now: Timestamp) -> Timestamp {
        // Region time can jump after a night without power, or when an operator advances the clock. A
        // jump must not expire an outcome, because a retry would then apply the command a second time.
        let passed = (now.0 - before.0).min(OUTCOME_GAP_MAX_MS);
        let last = self.outcome_ages.last().map_or(now, |((last, _), ())| *last);
        Timestamp(last.0.saturating_add(passed))
    }
}

impl Tx<'_, RetriesPart> {
    /// Records the outcome, and removes old outcomes, or the oldest ones if there are too many.
    /// `recorded_at` is Region time without its long jumps, and determines the age of outcomes.
    pub(crate) fn record_outcome(
        &mut self,
        id: CommandId,
        outcome: &Outcome,
        recorded_at: Timestamp,
    ) {
        let recorded = (recorded_at, outcome.clone());
        let row = codec::encode_with_details(self.state.version(), &recorded);
        self.batch.put_bytes::<OutcomesTable>(&id, row);
        self.state.outcomes.insert_mut(id, Arc::new(recorded));
        self.state.outcome_ages.insert_mut((recorded_at, id), ());
        let is_gradual = self.state.version() >= RegionVersion::GRADUAL_EXPIRY;
        let mut left = if is_gradual { EXPIRED_PER_COMMAND_MAX } else { usize::MAX };
        while let Some(&(time, id)) = self.state.outcome_ages.first().map(|(age, ())| age) {
            let is_old = left > 0 && time.0 + OUTCOME_KEPT_MS < recorded_at.0;
            if !is_old && self.state.outcomes.size() <= OUTCOMES_KEPT_MAX {
                break;
            }
            left = left.saturating_sub(1);
            self.state.outcome_ages.remove_mut(&(time, id));
            self.state.outcomes.remove_mut(&id);
            self.batch.delete::<OutcomesTable>(&id);
        }
    }
}
