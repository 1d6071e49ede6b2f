//! The form of the policy editor: the text, and its review beside it.

use keyward_model::Reason;
use keyward_model::limits::POLICY_BYTES_MAX;
use maud::{Html, html};

use super::PUT;
use super::diff::diff;
use super::document::{digest, editable};
use super::findings::Findings;
use super::impact::Impact;
use crate::actor::May;
use crate::html::{AFTER, Page, Section, Tone, card, notice, number};
use crate::pages::audit::indented;
use crate::pages::key::listing::Mark;
use crate::pages::key::{Key, Tab};
use crate::problem::Problem;
use crate::visit::Visit;

pub(super) const POLICY: &str = "policy";
/// The digest of the stored policy when the editor was opened.
pub(super) const OPENED: &str = "opened";
/// The fingerprint of the draft that was reviewed.
pub(super) const REVIEWED: &str = "reviewed";
pub(super) const SAVE: &str = "save";
pub(super) const BYPASS: &str = "bypass";

/// The lines of the text area, which grows with its text. `editor.js` reads the limits.
const LINES_MIN: usize = 16;
const LINES_MAX: usize = 5000;

pub(super) struct Draft<'a> {
    pub text: &'a str,
    pub opened: &'a str,
    /// The policy that the key has now, or why the user may not read it.
    pub stored: Result<&'a str, &'a Problem>,
}

impl Draft<'_> {
    /// Identifies the change: it differs if the text or the stored policy does.
    pub fn fingerprint(&self) -> String {
        digest(&[self.stored.unwrap_or_default(), self.text])
    }

    pub fn is_unchanged(&self) -> bool {
        self.stored.is_ok_and(|stored| editable(stored) == self.text)
    }

    /// Returns whether the stored policy has changed since the editor was opened.
    fn has_conflict(&self) -> bool {
        !self.is_unchanged() && self.stored.is_ok_and(|stored| digest(&[stored]) != self.opened)
    }
}

pub(super) struct Review<'a> {
    /// Absent if the text has an error, or changes nothing.
    pub impact: Option<Result<Impact, Problem>>,
    /// Why the Region did not save the text.
    pub failure: Option<Problem>,
    /// Whether the user tried to save a change other than the reviewed one.
    pub is_outdated: bool,
    pub user: &'a str,
}

pub(super) struct Form<'a> {
    pub visit: &'a Visit,
    pub key: &'a Key,
    pub draft: Draft<'a>,
    pub findings: &'a Findings,
    pub marks: &'a [Mark],
    pub review: Option<Review<'a>>,
}

impl Form<'_> {
    pub fn render(&self) -> Html {
        let Self { visit, key, draft, .. } = self;
        let limit = format!("JSON, at most {} bytes", number(POLICY_BYTES_MAX as u64));
        let text = html! {
            @if let Err(why) = draft.stored {
                (notice(Tone::Warning, html! {
                    strong { "You may replace the policy, but not read it. " } (why.message())
                }))
            }
            div.notice.info data-draft hidden {
                div.line {
                    "You have changes that were not saved."
                    button.small type="button" data-restore { "Restore them" }
                    button.small.quiet type="button" data-discard { "Discard them" }
                }
            }
            (text_area(draft.text, self.marks))
            div.buttons.pinned {
                button.primary[self.review.is_none()] data-review { "Review changes" }
                @if self.review.is_some() {
                    a.button.quiet href=(key.tab(Tab::Policy)) data-discard { "Discard changes" }
                }
            }
        };
        let side = match &self.review {
            Some(review) => card("Review", "", self.review(review)),
            None => card("Checks", "", self.checks()),
        };
        let is_stored = self.review.is_none() || draft.is_unchanged();
        let opened = match draft.stored {
            Ok(stored) if is_stored => digest(&[stored]),
            _ => draft.opened.to_owned(),
        };
        let content = html! {
            input type="hidden" name=(OPENED) value=(opened);
            div.policy.reviewed[self.review.is_some()] data-key=(key.arn) data-stored[is_stored] {
                (card("Key policy", limit, text))
                (side)
            }
        };
        visit.form(&key.tab(Tab::Policy), content)
    }

    fn checks(&self) -> Html {
        html! {
            @if self.findings.all.is_empty() && self.draft.stored.is_ok() {
                (notice(Tone::Good, "Lint finds no mistake in the saved text."))
                p.muted.small {
                    code { "keyward policy lint" } " also checks the key's grants, and who can administer it."
                }
            }
            (self.findings.list())
            p.muted {
                "Edit the policy, and review your changes. Before anything is saved, you see errors \
                 at their line, and who gains and who loses which access."
            }
            (self.approval_hint())
        }
    }

    fn approval_hint(&self) -> Html {
        html! {
            @if self.key.may(PUT) == May::WithApproval {
                p.muted { "A second person must approve a change. Saving asks for that approval." }
            }
        }
    }

    fn review(&self, review: &Review<'_>) -> Html {
        let draft = &self.draft;
        html! {
            div.notice.info role="status" data-edited hidden {
                "You have edited the text since this review. Review it again to save it."
            }
            @if let Some(problem) = &review.failure { (problem) }
            @if draft.has_conflict() {
                div.notice.warning role="alert" {
                    p { strong { "The policy was changed since you opened the editor." } }
                    p {
                        "Your text is not saved. This review compares it with the newer policy, \
                         which saving would replace."
                    }
                }
            } @else if review.is_outdated && !draft.is_unchanged() {
                div.notice.warning role="alert" {
                    strong { "Nothing was saved. " }
                    "This text had not been reviewed. Here is its review."
                }
            }
            (self.findings.list())
            @if draft.is_unchanged() {
                (notice(Tone::Neutral, "This is the saved policy. There is nothing to save."))
            } @else if self.findings.has_error() {
                p.muted { "Correct the error, and review the changes again." }
            } @else if let Some(impact) = &review.impact {
                h3 { "Who gains and who loses access" }
                @match impact {
                    Ok(impact) => (impact.render(self.visit, self.key, next_principals)),
                    Err(why) => (notice(Tone::Warning, html! {
                        strong { "This cannot be shown. " } (why.message())
                        " You can still save the policy."
                    })),
                }
                @if let Ok(stored) = draft.stored { (changed_lines(stored, draft.text)) }
                (self.save(review, impact.as_ref().ok()))
            }
        }
    }

    fn save(&self, review: &Review<'_>, impact: Option<&Impact>) -> Html {
        let is_refused = review.failure.as_ref().is_some_and(|it| it.reason() == Reason::LocksOut);
        // An approval holds for the same call, and so for the same choice.
        let was_bypassed = review.failure.is_some() && !self.visit.field(BYPASS).is_empty();
        let locks_out =
            is_refused || was_bypassed || impact.is_some_and(|it| it.locks_out(review.user));
        let has_conflict = self.draft.has_conflict();
        let is_risky = locks_out || has_conflict || impact.is_some_and(Impact::breaks_callers);
        html! {
            input type="hidden" name=(REVIEWED) value=(self.draft.fingerprint());
            @if locks_out {
                div.notice.bad role="alert" {
                    p { strong { "This policy locks you out." } }
                    p {
                        @if impact.is_some_and(Impact::locks_out_everybody) {
                            "Nobody could change it again, except through break-glass."
                        } @else {
                            "You could not change it again."
                        }
                        " To prevent that, allow yourself " code { (PUT) } "."
                    }
                    p { label.check {
                        input type="checkbox" name=(BYPASS) value="yes" checked[was_bypassed];
                        "Save it although it locks me out"
                    } }
                }
            }
            @if review.failure.is_none() { (self.approval_hint()) }
            div.buttons {
                button.primary.danger[is_risky] name=(SAVE) value="yes" {
                    (if has_conflict { "Replace the newer policy" } else { "Save policy" })
                }
            }
        }
    }
}

fn next_principals(marker: &str) -> Html {
    html! { button.small name=(AFTER) value=(marker) { "Compare the next principals" } }
}

pub(crate) fn changed_lines(stored: &str, text: &str) -> Html {
    let [old, new] = [stored, text].map(indented);
    html! {
        h3 { "Changed lines" }
        @if old == new {
            p.muted { "Only spaces and line breaks differ." }
        } @else {
            (diff(&old, &new))
        }
    }
}

fn text_area(text: &str, marks: &[Mark]) -> Html {
    let lines = text.split('\n').count();
    let rows = (lines + 1).clamp(LINES_MIN, LINES_MAX);
    html! {
        div.editor data-rows-min=(LINES_MIN) data-rows-max=(LINES_MAX) {
            div.gutter aria-hidden="true" {
                @for line in 1..=lines.min(LINES_MAX) {
                    @let mark = marks.iter().find(|mark| mark.lines.contains(&line));
                    div id={ "line-" (line) } class=[mark.map(|mark| mark.tone.class())] {}
                }
            }
            // Browsers drop the first line break of a text area.
            textarea name=(POLICY) aria-label="Key policy" rows=(rows) wrap="off" spellcheck="false"
                autocomplete="off" autocapitalize="off" { "\n" (text) }
        }
    }
}

/// Returns the form with what was typed, if not even the key could be read.
pub(super) fn after_failure(visit: &Visit, text: &str, problem: &Problem) -> Page {
    let content = html! {
        input type="hidden" name=(OPENED) value=(visit.field(OPENED));
        (text_area(text, &[]))
        div.buttons.pinned { button.primary data-review { "Review changes" } }
    };
    let body = html! {
        (problem)
        (visit.form(&visit.here(), card("Your text is not saved", "", content)))
    };
    Page::new(Section::Keys, "Key policy").status(problem.status).body(body)
}
