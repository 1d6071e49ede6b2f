//! **Commands are linearizable** (invariant 3). The commands on one key, and those on one alias,
//! took effect one after the other, each between its call and its response, with the outcomes that
//! callers got. A command with an unknown outcome may take effect later, or never. The values that
//! every node shows at the end are part of the history.
//!
//! The API has no linearizable reads. `crates/lab/check/src/history.rs` checks all other reads.

use std::collections::BTreeMap;

use keyward_check::key::{KeyAction, KeyModel, KeyOperation, KeyResponse};
use keyward_check::linearizability::{Model, Operations};
use keyward_check::{ObservedKeyState, OperationOutcome, Step};
use keyward_model::{ErrorCode, KmsError};

use crate::reference_model::Change;

/// A command on an alias, or an observation of the alias. Keys are given by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AliasCommand {
    Create(usize),
    Update(usize),
    Delete,
    /// The Region deleted the alias together with its key.
    DeleteWith(usize),
    /// Whether the alias exists, as the error of a command said.
    Exists(bool),
    /// The alias was observed to point at this key.
    Points(Option<usize>),
}

/// An alias as a sequential object: the key that it points at.
struct AliasModel;

impl Model for AliasModel {
    type State = Option<usize>;
    type Operation = AliasCommand;

    fn apply(state: &Option<usize>, command: &AliasCommand) -> Option<Option<usize>> {
        match *command {
            AliasCommand::Create(key) => state.is_none().then_some(Some(key)),
            AliasCommand::Update(key) => state.is_some().then_some(Some(key)),
            AliasCommand::Delete => state.is_some().then_some(None),
            AliasCommand::DeleteWith(key) => (*state == Some(key)).then_some(None),
            AliasCommand::Exists(exists) => (state.is_some() == exists).then_some(*state),
            AliasCommand::Points(to) => (*state == to).then_some(to),
        }
    }
}

/// The number of a command in flight.
#[derive(Clone, Copy, Debug)]
pub enum PendingCommand {
    /// A key, and the number of the command.
    Key(usize, usize),
    /// An alias, and the number of the command.
    Alias(usize, usize),
}

/// All commands of a run, by key and by alias.
#[derive(Debug, Default)]
pub struct Commands {
    keys: BTreeMap<usize, Operations<KeyOperation>>,
    aliases: BTreeMap<usize, Operations<AliasCommand>>,
}

fn of_key(change: &Change) -> Option<(usize, KeyAction)> {
    match change {
        Change::SetEnabled(key, true) => Some((*key, KeyAction::Enable)),
        Change::SetEnabled(key, false) => Some((*key, KeyAction::Disable)),
        Change::UpdateDescription(key, _) => Some((*key, KeyAction::Describe)),
        Change::Rotate(key) => Some((*key, KeyAction::Rotate)),
        Change::ScheduleDeletion(key) => Some((*key, KeyAction::Schedule)),
        Change::CancelDeletion(key) => Some((*key, KeyAction::Cancel)),
        _ => None,
    }
}

fn of_alias(change: &Change) -> Option<(usize, AliasCommand)> {
    match change {
        Change::CreateAlias(alias, key) => Some((*alias, AliasCommand::Create(*key))),
        Change::UpdateAlias(alias, key) => Some((*alias, AliasCommand::Update(*key))),
        Change::DeleteAlias(alias) => Some((*alias, AliasCommand::Delete)),
        _ => None,
    }
}

impl Commands {
    /// Notes that a command reaches a node. Returns `None` for CreateKey, which is not checked.
    pub fn begin(&mut self, change: &Change, step: Step) -> Option<PendingCommand> {
        if let Some((key, command)) = of_key(change) {
            let operation = KeyOperation(command, KeyResponse::Done);
            let number = self.keys.entry(key).or_default().begin(operation, step);
            return Some(PendingCommand::Key(key, number));
        }
        let (alias, command) = of_alias(change)?;
        let number = self.aliases.entry(alias).or_default().begin(command, step);
        Some(PendingCommand::Alias(alias, number))
    }

    /// Notes the end of a command: acknowledged, rejected, or unknown.
    pub fn ended(
        &mut self,
        id: PendingCommand,
        change: &Change,
        end: OperationOutcome,
        step: Step,
        error: Option<&KmsError>,
    ) {
        let code = error.filter(|_| end == OperationOutcome::Rejected).map(|error| error.code);
        match id {
            PendingCommand::Key(key, number) => {
                let Some((_, command)) = of_key(change) else { return };
                let outcome = match code {
                    Some(ErrorCode::KMSInvalidStateException) if command == KeyAction::Cancel => {
                        Some(KeyResponse::NotPending)
                    }
                    Some(ErrorCode::KMSInvalidStateException) => {
                        Some(KeyResponse::Was(ObservedKeyState::Pending))
                    }
                    Some(ErrorCode::DisabledException) => {
                        Some(KeyResponse::Was(ObservedKeyState::Disabled))
                    }
                    Some(ErrorCode::NotFoundException) => {
                        Some(KeyResponse::Was(ObservedKeyState::Absent))
                    }
                    _ => None,
                };
                let end = outcome.map_or(end, |_| OperationOutcome::Acknowledged(step));
                let operation = KeyOperation(command, outcome.unwrap_or(KeyResponse::Done));
                self.keys.entry(key).or_default().ended(number, operation, end);
            }
            PendingCommand::Alias(alias, number) => {
                let Some((_, command)) = of_alias(change) else { return };
                let outcome = match (code, command) {
                    (Some(ErrorCode::AlreadyExistsException), _) => {
                        Some(AliasCommand::Exists(true))
                    }
                    // For other commands, the error may mean that the key does not exist.
                    (Some(ErrorCode::NotFoundException), AliasCommand::Delete) => {
                        Some(AliasCommand::Exists(false))
                    }
                    _ => None,
                };
                let end = outcome.map_or(end, |_| OperationOutcome::Acknowledged(step));
                self.aliases.entry(alias).or_default().ended(
                    number,
                    outcome.unwrap_or(command),
                    end,
                );
            }
        }
    }

    /// Notes the state of a key that a node showed after the last change.
    pub fn shown(&mut self, key: usize, view: ObservedKeyState, began: Step, ended: Step) {
        let (operations, show) = (
            self.keys.entry(key).or_default(),
            KeyOperation(KeyAction::Show, KeyResponse::Was(view)),
        );
        let number = operations.begin(show, began);
        operations.ended(number, show, OperationOutcome::Acknowledged(ended));
    }

    /// Notes the target of an alias that a node showed after the last change.
    pub fn points(&mut self, alias: usize, to: Option<usize>, began: Step, ended: Step) {
        let operations = self.aliases.entry(alias).or_default();
        let number = operations.begin(AliasCommand::Points(to), began);
        operations.ended(number, AliasCommand::Points(to), OperationOutcome::Acknowledged(ended));
    }

    /// Checks that the history is linearizable. `deleted` lists the keys that the Region deleted.
    #[must_use]
    pub fn check(&self, deleted: &[usize]) -> Vec<String> {
        let mut broken = Vec::new();
        for (key, operations) in &self.keys {
            let mut operations = operations.clone();
            if deleted.contains(key) {
                operations.begin(KeyOperation(KeyAction::Delete, KeyResponse::Done), 0);
            }
            if let Err((command, began, ended)) =
                operations.check::<KeyModel>(ObservedKeyState::Enabled)
            {
                broken.push(format!(
                    "NOT LINEARIZABLE: {command:?} of key {key}, from step {began} to {ended}"
                ));
            }
        }
        for (alias, operations) in &self.aliases {
            let mut operations = operations.clone();
            for key in deleted {
                operations.begin(AliasCommand::DeleteWith(*key), 0);
            }
            if let Err((command, began, ended)) = operations.check::<AliasModel>(None) {
                broken.push(format!(
                    "NOT LINEARIZABLE: {command:?} of alias {alias}, from step {began} to {ended}"
                ));
            }
        }
        broken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(changes: &[(Change, Step, Step, Option<ErrorCode>)], deleted: &[usize]) -> Vec<String> {
        let mut commands = Commands::default();
        for (change, began, ended, rejected) in changes {
            let id = commands.begin(change, *began).expect("a command");
            let error = rejected.map(|code| KmsError::new(code, ""));
            let end = match (rejected, ended) {
                (Some(_), _) => OperationOutcome::Rejected,
                (None, 0) => OperationOutcome::Unknown,
                (None, ended) => OperationOutcome::Acknowledged(*ended),
            };
            commands.ended(id, change, end, *ended, error.as_ref());
        }
        commands.check(deleted)
    }

    const INVALID: Option<ErrorCode> = Some(ErrorCode::KMSInvalidStateException);

    #[test]
    fn commands_on_a_key_take_effect_one_after_the_other() {
        use Change::{
            CancelDeletion as Cancel, Rotate, ScheduleDeletion as Schedule, SetEnabled,
            UpdateDescription as Describe,
        };
        let text = || "text".to_owned();
        assert!(
            run(&[(SetEnabled(0, false), 1, 2, None), (Schedule(0), 3, 4, None)], &[]).is_empty()
        );
        // A key that is pending deletion cannot get a new description, and its deletion can be
        // cancelled only once.
        let described = [(Schedule(0), 1, 2, None), (Describe(0, text()), 3, 4, None)];
        assert_eq!(run(&described, &[]).len(), 1);
        let rejected = [(Schedule(0), 1, 2, None), (Describe(0, text()), 3, 4, INVALID)];
        assert!(run(&rejected, &[]).is_empty());
        assert_eq!(run(&[(Describe(0, text()), 3, 4, INVALID)], &[]).len(), 1);
        let twice = [(Schedule(0), 1, 2, None), (Cancel(0), 3, 6, None), (Cancel(0), 4, 5, None)];
        assert_eq!(run(&twice, &[]).len(), 1);
        let once = [(Schedule(0), 1, 2, None), (Cancel(0), 3, 6, None), (Cancel(0), 4, 5, INVALID)];
        assert!(run(&once, &[]).is_empty());
        let rotated = [(SetEnabled(0, false), 1, 2, None), (Rotate(0), 3, 4, None)];
        assert_eq!(run(&rotated, &[]).len(), 1);
        // A command with an unknown outcome may have taken effect.
        let unknown = [
            (SetEnabled(0, false), 1, 2, None),
            (SetEnabled(0, true), 3, 0, None),
            (Rotate(0), 5, 6, None),
        ];
        assert!(run(&unknown, &[]).is_empty());
    }

    #[test]
    fn a_key_is_deleted_once_and_permanently() {
        let absent = Some(ErrorCode::NotFoundException);
        let gone =
            [(Change::ScheduleDeletion(0), 1, 2, None), (Change::CancelDeletion(0), 3, 4, absent)];
        assert!(run(&gone, &[0]).is_empty());
        assert_eq!(run(&gone, &[]).len(), 1, "the Region did not delete it");
        let back = [gone[0].clone(), gone[1].clone(), (Change::CancelDeletion(0), 5, 6, None)];
        assert_eq!(run(&back, &[0]).len(), 1);
    }

    #[test]
    fn an_alias_is_created_once() {
        use Change::{CreateAlias, DeleteAlias, UpdateAlias};
        let exists = Some(ErrorCode::AlreadyExistsException);
        let absent = Some(ErrorCode::NotFoundException);
        assert!(
            run(&[(CreateAlias(0, 1), 1, 2, None), (CreateAlias(0, 2), 3, 4, exists)], &[])
                .is_empty()
        );
        assert_eq!(
            run(&[(CreateAlias(0, 1), 1, 4, None), (CreateAlias(0, 2), 2, 3, None)], &[]).len(),
            1
        );
        assert_eq!(run(&[(UpdateAlias(0, 1), 1, 2, None)], &[]).len(), 1);
        assert_eq!(
            run(&[(CreateAlias(0, 1), 1, 2, None), (DeleteAlias(0), 3, 4, absent)], &[]).len(),
            1
        );
        // That is right if the alias was deleted together with its key.
        assert!(
            run(&[(CreateAlias(0, 1), 1, 2, None), (DeleteAlias(0), 3, 4, absent)], &[1])
                .is_empty()
        );
    }

    #[test]
    fn final_observations_are_part_of_the_history() {
        let mut commands = Commands::default();
        let off = Change::SetEnabled(0, false);
        let id = commands.begin(&off, 1).expect("a command");
        commands.ended(id, &off, OperationOutcome::Acknowledged(2), 2, None);
        commands.shown(0, ObservedKeyState::Disabled, 5, 6);
        assert!(commands.check(&[]).is_empty());
        commands.shown(0, ObservedKeyState::Enabled, 7, 8);
        assert_eq!(commands.check(&[]).len(), 1);
        let mut commands = Commands::default();
        commands.points(0, Some(1), 1, 2);
        assert_eq!(commands.check(&[]).len(), 1);
    }
}
