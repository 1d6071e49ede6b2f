//! The checks of a Region, which `checks.toml` declares, and their findings.

/// The limits, the checks and their conditions.
pub(crate) mod list {
    use super::{Condition, Severity};

    include!(concat!(env!("OUT_DIR"), "/checks.rs"));
}

/// How bad a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Ok,
    /// A risk that an operator may have chosen.
    Warning,
    /// The Region did not respond.
    Unknown,
    Problem,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Unknown => "unknown",
            Self::Problem => "problem",
        }
    }
}

/// Something that a check can find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Condition {
    id: &'static str,
    check: &'static str,
    severity: Severity,
    /// Whether the status of the nodes shows it, so that it fails `cluster status --check`.
    pub in_status: bool,
    advice: &'static str,
}

/// A result of a check.
#[derive(Debug)]
pub struct Finding {
    pub check: &'static str,
    pub severity: Severity,
    pub detail: String,
    pub next: Option<&'static str>,
}

impl Condition {
    /// Returns the condition that nodes report under a name.
    pub fn of_finding(name: &str) -> Self {
        list::FINDINGS.iter().find(|it| it.0 == name).map_or(list::OTHER_FINDING, |it| it.1)
    }

    pub fn finding(self, detail: String) -> Finding {
        Finding { check: self.check, severity: self.severity, detail, next: Some(self.advice) }
    }
}
