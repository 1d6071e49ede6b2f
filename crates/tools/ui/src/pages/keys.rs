//! The list of keys, and its search.

pub(crate) mod create;
pub(crate) mod types;

use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::FoundKey;
use keyward_commands::Request;
use keyward_model::KeyState;
use maud::{Html, html};

use super::key::{description, gaps, last_use, pair, reference, state_badge, state_label};
use crate::actor::May;
use crate::html::{AFTER, Follow, Link, Page, Section, Shell, account_of, empty, filters, input};
use crate::html::{Tone, badge, key_name, live, or_why, pager, progress, select, table, times};
use crate::problem::Problem;
use crate::reply::Outcome;
use crate::visit::Visit;

const ROWS: usize = 50;
const TAGS_SHOWN: usize = 3;
/// The parameters with which a search goes on within a page: its marker, and the rows so far.
const FROM: &str = "_from";
const FOUND: &str = "_found";

/// Each choice of the parameter `use`: its value, its text, whether the key was used, and the days.
const USES: [(&str, &str, bool, i64); 6] = [
    ("1d", "Within 24 hours", true, 1),
    ("7d", "Within 7 days", true, 7),
    ("30d", "Within 30 days", true, 30),
    ("not-30d", "Not within 30 days", false, 30),
    ("not-90d", "Not within 90 days", false, 90),
    ("not-365d", "Not within a year", false, 365),
];

struct Search<'a> {
    text: Option<&'a str>,
    /// `NAME` or `NAME=VALUE`.
    tag: Option<&'a str>,
    state: Option<&'a str>,
    used_since: Option<String>,
    unused_since: Option<String>,
}

impl<'a> Search<'a> {
    fn of(visit: &'a Visit) -> Result<Self, Problem> {
        visit.check_filters(&["search", "tag", "state", "use", AFTER])?;
        let period = visit.param("use").map(|given| {
            USES.into_iter().find(|(value, ..)| *value == given).ok_or_else(|| {
                let known = USES.map(|(value, ..)| value).join(", ");
                Problem::invalid(format!("The last use must be one of {known}."))
            })
        });
        let period = period.transpose()?;
        let since = |wanted: bool| {
            let (.., days) = period.filter(|(_, _, is_used, _)| *is_used == wanted)?;
            Some(times::rfc3339(visit.now() - days * times::DAY))
        };
        Ok(Self {
            text: visit.param("search"),
            tag: visit.param("tag"),
            state: visit.param("state"),
            used_since: since(true),
            unused_since: since(false),
        })
    }

    fn has_filter(&self) -> bool {
        self.text.or(self.tag).or(self.state).is_some()
            || self.used_since.is_some()
            || self.unused_since.is_some()
    }

    fn request(&self) -> Request<calls::SearchKeys> {
        Request::new(calls::SearchKeys)
            .optional(p::Text, self.text)
            .tag_filter(self.tag)
            .optional(p::KeyState, self.state)
            .optional(p::UsedSince, self.used_since.as_ref())
            .optional(p::UnusedSince, self.unused_since.as_ref())
    }

    fn command(&self) -> Shell {
        let command = Shell::new("key search")
            .option("--tag", self.tag)
            .option("--state", self.state)
            .option("--used-since", self.used_since.as_ref())
            .option("--unused-since", self.unused_since.as_ref());
        match self.text {
            Some(text) => command.arg(text),
            None => command,
        }
    }
}

pub(crate) async fn list(visit: &Visit) -> Outcome {
    let page = Page::new(Section::Keys, "Keys");
    let search = Search::of(visit).map_err(|it| it.link("Show all keys", Link::to("/keys")))?;
    let may_create = async {
        let may = visit.user()?.permissions(None, &["kms:CreateKey"]).await?;
        Ok::<_, Problem>(may.of("kms:CreateKey"))
    };
    let (may_create, found) = tokio::join!(may_create, results(visit, &search));
    let create = html! {
        @match may_create.unwrap_or_else(|problem| May::No(problem.message().to_owned())) {
            May::No(reason) => div.key-buttons {
                button.primary disabled { "Create key" }
                p.muted.small { (reason) }
            },
            _ => a.button.primary href="/keys/new" { "Create key" },
        }
    };
    let page = match &found {
        Err(problem) if problem.code().is_some() || problem.status.is_server_error() => {
            page.status(problem.status)
        }
        _ => page,
    };
    let body = html! { (form(visit)) (or_why(found)) };
    let actions = html! { a.button href="/review" { "Access review" } (create) };
    Ok(page.actions(actions).body(body).command(search.command()).into())
}

fn form(visit: &Visit) -> Html {
    let any = [("", "Any")].into_iter();
    let states = KeyState::ALL.map(|state| (state.name(), state_label(state.name()).1));
    let states: Vec<_> = any.clone().chain(states).collect();
    let uses: Vec<_> = any.chain(USES.map(|(value, text, ..)| (value, text))).collect();
    let fields = html! {
        (input("Alias, id or description", "search", visit.param("search"), "orders"))
        (input("Tag", "tag", visit.param("tag"), "team=payments"))
        (select("State", "state", visit.param("state"), &states))
        (select("Last use", "use", visit.param("use"), &uses))
    };
    filters(&Link::to("/keys"), fields)
}

async fn results(visit: &Visit, search: &Search<'_>) -> Result<Html, Problem> {
    const ACTION: &str = "keyward:SearchKeys";
    let analyst = visit.analyst()?;
    if analyst.profile.is_operator != Some(true)
        && let May::No(reason) = analyst.permissions(None, &[ACTION]).await?.of(ACTION)
    {
        return Err(Problem::not_allowed(reason)
            .next("You can still open a key whose id you know, at `/keys/ID`."));
    }
    let before = visit.param(FOUND).and_then(|count| count.parse().ok());
    let before = before.unwrap_or(0).min(ROWS - 1);
    let request = search
        .request()
        .optional(p::Marker, visit.param(FROM).or(visit.param(AFTER)))
        .optional(p::MaxItems, Some(ROWS - before));
    let found = analyst.call(request).await?;
    let (keys, marker) = (found.keys.as_slice(), found.marker.as_deref());
    let count = before + keys.len();
    let more = marker.filter(|_| count < ROWS);
    let more = more.map(|marker| visit.here().with(FROM, marker).with(FOUND, count));
    let is_later = visit.param(AFTER).is_some();
    let columns = ["Key", "State", "Type", "Tags", "Last use", "Created"];
    let content = html! {
        (gaps(found.not_covered.iter().map(String::as_str)))
        @if count > 0 {
            section.card.keys { (table(&columns, keys.iter().map(|key| row(visit, key)))) }
        } @else if more.is_none() {
            section.card { (nothing(search.has_filter(), is_later)) }
        }
        @if let Some(more) = &more {
            (progress(Some(found.searched), html! { "Searching… " a href=(more) { "Continue" } }))
        } @else {
            (pager(visit, marker))
        }
    };
    Ok(live("keys", &more.map_or(Follow::Nothing, Follow::MoreRows), content))
}

fn nothing(has_filter: bool, is_later: bool) -> Html {
    match (is_later, has_filter) {
        (true, _) => empty("No further keys", "The previous page had the last ones."),
        (_, true) => {
            empty("No key matches", "The search covers only what you may see of each key.")
        }
        _ => {
            empty("No keys yet", "A key encrypts, signs or authenticates your applications' data.")
        }
    }
}

fn row(visit: &Visit, key: &FoundKey) -> Vec<Html> {
    let aliases = key.aliases();
    let account = account_of(&key.key_arn);
    let usual = visit.actors().next().and_then(|(actor, _)| account_of(actor.arn()));
    let tags = key.tags.as_ref();
    let further_tags = tags.map_or(0, |tags| tags.len().saturating_sub(TAGS_SHOWN));
    vec![
        html! {
            (key_name(reference(visit, key), aliases.first().map(String::as_str)))
            @if aliases.len() > 1 { " " span.muted.small { "and " (aliases.len() - 1) " more" } }
            @if let Some(account) = account.filter(|_| account != usual) {
                " " span.muted.small.nowrap { (account) }
            }
            @if key.multi_region == Some(true) { " " (badge(Tone::Info, "Multi-Region")) }
            div.muted.small { (description(key)) }
        },
        key.key_state.as_deref().map(state_badge).unwrap_or_default(),
        html! {
            (types::spec_label(key.key_spec.as_deref().unwrap_or_default()))
            div.muted.small { (types::usage_label(key.key_usage.as_deref().unwrap_or_default())) }
        },
        html! {
            @if let Some(tags) = tags.filter(|tags| !tags.is_empty()) {
                div.line {
                    @for (name, value) in tags.iter().take(TAGS_SHOWN) { (pair(name, value)) }
                    @if further_tags > 0 { span.muted.small { "and " (further_tags) " more" } }
                }
            }
        },
        html! { div.last-use { (last_use(visit, key)) } },
        times::parse(key.creation_date.as_deref())
            .map(|at| times::relative(at, visit.now()))
            .unwrap_or_default(),
    ]
}
