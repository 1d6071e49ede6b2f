//! The standard set of faults. Each scenario begins with a fresh service that works.

use std::collections::BTreeSet;

use clap::ValueEnum;
use keyward_env::{Env, RealEnv};
use keyward_terminal::Failure;

use super::AppArgs;
use super::accepted::Accepted;
use super::judge::{self, Grade, Judgment};
use super::results::{Check, Results};
use super::sdk::Sdk;
use super::stage::Stage;
use super::trial::{Operation, STREAK, Trial, calls, is_hit, is_served, keys, needed_keys, streak};
use crate::application::{Outcome, START_TIMEOUT};

/// The checks that have no scenario of their own.
pub const REPLICAS: &str = "replicas";
pub const RECOVERY: &str = "recovery";
/// The operations without a fault. The first one fills the caches.
const USUAL_OPERATIONS: usize = 11;
/// The most keys that are disabled, one after the other.
const KEYS_MAX: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    NoFault,
    Throttling,
    Slow,
    Errors,
    Hang,
    ColdStart,
    LostNode,
    LaggingReplica,
    LostRegion,
    DisabledKey,
    Rotation,
}

impl Scenario {
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

struct Run<'a> {
    stage: &'a mut Stage,
    args: &'a AppArgs,
    results: Results,
    usual: Vec<Operation>,
    /// All keys that the application has used, also at its start.
    keys: BTreeSet<String>,
    needed: BTreeSet<String>,
}

pub async fn run(
    stage: &mut Stage,
    args: &AppArgs,
    accepted: Accepted,
) -> Result<Results, Failure> {
    let mut results = Results::new(accepted);
    let (log, began_ms) = (args.report.join(super::report::LOG), RealEnv.wall_now_ms());
    stage.application.start().await.map_err(|failure| {
        match log.metadata().is_ok_and(|it| it.len() > 0) {
            true => failure.next(format!("read {}", log.display())),
            false => failure,
        }
    })?;
    let at_start = stage.calls_since(began_ms)?;
    let usual =
        stage.operate(STREAK, |all| all.len() >= USUAL_OPERATIONS || has_failed(all)).await?;
    let judgment = judge::no_fault(&usual, &at_start, &args.regions.0);
    let works = judgment.grade == Grade::Passed;
    results.sdk = calls(&usual).chain(&at_start).find_map(|call| Sdk::of(&call.user_agent));
    let needed = needed_keys(&usual, &at_start);
    let keys =
        keys(&usual).into_iter().chain(at_start.into_iter().flat_map(|call| call.keys)).collect();
    let mut run = Run { stage, args, results, usual, keys, needed };
    run.results.add(&Scenario::NoFault.name(), judgment);
    run.results.trials.push(Trial {
        title: Scenario::NoFault.name(),
        before: run.usual.clone(),
        ..Trial::default()
    });
    let chosen = Scenario::value_variants()[1..]
        .iter()
        .filter(|it| args.only.is_empty() || args.only.contains(it));
    for scenario in chosen {
        match works {
            true => Box::pin(run.scenario(*scenario)).await?,
            false => run.results.add(
                &scenario.name(),
                Judgment::not_observed("it does not work with the drill's Regions"),
            ),
        }
    }
    // A cold start has judged its own recovery.
    let trials = std::mem::take(&mut run.results.trials).into_iter();
    let (cold, others): (Vec<_>, Vec<_>) =
        trials.partition(|it| it.title == Scenario::ColdStart.name());
    if let Some(judgment) = judge::recovery(&others) {
        run.results.add(RECOVERY, judgment);
    }
    run.results.trials = others.into_iter().chain(cold).collect();
    Ok(run.results)
}

fn has_failed(operations: &[Operation]) -> bool {
    operations.iter().any(|it| !it.succeeded())
}

/// Returns whether the last operations have all failed, or one has used up the patience.
fn keeps_failing(operations: &[Operation]) -> bool {
    operations.iter().rev().take_while(|it| !it.succeeded()).count() >= STREAK
        || operations.last().is_some_and(|it| it.outcome == Outcome::TimedOut)
}

impl Run<'_> {
    async fn scenario(&mut self, scenario: Scenario) -> Result<(), Failure> {
        let ((first, second), name) = (&self.args.regions, scenario.name());
        let rule = |effect: &str| format!("fault add {effect} --for=24h");
        let hits = |count: usize| {
            move |all: &[Operation]| all.iter().filter(|it| it.is_hit()).count() >= count
        };
        let usual = self.usual.clone();
        let has_moved = |all: &[Operation]| {
            judge::moves(all, &usual, second).grade == Grade::Passed
                && streak(all).len() >= usual.len()
        };
        let has_called = |all: &[Operation]| {
            has_failed(all) || all.len() >= usual.len() && calls(all).next().is_some()
        };
        match scenario {
            Scenario::NoFault => Ok(()),
            // The check of replicas may still apply.
            _ if scenario != Scenario::LostRegion && !self.results.applies(&name, None) => Ok(()),
            Scenario::ColdStart => {
                self.cold_start(name, &rule("--error=KMSInternalException")).await
            }
            Scenario::Throttling => {
                self.each_kind_of_call(
                    name,
                    &[rule("--error=ThrottlingException")],
                    hits(STREAK),
                    |it| judge::retries(it, &usual, true),
                )
                .await
            }
            Scenario::Errors => {
                self.each_kind_of_call(
                    name,
                    &[rule("--error=KMSInternalException")],
                    hits(1),
                    |it| judge::retries(it, &usual, false),
                )
                .await
            }
            Scenario::Slow => {
                self.each_kind_of_call(name, &[rule("--delay=500ms")], hits(1), judge::slow).await
            }
            Scenario::Hang => {
                self.each_kind_of_call(name, &[rule("--hang")], hits(1), judge::hang).await
            }
            // The published port sends all calls to the first node that runs. The node dies between two
            // operations, so a rule stands for the call that it was serving.
            Scenario::LostNode => {
                self.each_kind_of_call(
                    name,
                    &[rule("--reset --count=1"), format!("dev fault down {first}/1")],
                    |all| has_failed(all) || has_called(all) && hits(1)(all),
                    judge::lost_node,
                )
                .await
            }
            Scenario::LaggingReplica => {
                let faults = [format!("dev fault cut {first} {second}"), rule("--reset")];
                self.trial(name, &faults, has_moved, |it| judge::lagging(it, &usual, second)).await
            }
            Scenario::LostRegion => {
                let mut missing = Vec::new();
                for key in &self.keys {
                    if !self.stage.attempt(1, &format!("key show {key}")).await? {
                        missing.push(key.as_str());
                    }
                }
                let (missing, at) = (missing.join(" "), self.results.checks.len());
                let trials = self.results.trials.len();
                self.trial(name, &[format!("dev fault down {first}")], has_moved, |it| {
                    judge::moves(it, &usual, second)
                })
                .await?;
                let lost = self.results.trials.get(trials).map_or(&[][..], |it| &it.during);
                let missing: Vec<_> = missing.split_whitespace().collect();
                let judgment = judge::replicas(self.keys.len(), &missing, &usual, lost, second);
                self.results.add(REPLICAS, judgment);
                self.results.checks[at..].rotate_right(1);
                Ok(())
            }
            Scenario::DisabledKey => self.disable_keys(&name).await,
            Scenario::Rotation => {
                let Some(trial) = self.begin(&name).await? else { return Ok(()) };
                let mut rotated = 0;
                for key in &self.keys {
                    rotated +=
                        usize::from(self.stage.attempt(0, &format!("key rotate {key}")).await?);
                }
                let trial = self.observe(trial, has_called).await?;
                self.results.add(&name, judge::rotation(&trial.during, rotated));
                self.results.trials.push(trial);
                Ok(())
            }
        }
    }

    async fn cold_start(&mut self, name: String, fault: &str) -> Result<(), Failure> {
        self.stage.keyward(fault).await?;
        let began_ms = RealEnv.wall_now_ms();
        self.stage.application.restart().await?;
        let listens = self.stage.application.listens_within(self.args.patience).await.is_ok();
        let mut at_start = self.stage.calls_since(began_ms)?;
        let during = match listens {
            true => {
                self.stage
                    .operate(1, |all| all.iter().any(Operation::is_hit) || all.len() >= STREAK)
                    .await?
            }
            false => Vec::new(),
        };
        self.stage.keyward("fault clear").await?;
        let trial = Trial {
            title: name.clone(),
            began_ms,
            ended_ms: RealEnv.wall_now_ms(),
            during,
            ..Trial::default()
        };
        let problem = self.stage.application.listens_within(START_TIMEOUT).await.err();
        at_start.extend(self.stage.calls_since(began_ms)?);
        let after = match problem {
            None => self.stage.operate(STREAK, |all| streak(all).len() >= STREAK).await?,
            Some(_) => Vec::new(),
        };
        let trial = Trial { after, ..trial };
        self.results.add(&name, judge::cold_start(&trial, &at_start, problem.as_ref()));
        self.results.trials.push(trial);
        Ok(())
    }

    async fn disable_keys(&mut self, name: &str) -> Result<(), Failure> {
        if !(1..=KEYS_MAX).contains(&self.needed.len()) {
            let seen = format!(
                "it needs {} keys, and the drill disables 1 to {KEYS_MAX}",
                self.needed.len()
            );
            self.results.add(name, Judgment::not_observed(seen));
        }
        for key in self.needed.clone().iter().take(KEYS_MAX) {
            if !self.results.applies(name, Some(key)) {
                continue;
            }
            let Some(trial) = self.begin(name).await? else { continue };
            if !self.in_both(&format!("key disable {key} --this-region")).await? {
                self.results.add(
                    name,
                    Judgment::not_observed(format!("the user dev cannot disable {key}")),
                );
                continue;
            }
            let is_over =
                |all: &[Operation]| keeps_failing(all) || judge::replacements(all, key).is_some();
            let trial = self.observe(trial, is_over).await?;
            self.results.add_for(name, Some(key), judge::disabled(&trial, key));
            self.in_both(&format!("key enable {key}")).await?;
            self.recover(trial).await?;
        }
        Ok(())
    }

    /// Returns whether a Region has accepted the command.
    async fn in_both(&self, line: &str) -> Result<bool, Failure> {
        Ok(self.stage.attempt(0, line).await? | self.stage.attempt(1, line).await?)
    }

    /// A call that fails hides those after it. So until a new weakness shows, each operation of KMS that has
    /// not met the first fault, which is a rule, gets a trial of its own.
    async fn each_kind_of_call(
        &mut self,
        name: String,
        faults: &[String],
        is_enough: impl Fn(&[Operation]) -> bool,
        judge: impl Fn(&[Operation]) -> Judgment,
    ) -> Result<(), Failure> {
        self.trial(name.clone(), faults, &is_enough, &judge).await?;
        let mut left: BTreeSet<_> = calls(&self.usual).map(|call| call.operation.clone()).collect();
        for call in self
            .results
            .trials
            .last()
            .into_iter()
            .flat_map(|it| calls(&it.during))
            .filter(|call| is_hit(call))
        {
            left.remove(&call.operation);
        }
        for operation in left {
            if self.results.checks.last().is_some_and(Check::is_settled) {
                self.trial(
                    format!("{name} of {operation}"),
                    &[format!("{} --operation={operation}", faults[0])],
                    &is_enough,
                    &judge,
                )
                .await?;
            }
        }
        Ok(())
    }

    async fn trial(
        &mut self,
        name: String,
        faults: &[String],
        is_enough: impl Fn(&[Operation]) -> bool,
        judge: impl Fn(&[Operation]) -> Judgment,
    ) -> Result<(), Failure> {
        if !self.results.applies(&name, None) {
            return Ok(());
        }
        let Some(trial) = self.begin(&name).await? else { return Ok(()) };
        for fault in faults {
            self.stage.keyward(fault).await?;
        }
        let trial = self.observe(trial, is_enough).await?;
        self.results.add(&name, judge(&trial.during));
        self.stage.keyward("dev fault heal --wait").await?;
        self.stage.keyward("fault clear").await?;
        self.recover(trial).await
    }

    /// Returns `None` if the application fails before the fault.
    async fn begin(&mut self, name: &str) -> Result<Option<Trial>, Failure> {
        self.stage.application.start().await?;
        let before = self.stage.operate(1, |all| !streak(all).is_empty()).await?;
        if streak(&before).is_empty() {
            self.results.add(name, Judgment::not_observed("it already failed before the fault"));
            return Ok(None);
        }
        Ok(Some(Trial { title: name.to_owned(), before, ..Trial::default() }))
    }

    async fn observe(
        &mut self,
        trial: Trial,
        is_enough: impl Fn(&[Operation]) -> bool,
    ) -> Result<Trial, Failure> {
        let began_ms = RealEnv.wall_now_ms();
        let is_stuck =
            |all: &[Operation]| all.last().is_some_and(|it| it.outcome == Outcome::TimedOut);
        let during = self.stage.operate(STREAK, |all| is_stuck(all) || is_enough(all)).await?;
        Ok(Trial { began_ms, ended_ms: RealEnv.wall_now_ms(), during, ..trial })
    }

    async fn recover(&mut self, trial: Trial) -> Result<(), Failure> {
        let ended_ms = RealEnv.wall_now_ms();
        let after = self
            .stage
            .operate(STREAK, |all| {
                streak(all).len() >= STREAK && (is_served(all) || !trial.has_reached())
            })
            .await?;
        self.results.trials.push(Trial { ended_ms, after, ..trial });
        Ok(())
    }
}
