//! The quotas that a log is compared with.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use keyward_input::{Input, InputError, Kind};
use keyward_quota::{Covers, Limit, Profile, Quota, QuotaName, Scope, Window};
use serde::Deserialize;
use toml::Spanned;

use crate::Log;

/// Limits by the kind of scope, its holder, and what they cover. The holder is a text, because logs
/// name callers that Keyward could not have.
pub(crate) type Limits = BTreeMap<(&'static str, Option<String>, Covers), (Vec<Limit>, Counting)>;

/// How calls are counted against a per-second limit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Counting {
    /// As a Keyward Region does: a rate, and a burst on top of it.
    Keyward,
    /// As AWS documents: the calls in each interval of one second.
    Aws,
}

/// The quotas of every Region in a log.
#[derive(Default)]
pub struct Quotas {
    /// Whether each Region begins with what AWS publishes for it.
    pub has_aws_defaults: bool,
    /// Whether the quotas are those of a running Region, under which its log was written.
    pub are_in_force: bool,
    added: Vec<(Quota, Counting)>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct QuotaFile {
    quota: Vec<Spanned<Entry>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    scope: String,
    holder: Option<String>,
    covers: Option<String>,
    per_second: Option<u64>,
    burst: Option<u64>,
    per_minute: Option<u64>,
    per_day: Option<u64>,
}

impl Entry {
    fn quota(&self) -> Result<Quota, String> {
        if self.burst.is_some() && self.per_second.is_none() {
            return Err("burst needs per_second".to_owned());
        }
        let scope = Scope::parse(&self.scope, self.holder.as_deref().map(as_holder).as_deref())?;
        let covers = self.covers.as_deref().map_or(Ok(Covers::All), str::parse)?;
        let limits = [
            (Window::Second, self.per_second, self.burst),
            (Window::Minute, self.per_minute, None),
            (Window::Day, self.per_day, None),
        ];
        let limits = limits
            .into_iter()
            .filter_map(|(window, limit, burst)| Some(Limit::new(window, limit?, burst)));
        Quota::new(QuotaName { scope, covers }, limits.collect()).map_err(|error| error.to_string())
    }
}

impl Quotas {
    /// Adds quotas. They replace earlier ones of the same name.
    pub fn add(&mut self, quotas: impl IntoIterator<Item = Quota>) {
        self.added.extend(quotas.into_iter().map(|quota| (quota, Counting::Keyward)));
    }

    /// Adds what AWS publishes for one of its Regions.
    pub fn add_profile(&mut self, profile: &Profile) {
        self.added.extend(profile.quotas().map(|quota| (quota, Counting::Aws)));
    }

    /// Adds the quotas of a file.
    pub fn add_file(&mut self, path: &Path) -> Result<(), InputError> {
        let text = Input::file(path, Kind::CONFIGURATION)?.text()?;
        let file: QuotaFile = toml::from_str(&text)
            .map_err(|error| text.toml_error(error.span(), error.message()))?;
        for entry in file.quota {
            let quota = entry.get_ref().quota();
            self.add([quota.map_err(|why| text.error_at(entry.span().start, why))?]);
        }
        Ok(())
    }

    pub(crate) fn is_of_aws(&self) -> bool {
        self.has_aws_defaults || self.added.iter().any(|(_, counting)| *counting == Counting::Aws)
    }

    pub(crate) fn names_principal(&self) -> bool {
        self.added.iter().any(|(it, _)| matches!(it.name.scope, keyward_quota::Scope::Principal(_)))
    }

    /// Returns the quotas whose holder has no call in the log.
    pub(crate) fn unused(&self, log: &Log) -> Vec<String> {
        let names: BTreeSet<_> = log
            .sources
            .iter()
            .flat_map(|it| [&it.account, &it.principal].into_iter().chain(&it.key_store))
            .map(|name| as_holder(name))
            .collect();
        let unused = self.added.iter().filter(|(it, _)| {
            it.name.scope.holder().is_some_and(|holder| !names.contains(&holder))
        });
        unused.map(|(it, _)| it.name.to_string()).collect()
    }

    pub(crate) fn in_region(&self, region: &str) -> Limits {
        let profile = self.has_aws_defaults.then(|| Profile::of_region(region).0);
        let defaults = profile.iter().flat_map(Profile::quotas).map(|it| (it, Counting::Aws));
        defaults
            .chain(self.added.iter().cloned())
            .map(|(Quota { name, limits, .. }, counting)| {
                ((name.scope.kind(), name.scope.holder(), name.covers), (limits, counting))
            })
            .collect()
    }
}

/// Returns a name as a quota has it. Keyward's ARNs have one partition.
pub(crate) fn as_holder(name: &str) -> String {
    match name.strip_prefix("arn:aws-").and_then(|rest| rest.split_once(':')) {
        Some((_, rest)) => format!("arn:aws:{rest}"),
        None => name.to_owned(),
    }
}
