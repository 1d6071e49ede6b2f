//! What the clients of a run know: the changes they requested, the outcomes they got, and the
//! invariants that were violated.

pub use keyward_check::ObservedKeyState;
use std::collections::BTreeSet;

use keyward_check::{History, OperationOutcome, Step, WriteId};
use keyward_model::{ErrorCode, KmsError};
use parking_lot::Mutex;

use crate::counters::Counters;
use crate::invariants::no_secrets::Texts;
use crate::invariants::{Commands, ObservedResponse, PendingCommand};

/// The history of a key that a client created.
#[derive(Debug)]
pub struct KeyHistory {
    /// The key id.
    pub id: String,
    /// The key's state.
    pub state: History<ObservedKeyState>,
    /// The key's description.
    pub description: History<String>,
    /// The number of acknowledged rotations, and the number of rotations that may have happened.
    pub rotations: (usize, usize),
    /// Deletion dates that callers were told, in milliseconds.
    pub dates_ms: Vec<i64>,
    /// The step at which the key's deletion was first seen.
    pub deleted_since: Option<Step>,
}

/// A ciphertext that a client received.
#[derive(Clone, Debug)]
pub struct CiphertextSample {
    /// The key, as an index into [`ReferenceModel::keys`].
    pub key: usize,
    /// The ciphertext.
    pub blob: Vec<u8>,
    /// The plaintext.
    pub plaintext: Vec<u8>,
}

/// A change that a client requests. Keys and aliases are given by index.
#[derive(Clone, Debug)]
pub enum Change {
    /// CreateKey.
    Create,
    /// EnableKey or DisableKey.
    SetEnabled(usize, bool),
    /// UpdateKeyDescription.
    UpdateDescription(usize, String),
    /// RotateKeyOnDemand.
    Rotate(usize),
    /// ScheduleKeyDeletion, with the shortest waiting period.
    ScheduleDeletion(usize),
    /// CancelKeyDeletion.
    CancelDeletion(usize),
    /// CreateAlias: the alias, and its target key.
    CreateAlias(usize, usize),
    /// UpdateAlias: the alias, and its new target key.
    UpdateAlias(usize, usize),
    /// DeleteAlias.
    DeleteAlias(usize),
}

/// A change in flight.
#[derive(Debug)]
pub struct PendingChange {
    change: Change,
    began: Step,
    write: Option<WriteId>,
    command: Option<PendingCommand>,
}

/// What the response to a successful change says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Acknowledgement {
    /// The id of the created key.
    Created(String),
    /// The deletion date, in milliseconds.
    Date(i64),
    /// Nothing more.
    Done,
}

/// The outcome of a change, as its caller sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeOutcome {
    /// Acknowledged.
    Done,
    /// Nothing has changed. A retry may succeed.
    TryAgain,
    /// Nothing has changed. A retry would fail as well.
    Rejected,
    /// The change may still take effect.
    Unknown,
}

/// The maximum number of violations that are stored. Further ones rarely say anything new.
const VIOLATIONS_MAX: usize = 16;

/// What the clients of a run know.
#[derive(Debug, Default)]
pub struct ReferenceModel {
    /// Keys whose creation was acknowledged.
    pub keys: Vec<KeyHistory>,
    /// The keys in custom key stores whose deletion was requested.
    pub scheduled_in_stores: BTreeSet<String>,
    /// The key that each alias points at.
    pub aliases: Vec<History<Option<usize>>>,
    /// Ciphertexts to decrypt at random, and at the end.
    pub samples: Vec<CiphertextSample>,
    /// Ciphertexts that were made right after a rotation.
    pub rotation_samples: Vec<CiphertextSample>,
    /// Commands on keys and aliases, with their outcomes.
    pub commands: Commands,
    /// Plaintexts, and the messages of all errors.
    pub texts: Texts,
    /// Violated invariants.
    pub violations: Vec<String>,
    /// Counts of what happened.
    pub counters: Counters,
}

/// The reference model, as tasks share it.
pub type SharedReferenceModel = Mutex<ReferenceModel>;

/// Returns the name of an alias, by index.
#[must_use]
pub fn alias_name(alias: usize) -> String {
    format!("alias/sim-{alias}")
}

impl ReferenceModel {
    /// Records a violated invariant.
    pub fn add_violation(&mut self, what: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(what);
        }
    }

    /// Notes that a change reaches a node.
    pub fn begin(&mut self, change: Change, step: Step) -> PendingChange {
        let write = match &change {
            Change::Create => None,
            Change::SetEnabled(key, enabled) => {
                let view =
                    if *enabled { ObservedKeyState::Enabled } else { ObservedKeyState::Disabled };
                Some(self.keys[*key].state.begin(view, step))
            }
            Change::UpdateDescription(key, text) => {
                Some(self.keys[*key].description.begin(text.clone(), step))
            }
            Change::Rotate(key) => {
                self.keys[*key].rotations.1 += 1;
                None
            }
            Change::ScheduleDeletion(key) => {
                Some(self.keys[*key].state.begin(ObservedKeyState::Pending, step))
            }
            Change::CancelDeletion(key) => {
                Some(self.keys[*key].state.begin(ObservedKeyState::Disabled, step))
            }
            Change::CreateAlias(alias, key) | Change::UpdateAlias(alias, key) => {
                Some(self.aliases[*alias].begin(Some(*key), step))
            }
            Change::DeleteAlias(alias) => Some(self.aliases[*alias].begin(None, step)),
        };
        let command = self.commands.begin(&change, step);
        PendingChange { change, began: step, write, command }
    }

    /// Notes the end of a change. `rootless` says that the change failed because no root was
    /// available. Then its error is not checked here.
    pub fn end(
        &mut self,
        pending: &PendingChange,
        result: &Result<Acknowledgement, KmsError>,
        step: Step,
        rootless: bool,
    ) -> ChangeOutcome {
        let (end, outcome) = match result {
            Ok(_) => (OperationOutcome::Acknowledged(step), ChangeOutcome::Done),
            Err(error) if error.outcome_unknown => {
                (OperationOutcome::Unknown, ChangeOutcome::Unknown)
            }
            Err(error) if error.code.is_retryable() => {
                (OperationOutcome::Rejected, ChangeOutcome::TryAgain)
            }
            Err(_) => (OperationOutcome::Rejected, ChangeOutcome::Rejected),
        };
        match outcome {
            ChangeOutcome::Done => self.counters.acknowledged += 1,
            ChangeOutcome::Unknown => self.counters.unknown += 1,
            ChangeOutcome::TryAgain | ChangeOutcome::Rejected => self.counters.rejected += 1,
        }
        if let Some(command) = pending.command {
            self.commands.ended(command, &pending.change, end, step, result.as_ref().err());
        }
        if let Err(error) = result
            && !rootless
        {
            self.check_rejection(pending, error, step);
        }
        match (&pending.change, pending.write) {
            (Change::Create, _) => {
                if let Ok(Acknowledgement::Created(id)) = result {
                    self.created(id.clone(), pending.began, step);
                }
            }
            (Change::Rotate(key), _) => match end {
                OperationOutcome::Acknowledged(_) => self.keys[*key].rotations.0 += 1,
                OperationOutcome::Rejected => self.keys[*key].rotations.1 -= 1,
                OperationOutcome::Unknown => {}
            },
            (Change::ScheduleDeletion(key), Some(write)) => {
                self.keys[*key].state.ended(write, end);
                if let Ok(Acknowledgement::Date(date_ms)) = result {
                    self.keys[*key].dates_ms.push(*date_ms);
                    self.counters.scheduled += 1;
                }
            }
            (Change::CancelDeletion(key), Some(write)) => {
                self.keys[*key].state.ended(write, end);
                self.counters.cancelled += u64::from(result.is_ok());
            }
            (Change::SetEnabled(key, _), Some(write)) => self.keys[*key].state.ended(write, end),
            (Change::UpdateDescription(key, _), Some(write)) => {
                self.keys[*key].description.ended(write, end);
            }
            (
                Change::CreateAlias(alias, _)
                | Change::UpdateAlias(alias, _)
                | Change::DeleteAlias(alias),
                Some(write),
            ) => self.aliases[*alias].ended(write, end),
            (_, None) => {}
        }
        outcome
    }

    fn created(&mut self, id: String, began: Step, step: Step) {
        let mut state = History::new(ObservedKeyState::Absent);
        let write = state.begin(ObservedKeyState::Enabled, began);
        state.ended(write, OperationOutcome::Acknowledged(step));
        self.keys.push(KeyHistory {
            id,
            state,
            description: History::new(String::new()),
            rotations: (0, 0),
            dates_ms: Vec::new(),
            deleted_since: None,
        });
    }

    /// Checks the error of a change. It must fit the state of the key or alias, or the lack of a
    /// leader.
    fn check_rejection(&mut self, pending: &PendingChange, error: &KmsError, step: Step) {
        let key = match pending.change {
            Change::SetEnabled(key, _)
            | Change::UpdateDescription(key, _)
            | Change::Rotate(key)
            | Change::ScheduleDeletion(key)
            | Change::CancelDeletion(key)
            | Change::CreateAlias(_, key) => Some(key),
            _ => None,
        };
        let aliases = matches!(
            pending.change,
            Change::CreateAlias(..) | Change::UpdateAlias(..) | Change::DeleteAlias(_)
        );
        // The node may pass on an error of the leader, so no node is named.
        let observed = ObservedResponse {
            began: pending.began,
            ended: step,
            node: None,
            source: "a change".to_owned(),
        };
        let fits = match error.code {
            ErrorCode::DependencyTimeoutException => true,
            ErrorCode::DisabledException | ErrorCode::ConflictException => {
                matches!(pending.change, Change::Rotate(_))
            }
            ErrorCode::KMSInvalidStateException => {
                let pending_key = match pending.change {
                    // Only a key that is not pending deletion rejects this call with this code.
                    Change::CancelDeletion(_) => None,
                    Change::UpdateAlias(_, key) => Some(key),
                    _ => key,
                };
                if let Some(key) = pending_key {
                    self.check_state(key, ObservedKeyState::Pending, &observed);
                }
                pending_key.is_some() || matches!(pending.change, Change::CancelDeletion(_))
            }
            ErrorCode::LimitExceededException => true,
            ErrorCode::AlreadyExistsException => aliases,
            ErrorCode::NotFoundException => match key {
                Some(key) => {
                    self.check_state(key, ObservedKeyState::Absent, &observed);
                    true
                }
                None => aliases,
            },
            _ => false,
        };
        if !fits {
            self.add_violation(format!("an unexpected error of {:?}: {error:?}", pending.change));
        }
    }

    // --- Invariants.

    /// Checks that commands are linearizable.
    pub fn check_commands(&mut self) {
        let deleted: Vec<usize> =
            (0..self.keys.len()).filter(|key| self.keys[*key].deleted_since.is_some()).collect();
        for broken in self.commands.check(&deleted) {
            self.add_violation(broken);
        }
    }
}
