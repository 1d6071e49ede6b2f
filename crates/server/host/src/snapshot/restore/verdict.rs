//! The verdict of a restore, which is the first line of its output.

use std::fmt;

use keyward_terminal::output::format_time;

use super::plan::Plan;
use super::{RestoreArgs, StoreContents};

/// How much of the Region comes back. The times are those of the last change that the restore has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The backup rule was on, so the store has every key that was ever used.
    Complete(i64),
    /// Nothing shows a loss, but there may have been later keys.
    CompleteUntil(i64),
    /// Keys, material or revocations are known to be missing, or a history is.
    WithLosses(i64),
}

impl Verdict {
    pub fn of(args: &RestoreArgs, store: Option<&StoreContents>, plan: &Plan) -> Self {
        if !plan.lost_keys().is_empty()
            || args.later.with_gaps.is_some()
            || !plan.ends.unmerged.is_empty()
            || !plan.audit.restrictions.is_empty()
        {
            return Self::WithLosses(plan.last_change_ms);
        }
        let is_store_read = store
            .is_some_and(|it| it.newest_ms.is_some() && it.unread_snapshots.is_empty())
            && plan.more_stores.is_empty();
        match plan.had_backup_rule && is_store_read && plan.audit.damaged.is_empty() {
            true => Self::Complete(plan.last_change_ms),
            false => Self::CompleteUntil(plan.last_change_ms),
        }
    }

    /// Returns the name of the verdict in JSON output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Complete(_) => "complete",
            Self::CompleteUntil(_) => "complete-until",
            Self::WithLosses(_) => "with-losses",
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Complete(ms) => write!(
                f,
                "Complete: the backup rule was on, and the last change in the store is from {}.",
                format_time(ms)
            ),
            Self::CompleteUntil(ms) => write!(
                f,
                "Complete up to {}: later keys and revocations, if there were any, may be missing.",
                format_time(ms)
            ),
            Self::WithLosses(ms) => write!(
                f,
                "With losses: the last change in the sources is from {}, and the plan says what is missing.",
                format_time(ms)
            ),
        }
    }
}
