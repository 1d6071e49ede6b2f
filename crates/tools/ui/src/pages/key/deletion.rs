//! What breaks if a key is deleted, and the form that schedules the deletion.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use keyward_api::actions::{calls, parameters as p};
use keyward_api::request_review::DeletionReview;
use keyward_api::responses::{AccessRow, FoundKey, KeyAccess, MadeCalls};
use keyward_api::{Operation, Plane};
use keyward_commands::Request;
use keyward_model::limits::PENDING_WINDOW_DAYS_DEFAULT;
use keyward_model::{KeySpec, KeyState};
use keyward_proto::v1;
use maud::{Html, html};

use super::changes::{self, Change};
use super::{Key, Tab, details, gaps, grants, is_hidden, last_use};
use crate::actor::May;
use crate::html::{Page, Shell, Tone, card, facts, notice, number, plural};
use crate::html::{principal, table, times, verbatim};
use crate::pages::approvals::asked_deletion;
use crate::pages::cost::usage::check_permission;
use crate::problem::Problem;
use crate::reply::{Outcome, Reply};
use crate::visit::Visit;

const ACTION: &str = "kms:ScheduleKeyDeletion";
const WAITING_DAYS: RangeInclusive<i32> = 7..=30;
/// How many days back the page looks for callers.
const RECENT_DAYS: i64 = 90;
const CALLERS_SHOWN: usize = 10;
const GRANTEES_SHOWN: usize = 5;

pub(crate) async fn show(visit: &Visit, name: &str) -> Outcome {
    let key = Key::load(visit, name).await?;
    Ok(page(visit, &key, None).await.into())
}

pub(crate) async fn submit(visit: &Visit, name: &str) -> Outcome {
    let key = Key::load(visit, name).await?;
    Ok(match schedule(visit, &key).await {
        Ok(done) => Reply::done(key.tab(Tab::Details), done),
        Err(problem) => page(visit, &key, Some(&problem)).await.status(problem.status).into(),
    })
}

async fn schedule(visit: &Visit, key: &Key) -> Result<String, Problem> {
    let user = key.user_for(visit, ACTION)?;
    if visit.field("name").trim() != key.name() {
        let message =
            format!("To delete this key, type its name: {}. Nothing has changed.", key.name());
        return Err(Problem::invalid(message));
    }
    let days = changes::days(visit.field("days"), "waiting period", WAITING_DAYS)?;
    let request = v1::ScheduleKeyDeletionRequest {
        key_id: key.reference.clone(),
        pending_window_in_days: Some(days),
    };
    let scheduled = user.rpc(request).await?;
    let when = match &scheduled.deletion_date {
        Some(date) => format!("on {}", times::text(times::of_proto(date))),
        None => format!("{days} days after its last replica"),
    };
    Ok(format!("The key will be deleted {when}. Until then, you can cancel the deletion."))
}

async fn page(visit: &Visit, key: &Key, problem: Option<&Problem>) -> Page {
    let since = recent(visit);
    let (callers, grantees, regions, objects) = tokio::join!(
        callers(visit, key, &since),
        grantees(visit, key),
        regions(visit, key),
        super::objects::summary(visit, key)
    );
    let asked = match key.may(ACTION) {
        May::WithApproval => asked_deletion(visit, &key.arn).await,
        May::Yes | May::No(_) => None,
    };
    let (default_days, asked) =
        asked.unwrap_or_else(|| (PENDING_WINDOW_DAYS_DEFAULT.to_string(), Html::default()));
    let days = if visit.is_post() { visit.field("days").trim() } else { &default_days };
    let access = html! { a href=(key.tab(Tab::Access)) { "Who can use it" } };
    let body = html! {
        @if let Some(problem) = problem { (problem) }
        div.deletion {
            div.stack {
                (card("Who used it lately", access, recent_use(visit, key, &callers)))
                (card("What goes with it", "", consequences(key, grantees, regions, objects)))
            }
            div.stack {
                @if key.state() == Some(KeyState::Enabled) { (disable_first(visit, key)) }
                (card("Schedule the deletion", "", html! { (asked) (form(visit, key, days)) }))
            }
        }
    };
    let callers = Shell::new("key access").arg(&key.reference).option("--show", Some("used"));
    let schedule = Shell::new("key schedule-deletion").arg(&key.reference);
    key.step(visit, &format!("Delete {}", key.name()))
        .body(body)
        .command(callers.option("--since", Some(since)))
        .command(schedule.option("--days", Some(days)))
}

/// Shows who has used a key lately, by the caller's own permissions.
pub(crate) async fn recent_users(visit: &Visit, name: &str) -> Result<Html, Problem> {
    let key = Key::load(visit, name).await?;
    Ok(recent_use(visit, &key, &callers(visit, &key, &recent(visit)).await))
}

/// Shows an approver what the page shows the requester, whatever the approver may read otherwise.
pub(crate) async fn reviewed(
    visit: &Visit,
    name: &str,
    review: DeletionReview,
) -> Result<Html, Problem> {
    let row = FoundKey {
        key_spec: Some(review.key_spec),
        key_usage: Some(review.key_usage),
        last_used: review.last_used,
        aliases: Some(review.aliases),
        ..FoundKey::default()
    };
    let key = Key { row, ..Key::load(visit, name).await? };
    let names = review.grantees.iter().map(String::as_str).collect();
    let grantees = grants_of(&key, &names, &plural(review.grants as u64, "grant"));
    let regions = key
        .id
        .starts_with("mrk-")
        .then(|| Ok(other_regions(&review.other_regions, review.is_primary)));
    let objects =
        (review.objects > 0).then(|| Ok(html! { (plural(review.objects as u64, "object")) }));
    Ok(html! {
        (card("Who used the key lately", "", recent_use(visit, &key, &Ok(review.users))))
        (card("What goes with it", "", consequences(&key, Ok(grantees), regions, objects)))
    })
}

fn recent(visit: &Visit) -> String {
    times::rfc3339(visit.now() - RECENT_DAYS * times::DAY)
}

async fn callers(visit: &Visit, key: &Key, since: &str) -> Result<KeyAccess, Problem> {
    let analyst = visit.analyst()?;
    check_permission(analyst).await?;
    let request = Request::new(calls::ListKeyAccess).with(p::KeyId, &key.arn).with(p::Show, "used");
    let found = analyst
        .call(request.with(p::Since, since).optional(p::MaxItems, Some(CALLERS_SHOWN)))
        .await?;
    if found.usage_hidden {
        return Err(Problem::not_allowed(
            "You may not see the usage of this key (keyward:GetUsage).",
        ));
    }
    Ok(found)
}

fn recent_use(visit: &Visit, key: &Key, callers: &Result<KeyAccess, Problem>) -> Html {
    let nothing = KeyAccess::default();
    let found = callers.as_ref().unwrap_or(&nothing);
    let principals = found.principals.as_slice();
    let is_whole = found.marker.is_none();
    let missing = found.not_covered.iter().map(String::as_str);
    let missing: BTreeSet<_> = missing.chain(key.gaps.iter().map(String::as_str)).collect();
    let last = times::parse(key.row.last_used.as_deref());
    let is_recent = last.is_some_and(|last| visit.now() - last < RECENT_DAYS * times::DAY);
    let (tone, verdict) = match principals.len() as u64 {
        0 if is_recent => (Tone::Bad, format!("The key was used in the last {RECENT_DAYS} days.")),
        0 if callers.is_err() || !is_whole => {
            (Tone::Warning, "This page cannot tell who has used the key.".to_owned())
        }
        0 => {
            let tone = if missing.is_empty() { Tone::Good } else { Tone::Neutral };
            (tone, format!("No use is recorded in the last {RECENT_DAYS} days."))
        }
        count => {
            let (least, count) =
                (if is_whole { "" } else { "At least " }, plural(count, "principal"));
            (Tone::Bad, format!("{least}{count} used the key in the last {RECENT_DAYS} days."))
        }
    };
    let columns = ["Principal", "Operations", ">Calls", "Last call"];
    html! {
        (notice(tone, html! {
            p { strong { (verdict) } }
            @if last.is_some() { p { "Last use: " (last_use(visit, &key.row)) } }
        }))
        @if let Err(problem) = callers { (problem) }
        @if !principals.is_empty() {
            (table(&columns, principals.iter().map(|one| caller(visit, key, one))))
        }
        @if !is_whole {
            p { a href=(key.tab(Tab::Access).with("show", "used")) { "Search for all callers" } }
        }
        (gaps(missing))
        p.muted.small {
            "This counts calls in this Region. Data that nobody has read lately, such as a backup, "
            "can still need the key."
        }
    }
}

fn caller(visit: &Visit, key: &Key, caller: &AccessRow) -> Vec<Html> {
    let is_use = |did: &&MadeCalls| {
        let operation = Operation::named(did.operation.as_str());
        operation.is_some_and(|it| it.plane() == Plane::Use) && did.last_hour.is_some()
    };
    let uses: Vec<_> = caller.did.iter().filter(is_use).collect();
    let names: Vec<_> = uses.iter().map(|did| did.operation.as_str()).collect();
    let allowed = uses.iter().map(|did| did.calls.saturating_sub(did.denied)).sum::<u64>();
    let last = uses.iter().filter_map(|did| times::parse(did.last_hour.as_deref())).max();
    vec![
        principal(&caller.arn, Some(&key.account)),
        html! { (names.join(", ")) },
        html! { (number(allowed)) },
        last.map(|hour| times::hour(hour, visit.now())).unwrap_or_default(),
    ]
}

async fn grantees(visit: &Visit, key: &Key) -> Result<Html, Problem> {
    let found = grants::list(visit, key, None).await?;
    let names: BTreeSet<_> = found.grants.iter().map(grants::grantee).collect();
    let more = if found.truncated { "More than " } else { "" };
    Ok(grants_of(key, &names, &format!("{more}{}", plural(found.grants.len() as u64, "grant"))))
}

fn grants_of(key: &Key, names: &BTreeSet<&str>, count: &str) -> Html {
    html! {
        @if names.is_empty() {
            span.muted { "None" }
        } @else {
            a href=(key.tab(Tab::Grants)) { (count) }
            @for (index, name) in names.iter().take(GRANTEES_SHOWN).enumerate() {
                (if index == 0 { ", for " } else { ", " }) (principal(name, Some(&key.account)))
            }
            @if names.len() > GRANTEES_SHOWN { " and others" }
        }
    }
}

/// Returns nothing for a key of one Region.
async fn regions(visit: &Visit, key: &Key) -> Option<Result<Html, Problem>> {
    if !key.id.starts_with("mrk-") {
        return None;
    }
    Some(details::replication(visit, key).await.map(|status| {
        let (own, others): (Vec<_>, Vec<_>) =
            status.regions.iter().partition(|it| it.arn == key.arn);
        let others: Vec<_> = others.iter().map(|it| it.region.clone()).collect();
        other_regions(&others, own.iter().any(|it| it.primary))
    }))
}

fn other_regions(others: &[String], is_primary: bool) -> Html {
    html! {
        @if others.is_empty() {
            span.muted { "None" }
        } @else {
            "The key stays in " (others.join(", ")) ", and can still be used there."
            @if is_primary {
                " This is the primary: it stops working at once, but its waiting period begins "
                "only when the last replica is deleted."
            }
        }
    }
}

fn consequences(
    key: &Key,
    grantees: Result<Html, Problem>,
    regions: Option<Result<Html, Problem>>,
    objects: Option<Result<Html, Problem>>,
) -> Html {
    let unknown = |why: &str| html! { strong { "Unknown. " } span.muted { (why) } };
    let known = |part: Result<Html, Problem>| part.unwrap_or_else(|it| unknown(it.message()));
    let has_public_key = KeySpec::named(key.row.key_spec.as_deref().unwrap_or_default())
        .is_some_and(KeySpec::is_asymmetric);
    let data = html! {
        @match key.row.key_usage.as_deref().unwrap_or_default() {
            "SIGN_VERIFY" => "Nobody can sign with it again, or have the Region verify its signatures.",
            "GENERATE_VERIFY_MAC" => "Its MACs can no longer be verified.",
            "KEY_AGREEMENT" | "ENCAPSULATE_DECAPSULATE" => "Its shared secrets can no longer be derived.",
            _ => "What it has encrypted, also through data keys, can no longer be decrypted.",
        }
        @if has_public_key { " Those who have its public key use that without any call." }
    };
    let names = key.row.aliases();
    let aliases = html! {
        @if !names.is_empty() {
            div.line { @for name in names { span.pair { (verbatim(name)) } } }
        }
        @if is_hidden(&key.row, "kms:ListAliases") {
            span.muted { "To see them all, you need kms:ListAliases." }
        } @else if names.is_empty() {
            span.muted { "None" }
        }
    };
    let rows = [("Data", data), ("Aliases", aliases), ("Grants", known(grantees))];
    let further = [("KMIP", objects), ("Other Regions", regions)];
    facts(
        rows.into_iter()
            .chain(further.into_iter().filter_map(|(name, part)| Some((name, known(part?))))),
    )
}

fn disable_first(visit: &Visit, key: &Key) -> Html {
    let content = html! {
        p {
            "A disabled key fails like a deleted one, but you can enable it again at any time. "
            "Disable it for some weeks, and see whether anything breaks."
        }
        (Change::Disable.form(visit, key))
    };
    card("Safer: disable it first", "", content)
}

fn form(visit: &Visit, key: &Key, days: &str) -> Html {
    let may = key.may(ACTION);
    let fields = html! {
        div.stack {
            p {
                "The key stops working " strong { "at once" } ". You can cancel during the waiting "
                "period. After that, the deletion cannot be undone."
            }
            label.field.days {
                span { "Waiting period in days" }
                input type="number" name="days" value=(days) required
                    min=(WAITING_DAYS.start()) max=(WAITING_DAYS.end());
            }
            label.field {
                span { "To confirm, type " code { (verbatim(key.name())) } }
                input type="text" name="name" value=(visit.field("name")) required
                    autocomplete="off" spellcheck="false";
            }
            div.buttons {
                button.primary.danger { "Schedule deletion" }
                a.button.quiet href=(key.link()) { "Keep the key" }
            }
            @if may == May::WithApproval {
                p.muted.small {
                    "A second person must approve this. Send the form to ask, and again, with the "
                    "same waiting period, after the approval."
                }
            }
        }
    };
    html! {
        @if !key.state_allows(ACTION) && key.state_allows("kms:CancelKeyDeletion") {
            p { "The deletion is already scheduled." }
            (Change::CancelDeletion.form(visit, key))
        } @else if let May::No(reason) = &may {
            div.line { button.danger disabled { "Schedule deletion" } span.muted.small { (reason) } }
        } @else {
            (visit.form(&key.link().then("delete"), fields))
        }
    }
}
