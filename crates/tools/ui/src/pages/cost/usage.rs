//! Usage over time: a period, its totals from GetUsage, and their charts.

use http::StatusCode;
use keyward_api::actions::{calls, parameters as p};
use keyward_commands::Request;
use keyward_usage::{Figures, Report};
use maud::{Html, html};

use crate::actor::{Actor, May};
use crate::html::charts::{Chart, Colour, Series, Slot, Unit};
use crate::html::times::{self, DAY, HOUR};
use crate::html::{AFTER, Shell, Tone, choices, empty, notice, plural};
use crate::pages::overview::part;
use crate::problem::Problem;
use crate::visit::Visit;

/// The parameter that names the period.
pub(crate) const PERIOD: &str = "period";
/// The most gaps that are listed.
const GAPS_MAX: usize = 20;

/// A period that ends now. Its last step has only begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Period {
    /// The period's id in the URL.
    pub id: &'static str,
    /// The period's display name, such as `24 hours`.
    pub name: &'static str,
    step: i64,
    steps: i64,
}

impl Period {
    pub const DAY: Self = Self { id: "24h", name: "24 hours", step: HOUR, steps: 24 };
    pub const WEEK: Self = Self { id: "7d", name: "7 days", step: 6 * HOUR, steps: 28 };
    pub const MONTH: Self = Self { id: "30d", name: "30 days", step: DAY, steps: 30 };
    pub const QUARTER: Self = Self { id: "90d", name: "90 days", step: DAY, steps: 90 };
    const ALL: [Self; 4] = [Self::DAY, Self::WEEK, Self::MONTH, Self::QUARTER];

    /// Returns the period in the address, or else `default`.
    pub fn of(visit: &Visit, default: Self) -> Result<Self, Problem> {
        let Some(id) = visit.param(PERIOD) else { return Ok(default) };
        Self::ALL.into_iter().find(|period| period.id == id).ok_or_else(|| {
            Problem::invalid("The period must be 24h, 7d, 30d or 90d.")
                .link("Show the usual period", visit.here().without(PERIOD))
        })
    }

    /// Links to this page with each period.
    pub fn chooser(self, visit: &Visit) -> Html {
        let here = part::whole(visit).without(AFTER);
        let link = |one: Self| (one.name, here.clone().with(PERIOD, one.id), one == self);
        choices("segments", "Period", Self::ALL.map(link))
    }

    pub fn since(self, now: i64) -> i64 {
        (now.div_euclid(self.step) + 1 - self.steps) * self.step
    }

    /// Returns GetUsage for this period. `by` is as in `keyward usage report --by`.
    pub fn request(self, now: i64, by: &str) -> Request<calls::GetUsage> {
        Request::new(calls::GetUsage)
            .with(p::GroupBy, by)
            .with(p::Since, times::rfc3339(self.since(now)))
    }

    /// Returns the command for [`Self::request`].
    pub fn command(self, now: i64, by: &str) -> Shell {
        let since = times::rfc3339(self.since(now));
        let since = since.trim_end_matches("T00:00:00Z");
        Shell::new("usage report").option("--by", Some(by)).option("--since", Some(since))
    }

    fn slot(self, start: i64) -> Slot {
        let time = times::date_time(start);
        let (day, hour) = (format!("{:.3} {}", time.month().to_string(), time.day()), time.hour());
        let hours = format!("{day}, {hour:02}:00–{:02}:00 UTC", i64::from(hour) + self.step / HOUR);
        match self.step {
            HOUR => Slot { short: format!("{hour:02}:00"), long: hours },
            DAY => Slot { long: format!("{day}, {}", time.year()), short: day },
            _ => Slot { short: day, long: hours },
        }
    }
}

/// Fails unless the actor may call GetUsage. Unlike trying the call, this leaves no denial in the
/// audit trail.
pub(crate) async fn check_permission(actor: &Actor) -> Result<(), Problem> {
    const ACTION: &str = "keyward:GetUsage";
    if actor.profile.is_operator == Some(true) {
        return Ok(());
    }
    match actor.permissions(None, &[ACTION]).await?.of(ACTION) {
        May::No(reason) => {
            Err(Problem::new(StatusCode::FORBIDDEN, "You may not see usage", reason)
                .next("Ask an administrator for the managed policy `KeywardAccessAuditor`."))
        }
        _ => Ok(()),
    }
}

/// Lists what a response does not cover, from its member `NotCovered`.
pub(crate) fn gaps(report: &Report) -> Html {
    let gaps = report.not_covered.as_deref().unwrap_or_default();
    let list = html! {
        details {
            summary { "Some calls may be missing (" (plural(gaps.len() as u64, "reason")) ")" }
            ul {
                @for gap in gaps.iter().take(GAPS_MAX) { li { (gap.message) } }
                @if gaps.len() > GAPS_MAX { li { "and " (gaps.len() - GAPS_MAX) " more" } }
            }
        }
    };
    html! { @if !gaps.is_empty() { (notice(Tone::Warning, list)) } }
}

/// The usage of a period, step by step.
pub(crate) struct Usage {
    pub period: Period,
    /// The usage report, with a row for each hour and the `total`.
    pub report: Report,
    since: i64,
}

impl Usage {
    /// Calls GetUsage, for one key or for all. The caller has checked the permission.
    pub async fn load(
        actor: &Actor,
        period: Period,
        now: i64,
        key: Option<&str>,
    ) -> Result<Self, Problem> {
        // The hours of the longest period fit on one page.
        let report = actor.call(period.request(now, "hour").optional(p::KeyId, key)).await?;

        Ok(Self { period, report, since: period.since(now) })
    }

    /// Says what the totals lack, if anything.
    pub fn gaps(&self) -> Html {
        gaps(&self.report)
    }

    /// Draws the calls by their outcome.
    pub fn calls_chart(&self) -> Html {
        if self.report.total.calls == 0 {
            let heading = format!("No calls were counted in the last {}", self.period.name);
            return empty(&heading, "Calls of the KMS API appear here, with their outcome.");
        }
        let succeeded =
            |of: &Figures| of.calls.saturating_sub(of.denied + of.throttled + of.failed);
        let series = [
            self.series("Succeeded", Colour::Main, |of| succeeded(of) as f64),
            self.series("Denied", Colour::Bad, |of| of.denied as f64),
            self.series("Throttled", Colour::Warning, |of| of.throttled as f64),
            self.series("Other errors", Colour::Muted, |of| of.failed as f64),
        ];
        self.chart("Calls", Unit::Count, &series)
    }

    /// Draws only the calls that were throttled.
    pub fn throttled_chart(&self) -> Html {
        if self.report.total.throttled == 0 {
            let heading =
                format!("No throttled calls were counted in the last {}", self.period.name);
            return empty(&heading, "Calls that exceed a quota appear here.");
        }
        let series = [self.series("Throttled", Colour::Warning, |of| of.throttled as f64)];
        self.chart("Throttled calls", Unit::Count, &series)
    }

    /// Draws what AWS would charge.
    pub fn cost_chart(&self) -> Html {
        if self.report.total.cost == 0.0 {
            let heading = format!("No cost in the last {}", self.period.name);
            return empty(
                &heading,
                "AWS charges for each customer managed key, and for each call.",
            );
        }
        let series = [
            self.series("Keys", Colour::Second, |of| of.key_cost),
            self.series("Calls", Colour::Main, |of| of.request_cost),
        ];
        self.chart("What AWS would charge", Unit::Dollars, &series)
    }

    fn series(
        &self,
        name: &'static str,
        colour: Colour,
        value: impl Fn(&Figures) -> f64,
    ) -> Series {
        let mut sums = vec![0.0; self.period.steps as usize];
        for row in &self.report.rows {
            let hour = times::parse(Some(&row.name)).unwrap_or(self.since);
            // The next step may have begun during the call.
            let step = ((hour - self.since) / self.period.step).clamp(0, self.period.steps - 1);
            sums[step as usize] += value(&row.figures);
        }
        Series { name, colour, values: sums.into_iter().map(Some).collect() }
    }

    fn chart(&self, what: &str, unit: Unit, series: &[Series]) -> Html {
        let period = self.period;
        let starts = (0..period.steps).map(|step| self.since + step * period.step);
        let slots: Vec<_> = starts.map(|start| period.slot(start)).collect();
        let title = format!("{what} in the last {}", period.name);
        Chart { title: &title, unit, slots: &slots, series }.bars()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_ends_with_the_step_that_has_begun() {
        let now = times::parse(Some("2026-12-27T20:15:00Z")).unwrap();
        let first = Period::ALL.map(|period| period.slot(period.since(now)).long);
        let hours = ["Dec 26, 21:00–22:00 UTC", "Dec 21, 00:00–06:00 UTC"];
        assert_eq!(first, [hours[0], hours[1], "Nov 28, 2026", "Sep 29, 2026"]);
    }
}
