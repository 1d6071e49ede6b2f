//! Parts of a page that can be slow. The page does not wait long for one: the script fetches it later.

use std::ops::Range;
use std::time::Duration;

use http::StatusCode;
use keyward_env::{Env, RealEnv};
use maud::{Html, html};

use crate::html::{AFTER, Follow, Link, card, live, progress};
use crate::problem::Problem;
use crate::visit::Visit;

/// The parameter that asks for only one part.
pub(crate) const PART: &str = "part";
/// How long a whole page waits for a part.
const WAIT: Duration = Duration::from_millis(600);

pub(crate) struct Part<'a> {
    visit: &'a Visit,
    id: &'static str,
    heading: &'static str,
}

/// Returns the address of the whole page.
pub(crate) fn whole(visit: &Visit) -> Link {
    visit.here().without(PART)
}

/// Fails if the address names another part than these. Links to the whole page if it names one.
pub(crate) fn check(visit: &Visit, parts: &[&str]) -> Result<Html, Problem> {
    const LABEL: &str = "Show the whole page";
    match visit.param(PART) {
        None => Ok(Html::default()),
        Some(id) if parts.contains(&id) => Ok(html! { a.button href=(whole(visit)) { (LABEL) } }),
        Some(_) => Err(Problem::invalid(format!("The part must be one of: {}.", parts.join(", ")))
            .link(LABEL, whole(visit))),
    }
}

/// Links to the first and the next page of a list in a part. `shown` are the positions of its rows.
pub(crate) fn pager(visit: &Visit, shown: Range<usize>, rows: usize) -> Html {
    html! {
        @if shown.start > 0 || shown.end < rows {
            nav.pager aria-label="Pages" {
                @if shown.start > 0 { a.button href=(whole(visit).without(AFTER)) { "First page" } }
                @if shown.end < rows {
                    a.button rel="next" href=(whole(visit).with(AFTER, shown.end)) { "Next page" }
                }
            }
        }
    }
}

/// Gives up on a call sooner than the client, which tries each node several times.
pub(crate) async fn within<T: Send>(
    seconds: u64,
    call: impl Future<Output = Result<T, Problem>> + Send,
) -> Result<T, Problem> {
    RealEnv.timeout(Duration::from_secs(seconds), call).await.unwrap_or_else(|| {
        let message = format!(
            "There was no response within {seconds} s. The nodes may be down, busy, or without a \
             majority."
        );
        Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, "The Region does not respond", message)
            .next("An operator finds the cause with `keyward cluster status`."))
    })
}

impl<'a> Part<'a> {
    pub fn new(visit: &'a Visit, id: &'static str, heading: &'static str) -> Self {
        Self { visit, id, heading }
    }

    /// Returns the address of only this part.
    pub fn link(&self) -> Link {
        self.visit.here().with(PART, self.id)
    }

    pub fn is_alone(&self) -> bool {
        self.visit.param(PART) == Some(self.id)
    }

    /// Returns the part. If it is slow, or the address asks for another one, `content` is dropped.
    pub async fn show(
        &self,
        content: impl Future<Output = Result<(Html, Follow), Problem>> + Send,
    ) -> Html {
        let found = match self.visit.param(PART) {
            None => RealEnv.timeout(WAIT, content).await,
            Some(_) if self.is_alone() => Some(content.await),
            Some(_) => return Html::default(),
        };
        match found {
            Some(Ok((content, follow))) => live(self.id, &follow, content),
            Some(Err(problem)) => live(self.id, &Follow::Nothing, card(self.heading, "", problem)),
            None => self.later(),
        }
    }

    /// Returns what stands for the part until the script has fetched it.
    pub fn later(&self) -> Html {
        let text = html! { "Asking the Region… " a href=(self.link()) { "Open this part alone" } };
        let waiting = card(self.heading, "", progress(None, text));
        live(self.id, &Follow::MoreRows(self.link()), waiting)
    }
}
