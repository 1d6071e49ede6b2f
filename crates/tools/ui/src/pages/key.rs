//! A key, and the frame that its pages share.

pub(crate) mod access;
pub(crate) mod changes;
pub(crate) mod deletion;
pub(crate) mod details;
pub(crate) mod grants;
pub(crate) mod listing;
pub(crate) mod objects;
pub(crate) mod policy;
pub(crate) mod usage;

use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::FoundKey;
use keyward_api::{Operation, check_state};
use keyward_commands::Request;
use keyward_model::KeyState;
use maud::{Html, html};

use crate::actor::{Actor, May, Permissions};
use crate::html::{Link, Page, Section, Tone, account_of, badge, choices};
use crate::html::{notice, prose, times, verbatim};
use crate::problem::Problem;
use crate::visit::Visit;

/// The actions that the pages of a key call or offer.
const ACTIONS: [&str; 17] = [
    "kms:CancelKeyDeletion",
    "kms:CreateAlias",
    "kms:DescribeKey",
    "kms:DisableKey",
    "kms:DisableKeyRotation",
    "kms:EnableKey",
    "kms:EnableKeyRotation",
    "kms:GetKeyPolicy",
    "kms:GetKeyReplicationStatus",
    "kms:GetKeyRotationStatus",
    "kms:ListGrants",
    "kms:ListKeyRotations",
    "kms:PutKeyPolicy",
    "kms:RotateKeyOnDemand",
    "kms:ScheduleKeyDeletion",
    "kms:TagResource",
    "kms:UntagResource",
];

/// The most characters of a description in a heading or a list. The tab Details has all.
const DESCRIPTION_CHARS_SHOWN: usize = 160;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tab {
    Access,
    Usage,
    Policy,
    Grants,
    Details,
}

pub(crate) struct Key {
    pub id: String,
    pub arn: String,
    pub account: String,
    /// The id, or the ARN if a credential of the console is of another account. For calls and commands.
    pub reference: String,
    /// The key, as `SearchKeys` returns it. What the caller may not see is absent.
    pub row: FoundKey,
    /// The gaps in the Region's data about the key's last use.
    pub gaps: Vec<String>,
    /// What the console's user may do with the key.
    permissions: Result<Permissions, Problem>,
}

impl Key {
    /// Loads a key by its id, ARN or alias.
    pub async fn load(visit: &Visit, name: &str) -> Result<Self, Problem> {
        let user = visit.user();
        // Each account has its own aliases.
        let account = user.as_ref().ok().and_then(|user| account_of(user.arn()));
        let request = Request::new(calls::SearchKeys)
            .with(p::KeyId, name)
            .optional(p::Account, account.filter(|_| name.starts_with("alias/")));
        let found =
            visit.analyst()?.call(request).await.map_err(|problem| match problem.code() {
                Some("NotFoundException") => {
                    problem.link("Search the keys", Link::to("/keys").with("search", name))
                }
                _ => problem,
            })?;
        let row = found.keys.first().cloned();
        let row = row.ok_or_else(|| Problem::not_found(format!("There is no key {name}.")))?;
        let arn = row.key_arn.to_owned();
        let permissions = match user {
            Ok(user) => user.permissions(Some(&arn), &ACTIONS).await,
            Err(problem) => Err(problem),
        };
        Ok(Self {
            id: row.key_id.to_owned(),
            account: account_of(&arn).unwrap_or_default().to_owned(),
            reference: reference(visit, &row).to_owned(),
            gaps: found.not_covered,
            arn,
            row,
            permissions,
        })
    }

    /// Returns the first alias, or else the id.
    pub fn name(&self) -> &str {
        self.row.aliases().first().unwrap_or(&self.id)
    }

    /// Returns nothing if the caller may not describe the key.
    pub fn state(&self) -> Option<KeyState> {
        KeyState::named(self.row.key_state.as_deref().unwrap_or_default())
    }

    pub fn link(&self) -> Link {
        Link::key(&self.reference)
    }

    pub fn tab(&self, tab: Tab) -> Link {
        match tab {
            Tab::Access => self.link(),
            Tab::Usage => self.link().then("usage"),
            Tab::Policy => self.link().then("policy"),
            Tab::Grants => self.link().then("grants"),
            Tab::Details => self.link().then("details"),
        }
    }

    /// Returns whether the user may take one of `ACTIONS`, in the key's present state.
    pub fn may(&self, action: &str) -> May {
        match self.permissions.as_ref().map(|permissions| permissions.of(action)) {
            Err(problem) => May::No(problem.message().to_owned()),
            Ok(may) if may.is_allowed() && !self.state_allows(action) => {
                let state = state_label(self.row.key_state.as_deref().unwrap_or_default()).1;
                May::No(format!("The key's state does not allow it: {state}."))
            }
            Ok(may) => may,
        }
    }

    pub fn state_allows(&self, action: &str) -> bool {
        let operation = Operation::named(action.trim_start_matches("kms:"));
        let both = operation.zip(self.state());
        both.is_none_or(|(operation, state)| check_state(operation, state, &self.arn).is_ok())
    }

    /// Returns the user, or why it may not take one of `ACTIONS`.
    pub fn user_for<'a>(&self, visit: &'a Visit, action: &str) -> Result<&'a Actor, Problem> {
        match self.permissions.as_ref().map_err(Problem::clone)?.of(action) {
            May::No(reason) => Err(Problem::not_allowed(reason)),
            May::Yes | May::WithApproval => visit.user(),
        }
    }

    /// Returns a page with the key's title, buttons and tabs.
    pub fn page(&self, visit: &Visit, current: Tab) -> Page {
        let tabs = [
            ("Access", Tab::Access),
            ("Usage", Tab::Usage),
            ("Policy", Tab::Policy),
            ("Grants", Tab::Grants),
            ("Details", Tab::Details),
        ];
        let tabs = tabs.map(|(name, tab)| (name, self.tab(tab), tab == current));
        let subtitle = html! {
            div { (description(&self.row)) }
            div.mono { (self.arn) }
        };
        Page::new(Section::Keys, self.name())
            .parent("Keys", Link::to("/keys"))
            .badges(self.badges(visit))
            .subtitle(subtitle)
            .actions(changes::buttons(visit, self))
            .tabs(choices("tabs", "Pages of this key", tabs))
    }

    /// Returns a page for one step, such as a change, that leads back to the key.
    pub fn step(&self, visit: &Visit, title: &str) -> Page {
        Page::new(Section::Keys, title)
            .parent("Keys", Link::to("/keys"))
            .parent(self.name(), self.link())
            .badges(self.badges(visit))
            .subtitle(html! { div.mono { (self.arn) } })
    }

    fn badges(&self, visit: &Visit) -> Html {
        html! {
            @if let Some(state) = self.row.key_state.as_deref() { (state_badge(state)) }
            @if let Some(date) = times::parse(self.row.deletion_date.as_deref()) {
                span.muted.small { "Will be deleted " (times::relative(date, visit.now())) }
            }
            @if self.row.multi_region == Some(true) { (badge(Tone::Info, "Multi-Region")) }
            @if self.row.key_manager.as_deref() == Some("AWS") { (badge(Tone::Neutral, "Managed by a service")) }
        }
    }
}

/// Returns the shortest name under which all credentials of the console find a key of `SearchKeys`.
pub(crate) fn reference<'a>(visit: &Visit, row: &'a FoundKey) -> &'a str {
    let arn = row.key_arn.as_str();
    let is_own = visit.actors().all(|(actor, _)| account_of(actor.arn()) == account_of(arn));
    if is_own { row.key_id.as_str() } else { arn }
}

/// Shows the beginning of the description of a key of `SearchKeys`.
pub(crate) fn description(row: &FoundKey) -> Html {
    let whole = row.description.as_deref().unwrap_or_default();
    match whole.char_indices().nth(DESCRIPTION_CHARS_SHOWN) {
        Some((end, _)) => html! { (verbatim(&whole[..end])) "…" },
        None => verbatim(whole),
    }
}

pub(crate) fn state_label(state: &str) -> (Tone, &str) {
    match KeyState::named(state) {
        Some(KeyState::Enabled) => (Tone::Good, "Enabled"),
        Some(KeyState::Disabled) => (Tone::Neutral, "Disabled"),
        Some(KeyState::PendingDeletion) => (Tone::Bad, "Pending deletion"),
        Some(KeyState::PendingReplicaDeletion) => (Tone::Bad, "Pending replica deletion"),
        Some(KeyState::PendingImport) => (Tone::Warning, "Pending import"),
        Some(KeyState::Unavailable) => (Tone::Warning, "Unavailable"),
        Some(KeyState::Creating | KeyState::Updating) | None => (Tone::Info, state),
    }
}

pub(crate) fn state_badge(state: &str) -> Html {
    let (tone, label) = state_label(state);
    badge(tone, label)
}

/// Shows a tag, or a pair of an encryption context.
pub(crate) fn pair(name: &str, value: &str) -> Html {
    html! { span.pair { (verbatim(name)) @if !value.is_empty() { "=" wbr; (verbatim(value)) } } }
}

/// Returns whether `SearchKeys` has left out what this permission would show.
pub(crate) fn is_hidden(row: &FoundKey, permission: &str) -> bool {
    row.hidden.iter().any(|hidden| hidden == permission)
}

/// Shows the last use of a key of `SearchKeys`.
pub(crate) fn last_use(visit: &Visit, row: &FoundKey) -> Html {
    html! {
        @match times::parse(row.last_used.as_deref()) {
            Some(last) => {
                @if row.last_used_is_hour == Some(true) {
                    (times::hour(last, visit.now()))
                } @else {
                    (times::relative(last, visit.now()))
                }
                " " span.muted.small.nowrap { (row.last_operation.as_deref().unwrap_or_default()) }
            },
            None if is_hidden(row, "kms:GetKeyLastUsage") => span.muted { "Hidden" },
            None => span.muted.nowrap { "None recorded" },
        }
    }
}

/// Shows what the Region does not know.
pub(crate) fn gaps<'a>(gaps: impl IntoIterator<Item = &'a str>) -> Html {
    let gaps: Vec<_> = gaps.into_iter().collect();
    let content = html! {
        p { strong { "The Region may not know of every use" } }
        ul { @for gap in &gaps { li { (prose(gap)) } } }
    };
    html! { @if !gaps.is_empty() { (notice(Tone::Warning, content)) } }
}
