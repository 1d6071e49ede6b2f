//! The checks of a run, with what the team has accepted.

use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_terminal::output::errln;

use super::accepted::{Accepted, Entry};
use super::judge::{Grade, Judgment};
use super::sdk::Sdk;
use super::trial::Trial;

pub struct Check {
    pub name: String,
    pub grade: Grade,
    pub seen: String,
    pub advice: Option<String>,
    /// Why the team accepts this result.
    pub accepted: Option<String>,
    pub took: Duration,
    key: Option<String>,
}

impl Check {
    pub fn is_settled(&self) -> bool {
        self.grade == Grade::Passed || self.accepted.is_some()
    }
}

pub struct Results {
    pub checks: Vec<Check>,
    pub trials: Vec<Trial>,
    pub sdk: Option<&'static Sdk>,
    accepted: Accepted,
    /// When the last check ended, in boot time.
    last: Duration,
}

impl Results {
    pub fn new(accepted: Accepted) -> Self {
        Self {
            checks: Vec::new(),
            trials: Vec::new(),
            sdk: None,
            accepted,
            last: RealEnv.boot_now(),
        }
    }

    /// Counts the checks with a result that is not accepted.
    pub fn count(&self, grade: Grade) -> usize {
        self.checks.iter().filter(|it| it.grade == grade && it.accepted.is_none()).count()
    }

    pub fn add(&mut self, name: &str, judgment: Judgment) {
        self.add_for(name, None, judgment);
    }

    pub fn add_for(&mut self, name: &str, key: Option<&str>, judgment: Judgment) {
        let is_excluded = self.accepted.reason(name, key, Grade::NotApplicable).is_some();
        let Judgment { grade, seen, advice, setting } =
            if is_excluded { Judgment::not_applicable() } else { judgment };
        errln!("{name}: {}", grade.name());
        let setting =
            self.sdk.zip(setting).map(|(sdk, setting)| format!(" {}", sdk.names(setting)));
        let began = std::mem::replace(&mut self.last, RealEnv.boot_now());
        self.checks.push(Check {
            name: name.to_owned(),
            grade,
            seen,
            advice: advice.map(|advice| format!("{advice}{}", setting.unwrap_or_default())),
            accepted: self.accepted.reason(name, key, grade).map(str::to_owned),
            took: self.last.saturating_sub(began),
            key: key.map(str::to_owned),
        });
    }

    /// Returns whether a check applies. If it does not, records that as its result.
    pub fn applies(&mut self, name: &str, key: Option<&str>) -> bool {
        let applies = self.accepted.reason(name, key, Grade::NotApplicable).is_none();
        if !applies {
            self.add_for(name, key, Judgment::not_applicable());
        }
        applies
    }

    /// Returns the entries whose checks have all passed.
    pub fn outgrown(&self) -> impl Iterator<Item = &Entry> {
        self.accepted.entries().filter(|entry| {
            let is_named = |it: &&Check| {
                it.name == entry.check && (entry.key.is_none() || entry.key == it.key)
            };
            let mut named = self.checks.iter().filter(is_named).peekable();
            named.peek().is_some() && named.all(|it| it.grade == Grade::Passed)
        })
    }
}
