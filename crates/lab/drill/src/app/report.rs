//! The results of `drill app`: a table, JSON, JUnit, and a page with timelines.

use std::fmt::Write;
use std::fs::{self, File};
use std::path::Path;

use keyward_load::plot::escape_html;
use keyward_load::{html_page, html_text_table};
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
    let (tests, failures, skipped) =
        (results.checks.len(), results.count(Grade::Weakness), results.count(Grade::NotObserved));
    let mut xml = format!(
        "<?xml version='1.0' encoding='UTF-8'?>\n<testsuites><testsuite name='drill app' tests='{tests}' failures='{failures}' skipped='{skipped}'>\n"
    );
    for (name, judgment) in &results.checks {
        let text = escape_html(
            format!("{}. {}", judgment.seen, judgment.advice.unwrap_or_default()).trim(),
        );
        let result = match judgment.grade {
            Grade::Passed => format!("<system-out>{text}</system-out>"),
            Grade::Weakness => format!("<failure message=\"{text}\"/>"),
            Grade::NotObserved => format!("<skipped message=\"not observed: {text}\"/>"),
        };
        let _ =
            writeln!(xml, "<testcase classname='application' name='{name}'>{result}</testcase>");
    }
    xml + "</testsuite></testsuites>\n"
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
    let length = (trial.operations().last().map_or(0, |it| it.ended_ms) - start).max(1);
    let x = |ms: i64| 110.0 + 820.0 * (ms - start).clamp(0, length) as f64 / length as f64;
    let _ = write!(
        html,
        "<h2>{0}</h2><svg viewBox='0 0 960 112' role='img' aria-label='{0}'>",
        trial.title
    );
    let (left, right) = (x(trial.began_ms), x(trial.ended_ms));
    let _ = write!(
        html,
        "<rect x='{left:.1}' width='{:.1}' height='90' fill='var(--c2)' opacity='.15'/>",
        right - left
    );
    for (y, name) in [(15, "operations"), (45, first), (75, second)] {
        let _ = write!(
            html,
            "<path class='grid' d='M110 {y}H930'/><text class='name' y='{}'>{name}</text>",
            y + 4
        );
    }
    for ms in (0..=4).map(|quarter| length * quarter / 4) {
        let _ = write!(
            html,
            "<text class='tick' text-anchor='middle' x='{:.1}' y='106'>{}</text>",
            x(start + ms),
            format_args!("{:.1} s", ms as f64 / 1000.0)
        );
    }
    let mut bar = |y: i32, began: i64, ended: i64, succeeded: bool, name: &str| {
        let (y, colour) = if succeeded { (y - 11, "good") } else { (y + 1, "bad") };
        let (left, width) = (x(began), (x(ended) - x(began)).max(1.5));
        let _ = write!(
            html,
            "<rect x='{left:.1}' y='{y}' width='{width:.1}' height='10' fill='var(--{colour})'><title>{name}, {} ms</title></rect>",
            ended - began
        );
    };
    for operation in trial.operations() {
        bar(15, operation.began_ms, operation.ended_ms, operation.succeeded(), "operation");
    }
    let calls = trial
        .operations()
        .flat_map(|it| it.calls.iter().map(|call| (call, call.ended_ms.unwrap_or(it.ended_ms))));
    for (call, ended) in calls.take(CALLS_MAX) {
        bar(
            if call.region == *first { 45 } else { 75 },
            call.began_ms,
            ended,
            call.succeeded,
            &call.operation,
        );
    }
    html.push_str("</svg>");
}
