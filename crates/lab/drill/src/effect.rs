//! What the steps of a drill do to keys, principals and quotas. `invariants` checks that later
//! calls agree with it.

use std::collections::{BTreeMap, BTreeSet};

use clap::Parser;
use keyward_check::OperationOutcome;
use keyward_check::key::KeyAction;
use keyward_commands::{Command, KeyCommand, PrincipalCommand, QuotaCommand, RegionCommand};
use keyward_dev::DevCommand;
use keyward_host::{ClusterCommand, Command as Host, SnapshotCommand};
use keyward_quota::{Limit, QuotaName, Scope, Window};
use keyward_terminal::Exit;

use super::command_text::split_words;
use super::history::StepRecord;
use super::step_command::{StepCommand, StepCommandLine};

/// The intended effect of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// An action on a key, in the step's Region or in all Regions.
    Key { id: String, action: KeyAction, all_regions: bool },
    /// A principal is enabled or disabled.
    Principal { arn: String, enabled: bool, all_regions: bool },
    /// A quota for calls that use keys is set or deleted. `limit` is its limit per second. It is
    /// `None` if the quota is deleted, or has only limits per minute or per day.
    Quota { name: QuotaName, limit: Option<Limit> },
    /// Region time advances: keys whose waiting period is over are deleted.
    ClockAdvance,
    /// A Region was restored or recovered, or replica keys were promoted in place of the primary
    /// keys of a lost Region. Acknowledged changes can be lost. `region` is the restored or
    /// recovered Region, and `None` for a promotion.
    Recovery { region: Option<String> },
    /// Nothing that an invariant depends on.
    Other,
}

/// Returns the intended effect of a step.
pub fn effect_of(step: &StepRecord) -> Effect {
    let Some(command) = step.command.strip_prefix("keyward ") else { return Effect::Other };
    let words = std::iter::once("keyward".to_owned()).chain(split_words(command));
    let Ok(line) = StepCommandLine::try_parse_from(words) else { return Effect::Other };
    let command = match line.command {
        StepCommand::Common(command) => command,
        StepCommand::Dev(DevCommand::Clock(_)) => return Effect::ClockAdvance,
        StepCommand::Host(
            Host::Cluster(ClusterCommand::Recover(_))
            | Host::Snapshot(SnapshotCommand::Restore { .. }),
        ) => {
            return Effect::Recovery { region: Some(step.region.clone()) };
        }
        StepCommand::Dev(_) | StepCommand::Host(_) => return Effect::Other,
    };
    match command {
        Command::Key(command) => key_effect(command),
        Command::Principal(PrincipalCommand::Disable { arn, wait }) => {
            Effect::Principal { arn, enabled: false, all_regions: wait.all_regions() }
        }
        Command::Principal(PrincipalCommand::Enable { arn, wait }) => {
            Effect::Principal { arn, enabled: true, all_regions: wait.all_regions() }
        }
        Command::Quota(command) => quota_effect(&command),
        Command::Region(RegionCommand::Promote { .. }) => Effect::Recovery { region: None },
        _ => Effect::Other,
    }
}

fn key_effect(command: KeyCommand) -> Effect {
    let (id, action, all_regions) = match command {
        KeyCommand::Enable { key_id, all_regions } => (key_id, KeyAction::Enable, all_regions),
        KeyCommand::Disable { key_id, regions } => {
            (key_id, KeyAction::Disable, !regions.this_region)
        }
        KeyCommand::ScheduleDeletion { key_id, regions, .. } => {
            (key_id, KeyAction::Schedule, regions.all_regions)
        }
        KeyCommand::CancelDeletion { key_id, regions } => {
            (key_id, KeyAction::Cancel, !regions.this_region)
        }
        KeyCommand::Rotate { key_id, .. } => (key_id, KeyAction::Rotate, false),
        KeyCommand::SetDescription { key_id, .. } => (key_id, KeyAction::Describe, false),
        _ => return Effect::Other,
    };
    Effect::Key { id, action, all_regions }
}

fn quota_effect(command: &QuotaCommand) -> Effect {
    let Some((name, limits)) = command.requested_quota() else { return Effect::Other };
    if !matches!(name.covers.as_str(), "all" | "symmetric-crypto") {
        return Effect::Other;
    }
    let scope = Scope::parse(&name.scope, name.holder.as_deref());
    let (Ok(scope), Ok(covers)) = (scope, name.covers.parse()) else { return Effect::Other };
    let limit = limits.iter().find(|limit| limit.window == "second").map(|limit| Limit {
        window: Window::Second,
        limit: limit.limit,
        burst: limit.burst.unwrap_or(limit.limit),
    });
    Effect::Quota { name: QuotaName { scope, covers }, limit }
}

/// Returns the outcome of a step's change. The outcome is unknown if the step did not end as
/// expected. It is also unknown if the drill expected a failure that is no rejection, such as a
/// timeout, because the change can still take effect.
pub fn outcome_of(step: &StepRecord) -> OperationOutcome {
    let is_rejection = |status: &Option<i32>| *status == Some(Exit::Rejected as i32);
    match step.exit_statuses.last() {
        _ if !step.succeeded => OperationOutcome::Unknown,
        Some(Some(0)) => OperationOutcome::Acknowledged(step.ended_us),
        // A rejected attempt changes nothing, but an earlier attempt may have made the change.
        Some(_) if step.exit_statuses.iter().all(is_rejection) => OperationOutcome::Rejected,
        _ => OperationOutcome::Unknown,
    }
}

/// The names that the drill gives to keys and principals. The maps are keyed by key id and by ARN.
#[derive(Clone, Debug, Default)]
pub struct ResourceNames {
    pub keys: BTreeMap<String, String>,
    pub principals: BTreeMap<String, String>,
    /// The names of the keys in custom key stores.
    pub keys_in_stores: BTreeSet<String>,
}

#[cfg(test)]
mod tests {
    use keyward_quota::Covers;

    use super::*;

    fn step(command: &str) -> StepRecord {
        StepRecord {
            began_us: 1,
            ended_us: 2,
            name: None,
            region: "us-east-1".to_owned(),
            command: command.to_owned(),
            succeeded: true,
            exit_statuses: vec![Some(0)],
            error_name: None,
            output: String::new(),
        }
    }

    fn effect(command: &str) -> Effect {
        effect_of(&step(command))
    }

    #[test]
    fn recognizes_the_effects_of_commands() {
        let key = |action, all_regions| Effect::Key { id: "k".to_owned(), action, all_regions };
        assert_eq!(effect("keyward key disable k --all-regions"), key(KeyAction::Disable, true));
        assert_eq!(
            effect("keyward key schedule-deletion k --days 7"),
            key(KeyAction::Schedule, false)
        );
        assert_eq!(effect("keyward dev clock advance 8d"), Effect::ClockAdvance);
        let arn = "arn:aws:iam::111122223333:user/a".to_owned();
        assert_eq!(
            effect(&format!("keyward principal disable {arn}")),
            Effect::Principal { arn: arn.clone(), enabled: false, all_regions: false }
        );
        let quota = |scope| QuotaName { scope, covers: Covers::All };
        let own_quota = quota(Scope::Principal(arn.parse().expect("an ARN")));
        let limit = Limit { window: Window::Second, limit: 50, burst: 70 };
        assert_eq!(
            effect(&format!("keyward quota set --principal {arn} --limit 50/s --burst 70")),
            Effect::Quota { name: own_quota, limit: Some(limit) }
        );
        assert_eq!(
            effect("keyward quota delete --each-principal"),
            Effect::Quota { name: quota(Scope::EachPrincipal), limit: None }
        );
        assert_eq!(
            effect("keyward region promote --lost us-east-1"),
            Effect::Recovery { region: None }
        );
        assert_eq!(effect("pull-plug: ssh x"), Effect::Other);
        assert_eq!(effect("keyward key list"), Effect::Other);
    }

    #[test]
    fn only_a_rejection_of_every_attempt_proves_that_nothing_changed() {
        let outcome = |exit_statuses: &[Option<i32>]| {
            let exit_statuses = exit_statuses.to_vec();
            outcome_of(&StepRecord { exit_statuses, ..step("keyward key disable k") })
        };
        let (rejected, unknown) = (Some(Exit::Rejected as i32), Some(Exit::Unknown as i32));
        assert_eq!(outcome(&[Some(0)]), OperationOutcome::Acknowledged(2));
        assert_eq!(outcome(&[unknown, Some(0)]), OperationOutcome::Acknowledged(2));
        assert_eq!(outcome(&[rejected]), OperationOutcome::Rejected);
        assert_eq!(outcome(&[rejected, rejected]), OperationOutcome::Rejected);
        // The drill expected each of these failures.
        assert_eq!(outcome(&[unknown]), OperationOutcome::Unknown);
        assert_eq!(outcome(&[unknown, rejected]), OperationOutcome::Unknown);
        assert_eq!(outcome(&[Some(Exit::Failed as i32)]), OperationOutcome::Unknown);
        assert_eq!(outcome(&[None]), OperationOutcome::Unknown, "the command was killed");
        // The drill expected something else.
        let unexpected = StepRecord { succeeded: false, ..step("keyward key disable k") };
        assert_eq!(outcome_of(&unexpected), OperationOutcome::Unknown);
    }
}
