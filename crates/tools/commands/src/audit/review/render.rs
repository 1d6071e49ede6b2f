//! An access review as a page and as CSV.

use std::collections::BTreeSet;

use keyward_api::responses::{ReviewedKey, SetId};
use keyward_terminal::csv_row;
use keyward_terminal::output::escape_control;
use maud::html;

use super::Review;

/// More principals with the same access are listed once, and get a number.
const NAMED_MAX: usize = 8;
const COLUMNS: [&str; 15] = [
    "Row",
    "Key",
    "Aliases",
    "State",
    "Rotation",
    "Principal",
    "CanUse",
    "CanManage",
    "CanChangePolicy",
    "Called",
    "Unused",
    "Calls",
    "Denied",
    "LastHour",
    "Note",
];

fn rotation(key: &ReviewedKey) -> String {
    let period = key
        .rotation_period_in_days
        .map_or("not automatic".to_owned(), |days| format!("every {days} days"));
    format!("{period}, last: {}", key.last_rotated.as_deref().unwrap_or("never"))
}

impl Review {
    fn words(&self, set: SetId) -> String {
        Vec::from_iter(self.sets[set].iter().map(String::as_str)).join(" ")
    }

    /// Returns the principals, or the name of their list.
    fn principals(&self, set: SetId) -> Vec<String> {
        match self.sets[set].len() {
            0..=NAMED_MAX => self.sets[set].iter().cloned().collect(),
            count => vec![format!("list {set} ({count} principals)")],
        }
    }

    fn lists(&self) -> BTreeSet<SetId> {
        let of_keys = self.keys.iter().flat_map(|key| &key.access).map(|access| access.principals);
        of_keys
            .chain(self.assumable_by.values().copied())
            .filter(|set| self.sets[*set].len() > NAMED_MAX)
            .collect()
    }

    /// Returns one table. Its first column says what a row is about.
    pub fn csv(&self) -> String {
        let mut csv = csv_row(&COLUMNS);
        let mut row = |kind: &str, cells: &[(&str, &str)]| {
            let cell = |column| {
                cells.iter().find(|(name, _)| *name == column).map_or("", |(_, value)| value)
            };
            let mut fields = COLUMNS.map(cell);
            fields[0] = kind;
            csv += &csv_row(&fields);
        };
        for (name, value) in self.summary() {
            row("summary", &[("Note", &format!("{name}: {value}"))]);
        }
        self.not_covered.iter().for_each(|gap| row("not covered", &[("Note", gap)]));
        for key in &self.keys {
            let (arn, aliases) = (("Key", &*key.arn), ("Aliases", &*key.aliases.join(" ")));
            row(
                "key",
                &[
                    arn,
                    aliases,
                    ("State", &key.key_state),
                    ("Rotation", &rotation(key)),
                    ("Note", &key.description),
                ],
            );
            for access in &key.access {
                let [uses, manages, unused] =
                    [access.can_use, access.can_manage, access.unused].map(|set| self.words(set));
                let changes = if access.can_change_policy { "yes" } else { "no" };
                row(
                    "can",
                    &[
                        arn,
                        aliases,
                        ("Principal", &self.principals(access.principals).join(" ")),
                        ("CanUse", &uses),
                        ("CanManage", &manages),
                        ("CanChangePolicy", changes),
                        ("Unused", &unused),
                    ],
                );
            }
            for caller in &key.callers {
                row(
                    "did",
                    &[
                        arn,
                        aliases,
                        ("Principal", &caller.arn),
                        ("Called", &self.words(caller.called)),
                        ("Unused", &self.words(caller.unused)),
                        ("Calls", &caller.calls.to_string()),
                        ("Denied", &caller.denied.to_string()),
                        ("LastHour", caller.last_hour.as_deref().unwrap_or_default()),
                    ],
                );
            }
        }
        for (role, set) in &self.assumable_by {
            self.principals(*set)
                .iter()
                .for_each(|one| row("can assume", &[("Principal", one), ("Note", role)]));
        }
        for set in self.lists() {
            self.sets[set].iter().for_each(|one| {
                row("member", &[("Principal", one), ("Note", &format!("list {set}"))])
            });
        }
        csv
    }

    /// Returns a page that needs no other file, and runs no script.
    pub fn page(&self) -> String {
        let title = format!("Access review of {} in {}", self.account, self.region);
        let who = |set: SetId| {
            html! {
                @let list = (self.sets[set].len() > NAMED_MAX).then(|| format!("#list-{set}"));
                @for name in self.principals(set) { div { a href=[&list] { (name) } } }
            }
        };
        let what = |set: SetId| {
            html! {
                @match self.sets[set].len() {
                    0 => "none",
                    1..=3 => (self.words(set)),
                    count => details { summary { (count) " actions" } (self.words(set)) },
                }
            }
        };
        let page = html! {
            div.listing {
                @if !self.verifies() { p.warn { strong { "The audit trail does not verify on every node." } } }
                @for gap in &self.not_covered { p.warn { "Not covered: " (gap) } }
                table { @for (name, value) in self.summary() { tr { th { (name) } td { (value) } } } }
                p {
                    "Permissions are those of today, and a ? marks one that depends on conditions. "
                    "A principal that is not under “Who did” has used none of them in the period. "
                    "An account (root) stands for all its principals, and a session's calls count as its role's."
                }
                h2 { "Keys" }
                @for key in &self.keys {
                    section {
                        h3 { @if key.aliases.is_empty() { "No alias" } @else { (key.aliases.join(", ")) } }
                        div { code { (key.arn) } }
                        div { bdi { (escape_control(&key.description, &[])) } }
                        div { (key.key_state) ". Rotation: " (rotation(key)) "." }
                        table {
                            tr { th { "Who can" } th { "Use" } th { "Manage" } th { "Used by none of them" } }
                            @for access in &key.access {
                                tr {
                                    td { (who(access.principals)) }
                                    td { (what(access.can_use)) }
                                    td {
                                        (what(access.can_manage))
                                        @if access.can_change_policy { div { strong { "Can change the policy" } } }
                                    }
                                    td { (what(access.unused)) }
                                }
                            }
                            tr { th { "Who did" } th { "Called" } th { "Calls" } th { "Unused" } }
                            @for caller in &key.callers {
                                tr {
                                    td { (caller.arn) }
                                    td { (what(caller.called)) }
                                    td {
                                        (caller.calls) ", with " (caller.denied) " denied"
                                        @if let Some(hour) = &caller.last_hour { div { "last in the hour from " (hour) } }
                                    }
                                    td { (what(caller.unused)) }
                                }
                            }
                            @if key.callers.is_empty() { tr { td colspan="4" { "No call was counted." } } }
                        }
                    }
                }
                h2 { "Roles" }
                table {
                    tr { th { "Role with access" } th { "Who can assume it" } }
                    @for (role, set) in &self.assumable_by { tr { td { (role) } td { (who(*set)) } } }
                }
                @for set in self.lists() {
                    section id={ "list-" (set) } {
                        h2 { "List " (set) }
                        @for name in &self.sets[set] { div { (name) } }
                    }
                }
            }
        };
        keyward_report::html_page(&title, &page.into_string())
    }
}
