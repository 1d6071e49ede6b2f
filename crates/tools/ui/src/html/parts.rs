//! The parts of pages. `assets/parts.css` has their styles.

use maud::{Html, ToHtml, html};

use super::Link;
use crate::problem::Problem;
use crate::visit::Visit;

/// The parameter of a list that says where its page begins.
pub(crate) const AFTER: &str = "after";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tone {
    Neutral,
    Info,
    Good,
    Warning,
    Bad,
}

impl Tone {
    pub fn class(self) -> &'static str {
        match self {
            Self::Neutral => "neutral",
            Self::Info => "info",
            Self::Good => "good",
            Self::Warning => "warning",
            Self::Bad => "bad",
        }
    }
}

pub(crate) fn badge(tone: Tone, label: impl ToHtml) -> Html {
    html! { span.badge.(tone.class()) { (label) } }
}

pub(crate) fn notice(tone: Tone, content: impl ToHtml) -> Html {
    html! { div.notice.(tone.class()) { (content) } }
}

/// A box with a heading. `aside` is at the right of the heading.
pub(crate) fn card(heading: &str, aside: impl ToHtml, content: impl ToHtml) -> Html {
    html! {
        section.card {
            header { h2 { (heading) } div.aside { (aside) } }
            (content)
        }
    }
}

/// Shows the content, or why it is missing.
pub(crate) fn or_why(content: Result<Html, Problem>) -> Html {
    content.unwrap_or_else(|problem| problem.to_html())
}

/// Says that there is nothing to show, and what would change that.
pub(crate) fn empty(heading: &str, help: impl ToHtml) -> Html {
    html! { div.empty { p.heading { (heading) } div { (help) } } }
}

/// A large figure. Several belong into a `div.stats`.
pub(crate) fn stat(label: &str, value: impl ToHtml, detail: impl ToHtml) -> Html {
    html! { div.stat { div.label { (label) } div.value { (value) } div.detail { (detail) } } }
}

/// Names and their values.
pub(crate) fn facts<'a>(rows: impl IntoIterator<Item = (&'a str, Html)>) -> Html {
    html! { dl.facts { @for (name, value) in rows { dt { (name) } dd { (value) } } } }
}

/// A table. A column whose name begins with `>` has numbers, and is aligned to the right. On a narrow
/// screen, each row becomes a block.
pub(crate) fn table(columns: &[&str], rows: impl IntoIterator<Item = Vec<Html>>) -> Html {
    let columns: Vec<_> =
        columns.iter().map(|name| (name.trim_start_matches('>'), name.starts_with('>'))).collect();
    html! {
        div.table {
            table {
                thead { tr { @for (name, is_number) in &columns {
                    th.number[*is_number] scope="col" { (name) }
                } } }
                tbody { @for row in rows { tr {
                    @for (cell, (name, is_number)) in row.into_iter().zip(&columns) {
                        td.number[*is_number] data-label=(name) { div { (cell) } }
                    }
                } } }
            }
        }
    }
}

/// Links to the first and the next page of a list.
pub(crate) fn pager(visit: &Visit, next: Option<&str>) -> Html {
    let is_later = visit.param(AFTER).is_some();
    html! {
        @if is_later || next.is_some() {
            nav.pager aria-label="Pages" {
                @if is_later { a.button href=(visit.here().without(AFTER)) { "First page" } }
                @if let Some(next) = next {
                    a.button rel="next" href=(visit.here().with(AFTER, next)) { "Next page" }
                }
            }
        }
    }
}

/// Links between views of the same thing. `class` is `tabs`, or `segments` within a card.
pub(crate) fn choices<'a>(
    class: &'static str,
    label: &str,
    links: impl IntoIterator<Item = (&'a str, Link, bool)>,
) -> Html {
    html! {
        nav.(class) aria-label=(label) {
            @for (name, link, is_current) in links {
                a href=(link) aria-current=[is_current.then_some("page")] { (name) }
            }
        }
    }
}

/// A text field with its label.
pub(crate) fn input(label: &str, name: &str, value: Option<&str>, example: &str) -> Html {
    html! {
        label.field {
            span { (label) }
            input type="text" name=(name) value=[value] placeholder=(example) autocomplete="off"
                spellcheck="false";
        }
    }
}

/// A list of options, each a value and its text.
pub(crate) fn select(
    label: &str,
    name: &str,
    chosen: Option<&str>,
    options: &[(&str, &str)],
) -> Html {
    html! {
        label.field {
            span { (label) }
            select name=(name) {
                @for (value, text) in options {
                    option value=(value) selected[chosen == Some(*value)] { (text) }
                }
            }
        }
    }
}

/// The form that filters a list. Its fields become the parameters of the address.
pub(crate) fn filters(list: &Link, fields: Html) -> Html {
    html! {
        form.filters method="get" action=(list) role="search" {
            (fields)
            div.buttons { button.primary { "Search" } a.button.quiet href=(list) { "Clear" } }
        }
    }
}

/// How a part of a page updates itself after it has loaded.
pub(crate) enum Follow {
    /// The part is complete.
    Nothing,
    /// After these milliseconds, the same part of this address replaces it.
    Refresh(Link, u32),
    /// The same part of this address replaces it at once, but the rows already in its table stay.
    MoreRows(Link),
}

/// A part of a page that the script replaces. Without the script, the content needs its own link.
pub(crate) fn live(id: &'static str, follow: &Follow, content: impl ToHtml) -> Html {
    let (link, delay) = match follow {
        Follow::Nothing => (None, None),
        Follow::Refresh(link, delay) => (Some(link), Some(*delay)),
        Follow::MoreRows(link) => (Some(link), None),
    };
    html! { div.stack id=(id) data-follow=[link] data-after=[delay] { (content) } }
}

/// Shows that work goes on. `done` is between 0 and 1.
pub(crate) fn progress(done: Option<f64>, text: impl ToHtml) -> Html {
    html! {
        div.progress role="status" {
            progress max="1" value=[done.map(|done| format!("{done:.3}"))] aria-label="Progress" {}
            span { (text) }
        }
    }
}
