//! A key as a sequential object: its states, and the operations that read or change them.

use crate::linearizability::Model;

/// The state of a key, as the response to a call shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObservedKeyState {
    /// The key does not exist: NotFoundException.
    Absent,
    /// The key works.
    Enabled,
    /// The key is disabled: DisabledException.
    Disabled,
    /// The key waits for its deletion, or is unavailable: KMSInvalidStateException.
    Pending,
}

impl From<keyward_model::KeyState> for ObservedKeyState {
    fn from(state: keyward_model::KeyState) -> Self {
        match state {
            keyward_model::KeyState::Enabled | keyward_model::KeyState::Updating => Self::Enabled,
            keyward_model::KeyState::Disabled | keyward_model::KeyState::PendingImport => {
                Self::Disabled
            }
            keyward_model::KeyState::PendingDeletion
            | keyward_model::KeyState::PendingReplicaDeletion
            | keyward_model::KeyState::Unavailable => Self::Pending,
            keyward_model::KeyState::Creating => Self::Absent,
        }
    }
}

/// An action on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAction {
    /// EnableKey.
    Enable,
    /// DisableKey.
    Disable,
    /// UpdateKeyDescription: a change that leaves the key's state as it is.
    Describe,
    /// RotateKeyOnDemand.
    Rotate,
    /// ScheduleKeyDeletion.
    Schedule,
    /// CancelKeyDeletion.
    Cancel,
    /// The Region deletes the key after its waiting period.
    Delete,
    /// A call that only shows the key's state.
    Show,
}

/// An action and its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyOperation(pub KeyAction, pub KeyResponse);

/// The response to an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyResponse {
    /// The action succeeded.
    Done,
    /// The action was rejected, because the key was in that state.
    Was(ObservedKeyState),
    /// The action was rejected, because the key did not wait for its deletion.
    NotPending,
}

/// A key as a sequential object.
pub struct KeyModel;

impl Model for KeyModel {
    type State = ObservedKeyState;
    type Operation = KeyOperation;

    fn apply(
        state: &ObservedKeyState,
        KeyOperation(action, response): &KeyOperation,
    ) -> Option<ObservedKeyState> {
        use ObservedKeyState::{Absent, Disabled, Enabled, Pending};
        let is_possible = match response {
            KeyResponse::Was(observed) => return (state == observed).then_some(*state),
            KeyResponse::NotPending => {
                return matches!(state, Enabled | Disabled).then_some(*state);
            }
            KeyResponse::Done => match action {
                KeyAction::Cancel | KeyAction::Delete => *state == Pending,
                KeyAction::Rotate => *state == Enabled,
                _ => matches!(state, Enabled | Disabled),
            },
        };
        let after = match action {
            KeyAction::Enable => Enabled,
            KeyAction::Disable | KeyAction::Cancel => Disabled,
            KeyAction::Schedule => Pending,
            KeyAction::Delete => Absent,
            KeyAction::Describe | KeyAction::Rotate | KeyAction::Show => *state,
        };
        is_possible.then_some(after)
    }
}
