//! How commands say what a report does not cover.

use clap::Args;
use keyward_terminal::output::errln;
use keyward_terminal::{Exit, Failure};
use keyward_usage::{Gap, GapKind};

/// The option that turns gaps into a failure.
#[derive(Args, Clone, Copy)]
pub struct Strictness {
    /// Exit with status 1 if the result may not cover everything, for example after a crash
    #[arg(long)]
    strict: bool,
}

/// Returns whether audit records exist or have existed that a result lacks. Other gaps are doubts, or the caller's choice.
pub(crate) const fn lacks_records(gap: &Gap) -> bool {
    matches!(gap.kind, GapKind::Retention | GapKind::FormerMember | GapKind::Unavailable)
}

/// Returns the failure of a command whose result lacks audit records.
pub(crate) fn incomplete() -> Failure {
    Failure::new("the result lacks audit records: see the warnings")
        .with_exit(Exit::Incomplete)
        .next("see docs/govern/audit.md#gaps")
}

impl Strictness {
    /// Like [`Self::report`], for a result from audit records. It fails if it lacks some.
    pub fn report_of_trails(self, gaps: &[Gap]) -> Result<(), Failure> {
        let reported = self.report(gaps);
        if gaps.iter().any(lacks_records) { Err(incomplete()) } else { reported }
    }

    /// Prints a warning for each gap. With `--strict`, it then fails.
    pub fn report(self, gaps: &[Gap]) -> Result<(), Failure> {
        for gap in gaps {
            errln!("warning: not covered: {}", gap.message.replace(char::is_control, " "));
        }
        if gaps.is_empty() || !self.strict {
            return Ok(());
        }
        let next = match gaps.iter().all(|gap| gap.since.is_some() || gap.until.is_some()) {
            true => "choose another period, or omit --strict",
            false => "omit --strict to accept it",
        };
        Err(Failure::new("the result is incomplete: see the warnings").next(next))
    }
}
