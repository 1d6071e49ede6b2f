//! The report as a page, with a plot for each of the tightest quotas.

use std::ops::Range;

use keyward_report::plot::{Chart, Line, Scale, escape_html};
use keyward_report::{html_page, html_table};

use crate::limiter::{Limiter, Peak};
use crate::{FitReport, Verdict};

const PLOTS_MAX: usize = 8;
const POINTS_MAX: u64 = 480;
const ROWS_MAX: usize = 100;

/// The demand on one bucket.
pub(crate) struct Plot {
    title: String,
    limit: u64,
    /// The length of the limit's window in seconds, and the window's name.
    window: (u64, String),
    /// The seconds of a point: a whole number of the limit's windows.
    step: u64,
    seconds: Range<u64>,
    /// The fullest window of each step.
    peaks: Vec<Peak>,
}

pub(crate) fn plots(limiter: &Limiter<'_>, order: &[usize], seconds: Range<u64>) -> Vec<Plot> {
    let shown = &order[..order.len().min(PLOTS_MAX)];
    let plot = |index: &usize| {
        let it = &limiter.buckets[*index];
        let step = (seconds.end - seconds.start).div_ceil(POINTS_MAX).next_multiple_of(it.seconds);
        let peaks =
            (seconds.start / step..seconds.end.div_ceil(step)).map(|_| Peak::default()).collect();
        Plot {
            title: format!("{}, {}: {}", it.region, it.holder, it.covers),
            limit: it.limit.limit,
            window: (it.seconds, it.window()),
            step,
            seconds: seconds.clone(),
            peaks,
        }
    };
    let mut plots: Vec<_> = shown.iter().map(plot).collect();
    limiter.replay(|index, arrival| {
        if let Some(at) = shown.iter().position(|it| *it == index) {
            let Plot { window, step, peaks, .. } = &mut plots[at];
            peaks[(arrival.at.as_secs() / *step - seconds.start / *step) as usize].add(
                window.0,
                arrival.at,
                arrival.calls,
            );
        }
    });
    plots
}

impl Plot {
    fn html(&self, since: &str) -> String {
        let Range { start, end } = self.seconds;
        let (unit, length) = match end - start {
            ..600 => ("seconds", 1.0),
            600..18_000 => ("minutes", 60.0),
            _ => ("hours", 3600.0),
        };
        let x = |second: u64| (second.clamp(start, end) - start) as f64 / length;
        let steps = (start / self.step..).zip(&self.peaks);
        let points = steps
            .flat_map(|(at, peak)| [at, at + 1].map(|at| (x(at * self.step), peak.calls as f64)));
        let limit = Line::new("the limit", [start, end].map(|at| (x(at), self.limit as f64)));
        let lines = vec![Line::new("peak demand", points), Line { dashed: true, ..limit }];
        let (x_name, y_name) =
            (&format!("{unit} after {since}"), &format!("calls per {}", self.window.1));
        format!(
            "<h2>{}</h2>{}",
            escape_html(&self.title),
            Chart { x_name, y_name, x: Scale::Linear, y: Scale::Linear, lines }.svg()
        )
    }
}

impl FitReport {
    /// Returns the report as a page.
    #[must_use]
    pub fn html(&self) -> String {
        let class = if self.verdict == Verdict::Fits { "good" } else { "bad" };
        let mut html = format!("<h2 class=\"{class}\">{}.</h2>", escape_html(&self.summary));
        html.extend(
            self.notes.iter().map(|note| format!("<p class=\"soft\">{}</p>", escape_html(note))),
        );
        for section in self.sections(ROWS_MAX) {
            html += &format!("<h2>{}</h2>", escape_html(&section.title));
            html_table(&mut html, section.columns, &section.rows);
        }
        html.extend(self.plots.iter().map(|plot| plot.html(&self.since)));
        html_page("Does the traffic fit its quotas?", &html)
    }
}
