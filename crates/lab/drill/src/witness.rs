//! Looks for the calls of programs in the audit trails. A program that has called another endpoint
//! says nothing about the drill's Regions. User agents tell the callers apart.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use serde_json::Value;

use super::definition::{Action, Drill};
use super::deployment::Deployment;
use super::history::DrillHistory;
use super::load_end::LoadEnd;
use super::verdict::Verdict;

/// The variable that marks a program's calls. AWS's SDKs add its value to their user agent, and so
/// does `keyward` if the value is a drill's mark.
pub const MARK_VARIABLE: &str = "AWS_EXECUTION_ENV";
const MARK_PREFIX: &str = "keyward-drill-";
/// The mark of the drill's own calls, and of its steps.
pub const OWN_MARK: &str = "keyward-drill-itself";
/// The user agent of the drill's loads in AWS's protocol.
const LOAD_AGENT: &str = "keyward-load/";
const INTERVAL: Duration = Duration::from_secs(2);

/// Marks the calls of this process, if a drill has started it.
pub fn mark_calls() {
    if let Ok(mark) = std::env::var(MARK_VARIABLE)
        && mark.starts_with(MARK_PREFIX)
    {
        keyward_client::set_user_agent(&mark);
    }
}

/// Returns the mark of a load's program.
pub fn mark_of(source: usize) -> String {
    format!("{MARK_PREFIX}{source}-load")
}

/// Returns for each program whether a Region has recorded a call of it. Looks while the drill runs,
/// because a step can destroy a trail.
pub async fn watch(
    drill: &Drill,
    deployment: &Deployment,
    (launched_ms, began): (i64, Duration),
    end: &LoadEnd,
) -> BTreeMap<usize, bool> {
    let programs = drill.load.iter().enumerate().filter(|(_, load)| load.program.is_some());
    let mut seen: BTreeMap<_, _> = programs.map(|(source, _)| (source, false)).collect();
    let now = || RealEnv.wall_now_ms() / 1000 - 1;
    let mut searched = vec![launched_ms / 1000 - 1; deployment.regions.len()];
    let mut is_last = false;
    while !is_last && seen.values().any(|is_seen| !is_seen) {
        is_last = RealEnv.timeout(INTERVAL, end.wait(began)).await.is_some();
        for (region, seconds) in deployment.regions.iter().zip(&mut searched) {
            let since = keyward_terminal::output::date(Some(&prost_types::Timestamp {
                seconds: *seconds,
                nanos: 0,
            }));
            let (query, asked) =
                (Action::Run(format!("audit query --output json --since {since}")), now());
            let found = deployment.run_action(&region.name, &query).await;
            if found.succeeded {
                *seconds = asked;
            }
            for record in serde_json::Deserializer::from_slice(&found.stdout)
                .into_iter::<Value>()
                .map_while(Result::ok)
            {
                for (source, is_seen) in &mut seen {
                    *is_seen |= is_call_of(
                        &record,
                        *source,
                        deployment.key_id(drill.load[*source].key.get_ref()),
                    );
                }
            }
        }
    }
    seen
}

/// A client that ignores the mark counts if it uses the load's key.
fn is_call_of(record: &Value, source: usize, key: &str) -> bool {
    let agent = record["userAgent"].as_str().unwrap_or_default();
    let is_unmarked = !agent.contains(MARK_PREFIX) && !agent.starts_with(LOAD_AGENT);
    record["eventSource"] == "kms.amazonaws.com"
        && record["eventType"] == "AwsApiCall"
        && (agent.contains(&mark_of(source))
            || (is_unmarked && record["resources"].to_string().contains(key)))
}

pub fn verdict(history: &DrillHistory) -> Option<Verdict> {
    let unseen = history.seen_programs.iter().filter(|(_, is_seen)| !**is_seen);
    let unseen: Vec<_> = unseen
        .map(|(source, _)| format!("no record has a call of {}", history.sources[*source].name))
        .collect();
    (!history.seen_programs.is_empty()).then(|| {
        super::invariants::verdict(
            "the Regions saw every program",
            "an audit trail has a call of each program",
            "it has",
            &unseen,
        )
    })
}
