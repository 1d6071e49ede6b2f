//! The changes of a key that need no page of their own, and their forms.

use std::ops::RangeInclusive;

use http::StatusCode;
use keyward_commands::keys::Everywhere;
use keyward_model::limits::ROTATION_PERIOD_DAYS_DEFAULT;
use keyward_proto::v1;
use maud::{Html, html};

use super::{Key, Tab, details, last_use};
use crate::actor::{Actor, May};
use crate::html::{Shell, input, verbatim};
use crate::problem::Problem;
use crate::reply::{Outcome, Reply};
use crate::visit::Visit;

pub(crate) const ROTATION_DAYS: RangeInclusive<i32> = 90..=2560;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Enable,
    Disable,
    Rotate,
    EnableRotation,
    DisableRotation,
    Tag,
    Untag,
    Alias,
    CancelDeletion,
}

struct Names {
    /// The last part of the form's URL path.
    path: &'static str,
    action: &'static str,
    button: &'static str,
    title: &'static str,
}

impl Change {
    const ALL: [Self; 9] = [
        Self::Enable,
        Self::Disable,
        Self::Rotate,
        Self::EnableRotation,
        Self::DisableRotation,
        Self::Tag,
        Self::Untag,
        Self::Alias,
        Self::CancelDeletion,
    ];

    fn names(self) -> Names {
        let (path, action, button, title) = match self {
            Self::Enable => ("enable", "kms:EnableKey", "Enable", "Enable the key"),
            Self::Disable => ("disable", "kms:DisableKey", "Disable the key", "Disable the key"),
            Self::Rotate => ("rotate", "kms:RotateKeyOnDemand", "Rotate now", "Rotate the key"),
            Self::EnableRotation => (
                "enable-rotation",
                "kms:EnableKeyRotation",
                "Rotate automatically",
                "Rotate automatically",
            ),
            Self::DisableRotation => (
                "disable-rotation",
                "kms:DisableKeyRotation",
                "Stop rotating",
                "Stop the automatic rotation",
            ),
            Self::Tag => ("tag", "kms:TagResource", "Set tag", "Set a tag"),
            Self::Untag => ("untag", "kms:UntagResource", "Remove", "Remove a tag"),
            Self::Alias => ("alias", "kms:CreateAlias", "Add alias", "Add an alias"),
            Self::CancelDeletion => (
                "cancel-deletion",
                "kms:CancelKeyDeletion",
                "Cancel deletion",
                "Cancel the deletion",
            ),
        };
        Names { path, action, button, title }
    }

    pub fn may(self, key: &Key) -> May {
        key.may(self.names().action)
    }

    /// Returns the form, or a disabled button with the reason. Its fields have what the person has
    /// typed, or what the address suggests.
    pub fn form(self, visit: &Visit, key: &Key) -> Html {
        let typed =
            |name| Some(visit.field(name)).filter(|it| !it.is_empty()).or(visit.param(name));
        let fields = html! {
            @match self {
                Self::EnableRotation => (rotation_days(typed("days"))),
                Self::Tag => {
                    (input("Name", "name", typed("name"), "team"))
                    (input("Value", "value", typed("value"), "payments"))
                },
                Self::Untag => (input("Name", "name", typed("name"), "team")),
                Self::Alias => (input("New alias", "alias", typed("alias"), "alias/orders")),
                _ => {},
            }
        };
        let button = self.names().button;
        html! {
            @match self.may(key) {
                May::No(reason) => div.line {
                    button disabled { (button) }
                    span.muted.small { (reason) }
                },
                may => (self.send(visit, key, html! {
                    div.change {
                        (fields)
                        button { (button) }
                        @if may == May::WithApproval { (needs_approval()) }
                    }
                })),
            }
        }
    }

    pub fn send(self, visit: &Visit, key: &Key, content: Html) -> Html {
        visit.form(&key.link().then(self.names().path), content)
    }

    /// Makes the change in the same Regions as its command, and returns the message for the user.
    async fn make(self, visit: &Visit, key: &Key) -> Result<String, Problem> {
        let user = key.user_for(visit, self.names().action)?;
        let everywhere = match self {
            Self::Disable if key.id.starts_with("mrk-") => Everywhere::Disable,
            Self::CancelDeletion if key.id.starts_with("mrk-") => Everywhere::CancelDeletion,
            _ => return self.make_here(visit, key, user).await,
        };
        let incomplete = |why: String| {
            Problem::new(StatusCode::BAD_GATEWAY, "Some Regions may lack the change", why)
                .next("Make the change in those Regions too.")
        };
        let regions = match details::replication(visit, key).await {
            Ok(status) if status.regions.len() > 1 => status.regions,
            Ok(_) => return self.make_here(visit, key, user).await,
            Err(problem) => {
                let (done, why) = (self.make_here(visit, key, user).await?, problem.message());
                return Err(incomplete(format!("{done} Its other Regions are unknown: {why}")));
            }
        };
        let reports = everywhere.in_regions(user.connect(), user.client()?, &regions).await;
        let lines =
            Vec::from_iter(reports.iter().map(|it| format!("{}: {}.", it.region, it.result)));
        match reports.iter().all(|it| it.done) {
            true => Ok(lines.join(" ")),
            false => Err(incomplete(lines.join(" "))),
        }
    }

    async fn make_here(self, visit: &Visit, key: &Key, user: &Actor) -> Result<String, Problem> {
        let key_id = key.reference.clone();
        let name = visit.field("name");
        Ok(match self {
            Self::Enable => {
                user.rpc(v1::EnableKeyRequest { key_id }).await?;
                "The key is enabled, on every node of this Region.".to_owned()
            }
            Self::Disable => {
                user.rpc(v1::DisableKeyRequest { key_id }).await?;
                "The key is disabled: every node of this Region rejects it.".to_owned()
            }
            Self::Rotate => {
                let request = v1::RotateKeyOnDemandRequest { key_id, ..Default::default() };
                user.rpc(request).await?;
                match key.id.starts_with("mrk-") {
                    true => "The rotation has started. The new material is used once every Region has it.",
                    false => "The key was rotated. Old ciphertexts can still be decrypted.",
                }
                .to_owned()
            }
            Self::EnableRotation => {
                let days = days(visit.field("days"), "rotation period", ROTATION_DAYS)?;
                enable_rotation(user, key_id, days).await?;
                format!("The key rotates every {days} days.")
            }
            Self::DisableRotation => {
                let request = v1::DisableKeyRotationRequest { key_id };
                user.rpc(request).await?;
                "The key no longer rotates automatically.".to_owned()
            }
            Self::Tag => {
                let tag = v1::Tag {
                    tag_key: name.to_owned(),
                    tag_value: visit.field("value").to_owned(),
                };
                let request = v1::TagResourceRequest { key_id, tags: vec![tag] };
                user.rpc(request).await?;
                format!("The tag {name} is set.")
            }
            Self::Untag => {
                let request = v1::UntagResourceRequest { key_id, tag_keys: vec![name.to_owned()] };
                user.rpc(request).await?;
                format!("The key no longer has the tag {name}.")
            }
            Self::Alias => {
                let alias = alias_name(visit.field("alias"));
                create_alias(user, key_id, &alias).await?;
                format!("The key has the alias {alias}.")
            }
            Self::CancelDeletion => {
                let request = v1::CancelKeyDeletionRequest { key_id };
                user.rpc(request).await?;
                "The deletion is cancelled. The key is not enabled yet.".to_owned()
            }
        })
    }

    fn command(self, visit: &Visit, key: &Key) -> Shell {
        let of_key = |words| Shell::new(words).arg(&key.reference);
        let name = visit.field("name");
        match self {
            Self::Enable => of_key("key enable"),
            Self::Disable => of_key("key disable"),
            Self::Rotate => of_key("key rotate"),
            Self::EnableRotation => {
                of_key("key enable-rotation").option("--days", Some(visit.field("days").trim()))
            }
            Self::DisableRotation => of_key("key disable-rotation"),
            Self::Tag => of_key("key tag").arg(format!("{name}={}", visit.field("value"))),
            Self::Untag => of_key("key untag").arg(name),
            Self::Alias => {
                Shell::new("alias create").arg(alias_name(visit.field("alias"))).arg(&key.reference)
            }
            Self::CancelDeletion => of_key("key cancel-deletion"),
        }
    }
}

pub(crate) async fn submit(visit: &Visit, name: &str, change: &str) -> Outcome {
    let change = Change::ALL.into_iter().find(|one| one.names().path == change);
    let change = change.ok_or_else(|| Problem::not_found("The console has no such change."))?;
    let key = Key::load(visit, name).await?;
    let problem = match change.make(visit, &key).await {
        Ok(done) => return Ok(Reply::done(key.tab(Tab::Details), done)),
        Err(problem) => problem,
    };
    let body = html! {
        section.card.narrow {
            (problem)
            (change.form(visit, &key))
            p { a href=(key.tab(Tab::Details)) { "Back to the key" } }
        }
    };
    let page = key.step(visit, change.names().title).status(problem.status).body(body);
    Ok(page.command(change.command(visit, &key)).into())
}

pub(crate) async fn create_alias(user: &Actor, key: String, alias: &str) -> Result<(), Problem> {
    let request = v1::CreateAliasRequest { alias_name: alias.to_owned(), target_key_id: key };
    user.rpc(request).await.map(drop)
}

pub(crate) async fn enable_rotation(
    user: &Actor,
    key_id: String,
    days: i32,
) -> Result<(), Problem> {
    let request = v1::EnableKeyRotationRequest { key_id, rotation_period_in_days: Some(days) };
    user.rpc(request).await.map(drop)
}

/// Adds `alias/` to a typed name that lacks it.
pub(crate) fn alias_name(typed: &str) -> String {
    let typed = typed.trim();
    format!("alias/{}", typed.trim_prefix("alias/"))
}

pub(crate) fn days(typed: &str, what: &str, allowed: RangeInclusive<i32>) -> Result<i32, Problem> {
    typed.trim().parse().ok().filter(|days| allowed.contains(days)).ok_or_else(|| {
        let (least, most) = allowed.into_inner();
        Problem::invalid(format!("The {what} must be {least} to {most} days, and is '{typed}'."))
    })
}

pub(crate) fn rotation_days(typed: Option<&str>) -> Html {
    html! {
        label.field.days {
            span { "Period in days" }
            input type="number" name="days" min=(ROTATION_DAYS.start()) max=(ROTATION_DAYS.end())
                value=(typed.map_or(ROTATION_PERIOD_DAYS_DEFAULT.to_string(), str::to_owned));
        }
    }
}

pub(crate) fn needs_approval() -> Html {
    html! { span.muted.small { "A second person must approve this." } }
}

/// Returns the buttons beside the key's title, and why some are disabled.
pub(super) fn buttons(visit: &Visit, key: &Key) -> Html {
    const DELETE: &str = "kms:ScheduleKeyDeletion";
    let state = key.row.key_state.as_deref().unwrap_or_default();
    let is_or_unknown =
        |member: &Option<String>, value: &str| member.as_ref().is_none_or(|it| it == value);
    let can_rotate = is_or_unknown(&key.row.key_spec, "SYMMETRIC_DEFAULT")
        && is_or_unknown(&key.row.origin, "AWS_KMS");
    let offers = [
        (Change::Enable, "Enable", state != "Enabled"),
        (Change::Disable, "Disable", state != "Disabled"),
        (Change::Rotate, "Rotate", can_rotate),
        (Change::CancelDeletion, "Cancel deletion", true),
    ];
    let offers: Vec<_> = offers
        .into_iter()
        .filter(|(change, _, fits)| *fits && key.state_allows(change.names().action))
        .map(|(change, label, _)| (change, label, change.may(key)))
        .collect();
    let deletion = key.state_allows(DELETE).then(|| key.may(DELETE));
    let mut reasons: Vec<&str> = (offers.iter().map(|(.., may)| may).chain(&deletion))
        .filter_map(|may| if let May::No(reason) = may { Some(reason.as_str()) } else { None })
        .collect();
    reasons.dedup();
    html! {
        div.key-buttons {
            div.buttons {
                @for (change, label, may) in &offers {
                    @match change {
                        _ if !may.is_allowed() => button disabled { (label) },
                        Change::Disable | Change::Rotate => (confirmation(visit, key, *change, label)),
                        _ => (change.send(visit, key, html! { button { (label) } })),
                    }
                }
                @match &deletion {
                    Some(May::No(_)) => button.danger disabled { "Delete" },
                    Some(_) => a.button.danger href=(key.link().then("delete")) { "Delete" },
                    None => {},
                }
            }
            @match reasons[..] {
                [] => {},
                [reason] => p.muted.small { (reason) },
                _ => details.small {
                    summary { "You lack permissions for these changes" }
                    ul.muted { @for reason in &reasons { li { (reason) } } }
                },
            }
        }
    }
}

/// Returns a button that asks before it changes the key.
fn confirmation(visit: &Visit, key: &Key, change: Change, label: &str) -> Html {
    let id = format!("confirm-{}", change.names().path);
    let content = html! {
        div.stack {
            h2 { (label) " " (verbatim(key.name())) "?" }
            @if change == Change::Disable {
                p {
                    @if key.id.starts_with("mrk-") {
                        "Every use of the key fails in all its Regions, until you enable it again in each."
                    } @else {
                        "Every use of the key in this Region fails until you enable it again."
                    }
                    }
                @if key.row.last_used.is_some() { p { "Last use: " (last_use(visit, &key.row)) } }
            } @else {
                p { "New ciphertexts get new key material. Old ones can still be decrypted." }
            }
            @if change.may(key) == May::WithApproval { (needs_approval()) }
            div.buttons {
                button.primary.danger[change == Change::Disable] { (change.names().button) }
                button.quiet type="button" popovertarget=(id) popovertargetaction="hide" { "Cancel" }
            }
        }
    };
    html! {
        button type="button" popovertarget=(id) { (label) }
        div.confirmation id=(id) popover role="dialog" aria-label=(change.names().title) {
            (change.send(visit, key, content))
        }
    }
}
