//! The HTML page of a report. It needs no script and no other file, and follows the reader's light
//! or dark mode.

use keyward_report::plot::{Chart, Line, Scale, escape_html, format_number};
use keyward_report::{html_page, html_table};
use std::fmt::Write;

use crate::quota_check::{QuotaCheck, QuotaVerdict};
use crate::report::{IntervalReport, Latency, Report};

/// The most quotas in the chart.
const QUOTAS_IN_CHART_MAX: usize = 6;

/// Returns the page of a report.
pub fn page(report: &Report) -> String {
    let (date, version) = (escape_html(&report.date), escape_html(&report.version));
    let mut html = format!(
        "<p class=\"soft\">{date}, keyward {version}, protocol {} over HTTP/{}</p>",
        report.protocol, report.http_version
    );
    for (is_good, verdict) in report.verdicts() {
        let class = if is_good { "good" } else { "bad" };
        let _ = write!(html, "<p class=\"{class}\"><b>{}</b></p>", escape_html(&verdict));
    }
    for warning in &report.warnings {
        let _ = write!(html, "<div class=\"warn\">{}</div>", escape_html(warning));
    }
    cards(&mut html, report);
    search(&mut html, report);
    over_time(&mut html, report);
    percentiles(&mut html, report);
    operations(&mut html, report);
    errors(&mut html, report);
    quotas(&mut html, report);
    usage(&mut html, report);
    parameters(&mut html, report);
    html_page(&report.title, &html)
}

fn card(html: &mut String, value: &str, name: &str) {
    let _ = write!(
        html,
        "<div class=\"card\"><b>{}</b><span>{}</span></div>",
        escape_html(value),
        escape_html(name)
    );
}

fn cards(html: &mut String, report: &Report) {
    html.push_str("<div class=\"cards\">");
    card(html, &format!("{}/s", format_number(report.goodput_per_second)), "succeeded (goodput)");
    card(html, &format!("{}/s", format_number(report.offered_per_second)), "offered");
    if let Some(latency) = &report.latency {
        card(html, &format!("{} ms", format_number(latency.p50_ms)), "median latency");
        card(html, &format!("{} ms", format_number(latency.p99_ms)), "99th percentile");
    }
    card(html, &format_number(report.throttled as f64), "throttled");
    card(html, &format_number((report.rejected + report.failed) as f64), "other errors");
    let cpu = report.server.as_ref().and_then(|server| server.cpu_us_per_call);
    card(
        html,
        &cpu.map_or("unknown".to_owned(), |cpu| format!("{} us", format_number(cpu))),
        "server CPU a call",
    );
    card(
        html,
        &format!("{} us", format_number(report.client.cpu_us_per_call)),
        "client CPU a call",
    );
    html.push_str("</div>");
}

fn figures(latency: Option<&Latency>) -> Vec<String> {
    match latency {
        Some(l) => [l.p50_ms, l.p90_ms, l.p99_ms, l.p999_ms, l.max_ms].map(format_number).into(),
        None => vec![String::new(); 5],
    }
}

fn search(html: &mut String, report: &Report) {
    if report.probes.is_empty() {
        return;
    }
    html.push_str("<h2>Search: tested rates</h2>");
    let rows: Vec<_> = report
        .probes
        .iter()
        .map(|probe| {
            vec![
                format!("{}/s", format_number(probe.rate)),
                format!("{}/s", format_number(probe.goodput)),
                probe.latency_ms.map(format_number).unwrap_or_default(),
                format_number(probe.bad_per_mille),
                probe.verdict(),
            ]
        })
        .collect();
    html_table(html, &["Rate", "Goodput", "Latency, ms", "Failures in 1000", ""], &rows);
}

fn over_time(html: &mut String, report: &Report) {
    let line = |name: &str, value: fn(&IntervalReport) -> f64| {
        Line::new(name, report.intervals.iter().map(|interval| (interval.second, value(interval))))
    };
    let mut lines = vec![line("offered", |s| s.offered), line("succeeded", |s| s.succeeded)];
    if report.throttled > 0 {
        lines.push(line("throttled", |s| s.throttled));
    }
    if report.rejected + report.failed > 0 {
        lines.push(line("other errors", |s| s.rejected + s.failed));
    }
    lines.extend(quota_line(report));
    html.push_str("<h2>Goodput over time</h2>");
    let chart = |y_name, y, lines| Chart { x_name: "seconds", y_name, x: Scale::Linear, y, lines };
    html.push_str(&chart("calls a second", Scale::Linear, lines).svg());
    let latency = |name: &str, value: fn(&Latency) -> f64| {
        let points = report.intervals.iter();
        Line::new(name, points.map(|s| (s.second, s.latency.as_ref().map_or(f64::NAN, value))))
    };
    let lines = vec![
        latency("median", |l| l.p50_ms),
        latency("90 %", |l| l.p90_ms),
        latency("99 %", |l| l.p99_ms),
        latency("maximum", |l| l.max_ms),
    ];
    html.push_str("<h2>Latency over time</h2>");
    html.push_str(&chart("milliseconds", Scale::Log, lines).svg());
}

/// Returns a line for the per-second quota with the highest demand relative to its limit, unless
/// the limit is so high that it would flatten the chart.
fn quota_line(report: &Report) -> Option<Line> {
    let demand = |quota: &QuotaCheck| quota.requested as f64 / quota.allowed.max(1) as f64;
    let rates =
        report.quotas.iter().filter(|quota| quota.window == "second" && demand(quota) > 0.1);
    let quota = rates.max_by(|one, other| demand(one).total_cmp(&demand(other)))?;
    let points = [0.0, report.seconds].map(|at| (at, quota.limit as f64));
    Some(Line {
        dashed: true,
        ..Line::new(format!("quota of {}, {}", quota.holder, quota.covers), points)
    })
}

fn percentiles(html: &mut String, report: &Report) {
    html.push_str("<h2>Latency by percentile</h2>");
    let lines = vec![Line::new("successful calls", report.percentiles.iter().copied())];
    let chart = Chart {
        x_name: "fraction of the calls that were at least as fast",
        y_name: "milliseconds",
        x: Scale::Nines,
        y: Scale::Log,
        lines,
    };
    html.push_str(&chart.svg());
}

fn operations(html: &mut String, report: &Report) {
    html.push_str("<h2>By operation</h2>");
    let rows: Vec<_> = report
        .operations
        .iter()
        .map(|one| {
            let counts = [one.calls, one.succeeded, one.throttled, one.rejected, one.failed];
            let mut row = vec![one.operation.to_owned()];
            row.extend(counts.map(|count| count.to_string()));
            row.extend(figures(one.latency.as_ref()));
            row
        })
        .collect();
    let columns = [
        "Operation",
        "Calls",
        "Succeeded",
        "Throttled",
        "Rejected",
        "Failed",
        "p50 ms",
        "p90",
        "p99",
        "p99.9",
        "max",
    ];
    html_table(html, &columns, &rows);
    let throttled: Vec<_> = report
        .operations
        .iter()
        .filter_map(|one| {
            let latency = one.throttled_latency.as_ref()?;
            Some([vec![one.operation.to_owned()], figures(Some(latency))].concat())
        })
        .collect();
    if !throttled.is_empty() {
        html.push_str("<p class=\"soft\">Latency of throttled calls:</p>");
        html_table(html, &["Operation", "p50 ms", "p90", "p99", "p99.9", "max"], &throttled);
    }
}

fn errors(html: &mut String, report: &Report) {
    if report.errors.is_empty() {
        return;
    }
    html.push_str("<h2>Errors</h2>");
    let rows: Vec<_> = report
        .errors
        .iter()
        .map(|one| vec![one.outcome.to_owned(), one.reason.clone(), one.calls.to_string()])
        .collect();
    html_table(html, &["Outcome", "Reason", "Calls"], &rows);
}

/// Formats a limit, such as `200/s`.
fn limit(quota: &QuotaCheck) -> String {
    let unit = quota.window.chars().next().unwrap_or('?');
    format!("{}/{unit}", quota.limit)
}

fn quotas(html: &mut String, report: &Report) {
    html.push_str("<h2>Quotas: limits and admitted calls</h2>");
    if report.quotas.is_empty() {
        let why = match &report.server {
            Some(_) => "No call counted against a quota.",
            None => {
                "The quota counters are unknown: give an operator's certificate (--operator-cert, --operator-key)."
            }
        };
        let _ = write!(html, "<p class=\"soft\">{why}</p>");
        return;
    }
    html.push_str("<div class=\"wide\"><table><tr><th>Account or principal</th><th class=\"text\">Operations</th><th>Limit</th><th>Seconds</th><th>Requested</th><th>Admitted</th><th>Allowed at most</th><th class=\"text\">Result</th></tr>");
    for quota in &report.quotas {
        let class = match quota.verdict {
            QuotaVerdict::Kept => "good",
            QuotaVerdict::Over | QuotaVerdict::Under => "bad",
            QuotaVerdict::Unknown => "soft",
        };
        let _ = write!(
            html,
            "<tr><td>{}</td><td class=\"text\">{}</td><td>{}</td><td>{:.1}</td><td>{}</td><td>{}</td><td>{}</td><td class=\"text {class}\">{}</td></tr>",
            escape_html(&quota.holder),
            escape_html(&quota.covers),
            limit(quota),
            quota.seconds,
            quota.requested,
            quota.admitted,
            quota.allowed,
            quota.result()
        );
    }
    html.push_str("</table></div><p class=\"soft\">The calls of other clients count against the quotas, too.</p>");
    headroom(html, report);
}

/// Draws the admitted rates relative to their limits, for the quotas that are closest to their
/// limits.
fn headroom(html: &mut String, report: &Report) {
    let mut rates: Vec<&QuotaCheck> =
        report.quotas.iter().filter(|quota| quota.window == "second").collect();
    let usage = |quota: &QuotaCheck| quota.admitted as f64 / quota.allowed.max(1) as f64;
    rates.sort_by(|one, other| usage(other).total_cmp(&usage(one)));
    let lines: Vec<_> = rates
        .iter()
        .take(QUOTAS_IN_CHART_MAX)
        .map(|quota| {
            let percent = |rate: f64| 100.0 * rate / (quota.limit.max(1) as f64);
            let points = quota.admitted_rates.iter().map(|(at, rate)| (*at, percent(*rate)));
            Line::new(format!("{}, {} {}", quota.holder, quota.covers, limit(quota)), points)
        })
        .collect();
    if lines.is_empty() {
        return;
    }
    let last = lines.iter().flat_map(|line| &line.points).map(|point| point.0).fold(0.0, f64::max);
    let bound = Line {
        name: "the limit".to_owned(),
        points: vec![(0.0, 100.0), (last, 100.0)],
        dashed: true,
    };
    let lines: Vec<_> = lines.into_iter().chain([bound]).collect();
    html.push_str("<h2>Quota headroom over time</h2>");
    let chart = Chart {
        x_name: "seconds",
        y_name: "% of the limit admitted",
        x: Scale::Linear,
        y: Scale::Linear,
        lines,
    };
    html.push_str(&chart.svg());
}

fn usage(html: &mut String, report: &Report) {
    html.push_str("<h2>Resource usage</h2>");
    let client = &report.client;
    let _ = write!(
        html,
        "<p>Client on {}: {} us of CPU a call, {:.2} of {} processors; calls started {} ms late at the median and {} ms at the 99th percentile.</p>",
        escape_html(&client.machine),
        format_number(client.cpu_us_per_call),
        client.cores,
        client.cores_available,
        format_number(client.late_p50_ms),
        format_number(client.late_p99_ms)
    );
    let Some(server) = &report.server else { return };
    let rows: Vec<_> = server
        .nodes
        .iter()
        .map(|node| {
            let format_or_unknown = |value: Option<f64>| {
                value.map_or("unknown".to_owned(), |value| format!("{value:.2}"))
            };
            vec![
                format!(
                    "{} {}{}",
                    node.node,
                    node.address,
                    if node.leader { " (leader)" } else { "" }
                ),
                format_or_unknown(node.cpu_seconds),
                format_or_unknown(node.cores),
                node.memory_mb.to_string(),
                format!("{:+}", node.memory_grew_mb),
            ]
        })
        .collect();
    let _ = write!(html, "<p>Region {}, {} keys.</p>", escape_html(&server.region), server.keys);
    html_table(html, &["Node", "CPU, s", "Processors", "Memory, MB", "Growth, MB"], &rows);
    if report.intervals.iter().any(|second| second.server_cores.is_some()) {
        let points = report.intervals.iter();
        let points = points.map(|s| (s.second, s.server_cores.unwrap_or(f64::NAN)));
        let lines = vec![Line::new("all nodes together", points)];
        let chart = Chart {
            x_name: "seconds",
            y_name: "processors",
            x: Scale::Linear,
            y: Scale::Linear,
            lines,
        };
        html.push_str(&chart.svg());
    }
}

fn parameters(html: &mut String, report: &Report) {
    html.push_str("<h2>Parameters</h2><div class=\"wide\"><table>");
    for (name, value) in &report.parameters {
        let _ = write!(
            html,
            "<tr><td>{}</td><td class=\"text\">{}</td></tr>",
            escape_html(name),
            escape_html(value)
        );
    }
    let _ = write!(
        html,
        "</table></div><p class=\"soft\">Command:</p><code>{}</code>",
        escape_html(&report.command)
    );
}
