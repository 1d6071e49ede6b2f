//! The lines in which two policies differ.

use keyward_commands::diff::{Line, compare};
use maud::{Html, html};

use crate::html::Tone;
use crate::pages::key::listing::row;

/// The unchanged lines that are shown before and after a change.
const CONTEXT: usize = 2;

/// Shows the changed lines, and those around them.
pub(super) fn diff(old: &str, new: &str) -> Html {
    let lines = compare(&Vec::from_iter(old.lines()), &Vec::from_iter(new.lines()));
    let is_shown = |index: usize| {
        let near = &lines[index.saturating_sub(CONTEXT)..lines.len().min(index + CONTEXT + 1)];
        near.iter().any(|(kind, _)| *kind != Line::Kept)
    };
    html! {
        div.listing {
            @for (index, (kind, line)) in lines.iter().enumerate() {
                @match kind {
                    Line::Removed => (row("−", Some(Tone::Bad), line)),
                    Line::Added => (row("+", Some(Tone::Good), line)),
                    Line::Kept if is_shown(index) => (row("", None, line)),
                    Line::Kept if index > 0 && is_shown(index - 1) => div.gap aria-hidden="true" {},
                    Line::Kept => {},
                }
            }
        }
    }
}
