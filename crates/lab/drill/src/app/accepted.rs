//! The file in which a team accepts results, and says which checks do not apply to its application.

use std::path::Path;

use clap::ValueEnum;
use keyward_input::{Input, InputError, Kind, Text};
use serde::Deserialize;
use toml::Spanned;

use super::judge::Grade;
use super::scenarios::{RECOVERY, REPLICAS, Scenario};

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Accepted {
    #[serde(default)]
    accept: Vec<Spanned<Entry>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    pub check: String,
    /// For a check that runs once for each key.
    pub key: Option<String>,
    #[serde(default = "weakness")]
    pub result: Grade,
    pub reason: String,
}

const fn weakness() -> Grade {
    Grade::Weakness
}

impl Entry {
    fn check(&self) -> Result<(), String> {
        let mut names: Vec<_> =
            Scenario::value_variants()[1..].iter().map(|it| it.name()).collect();
        names.extend([REPLICAS, RECOVERY].map(str::to_owned));
        let scenario = self.check.split_once(" of ").map_or(&*self.check, |(name, _)| name);
        Err(match self.result {
            _ if !names.iter().any(|name| name == scenario) => {
                format!("check must be one of {}", names.join(", "))
            }
            _ if self.reason.trim().is_empty() => {
                "reason must say why this is acceptable".to_owned()
            }
            _ if self.key.is_some() && self.check != Scenario::DisabledKey.name() => {
                "only disabled-key takes a key".to_owned()
            }
            Grade::Passed => "a check that passes needs no entry".to_owned(),
            _ => return Ok(()),
        })
    }
}

impl Accepted {
    pub fn read(path: &Path) -> Result<Self, InputError> {
        Self::parse(&Input::file(path, Kind::CONFIGURATION)?.text()?)
    }

    fn parse(text: &Text) -> Result<Self, InputError> {
        let all: Self =
            toml::from_str(text).map_err(|error| text.toml_error(error.span(), error.message()))?;
        for entry in &all.accept {
            entry.get_ref().check().map_err(|why| text.error_at(entry.span().start, why))?;
        }
        Ok(all)
    }

    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.accept.iter().map(Spanned::get_ref)
    }

    /// Returns why this result of a check is accepted. An entry covers only the result that it names.
    pub fn reason(&self, check: &str, key: Option<&str>, grade: Grade) -> Option<&str> {
        let covers = |it: &&Entry| {
            it.check == check
                && it.result == grade
                && it.key.as_deref().is_none_or(|it| Some(it) == key)
        };
        self.entries().find(covers).map(|entry| entry.reason.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_accepted_results() {
        let sample =
            "[[accept]]\ncheck = 'hang of Decrypt'\nresult = 'not observed'\nreason = 'a'\n";
        crate::fuzz::fuzz_with(crate::fuzz::Replay::SHORT, &[sample], |bytes| {
            let text =
                Input::memory("accepted", bytes, Kind::CONFIGURATION).and_then(|it| it.text());
            let Ok(all) = text.and_then(|text| Accepted::parse(&text)) else { return false };
            assert!(all.entries().all(|it| it.check != "no-fault" && !it.reason.is_empty()));
            true
        });
    }
}
