//! New keys that are disabled until a retry of their CreateKey succeeds.

use std::sync::Arc;

use keyward_model::limits::RETRY_WINDOW_MS;
use keyward_model::{KeyId, KeyState};

use super::receipts::{Receipt, Subject};
use crate::ids::CallId;
use crate::keys::rows::Key;
use crate::retries::RetriesPart;
use crate::tx::Tx;

impl Tx<'_, RetriesPart> {
    pub(crate) fn suspend_key(&mut self, id: KeyId, call: Option<&CallId>) {
        if let Some(key) = self.state.key(&id)
            && key.state == KeyState::Enabled
            && self.state.awaits_backup(id, &key.current_material().id)
        {
            let key = Key { state: KeyState::Disabled, ..Key::clone(key) };
            self.keys().put_key(key);
            if let Some(call) = call {
                self.switch_receipt(call, KeyState::Disabled);
            }
        }
    }

    pub(crate) fn resume_key(&mut self, call: &CallId) {
        if let Some(id) = self.switch_receipt(call, KeyState::Enabled)
            && let Some(key) = self.state.key(&id).filter(|key| key.state == KeyState::Disabled)
        {
            let key = Key { state: KeyState::Enabled, ..Key::clone(key) };
            self.keys().put_key(key);
        }
    }

    /// Keeps a retry of CreateKey from enabling a key whose state somebody has set since.
    pub(crate) fn end_suspension(&mut self, key: &Key) {
        let is_recent = self.date().0 - key.created.0 <= RETRY_WINDOW_MS;
        if key.state != KeyState::Disabled || !is_recent || self.state.journal().awaited == 0 {
            return;
        }
        let creation = self.state.receipts.of_payer(key.account).find(|call| {
            let subject = self.state.receipt(call, self.date()).map(|receipt| &receipt.subject);
            matches!(subject, Some(Subject::Key(created)) if created.id == key.id)
        });
        if let Some(call) = creation {
            self.switch_receipt(&call, KeyState::Enabled);
        }
    }

    /// Sets the state of the key in a receipt of CreateKey. Returns the key's id if that changed
    /// its state.
    fn switch_receipt(&mut self, call: &CallId, state: KeyState) -> Option<KeyId> {
        let receipt = Arc::clone(self.state.receipt(call, self.date())?);
        let Subject::Key(key) = &receipt.subject else { return None };
        let subject = Subject::Key(Arc::new(Key { state, ..Key::clone(key) }));
        self.put_receipt(Receipt { subject, ..Receipt::clone(&receipt) });
        (key.state != state).then_some(key.id)
    }
}
