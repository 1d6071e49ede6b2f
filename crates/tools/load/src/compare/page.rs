//! The HTML page of a comparison.

use keyward_report::plot::{Chart, Line, Scale, escape_html};
use keyward_report::{html_page, html_table, html_text_table};
use std::fmt::Write;

use super::saved::{SavedRun, SavedSecond};
use super::{Comparison, Figure, LABELS};

pub(super) fn page(comparison: &Comparison) -> String {
    let mut html = String::new();
    html_text_table(&mut html, &Comparison::RUN_COLUMNS, &comparison.run_rows());
    for warning in &comparison.warnings {
        let _ = write!(html, "<div class=\"warn\">{}</div>", escape_html(warning));
    }
    settings(&mut html, "Settings that differ", &comparison.setting_rows(true));
    html.push_str("<h2>Figures</h2>");
    let rows: Vec<_> = comparison.figures.iter().map(Figure::cells).collect();
    html_table(&mut html, &Figure::COLUMNS, &rows);
    let _ = write!(html, "<p class=\"soft\">Note: {}.</p>", comparison.method);
    charts(&mut html, &comparison.runs);
    settings(&mut html, "Other settings", &comparison.setting_rows(false));
    for (label, run) in LABELS.into_iter().zip(&comparison.runs) {
        let command = escape_html(&run.command);
        let _ = write!(html, "<p class=\"soft\">Command of {label}:</p><code>{command}</code>");
    }
    html_page(&comparison.title, &html)
}

fn settings(html: &mut String, heading: &str, rows: &[Vec<String>]) {
    if !rows.is_empty() {
        let _ = write!(html, "<h2>{heading}</h2>");
        html_text_table(html, &["Setting", "A", "B"], rows);
    }
}

fn lines(runs: &[SavedRun], points: impl Fn(&SavedRun) -> Vec<(f64, f64)>) -> Vec<Line> {
    let line = |(label, run): (&str, &SavedRun)| Line {
        name: format!("{label}: {}", run.file),
        points: points(run),
        dashed: label == LABELS[1],
    };
    LABELS.into_iter().zip(runs).map(line).collect()
}

fn charts(html: &mut String, runs: &[SavedRun]) {
    let chart = Chart {
        x_name: "fraction of the calls that were at least as fast",
        y_name: "milliseconds",
        x: Scale::Nines,
        y: Scale::Log,
        lines: lines(runs, |run| run.percentiles.iter().map(|(at, ms)| (at.0, ms.0)).collect()),
    };
    let _ = write!(html, "<h2>Latency by percentile</h2>{}", chart.svg());
    let mut over_time = |heading, y_name, y, value: fn(&SavedSecond) -> Option<f64>| {
        let point = |one: &SavedSecond| (one.second.0, value(one).unwrap_or(f64::NAN));
        let lines = lines(runs, |run| run.seconds().iter().map(point).collect());
        let chart = Chart { x_name: "seconds", y_name, x: Scale::Linear, y, lines };
        let _ = write!(html, "<h2>{heading} over time</h2>{}", chart.svg());
    };
    over_time("Goodput", "calls a second", Scale::Linear, |one| Some(one.succeeded.0));
    over_time("Median latency", "milliseconds", Scale::Log, |one| Some(one.latency?.p50_ms.0));
    over_time("99th percentile", "milliseconds", Scale::Log, |one| Some(one.latency?.p99_ms.0));
}
