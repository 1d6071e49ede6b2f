//! The settings of two runs, and whether they differ.

use serde::Serialize;

use super::saved::SavedRun;

const PROTOCOL: &str = "Protocol";
const MACHINE: &str = "Client's machine";
/// Settings that a report may lack although its run had them, because its release is older.
const RECORDED_LATER: [&str; 2] = ["Timeout", "Most calls in flight"];

/// One setting of both runs. A value is None if the report does not have it.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
#[expect(missing_docs, reason = "named by what they are")]
pub struct Setting {
    pub name: String,
    pub a: Option<String>,
    pub b: Option<String>,
    pub differs: bool,
}

impl Setting {
    /// Returns the name and both values, for people.
    #[must_use]
    pub fn cells(&self) -> Vec<String> {
        let cell = |value: &Option<String>| value.as_deref().unwrap_or("not stated").to_owned();
        vec![self.name.clone(), cell(&self.a), cell(&self.b)]
    }
}

pub(super) fn settings(runs: &[SavedRun; 2]) -> Vec<Setting> {
    let recorded = runs.iter().flat_map(|run| &run.parameters).map(|(name, _)| name.as_str());
    let mut all: Vec<Setting> = Vec::new();
    for name in [PROTOCOL].into_iter().chain(recorded).chain([MACHINE]) {
        if all.iter().all(|known| known.name != name) {
            let [a, b] = runs.each_ref().map(|run| value(run, name));
            let is_unknown = RECORDED_LATER.contains(&name) && (a.is_none() || b.is_none());
            all.push(Setting { name: name.to_owned(), differs: a != b && !is_unknown, a, b });
        }
    }
    all
}

fn value(run: &SavedRun, name: &str) -> Option<String> {
    match (name, run.parameter(name)) {
        (MACHINE, _) => run.client.machine.clone(),
        // Up to release 0.8.0, gRPC was the only protocol.
        (PROTOCOL, None) => Some("gRPC".to_owned()),
        // In a search, the rate is a result and not a setting, so it is left out.
        ("Pace", Some(pace)) if !run.probes.is_empty() => {
            Some(format!("search, {}", pace.rsplit(", ").next()?))
        }
        (_, value) => value.map(str::to_owned),
    }
}
