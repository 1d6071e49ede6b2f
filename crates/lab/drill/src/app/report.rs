//! The results of `drill app`: a table, JSON, JUnit, and a page with timelines.

use std::fmt::Write;
use std::fs::{self, File};
use std::path::Path;

use keyward_report::junit::{Case, Outcome, suite};
use keyward_report::plot::{self, Bar, escape_html};
use keyward_report::{html_page, html_text_table};
use keyward_terminal::Failure;
use keyward_terminal::output::{Format, objects, outln, print_json, print_list};
use serde_json::json;

use super::AppArgs;
use super::judge::Grade;
use super::scenarios::Results;
use super::trial::Trial;

pub const PAGE: &str = "report.html";
pub const LOG: &str = "application.log";
const JSON: &str = "report.json";
const JUNIT: &str = "junit.xml";
const COLUMNS: [&str; 4] = ["Check", "Result", "Observed", "Advice"];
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
    let rows = results.checks.iter().map(|(name, it)| {
        vec![json!(name), json!(it.grade.name()), json!(it.seen), json!(it.advice)]
    });
    let rows: Vec<_> = rows.collect();
    let json = json!({"Checks": objects(&COLUMNS, &rows)});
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
    print_list(
        format,
        "Checks",
        &COLUMNS[..3],
        &rows.iter().map(|row| row[..3].to_vec()).collect::<Vec<_>>(),
    );
    outln!("");
    for (name, judgment) in &results.checks {
        judgment.advice.inspect(|advice| outln!("{name}: {advice}"));
    }
    outln!("Report: {}", args.report.join(PAGE).display());
    Ok(())
}

fn junit(results: &Results) -> String {
    let cases = results.checks.iter().map(|(name, it)| {
        let (outcome, start) = match it.grade {
            Grade::Passed => (Outcome::Passed, ""),
            Grade::Weakness => (Outcome::Failed, ""),
            Grade::NotObserved => (Outcome::Skipped, "not observed: "),
        };
        let text = format!("{start}{}. {}", it.seen, it.advice.unwrap_or_default());
        Case { class: "application", name, outcome, text: text.trim().to_owned() }
    });
    suite("drill app", cases)
}

fn page(args: &AppArgs, results: &Results) -> String {
    let mut html =
        format!("<code>{}</code><div class='cards'>", escape_html(&args.command.join(" ")));
    for (grade, class) in
        [(Grade::Weakness, "bad"), (Grade::NotObserved, "soft"), (Grade::Passed, "good")]
    {
        let _ = write!(
            html,
            "<div class='card'><b class='{class}'>{}</b><span>{}</span></div>",
            results.count(grade),
            grade.name()
        );
    }
    html.push_str("</div>");
    let rows = results.checks.iter().map(|(name, it)| {
        [name.as_str(), it.grade.name(), &it.seen, it.advice.unwrap_or_default()]
            .map(str::to_owned)
            .to_vec()
    });
    html_text_table(&mut html, &COLUMNS, &rows.collect::<Vec<_>>());
    html.push_str("<h2>Timelines</h2><p class='soft'>Each bar is an operation, or a call that a Region has received. \
        <span class='good'>Successes</span> are above their line, and <span class='bad'>failures</span> below. The fault lasts for the shaded time.</p>");
    for trial in &results.trials {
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
