//! Ends what the steps have left in force, also if the drill is stopped. In an existing deployment, it
//! enables only what it has seen enabled, and only if `allow` permits that.

use std::collections::BTreeSet;

use clap::Parser;
use keyward_commands::faults::FaultRuleCommand;
use keyward_commands::{Command, KeyCommand, PrincipalCommand, QuotaCommand, fetch_status};
use keyward_load::{Attempts, Call, ClientConnection};
use keyward_terminal::output::errln;
use keyward_terminal::{Exit, Failure};
use parking_lot::Mutex;

use super::command_text::{fill_placeholders, split_words};
use super::definition::{Action, Drill, DrillStep};
use super::deployment::{CALL_TIMEOUT, CommandResult, Deployment};
use super::step_command::{StepCommand, StepCommandLine};

/// Whether a step begins or ends a lasting effect.
enum Change {
    Begins(String, Remedy),
    Ends(String),
}

#[derive(Clone)]
enum Remedy {
    Unknown,
    Run(Action),
    /// Clears the rules with these ids.
    Clear(BTreeSet<String>),
}

#[derive(Clone)]
struct Leftover {
    region: String,
    what: String,
    remedy: Remedy,
}

#[derive(Default)]
pub struct Undo(Mutex<Vec<Leftover>>);

impl Undo {
    /// Runs one attempt of a step. Its change is noted first, since the drill can be stopped during it.
    pub async fn run_step(
        &self,
        drill: &Drill,
        deployment: &Deployment,
        step: &DrillStep,
    ) -> CommandResult {
        let region = &step.region;
        let change = change_of(drill, deployment, step).await;
        if let Some(Change::Begins(what, remedy)) = &change {
            // The id of a rule is not known yet.
            let remedy =
                if matches!(remedy, Remedy::Clear(_)) { Remedy::Unknown } else { remedy.clone() };
            self.0.lock().push(Leftover { region: region.clone(), what: what.clone(), remedy });
        }
        let result = deployment.run_action(region, &step.action).await;
        let is_rejected = matches!(step.action, Action::Run(_))
            && result.exit_status == Some(Exit::Rejected as i32);
        match change {
            Some(Change::Begins(..)) if is_rejected => drop(self.0.lock().pop()),
            Some(Change::Begins(_, Remedy::Clear(_))) if result.succeeded => {
                if let Some(mut ids) = rule_ids(deployment, region).await
                    && let Some(last) = self.0.lock().last_mut()
                {
                    ids.retain(|id| result.output.contains(id));
                    last.remedy = Remedy::Clear(ids);
                }
            }
            Some(Change::Ends(what)) if result.succeeded => {
                let is_remedy = |it: &Leftover| matches!(&it.remedy, Remedy::Run(action) if *action == step.action);
                self.0
                    .lock()
                    .retain(|it| it.region != *region || !(it.what == what || is_remedy(it)));
            }
            _ => {}
        }
        result
    }

    /// Ends fault rules and custom faults, which would fail the final checks.
    pub async fn end_faults(&self, deployment: &Deployment) {
        self.apply(deployment, |remedy| !matches!(remedy, Remedy::Run(Action::Run(_)))).await;
    }

    /// Undoes all that it can, and lists the rest. Fails if an attempt to undo something has failed.
    pub async fn finish(&self, deployment: &Deployment) -> Result<(), Failure> {
        self.end_faults(deployment).await;
        self.apply(deployment, |_| true).await;
        let left = self.0.lock();
        for Leftover { region, what, .. } in left.iter() {
            errln!("warning: not undone in {region}: {what}");
        }
        match left.iter().all(|it| matches!(it.remedy, Remedy::Unknown)) {
            true => Ok(()),
            false => Err(Failure::new("the drill could not undo all its faults")
                .next("undo those of the warnings yourself")),
        }
    }

    async fn apply(&self, deployment: &Deployment, is_due: fn(&Remedy) -> bool) {
        let all = self.0.lock().clone();
        for (at, Leftover { region, remedy, .. }) in all.into_iter().enumerate().rev() {
            let actions = match remedy {
                _ if !is_due(&remedy) => continue,
                Remedy::Unknown => continue,
                Remedy::Run(action) => vec![action],
                Remedy::Clear(ids) => {
                    let Some(active) = rule_ids(deployment, &region).await else { continue };
                    ids.intersection(&active)
                        .map(|id| Action::Run(format!("fault clear {id}")))
                        .collect()
                }
            };
            let mut is_undone = true;
            for action in actions {
                let result = deployment.run_action(&region, &action).await;
                is_undone &= result.succeeded;
                match result.succeeded {
                    true => errln!("undone in {region}, with `{}`", result.command),
                    false => errln!("warning: `{}` failed: {}", result.command, result.output),
                }
            }
            if is_undone {
                self.0.lock().remove(at);
            }
        }
    }
}

async fn rule_ids(deployment: &Deployment, region: &str) -> Option<BTreeSet<String>> {
    let operator = deployment.region(region).ok()?.operator_client(CALL_TIMEOUT * 5).ok()?;
    Some(fetch_status(&operator).await.ok()?.fault_rules.into_iter().map(|rule| rule.id).collect())
}

async fn change_of(drill: &Drill, deployment: &Deployment, step: &DrillStep) -> Option<Change> {
    let text = match &step.action {
        Action::Run(text) => text,
        Action::Custom(name, _) => return custom_change(drill, name),
        _ => return None,
    };
    let value = |name: &str| {
        deployment
            .principals
            .get(name)
            .map(|it| &it.arn)
            .or(deployment.keys.get(name))
            .cloned()
            .or(Some("1".to_owned()))
    };
    let words = split_words(&fill_placeholders(text, value).ok()?);
    let line = StepCommandLine::try_parse_from(["keyward".to_owned()].iter().chain(&words)).ok()?;
    let StepCommand::Common(command) = line.command else { return None };
    if matches!(command, Command::Fault(FaultRuleCommand::Add(_))) {
        return Some(Change::Begins(text.clone(), Remedy::Clear(BTreeSet::new())));
    }
    let allow = &drill.attach.as_ref()?.allow;
    let enable = |command: String, was_enabled: bool| {
        let is_allowed =
            allow.iter().any(|it| split_words(&command).starts_with(&split_words(it.get_ref())));
        if was_enabled && is_allowed { Remedy::Run(Action::Run(command)) } else { Remedy::Unknown }
    };
    let (disabled, pending) =
        (|name| format!("{name} is disabled"), |key| format!("{key} is pending deletion"));
    Some(match command {
        Command::Key(KeyCommand::Disable { key_id, regions }) => {
            let everywhere = !regions.this_region && key_id.contains("mrk-");
            let scope = if everywhere { " --all-regions" } else { "" };
            // The drill begins only if its keys are enabled.
            let was_enabled = deployment.keys.values().any(|id| *id == key_id);
            let remedy = enable(format!("key enable {key_id}{scope}"), was_enabled);
            Change::Begins(disabled(key_id), remedy)
        }
        Command::Principal(PrincipalCommand::Disable { arn, .. }) => {
            let was_enabled = can_call(deployment, &step.region, &arn).await.is_some();
            let remedy = enable(text.replacen("disable", "enable", 1), was_enabled);
            Change::Begins(disabled(arn), remedy)
        }
        Command::Key(KeyCommand::Enable { key_id: name, .. })
        | Command::Principal(PrincipalCommand::Enable { arn: name, .. }) => {
            Change::Ends(disabled(name))
        }
        Command::Key(KeyCommand::ScheduleDeletion { key_id, regions, .. }) => {
            let scope = if regions.all_regions { "" } else { " --this-region" };
            // A forgotten deletion would destroy the key, so this needs no entry in `allow`.
            let cancel = Action::Run(format!("key cancel-deletion {key_id}{scope}"));
            Change::Begins(pending(key_id), Remedy::Run(cancel))
        }
        Command::Key(KeyCommand::CancelDeletion { key_id, .. }) => Change::Ends(pending(key_id)),
        Command::Quota(command) => {
            let (name, _) = command.requested_quota()?;
            let what = format!(
                "the quota of {} for {} is changed",
                name.holder.unwrap_or(name.scope),
                name.covers
            );
            if matches!(command, QuotaCommand::Set { .. }) {
                Change::Begins(what, Remedy::Unknown)
            } else {
                Change::Ends(what)
            }
        }
        _ => return None,
    })
}

fn custom_change(drill: &Drill, name: &str) -> Option<Change> {
    let commands = &drill.attach.as_ref()?.command;
    let named = |name: &str| commands.iter().find(|it| it.name.get_ref() == name);
    let what = format!("the command {name}");
    Some(match &named(name)?.undo {
        Some(undo) => {
            let shell = named(undo.get_ref())?.run.get_ref().clone();
            Change::Begins(what, Remedy::Run(Action::Custom(undo.get_ref().clone(), shell)))
        }
        None if commands.iter().flat_map(|it| &it.undo).any(|undo| undo.get_ref() == name) => {
            Change::Ends(what)
        }
        None => Change::Begins(format!("{what}, which has no `undo`"), Remedy::Unknown),
    })
}

/// Returns `Some` if one of the drill's principals is enabled now.
async fn can_call(deployment: &Deployment, region: &str, arn: &str) -> Option<()> {
    let (name, _) = deployment.principals.iter().find(|(_, it)| it.arn == arn)?;
    let client =
        ClientConnection::new(deployment.client(region, Some(name), &[]).ok()?.into(), false);
    let key = deployment.keys.values().next()?;
    client.call(Call::DescribeKey { key }, Attempts::UntilTimeout).await.ok().map(drop)
}
