//! Checks a drill before it runs, and finds all errors in its file.

mod attach;
mod key_stores;
mod promises;
mod protocols;
mod steps;
#[cfg(test)]
mod tests;
mod upgrade;

use std::collections::BTreeSet;
use std::time::Duration;

use keyward_dev::REGIONS_MAX;
use keyward_load::{Mix, Operation, parse_duration};
use toml::Spanned;

use super::change_generator::CHANGES_MAX;
use super::definition::{
    ChangesDefinition, Drill, LoadDefinition, SpannedString, Topology, duration_of,
};
use super::diagnostics::{Diagnostic, closest_name};
use super::load_generator::OPERATIONS;

/// The most nodes of a Region.
const NODES_MAX: u16 = 5;
/// The longest duration of a drill, and of any duration in its file.
const DURATION_MAX: Duration = Duration::from_secs(3600);
/// The highest rate of a load, in calls per second. The drill records every single call.
const RATE_MAX: f64 = 2000.0;
/// The highest rate of `[[changes]]`, in changes per second.
const CHANGE_RATE_MAX: f64 = 10.0;
/// The most retries of a throttled call.
const RETRIES_MAX: u32 = 100;
/// The largest file that a drill creates.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// Returns all errors in the definition of a drill.
pub fn check(drill: &Drill) -> Vec<Diagnostic> {
    let names = |texts: Vec<&SpannedString>| -> Vec<String> {
        texts.into_iter().map(|text| text.get_ref().clone()).collect()
    };
    let mut checker = DrillChecker {
        drill,
        regions: drill.regions(),
        keys: names(drill.key.iter().map(|key| &key.name).collect()),
        principals: names(drill.principal.iter().map(|principal| &principal.name).collect()),
        key_stores: names(drill.key_store.iter().map(|store| &store.name).collect()),
        duration: Duration::ZERO,
        diagnostics: Vec::new(),
    };
    checker.check();
    checker.diagnostics
}

/// Collects the errors in the definition of a drill.
struct DrillChecker<'a> {
    drill: &'a Drill,
    regions: Vec<String>,
    keys: Vec<String>,
    principals: Vec<String>,
    key_stores: Vec<String>,
    duration: Duration,
    diagnostics: Vec<Diagnostic>,
}

impl DrillChecker<'_> {
    /// Adds an error at the position of a value.
    fn error<T>(&mut self, at: &Spanned<T>, message: impl Into<String>, help: Option<String>) {
        self.diagnostics.push(Diagnostic { span: at.span(), message: message.into(), help });
    }

    /// Adds an error of the file as a whole.
    fn file_error(&mut self, message: &str) {
        self.diagnostics.push(Diagnostic { span: 0..0, message: message.to_owned(), help: None });
    }

    /// Checks that a name is one of the known names.
    fn check_name(&mut self, kind: &str, name: &SpannedString, known: &[String]) {
        if known.iter().all(|known| known != name.get_ref()) {
            let help = match closest_name(name.get_ref(), known) {
                Some(closest) => format!("did you mean {closest}?"),
                None if known.is_empty() => format!("this file defines no {kind}"),
                None => format!("known: {}", known.join(", ")),
            };
            self.error(name, format!("unknown {kind} '{}'", name.get_ref()), Some(help));
        }
    }

    fn check_region(&mut self, name: &SpannedString) {
        let regions = self.regions.clone();
        self.check_name("Region", name, &regions);
    }

    /// Checks a time within the drill.
    fn check_time(&mut self, text: &SpannedString) -> Duration {
        self.check_duration_up_to(text, self.duration, "after the end of the drill")
    }

    /// Checks a duration.
    fn check_duration(&mut self, text: &SpannedString) -> Duration {
        self.check_duration_up_to(text, DURATION_MAX, "longer than the longest drill")
    }

    fn check_duration_up_to(
        &mut self,
        text: &SpannedString,
        max: Duration,
        problem: &str,
    ) -> Duration {
        match parse_duration(text.get_ref()) {
            Err(error) => {
                let help = "for example 500ms, 10s or 2m".to_owned();
                self.error(text, error.to_string(), Some(help));
                Duration::ZERO
            }
            Ok(duration) => {
                if duration > max {
                    let message =
                        format!("{} is {problem} ({} s)", text.get_ref(), max.as_secs_f64());
                    self.error(text, message, None);
                }
                duration
            }
        }
    }

    fn check_unique<'a>(&mut self, kind: &str, names: impl IntoIterator<Item = &'a SpannedString>) {
        let mut seen = BTreeSet::new();
        for name in names {
            if !seen.insert(name.get_ref().clone()) {
                self.error(name, format!("duplicate {kind} '{}'", name.get_ref()), None);
            }
        }
    }

    fn check(&mut self) {
        let drill = self.drill;
        self.duration = self.check_duration(&drill.duration);
        if self.duration < Duration::from_secs(1) {
            let message = format!("{} is too short for a drill", drill.duration.get_ref());
            self.error(&drill.duration, message, Some("at least 1s".to_owned()));
        }
        if let Some(after) = &drill.after_last_step {
            self.check_duration(after);
        }
        for region in drill.region_names() {
            if region.get_ref().parse::<keyward_model::Region>().is_err() {
                let message = format!("invalid Region name '{}'", region.get_ref());
                self.error(region, message, Some("for example us-east-1".to_owned()));
            }
        }
        self.check_unique("Region", drill.region_names());
        match (&drill.topology, &drill.attach) {
            (Some(topology), None) => self.check_topology(topology),
            (None, Some(attach)) => self.check_attach(attach),
            (Some(topology), Some(_)) => {
                let help = "remove topology to use an existing deployment".to_owned();
                let message = "topology and [attach] exclude each other";
                self.error(&topology.nodes, message, Some(help));
            }
            (None, None) => self.file_error("the drill has no Regions: add topology or [attach]"),
        }
        self.check_resources();
        self.check_key_stores();
        if drill.load.is_empty() {
            self.file_error("the drill has no load: add [[load]]");
        }
        let loads = drill.load.iter().map(|load| &load.name);
        self.check_unique("load", loads.chain(drill.changes.iter().map(|changes| &changes.name)));
        for load in &drill.load {
            self.check_load(load);
        }
        self.check_protocols();
        for changes in &drill.changes {
            self.check_changes(changes);
        }
        self.check_unique("step", drill.step.iter().filter_map(|step| step.name.as_ref()));
        for step in &drill.step {
            self.check_step(step);
        }
        self.check_unique("promise", drill.promise.iter().map(|promise| &promise.name));
        for promise in &drill.promise {
            self.check_promise(promise);
        }
    }

    fn check_topology(&mut self, topology: &Topology) {
        let regions = topology.regions.get_ref().len();
        if !(1..=REGIONS_MAX).contains(&regions) {
            let message = format!("{regions} Regions are not supported: use 1 to {}", REGIONS_MAX);
            self.error(&topology.regions, message, None);
        }
        let nodes = *topology.nodes.get_ref();
        if !(1..=NODES_MAX).contains(&nodes) {
            let message = format!("{nodes} nodes are not supported: use 1 to {NODES_MAX}");
            self.error(&topology.nodes, message, None);
        }
        if let Some(grace) = &topology.root_grace {
            self.check_duration(grace);
            if duration_of(grace) < Duration::from_secs(1) {
                let message = format!("{} is too short for root_grace", grace.get_ref());
                self.error(grace, message, Some("at least 1s".to_owned()));
            }
        }
    }

    /// Checks keys, principals and files.
    fn check_resources(&mut self) {
        let drill = self.drill;
        let keys = drill.key.iter().map(|key| &key.name);
        let principals = drill.principal.iter().map(|principal| &principal.name);
        let stores = drill.key_store.iter().map(|store| &store.name);
        // Placeholders use all these names.
        self.check_unique("name", keys.chain(principals).chain(stores));
        for key in &drill.key {
            for region in key.regions.get_ref() {
                self.check_region(region);
            }
            if key.regions.get_ref().is_empty() {
                let message = format!("key {} has no Region", key.name.get_ref());
                self.error(&key.regions, message, Some("add at least one Region".to_owned()));
            }
            if let (Some(id), None) = (&key.id, &drill.attach) {
                let help = "remove id: the drill creates the key".to_owned();
                self.error(id, "id needs an existing deployment ([attach])", Some(help));
            }
        }
        for file in &drill.file {
            self.check_file_name(&file.name);
            let bytes = *file.bytes.get_ref();
            if bytes > FILE_BYTES_MAX {
                let message = format!("{bytes} bytes are too many: at most {FILE_BYTES_MAX}");
                self.error(&file.bytes, message, None);
            }
        }
    }

    /// Checks that a file is in the working directory of the steps.
    fn check_file_name(&mut self, name: &SpannedString) {
        if name.get_ref().contains('/') || name.get_ref().starts_with('.') {
            let help = "the file is in the working directory of the steps".to_owned();
            let message = format!("'{}' is not a plain file name", name.get_ref());
            self.error(name, message, Some(help));
        }
    }

    /// Checks that a key exists in a Region.
    fn check_key(&mut self, key: &SpannedString, region: &SpannedString) {
        let keys = self.keys.clone();
        self.check_name("key", key, &keys);
        let definition = self.drill.key.iter().find(|known| known.name.get_ref() == key.get_ref());
        if let Some(definition) = definition
            && definition.regions.get_ref().iter().all(|at| at.get_ref() != region.get_ref())
        {
            let message = format!("key {} is not in {}", key.get_ref(), region.get_ref());
            let help = format!("add {} to the key's regions", region.get_ref());
            self.error(key, message, Some(help));
        }
    }

    fn check_load(&mut self, load: &LoadDefinition) {
        self.check_region(&load.region);
        self.check_key(&load.key, &load.region);
        if let Some(principal) = &load.principal {
            let principals = self.principals.clone();
            self.check_name("principal", principal, &principals);
        }
        if let Some(nodes) = &load.nodes {
            self.check_nodes(nodes, &load.region, load.uses_aws());
        }
        if let Some(retries) = &load.retries
            && *retries.get_ref() > RETRIES_MAX
        {
            let count = retries.get_ref();
            let message = format!("{count} retries are too many: at most {RETRIES_MAX}");
            self.error(retries, message, None);
        }
        self.check_mix(&load.mix);
        if let Some(url) = &load.probe
            && let Err(why) = url.get_ref().parse::<crate::application::Probe>()
        {
            self.error(url, why, None);
        }
        if usize::from(load.repeat) + usize::from(load.probe.is_some())
            > usize::from(load.program.is_some())
        {
            self.error(&load.name, "repeat and probe need a program, and exclude each other", None);
        }
        if let (Some(directory), None) = (&load.directory, &load.program) {
            self.error(directory, "directory needs a program", None);
        }
        match (&load.rate, &load.program) {
            (Some(rate), None) => self.check_rate(rate, RATE_MAX),
            (None, Some(program)) if program.get_ref().is_empty() => {
                self.error(program, "the program is empty", None);
            }
            (None, Some(_)) => {}
            (Some(rate), Some(_)) => {
                let help = "remove one of them".to_owned();
                self.error(rate, "rate and program exclude each other", Some(help));
            }
            (None, None) => {
                let help = "for example rate = 50, in calls per second".to_owned();
                let message = format!("load {} has no rate and no program", load.name.get_ref());
                self.error(&load.name, message, Some(help));
            }
        }
    }

    fn check_mix(&mut self, text: &SpannedString) {
        match Mix::parse(text.get_ref()) {
            Err(error) => self.error(text, error.to_string(), None),
            Ok(mix) => {
                let unsupported = mix.operations().find(|one| !OPERATIONS.contains(one));
                if let Some(unsupported) = unsupported {
                    let names = OPERATIONS.map(Operation::name).join(", ");
                    let message = format!("drills do not support {}", unsupported.name());
                    self.error(text, message, Some(format!("supported: {names}")));
                }
            }
        }
    }

    fn check_nodes(&mut self, nodes: &Spanned<Vec<u16>>, region: &SpannedString, uses_aws: bool) {
        let mut attached = self.drill.attach.iter().flat_map(|attach| &attach.region);
        let count = match (&self.drill.topology, attached.find(|one| one.name == *region)) {
            (Some(topology), _) => usize::from(*topology.nodes.get_ref()),
            (_, Some(region)) if uses_aws => region.aws_endpoints.len(),
            // Endpoints in environment variables are not known before the drill runs.
            (_, Some(region)) if region.env_prefix.is_none() => region.endpoints.len(),
            _ => usize::MAX,
        };
        for node in nodes.get_ref() {
            if !(1..=count).contains(&usize::from(*node)) {
                let help = format!("its nodes are 1 to {count}");
                let message = format!("{} has no node {node}", region.get_ref());
                self.error(nodes, message, Some(help));
            }
        }
    }

    fn check_rate(&mut self, rate: &Spanned<f64>, max: f64) {
        let per_second = *rate.get_ref();
        if !(per_second > 0.0 && per_second <= max) {
            let message =
                format!("rate {per_second} is out of range: above 0, at most {max} per second");
            self.error(rate, message, None);
        }
    }

    fn check_changes(&mut self, changes: &ChangesDefinition) {
        self.check_region(&changes.region);
        self.check_key(&changes.key, &changes.region);
        self.check_rate(&changes.rate, CHANGE_RATE_MAX);
        if let Some(until) = &changes.until {
            self.check_time(until);
        }
        let with_same_key =
            self.drill.changes.iter().filter(|one| one.key.get_ref() == changes.key.get_ref());
        if with_same_key.count() > 1 {
            let message = format!(
                "several [[changes]] use key {}, so the drill could not tell which were lost",
                changes.key.get_ref()
            );
            self.error(&changes.key, message, Some("use a key for each".to_owned()));
        }
        if self.duration.as_secs_f64() * changes.rate.get_ref() > f64::from(CHANGES_MAX) {
            let message = format!(
                "too many changes: only {CHANGES_MAX} rotation periods can be distinguished"
            );
            let help = "reduce the rate, or the duration of the drill".to_owned();
            self.error(&changes.rate, message, Some(help));
        }
    }
}
