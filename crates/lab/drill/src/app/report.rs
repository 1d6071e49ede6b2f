//! The results of `drill app`: a table, JSON, JUnit, and a page with timelines.

use std::fmt::Write;
use std::fs::{self, File};
use std::path::Path;

use keyward_report::html_page;
use keyward_report::junit::{Case, Outcome, suite};
use keyward_report::plot::{self, Bar, escape_html};
use keyward_terminal::output::{self, Format, escape_control, outln, print_json};
use keyward_terminal::{Failure, fields, row};
use serde_json::Value;

use super::AppArgs;
use super::judge::Grade;
use super::results::{Check, Results};
use super::trial::Trial;

pub const PAGE: &str = "report.html";
pub const LOG: &str = "application.log";
const JSON: &str = "report.json";
const JUNIT: &str = "junit.xml";
const COLUMNS: [&str; 5] = ["Check", "Result", "Observed", "Advice", "Accepted"];
/// The most calls in a timeline.
const CALLS_MAX: usize = 2000;

fn cannot_write(directory: &Path, error: &std::io::Error) -> Failure {
    Failure::new(format!("cannot write to {}: {error}", directory.display()))
        .next("choose another --report")
}

/// Removes an earlier report, which could pass for this one. Returns the application's log.
pub fn prepare(directory: &Path) -> Result<File, Failure> {
    let mut earlier =
        [PAGE, JSON, JUNIT].map(|name| directory.join(name)).into_iter().filter(|it| it.exists());
    let prepared =
        fs::create_dir_all(directory).and_then(|()| earlier.try_for_each(fs::remove_file));
    prepared
        .and_then(|()| File::create(directory.join(LOG)))
        .map_err(|e| cannot_write(directory, &e))
}

pub fn publish(format: Format, args: &AppArgs, results: &Results) -> Result<(), Failure> {
    let rows = results.checks.iter().map(|it| {
        row![
            Check = it.name,
            Result = it.grade.name(),
            Observed = it.seen,
            Advice = it.advice,
            Accepted = it.accepted
        ]
    });
    let rows: Vec<_> = rows.collect();
    let json = Value::from(fields![Checks = rows]);
    for (name, text) in
        [(JSON, format!("{json:#}\n")), (JUNIT, junit(results)), (PAGE, page(args, results))]
    {
        fs::write(args.report.join(name), text).map_err(|e| cannot_write(&args.report, &e))?;
    }
    if format == Format::Json {
        print_json(json);
        return Ok(());
    }
    outln!("");
    print_checks(&results.checks)?;
    outln!("");
    for Check { name, advice, accepted, .. } in &results.checks {
        match (accepted, advice) {
            (Some(reason), _) => outln!("{name} is accepted: {reason}"),
            (None, Some(advice)) => outln!("{name}: {advice}"),
            (None, None) => {}
        }
    }
    for entry in results.outgrown() {
        outln!("{} passes now: remove its entry from the file of --accept", entry.check);
    }
    outln!("Report: {}", args.report.join(PAGE).display());
    Ok(())
}

impl Check {
    fn result(&self) -> String {
        match (self.grade, &self.accepted) {
            (Grade::NotApplicable, _) | (_, None) => self.grade.name().to_owned(),
            (grade, Some(_)) => format!("{} (accepted)", grade.name()),
        }
    }

    /// Returns its class in the page, and its colour in a terminal.
    const fn colour(&self) -> (&'static str, u8) {
        match (self.grade, &self.accepted) {
            (Grade::Passed, _) => ("good", 32),
            (_, Some(_)) => ("soft", 36),
            (Grade::Weakness, _) => ("bad", 31),
            _ => ("doubt", 33),
        }
    }
}

fn print_checks(checks: &[Check]) -> Result<(), Failure> {
    let has_colours =
        output::is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|it| it.is_empty());
    let widest =
        |text: fn(&Check) -> String| checks.iter().map(|it| text(it).len()).max().unwrap_or(0);
    let (names, results) = (widest(|it| it.name.clone()), widest(Check::result));
    let mut table = format!("{:names$}  {:results$}  {}\n", COLUMNS[0], COLUMNS[1], COLUMNS[2]);
    for check in checks {
        let mut result = format!("{:results$}", check.result());
        if has_colours {
            result = format!("\u{1b}[{}m{result}\u{1b}[0m", check.colour().1);
        }
        let _ = writeln!(
            table,
            "{:names$}  {result}  {}",
            check.name,
            escape_control(&check.seen, &[])
        );
    }
    output::write(table.as_bytes()).map_err(|error| output::write_error(&error))
}

fn junit(results: &Results) -> String {
    let cases = results.checks.iter().map(|it| {
        let (outcome, start) = match it.grade {
            Grade::Passed => (Outcome::Passed, String::new()),
            Grade::Weakness if it.accepted.is_none() => (Outcome::Failed, String::new()),
            _ => (Outcome::Skipped, format!("{}: ", it.result())),
        };
        let end = it.accepted.as_ref().or(it.advice.as_ref()).map_or("", String::as_str);
        let text = format!("{start}{}. {end}", it.seen).trim().to_owned();
        Case { class: "application", name: &it.name, outcome, text, took: it.took }
    });
    suite("drill app", results.checks.iter().map(|it| it.took).sum(), cases)
}

fn page(args: &AppArgs, results: &Results) -> String {
    let mut html =
        format!("<code>{}</code><div class='cards'>", escape_html(&args.command.join(" ")));
    let grades = [(Grade::Weakness, "bad"), (Grade::NotObserved, "doubt"), (Grade::Passed, "good")];
    let accepted = results.checks.iter().filter(|it| it.accepted.is_some()).count();
    let cards = grades.map(|(grade, class)| (grade.name(), results.count(grade), class));
    for (name, count, class) in cards.into_iter().chain([("accepted", accepted, "soft")]) {
        let _ = write!(
            html,
            "<div class='card'><b class='{class}'>{count}</b><span>{name}</span></div>"
        );
    }
    html.push_str("</div><div class='wide'><table><tr>");
    html.extend(COLUMNS.map(|name| format!("<th class='text'>{name}</th>")));
    for it in &results.checks {
        let [advice, reason] =
            [&it.advice, &it.accepted].map(|it| it.as_deref().unwrap_or_default());
        html.push_str("</tr><tr>");
        for (at, cell) in [&it.name, &it.result(), &it.seen, advice, reason].into_iter().enumerate()
        {
            let class = if at == 1 { it.colour().0 } else { "" };
            let _ = write!(html, "<td class='text {class}'>{}</td>", escape_html(cell));
        }
    }
    html.push_str("</tr></table></div>");
    html.push_str("<h2>Timelines</h2><p class='soft'>Each bar is an operation, or a call that a Region has received. \
        <span class='good'>Successes</span> are above their line, and <span class='bad'>failures</span> below. The fault lasts for the shaded time.</p>");
    for trial in results.trials.iter().filter(|it| it.operations().next().is_some()) {
        timeline(&mut html, trial, &args.regions);
    }
    html_page("An application on a bad day of its key service", &html)
}

fn timeline(html: &mut String, trial: &Trial, (first, second): &(String, String)) {
    let start = trial.operations().next().map_or(0, |it| it.began_ms);
    let end = trial.operations().last().map_or(0, |it| it.ended_ms);
    let operations = trial.operations().map(|it| Bar {
        lane: 0,
        name: "operation",
        during: it.began_ms..it.ended_ms,
        succeeded: it.succeeded(),
    });
    let calls = trial.operations().flat_map(|it| {
        it.calls.iter().map(|call| Bar {
            lane: if call.region == *first { 1 } else { 2 },
            name: &call.operation,
            during: call.began_ms..call.ended_ms.unwrap_or(it.ended_ms),
            succeeded: call.succeeded,
        })
    });
    let (fault, bars) = (trial.began_ms..trial.ended_ms, operations.chain(calls.take(CALLS_MAX)));
    *html += &plot::timeline(&trial.title, &["operations", first, second], start..end, fault, bars);
}
