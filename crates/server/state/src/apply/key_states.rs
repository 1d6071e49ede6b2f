//! The commands that set the state of a key. They also change the receipt of its creation.

use keyward_api::Operation;
use keyward_model::well_known::TANG_BLOCK_TAG;
use keyward_model::{KeyId, KeyState, RegionVersion};

use crate::keys::rows::Key;
use crate::outcome::{DONE, Outcome, Reply};
use crate::state::State;
use crate::tx::Tx;

impl Tx<'_, State> {
    pub(super) fn set_enabled(&mut self, id: KeyId, enabled: bool) -> Outcome {
        let (operation, state) = match enabled {
            true if self.state.is_updating(&id) => (Operation::EnableKey, KeyState::Updating),
            true => (Operation::EnableKey, KeyState::Enabled),
            false => (Operation::DisableKey, KeyState::Disabled),
        };
        // Whoever disables a key of a blocked Tang name wants it to stay disabled once the name is enabled.
        let outlasts_block = !enabled && self.state.version() >= RegionVersion::RISKS;
        self.edit_state(operation, id, |key| {
            if outlasts_block && key.state == KeyState::Disabled {
                key.tags.remove(TANG_BLOCK_TAG);
            }
            key.state = state;
        })
    }

    pub(super) fn schedule_deletion(&mut self, key: KeyId, window_days: u32) -> Outcome {
        let present = self.state.key_for(Operation::ScheduleKeyDeletion, key)?;
        if self.keys().wait_for_replicas(&present, window_days)? {
            return Ok(Reply::WaitsForReplicas);
        }
        let (date, days) =
            (self.date().plus_days(window_days), self.state.stored_days(window_days));
        self.edit_state(Operation::ScheduleKeyDeletion, key, |key| {
            key.state = KeyState::PendingDeletion;
            (key.deletion_date, key.deletion_days) = (Some(date), days);
        })?;
        Ok(Reply::DeletionDate(date))
    }

    /// Changes the state of a key, if its present one allows the operation.
    fn edit_state(
        &mut self,
        operation: Operation,
        id: KeyId,
        change: impl FnOnce(&mut Key),
    ) -> Outcome {
        let mut key = Key::clone(&*self.state.key_for(operation, id)?);
        self.retries().end_suspension(&key);
        change(&mut key);
        self.keys().put_key(key);
        DONE
    }
}
