//! The HTML page of a report. It needs no other file.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use keyward_report::html_page;
use keyward_report::plot::{Chart, Line, Scale, escape_html};

use super::definition::{Drill, LoadDefinition};
use super::history::{CallRecord, DrillHistory};
use super::report::{DrillReport, HISTORY, JSON, RegionResult, percentile};
use super::verdict::{Verdict, seconds};

/// The most characters of a command's output.
const OUTPUT_MAX: usize = 160;
/// Cells up to this length are not broken into lines.
const UNBROKEN_MAX: usize = 16;
/// Only cells with a longer word, such as an ARN, are broken inside words.
const WORD_MAX: usize = 40;
/// Samples that are further apart are not joined by a line, in microseconds.
const SAMPLE_GAP_US: u64 = 2_500_000;
/// The interval of the charts, in microseconds.
const INTERVAL_US: u64 = 500_000;

/// Returns the page of a report.
pub fn page(report: &DrillReport, drill: &Drill, history: &DrillHistory) -> String {
    let (class, result) = match report.broken() {
        broken if broken.is_empty() => ("good", "All promises and invariants held.".to_owned()),
        broken => ("bad", format!("Broken: {}.", broken.join(", "))),
    };
    let mut html = format!(
        "<p class=\"soft\">{}, keyward {}</p><p>{}</p><p class=\"{class}\"><b>{}</b></p>",
        escape_html(&report.date),
        escape_html(&report.version),
        escape_html(&report.about),
        escape_html(&result)
    );
    verdicts(&mut html, report);
    charts(&mut html, report, drill, history);
    steps(&mut html, report);
    versions(&mut html, report);
    regions(&mut html, report);
    loads(&mut html, report);
    html.push_str("<h2>Run this drill again</h2><code>");
    html.push_str(
        &report.commands.iter().map(|line| escape_html(line)).collect::<Vec<_>>().join("<br>"),
    );
    html.push_str("</code>");
    note(
        &mut html,
        &format!(
            "{HISTORY} contains every call. Its SHA-256 is {}. The SHA-256 of the drill's file is {}. {JSON} contains this \
             report, signed by the operator. keyward drill verify checks the signature.",
            report.history_sha256, report.drill_sha256
        ),
    );
    html_page(&report.name, &html)
}

fn note(html: &mut String, text: &str) {
    let _ = write!(html, "<p class=\"soft\">{}</p>", escape_html(text));
}

fn verdicts(html: &mut String, report: &DrillReport) {
    let status = |verdict: &Verdict| {
        let (class, word) = if verdict.held { ("good", "held") } else { ("bad", "broken") };
        format!("<b class=\"{class}\">{word}</b>")
    };
    html.push_str("<h2>Promises</h2>");
    let promises = report.verdicts.iter().filter(|verdict| !verdict.invariant);
    let cells = |verdict: &Verdict| {
        let subject = verdict.subject.as_deref().unwrap_or("");
        let texts = [&verdict.name, subject, &verdict.promised, &verdict.measured];
        [status(verdict)].into_iter().chain(texts.map(escape_html)).collect()
    };
    let columns = ["", "promise", "load or Region", "limit", "measured"];
    table(html, &columns, promises.map(cells));
    html.push_str("<h2>Invariants</h2>");
    note(html, "These rules must hold in every drill.");
    let invariants = report.verdicts.iter().filter(|verdict| verdict.invariant);
    let cells = |verdict: &Verdict| {
        let texts = [&verdict.name, &verdict.promised, &verdict.measured];
        [status(verdict)].into_iter().chain(texts.map(|text| escape_html(text))).collect()
    };
    table(html, &["", "invariant", "meaning", "measured"], invariants.map(cells));
}

/// Adds charts of goodput, latency and replication lag. Vertical marks show the numbers of the
/// steps.
fn charts(html: &mut String, report: &DrillReport, drill: &Drill, history: &DrillHistory) {
    let marks: Vec<(f64, String)> = (1..)
        .zip(&report.steps)
        .map(|(number, step)| (step.began_us as f64 / 1e6, number.to_string()))
        .collect();
    html.push_str("<h2>Successful calls per second</h2>");
    note(html, "The numbers at the vertical lines are steps.");
    let chart = load_chart("successful calls per second", drill, history, Scale::Linear, goodput);
    html.push_str(&chart.svg_marked(&marks));
    html.push_str("<h2>Latency: 99th percentile of each half second</h2>");
    let chart = load_chart("milliseconds", drill, history, Scale::Log, latency);
    html.push_str(&chart.svg_marked(&marks));
    if drill.regions().len() > 1 {
        html.push_str("<h2>Replication lag behind the other Regions</h2>");
        html.push_str(&lag_chart(drill, history).svg_marked(&marks));
    }
}

fn steps(html: &mut String, report: &DrillReport) {
    let time = |us: u64| format!("{} s", seconds(Duration::from_micros(us / 1000 * 1000)));
    html.push_str("<h2>Steps</h2>");
    table(
        html,
        &["", "began at", "duration", "Region", "command", "output"],
        (1..).zip(&report.steps).map(|(number, step)| {
            let output: String = step.output.chars().take(OUTPUT_MAX).collect();
            let output = match step.succeeded {
                true => escape_html(&output),
                false => format!("<b class=\"bad\">failed</b> {}", escape_html(&output)),
            };
            vec![
                number.to_string(),
                time(step.began_us),
                time(step.ended_us - step.began_us),
                escape_html(&step.region),
                escape_html(&step.command),
                output,
            ]
        }),
    );
}

fn versions(html: &mut String, report: &DrillReport) {
    let Some(upgrade) = &report.upgrade else { return };
    html.push_str("<h2>Versions</h2>");
    let (old, new) = (upgrade.binaries.old.path.display(), upgrade.binaries.new.path.display());
    note(html, &format!("The old binary is {old}. The new binary is {new}."));
    let columns = upgrade.columns();
    let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
    let escape = |row: Vec<String>| row.iter().map(|cell| escape_html(cell)).collect();
    table(html, &columns, upgrade.rows().into_iter().map(escape));
}

fn regions(html: &mut String, report: &DrillReport) {
    let time = |ms: u64| format!("{} s", seconds(Duration::from_millis(ms)));
    let row = |region: &RegionResult| {
        let outage = match region.rto_ms {
            0 => "no outage".to_owned(),
            ms => format!("{}, from {} on", time(ms), time(region.rto_began_ms)),
        };
        let lost = match (region.changes, region.changes_lost) {
            (0, _) => "no changes were made".to_owned(),
            (all, 0) => format!("none of {all}"),
            (all, lost) => format!("{lost} of {all}, made within {}", time(region.rpo_ms)),
        };
        let quotas = region.headroom_lost_ppm.iter().map(|(quota, ppm)| {
            format!("{}: {} %", escape_html(quota), (*ppm as f64 / 1000.0).round() / 10.0)
        });
        let quotas: Vec<String> = quotas.collect();
        vec![
            escape_html(&region.region),
            outage,
            lost,
            time(region.lag_peak_ms),
            if quotas.is_empty() { "no quota was used".to_owned() } else { quotas.join("<br>") },
        ]
    };
    html.push_str("<h2>Regions</h2>");
    table(
        html,
        &[
            "Region",
            "longest outage (RTO)",
            "lost acknowledged changes (RPO)",
            "largest replication lag",
            "largest loss of quota headroom",
        ],
        report.regions.iter().map(row),
    );
    note(
        html,
        "An outage is a time without a successful call of any load. Quota headroom is lost while no node can allocate it, \
         for example after the loss of a node that had a share. Lag and headroom are sampled once per second.",
    );
}

fn loads(html: &mut String, report: &DrillReport) {
    html.push_str("<h2>Loads</h2>");
    table(
        html,
        &[
            "load",
            "Region",
            "protocol",
            "calls",
            "succeeded",
            "p50",
            "p99",
            "longest outage",
            "errors",
        ],
        report.loads.iter().map(|load| {
            let errors: Vec<String> =
                load.errors.iter().map(|(error, count)| format!("{count} {error}")).collect();
            let ms = |us: u64| format!("{:.1} ms", us as f64 / 1000.0);
            vec![
                escape_html(&load.name),
                escape_html(&load.region),
                load.protocol.unwrap_or_default().to_owned(),
                load.calls.to_string(),
                load.succeeded.to_string(),
                ms(load.p50_us),
                ms(load.p99_us),
                format!("{} s", seconds(Duration::from_millis(load.outage_ms))),
                escape_html(&errors.join(", ")),
            ]
        }),
    );
}

/// Adds a table. The cells are HTML.
fn table(html: &mut String, columns: &[&str], rows: impl Iterator<Item = Vec<String>>) {
    html.push_str("<div class=\"wide\"><table><tr>");
    for column in columns {
        let _ = write!(html, "<th class=\"text\">{column}</th>");
    }
    html.push_str("</tr>");
    for row in rows {
        html.push_str("<tr>");
        for cell in row {
            let style = if cell.len() <= UNBROKEN_MAX {
                " style=\"white-space:nowrap\""
            } else if cell.split(' ').any(|word| word.len() > WORD_MAX) {
                " style=\"overflow-wrap:anywhere\""
            } else {
                ""
            };
            let _ = write!(html, "<td class=\"text\"{style}>{cell}</td>");
        }
        html.push_str("</tr>");
    }
    html.push_str("</table></div>");
}

/// Returns the successful calls per second of an interval.
fn goodput(calls: &[&CallRecord]) -> f64 {
    calls.iter().filter(|call| call.succeeded()).count() as f64 * 1e6 / INTERVAL_US as f64
}

/// Returns the 99th percentile of the latency in an interval, in milliseconds.
fn latency(calls: &[&CallRecord]) -> f64 {
    let mut latencies: Vec<u64> =
        calls.iter().filter(|call| call.succeeded()).map(|call| call.latency_us).collect();
    latencies.sort_unstable();
    match latencies.is_empty() {
        true => f64::NAN,
        false => percentile(&latencies, 99) as f64 / 1000.0,
    }
}

/// Returns a chart with a line for each load.
fn load_chart<'a>(
    y_name: &'a str,
    drill: &Drill,
    history: &DrillHistory,
    y: Scale,
    value: fn(&[&CallRecord]) -> f64,
) -> Chart<'a> {
    let intervals =
        u64::try_from(drill.load_duration().as_micros()).unwrap_or(0).div_ceil(INTERVAL_US);
    let line = |load: &LoadDefinition| {
        let mut by_interval: BTreeMap<u64, Vec<&CallRecord>> = BTreeMap::new();
        for call in history.calls_by(load.name.get_ref()) {
            by_interval.entry(call.scheduled_us / INTERVAL_US).or_default().push(call);
        }
        let name = format!("{}, {}", load.name.get_ref(), load.region.get_ref());
        let middle = |interval: u64| (interval as f64 + 0.5) * INTERVAL_US as f64 / 1e6;
        let calls = |interval: u64| by_interval.get(&interval).map_or(&[][..], Vec::as_slice);
        let points = (0..intervals).map(|interval| (middle(interval), value(calls(interval))));
        Line::new(name, points)
    };
    let lines = drill.load.iter().map(line).collect();
    Chart { x_name: "seconds", y_name, x: Scale::Linear, y, lines }
}

/// Returns a chart with the replication lag of each Region.
fn lag_chart<'a>(drill: &Drill, history: &DrillHistory) -> Chart<'a> {
    let line = |region: String| {
        let samples = history.samples.iter().filter(|sample| sample.region == region);
        let (mut points, mut previous_us) = (Vec::new(), 0);
        for sample in samples {
            let at = sample.at_us as f64 / 1e6;
            if sample.at_us > previous_us + SAMPLE_GAP_US {
                points.push((at, f64::NAN));
            }
            points.push((at, sample.lag_ms as f64 / 1000.0));
            previous_us = sample.at_us;
        }
        Line::new(region.clone(), points)
    };
    let lines = drill.regions().into_iter().map(line).collect();
    Chart { x_name: "seconds", y_name: "seconds behind", x: Scale::Linear, y: Scale::Linear, lines }
}
