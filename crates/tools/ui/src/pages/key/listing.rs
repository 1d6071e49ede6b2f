//! A policy with line numbers, and with notes at some of its lines.

use std::ops::RangeInclusive;

use maud::{Html, ToHtml, html};

use crate::html::{Tone, verbatim};

/// The lines that an excerpt shows before and after a mark.
const CONTEXT: usize = 2;

/// Lines, counted from 1, and what to say about them.
pub(crate) struct Mark {
    pub lines: RangeInclusive<usize>,
    pub tone: Tone,
    pub note: Html,
}

impl Mark {
    pub fn new(lines: RangeInclusive<usize>, tone: Tone, note: impl ToHtml) -> Self {
        Self { lines, tone, note: note.to_html() }
    }
}

/// Shows the whole policy. A note follows the last of its lines.
pub(crate) fn listing(policy: &str, marks: &[Mark]) -> Html {
    lines(policy, marks, |_| true)
}

/// Shows only the marked lines, and those around them.
pub(crate) fn excerpt(policy: &str, marks: &[Mark]) -> Html {
    lines(policy, marks, |line| {
        let mut ranges = marks.iter().map(|mark| &mark.lines);
        ranges.any(|it| line + CONTEXT >= *it.start() && line <= it.end() + CONTEXT)
    })
}

fn lines(policy: &str, marks: &[Mark], is_shown: impl Fn(usize) -> bool) -> Html {
    // An error can be at the end of the document, after its last line break.
    let last = policy.lines().count().max(1);
    let lines = policy.lines().chain(policy.is_empty().then_some(""));
    html! {
        div.listing {
            @for (number, line) in (1..).zip(lines) {
                @if is_shown(number) {
                    @let covers = |mark: &&Mark| {
                        (last.min(*mark.lines.start())..=*mark.lines.end()).contains(&number)
                    };
                    (row(number, marks.iter().find(covers).map(|mark| mark.tone), line))
                    @for mark in marks.iter().filter(|mark| last.min(*mark.lines.end()) == number) {
                        div.note.(mark.tone.class()) { (mark.note) }
                    }
                } @else if number > 1 && is_shown(number - 1) {
                    div.gap aria-hidden="true" {}
                }
            }
        }
    }
}

/// One line of a `div.listing`. A selection does not include its label.
pub(super) fn row(label: impl ToHtml, tone: Option<Tone>, line: &str) -> Html {
    html! {
        div.row.marked[tone.is_some()].(tone.map_or("", Tone::class)) data-line=(label) {
            span { (verbatim(&line.replace('\t', "  "))) }
        }
    }
}

/// Returns the lines of each statement of a valid policy.
pub(crate) fn statement_lines(policy: &str) -> Vec<RangeInclusive<usize>> {
    let (mut found, mut line, mut first, mut depth) = (Vec::new(), 1, 1, 0_usize);
    let (mut is_in_string, mut is_escaped) = (false, false);
    // The only objects directly within a policy are its statements.
    for c in policy.chars() {
        match c {
            '\n' => line += 1,
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' => is_in_string = !is_in_string,
            _ if is_in_string => {}
            '{' => {
                depth += 1;
                first = if depth == 2 { line } else { first };
            }
            '}' => {
                found.extend((depth == 2).then_some(first..=line));
                depth = depth.saturating_sub(1);
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn braces_in_strings_and_conditions_are_no_statements() {
        let policy = "{\"Id\": \"{\",\n\"Statement\": [{\n\"Sid\": \"\\\"}\\\\\",\n\"Condition\": {}\n}, {}]}";
        assert_eq!(statement_lines(policy), [2..=5, 5..=5]);
        assert!(statement_lines("{\"Statement\":\r\n{\r\n}}").into_iter().eq(Some(2..=3)));
    }

    #[test]
    fn a_note_after_the_end_is_shown() {
        for policy in ["", "{\n"] {
            let shown = excerpt(policy, &[Mark::new(2..=2, Tone::Bad, "unfinished")]).into_string();
            assert!(shown.contains("unfinished") && shown.contains("marked"), "{shown}");
        }
    }
}
