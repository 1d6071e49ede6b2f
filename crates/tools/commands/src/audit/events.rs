//! `keyward audit events`: the events of one account, from all nodes.

use clap::Args;
use keyward_api::actions::{calls, parameters as p};
use keyward_audit::Filter;
use keyward_model::AccountId;
use keyward_terminal::output::{Format, errln, print_line};
use keyward_terminal::{ConnectArgs, Failure, with_spinner};

use super::account_events::AccountEvents;
use super::{RecordFilter, TimeRange, event_name, not_understood, print_row};
use crate::access::Request;
use crate::gaps::Strictness;

/// The options of `keyward audit events`.
#[derive(Args)]
pub struct EventsArgs {
    #[command(flatten)]
    matching: RecordFilter,
    #[command(flatten)]
    range: TimeRange,
    /// Maximum number of events
    #[arg(long, value_name = "EVENTS")]
    limit: Option<std::num::NonZeroUsize>,
    /// Print the newest events first
    #[arg(long)]
    newest: bool,
    /// Id of the account (operators only) [default: your own]
    #[arg(long)]
    account: Option<AccountId>,
    #[command(flatten)]
    strictness: Strictness,
}

pub async fn events(connect: &ConnectArgs, args: EventsArgs) -> Result<(), Failure> {
    let (matching, limit) = (args.matching, args.limit.map_or(usize::MAX, usize::from));
    let format = matching.printer(connect.output).format;
    let name = matching.event.as_deref().map(|name| event_name(name).to_owned());
    let (principal, error) = (matching.principal.clone(), matching.error.clone());
    let filter = Filter { principal, name, error, ..Filter::default() };
    filter.check().map_err(not_understood)?;
    let request = args
        .range
        .add_to(Request::new(calls::LookupEvents))?
        .optional(p::Principal, matching.principal)
        .optional(p::Issuer, matching.issuer)
        .optional(p::Subject, matching.subject)
        .optional(p::KeyId, matching.key_id)
        .optional(p::EventName, matching.event.as_deref().map(event_name))
        .optional(p::ErrorCode, matching.error)
        .optional(p::Outcome, matching.outcome.map(|outcome| outcome.name()))
        .optional(p::Account, args.account);
    let client = connect.operator_or_caller()?;
    let mut search = AccountEvents::new(&client, request, args.newest, limit);
    let mut printed = 0;
    // A Region without services rejects an unknown name by itself.
    let rejected = |error: keyward_client::DetailedError| match (
        Failure::from(error),
        filter.check_unmatched(),
    ) {
        (failure, Err(unknown)) if failure.code() == Some("ValidationException") => {
            not_understood(unknown)
        }
        (failure, _) => failure,
    };
    while let Some(event) =
        with_spinner("waiting for the Region", search.next()).await.map_err(rejected)?
    {
        match format {
            Format::Table => print_row(&event),
            Format::Json => print_line(&event),
        }
        printed += 1;
    }
    if printed == 0 {
        filter.check_unmatched().map_err(not_understood)?;
    }
    if printed == 0 && format == Format::Table {
        errln!(
            "no events match. A filter needs a complete value, such as an ARN or DisabledException"
        );
    }
    args.strictness.report_of_trails(&search.gaps())
}
