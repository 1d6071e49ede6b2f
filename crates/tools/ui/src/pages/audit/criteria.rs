//! The search criteria in the URL's query parameters.

use keyward_api::actions::{calls, parameters as p};
use keyward_audit::{CallOutcome, Filter, Order};
use keyward_commands::Request;
use keyward_commands::audit::{event_name, parse_date_or_time, parse_key};
use keyward_model::Timestamp;
use keyward_usage::time_text;
use maud::{Html, html};

use crate::html::{Link, Shell, account_of, filters, input, key_name, select, verbatim};
use crate::problem::Problem;
use crate::visit::Visit;

/// The parameter that shows successful reads of metadata too, with the value `shown`.
pub(super) const READS: &str = "reads";
const FILTERS: [&str; 6] = ["key", "principal", "operation", "outcome", "since", "until"];
const VALUE_BYTES_MAX: usize = 2048;

pub(super) struct Criteria {
    pub filter: Filter,
    pub hides_reads: bool,
    /// Says how short names were understood.
    pub meaning: Vec<Html>,
}

impl Criteria {
    pub async fn of(visit: &Visit) -> Result<Self, Problem> {
        visit.check_filters(
            &[&FILTERS[..], &[READS, crate::html::AFTER, super::record::RECORD]].concat(),
        )?;
        let is_long = |name: &&str| visit.param(name).is_some_and(|it| it.len() > VALUE_BYTES_MAX);
        if let Some(name) = FILTERS.into_iter().find(is_long) {
            return Err(Problem::invalid(format!(
                "The filter {name} has more than {VALUE_BYTES_MAX} bytes."
            )));
        }
        let [since, until] =
            ["since", "until"].map(|name| visit.param(name).map(|it| time(name, it)).transpose());
        let (since, until) = (since?, until?);
        if since.zip(until).is_some_and(|(since, until)| since >= until) {
            return Err(Problem::invalid("Since must be earlier than Until.")
                .next("A date means the start of that day. For one day, end with the next day."));
        }
        let outcome = visit.param("outcome").map(str::parse).transpose();
        let outcome: Option<CallOutcome> = outcome.map_err(Problem::invalid)?;
        let name = visit.param("operation").map(operation).transpose()?;
        let shows_reads = match visit.param(READS) {
            None => false,
            Some("shown") => true,
            Some(_) => return Err(Problem::invalid("The parameter reads can only be 'shown'.")),
        };
        let mut meaning = Vec::new();
        let mut principal = None;
        if let Some(given) = visit.param("principal") {
            let own = visit.user().or_else(|_| visit.operator())?.arn();
            let arn = principal.insert(principal_arn(given, own)?);
            if arn != given {
                meaning.push(html! { "The principal is " code { (verbatim(arn)) } "." });
            }
        }
        let key = match visit.param("key") {
            // LookupEvents resolves the aliases of its account.
            Some(alias) if alias.contains("alias/") && visit.operator().is_err() => {
                Some(alias.to_owned())
            }
            Some(alias) if alias.contains("alias/") => {
                let arn = key_of_alias(visit, alias).await?;
                meaning.push(
                    html! { (verbatim(alias)) " now names the key " (key_name(&arn, None)) "." },
                );
                Some(arn)
            }
            Some(key) => Some(parse_key(key).map_err(|_| {
                Problem::invalid(format!("'{key:.80}' names no key."))
                    .next("Enter a whole key id in lower case, a key ARN, or `alias/NAME`.")
            })?),
            None => None,
        };
        let order = Order::NewestFirst;
        let filter =
            Filter { since, until, principal, key, name, outcome, order, ..Filter::default() };
        filter.check().map_err(|error| Problem::invalid(error.message.to_string()))?;
        Ok(Self { hides_reads: !shows_reads && can_hide_reads(&filter), filter, meaning })
    }

    /// Returns the same search among the events of one account.
    pub fn lookup(&self) -> Request<calls::LookupEvents> {
        let Filter { since, until, principal, key, name, outcome, .. } = &self.filter;
        Request::new(calls::LookupEvents)
            .optional(p::KeyId, key.as_ref())
            .optional(p::Principal, principal.as_ref())
            .optional(p::EventName, name.as_ref())
            .optional(p::Outcome, outcome.map(CallOutcome::name))
            .optional(p::Since, since.map(time_text))
            .optional(p::Until, until.map(time_text))
    }

    /// Adds the filters to a command.
    pub fn command(&self, command: Shell) -> Shell {
        let Filter { since, until, principal, key, name, outcome, .. } = &self.filter;
        let time = |time: &Option<Timestamp>| time.map(|it| time_text(it).replace(".000Z", "Z"));
        command
            .option("--key-id", key.as_ref())
            .option("--principal", principal.as_ref())
            .option("--event", name.as_ref())
            .option("--outcome", outcome.map(CallOutcome::name))
            .option("--since", time(since))
            .option("--until", time(until))
    }
}

/// Returns whether read-only calls may be hidden. A filter that names an operation or an
/// unsuccessful outcome shows them.
pub(super) fn can_hide_reads(filter: &Filter) -> bool {
    filter.name.is_none() && filter.outcome.is_none_or(|it| it == CallOutcome::Success)
}

pub(super) fn has_filters(visit: &Visit) -> bool {
    FILTERS.iter().any(|name| visit.param(name).is_some())
}

/// Returns the address of the first page with the same filters.
pub(super) fn first_page(visit: &Visit) -> Link {
    with_filters(visit, Link::to("/audit"))
}

pub(super) fn with_filters(visit: &Visit, link: Link) -> Link {
    let names = FILTERS.into_iter().chain([READS]);
    names.fold(link, |link, name| link.optional(name, visit.param(name)))
}

pub(super) fn form(visit: &Visit) -> Html {
    let field = |label, name, example| input(label, name, visit.param(name), example);
    let outcomes = [
        ("", "Any"),
        ("success", "Succeeded"),
        ("failure", "Any error"),
        ("denied", "Denied"),
        ("waiting", "Needed approval"),
    ];
    let fields = html! {
        (field("Key", "key", "alias/NAME, id or ARN"))
        (field("Principal", "principal", "user/NAME or ARN"))
        (field("Operation", "operation", "Decrypt"))
        (select("Outcome", "outcome", visit.param("outcome"), &outcomes))
        (field("Since (UTC)", "since", "2026-11-25 14:30"))
        (field("Until (UTC)", "until", "2026-11-26"))
        @if let Some(reads) = visit.param(READS) { input type="hidden" name=(READS) value=(reads); }
    };
    filters(&Link::to("/audit"), fields)
}

/// Reads what the commands take, and times as the console shows them.
fn time(name: &str, given: &str) -> Result<Timestamp, Problem> {
    let full = given.trim_end_matches(" UTC").replacen(' ', "T", 1);
    let mut forms = ["", "Z", ":00Z"].into_iter();
    forms.find_map(|end| parse_date_or_time(&format!("{full}{end}")).ok()).ok_or_else(|| {
        Problem::invalid(format!("The filter {name} is no date or time: '{given:.80}'."))
            .next("Write it as `2026-11-25`, `2026-11-25 14:30` or `2026-11-25T14:30:00+01:00`.")
    })
}

fn operation(given: &str) -> Result<String, Problem> {
    let name = event_name(given);
    if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || ":-_".contains(c)) {
        return Err(Problem::invalid(format!("'{given:.80}' is not the name of an operation."))
            .next("Enter one whole name, such as `Decrypt` or `s3:GetObject`."));
    }
    Ok(name.to_owned())
}

/// Completes a short name with the account of `own`.
fn principal_arn(given: &str, own: &str) -> Result<String, Problem> {
    let service = match given.split_once('/') {
        _ if given.starts_with("arn:") && given.split(':').count() >= 6 => {
            return Ok(given.to_owned());
        }
        Some(("user" | "role", name)) if !name.is_empty() => Some("iam"),
        Some(("assumed-role", name)) if name.contains('/') => Some("sts"),
        _ => None,
    };
    match (service, own.split(':').nth(1), account_of(own)) {
        (Some(service), Some(partition), Some(account)) => {
            Ok(format!("arn:{partition}:{service}::{account}:{given}"))
        }
        _ => Err(Problem::invalid(format!("'{given:.80}' names no principal."))
            .next("Enter `user/NAME` or `role/NAME`, or a whole ARN for another account.")),
    }
}

/// Resolves an alias to its key. An alias belongs to an account, and the user's account can differ
/// from the operator's.
async fn key_of_alias(visit: &Visit, alias: &str) -> Result<String, Problem> {
    let account = visit.user().ok().and_then(|user| account_of(user.arn()));
    let account = account.filter(|_| !alias.starts_with("arn:"));
    let request =
        Request::new(calls::SearchKeys).with(p::KeyId, alias).optional(p::Account, account);
    let found = visit.operator()?.call(request).await.map_err(|problem| match problem.code() {
        Some("NotFoundException") => problem
            .next("For a deleted alias, enter the key's id. For another account, the alias's ARN."),
        _ => problem,
    })?;
    parse_key(found.keys.first().map_or("", |key| &key.key_arn)).map_err(Problem::unreadable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_can_be_copied_from_a_page() {
        let read = |given| time("since", given).ok().map(time_text);
        for given in [
            "2026-11-25 14:30",
            "2026-11-25 14:30:00 UTC",
            "2026-11-25T14:30:00Z",
            "2026-11-25T15:30:00+01:00",
        ] {
            assert_eq!(read(given).as_deref(), Some("2026-11-25T14:30:00.000Z"), "{given}");
        }
        assert_eq!(read("2026-11-25").as_deref(), Some("2026-11-25T00:00:00.000Z"));
        assert_eq!([read("yesterday"), read("2026-13-01")], [None, None]);
    }

    #[test]
    fn a_short_name_is_of_the_own_account() {
        let arn = |given| principal_arn(given, "arn:aws:iam::111122223333:user/me").ok();
        assert_eq!(arn("role/app").unwrap(), "arn:aws:iam::111122223333:role/app");
        assert_eq!(arn("assumed-role/a/b").unwrap(), "arn:aws:sts::111122223333:assumed-role/a/b");
        assert_eq!([arn("alice"), arn("user/"), arn("arn:aws")], [None, None, None]);
    }
}
