//! The commands of `keyward break-glass` that only call a Region. `keyward_host` adds those that write or read shares.

use clap::Subcommand;
use keyward_api::actions::calls;
use keyward_api::responses::{Closing, Seal};
use keyward_terminal::output::{Format, errln, outln, print_json, print_rows};
use keyward_terminal::{Failure, fields, row};

use crate::access::{Actions, Request};

#[derive(Subcommand)]
pub enum BreakGlassCall {
    /// End the emergency access and the credentials that it has created. Lists its changes
    #[command(after_help = "Example:\n  keyward break-glass close")]
    Close,
    /// Show whether break-glass is sealed, open or used, who opened it, why, and what it changed
    #[command(after_help = "Example:\n  keyward break-glass status")]
    Status,
}

impl BreakGlassCall {
    pub async fn run(self, actions: &Actions) -> Result<(), Failure> {
        match self {
            Self::Close => {
                let closed = actions.call(Request::new(calls::CloseBreakGlass)).await?;
                if actions.format == Format::Json {
                    print_json(&closed);
                } else {
                    outln!("closed. For the next emergency, run `keyward break-glass seal`");
                    print_changes(&closed);
                }
                Ok(())
            }
            Self::Status => status(actions).await,
        }
    }
}

async fn status(actions: &Actions) -> Result<(), Failure> {
    let seals = actions.call(Request::new(calls::ListBreakGlass)).await?.accounts;
    if actions.format == Format::Json {
        print_json(fields![Accounts = seals]);
    } else {
        let row = |seal: &Seal| {
            row![
                Account = seal.changed.account,
                Status = seal.status,
                OpenedBy = seal.opened_by,
                Reason = seal.reason,
                Expiration = seal.expiration,
                Threshold = seal.threshold
            ]
        };
        print_rows(&Vec::from_iter(seals.iter().map(row)));
        for seal in &seals {
            for (names, title) in
                [(&seal.keepers, "keepers"), (&seal.consents, "have asked to open it")]
            {
                if !names.is_empty() {
                    outln!("{} {title}: {}", seal.changed.account, names.join(", "));
                }
            }
            print_changes(&seal.changed);
        }
    }
    for seal in seals.iter().filter(|seal| seal.status == "Sealed") {
        let what = format!("break-glass of account {}", seal.changed.account);
        if !seal.keepers.is_empty() && seal.has_enough_keepers == Some(false) {
            errln!(
                "warning: {what} cannot be opened: too few keepers are enabled and separate people. \
                 Give each a certificate for a key of their own, or seal it again"
            );
        }
    }
    Ok(())
}

fn print_changes(opening: &Closing) {
    if let Some(changes @ [_, ..]) = opening.changes.as_deref() {
        outln!(
            "\nChanges in {}. Its access keys end with break-glass; all else stays:",
            opening.account.as_str()
        );
        print_rows(&Vec::from_iter(changes.iter().map(|it| {
            row![
                Time = it.time,
                Caller = it.caller,
                Operation = it.operation,
                Resource = it.resource,
                Details = it.details
            ]
        })));
    }
    if let Some(more @ 1..) = opening.unlisted_changes {
        outln!("and {more} more: see `keyward audit query`");
    }
}
