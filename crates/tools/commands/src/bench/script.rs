//! Creates the stand-ins for a replay or a workload file.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use keyward_api::actions::calls;
use keyward_client::Client;
use keyward_env::{Env, RealEnv};
use keyward_load::{
    Attempts, Call, Context, Mix, Operation, Schedule, Sizes, StopSignal, Target, Threshold,
    prepare,
};
use keyward_model::{KeySpec, KeyUsage};
use keyward_terminal::Failure;

use super::caller::{Caller, open_connections};
use super::options::PRINCIPALS_MAX;
use super::progress::TaskProgress;
use super::resources::{BenchResources, fail_if_stopped};
use super::{keys, try_each_operation};
use crate::access::Request;

/// The maximum number of calls. The start time of each call is kept in memory.
pub const CALLS_MAX: usize = 20_000_000;
/// The pause in which the quotas get back what the preparation has taken.
const REFILL_TIME: Duration = Duration::from_secs(2);

/// Calls of one kind.
pub struct Part {
    /// The numbers of the principals, who share the calls.
    pub principals: Range<usize>,
    /// The index in [`Outline::key_sets`].
    pub key_set: usize,
    pub mix: Mix,
    pub sizes: Sizes,
    pub context: Context,
}

/// Loads whose keys and principals do not exist yet.
#[derive(Default)]
pub struct Outline {
    /// The caller that each principal of the bench stands for.
    pub principals: Vec<String>,
    /// The kinds of keys, and how many of each.
    pub key_sets: Vec<(Vec<(KeySpec, KeyUsage)>, usize)>,
    pub parts: Vec<Part>,
    /// The start and the part of each call.
    pub calls: Vec<(Duration, usize)>,
    pub duration: Duration,
    pub thresholds: Vec<Threshold>,
    pub warnings: Vec<String>,
}

impl Outline {
    /// Checks the limits, and returns a schedule with as many calls.
    pub fn mean_schedule(&self) -> Result<Schedule, Failure> {
        if self.calls.is_empty() {
            return Err(Failure::usage(
                ["there is no call to send".to_owned()]
                    .iter()
                    .chain(&self.warnings)
                    .cloned()
                    .collect::<Vec<_>>()
                    .join("; "),
            ));
        }
        if self.principals.len() > PRINCIPALS_MAX {
            return Err(Failure::usage(format!(
                "the load has {} principals: use at most {PRINCIPALS_MAX}",
                self.principals.len()
            )));
        }
        Ok(Schedule::steady(self.calls.len() as f64 / self.duration.as_secs_f64(), self.duration))
    }

    /// Describes the load, and whom each principal stands for.
    pub fn describe(&self, resources: &BenchResources<'_>) -> Vec<(String, String)> {
        let keys: usize = self.key_sets.iter().map(|(kinds, count)| kinds.len() * count).sum();
        let counts =
            [("Calls", self.calls.len()), ("Keys", keys), ("Principals", self.principals.len())];
        let names = (1..)
            .zip(&self.principals)
            .map(|(number, name)| (resources.principal_name(number), name.clone()));
        counts
            .into_iter()
            .map(|(name, count)| (name.to_owned(), count.to_string()))
            .chain(names)
            .collect()
    }

    /// Returns a target for each part.
    pub async fn prepare(
        &self,
        caller: &Caller,
        operator: &Client,
        connections: usize,
        resources: &mut BenchResources<'_>,
        stop: &StopSignal,
    ) -> Result<Vec<Arc<Target>>, Failure> {
        if operator.act(Request::new(calls::ListApprovals)).await?.rule.is_some() {
            return Err(Failure::usage(
                "under the two-person rule, the bench cannot create its principals",
            )
            .next("use a Region without the rule, or a single load with --key-id"));
        }
        let mut id = [0; 4];
        RealEnv.entropy().fill(&mut id);
        resources.run_id = Some(hex::encode(id));
        let mut key_sets = Vec::new();
        for (kinds, count) in &self.key_sets {
            key_sets.push(resources.create_keys(kinds, *count, stop).await?);
        }
        let account =
            keys::describe(caller, &resources.own, &key_sets[0].all()[0].id).await?.account;
        let changes = self.parts.iter().any(|part| part.mix.operations().any(Operation::changes));
        let callers = resources
            .create_principals(operator, &account, changes, self.principals.len(), stop)
            .await?;
        let (each, mut opened) = (connections.div_ceil(callers.len()), Vec::new());
        for (number, one) in callers.iter().enumerate() {
            let own = open_connections(&[one.with_endpoints(number, usize::MAX)], each, false)?;
            for connection in &own {
                // This only opens the connection. Errors show below.
                drop(connection.call(Call::ListKeys, Attempts::One).await);
            }
            opened.push(own);
        }
        let (progress, mut targets) =
            (TaskProgress::count("preparing the loads", self.parts.len()), Vec::new());
        for part in &self.parts {
            fail_if_stopped(stop)?;
            let connections = opened[part.principals.clone()]
                .iter()
                .flatten()
                .map(|it| it.with_context(&part.context))
                .collect();
            let target = prepare(
                connections,
                key_sets[part.key_set].clone(),
                part.mix.clone(),
                part.sizes.clone(),
                drop,
            )
            .await
            .map_err(|error| caller.failure(error))?;
            try_each_operation(caller, &target, &part.mix).await?;
            targets.push(target);
            progress.update(targets.len());
        }
        RealEnv.sleep(REFILL_TIME).await;
        Ok(targets)
    }
}
