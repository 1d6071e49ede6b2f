//! How commands say what a report does not cover.

use clap::Args;
use keyward_terminal::Failure;
use keyward_terminal::output::errln;
use keyward_usage::Gap;

/// The option that turns gaps into a failure.
#[derive(Args, Clone, Copy)]
pub struct Strictness {
    /// Exit with status 1 if the result does not cover everything, for example after retention
    #[arg(long)]
    strict: bool,
}

impl Strictness {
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
