use keyward_input::{Input, InputError, Kind};
use serde_json::{Value, json};

use super::*;

/// Returns a report that has only fields of release 0.1.0.
fn report(goodput: u32, seconds: u32) -> Value {
    let latency = json!({ "P50Ms": 1, "P99Ms": 2, "P999Ms": 3, "MaxMs": 4 });
    let second =
        |at| json!({ "Second": at, "Succeeded": goodput + at % 2 * 20 - 10, "Latency": latency });
    json!({
        "Title": "t", "Date": "d", "Version": "0.1.0", "Command": "c",
        "Parameters": [["Pace", "closed loop, 64 callers, each waiting for its response"]],
        "Scheduled": 100, "Succeeded": 100, "GoodputPerSecond": goodput, "Latency": latency,
        "Percentiles": [[0, 1], [0.99, 2]], "Operations": [], "Probes": [], "Warnings": [],
        "Client": { "CpuUsPerCall": 5, "Machine": "m" }, "Server": null,
        "Intervals": Vec::from_iter((1..=seconds).map(second)),
    })
}

fn with(mut report: Value, pointer: &str, value: impl Into<Value>) -> Value {
    *report.pointer_mut(pointer).unwrap() = value.into();
    report
}

fn read(text: &str) -> Result<SavedRun, InputError> {
    SavedRun::read(&Input::memory("<a>.json", text.as_bytes(), Kind::REPORT)?)
}

fn compare(a: Value, b: Value) -> Comparison {
    Comparison::new("<a>".into(), [a, b].map(|report| read(&report.to_string()).unwrap()))
}

#[test]
fn only_a_difference_beyond_the_variation_has_a_direction() {
    let ramp = "open loop, 1..5 calls per second, poisson arrivals";
    for (b, verdict) in [
        (report(1100, 10), Difference::Higher),
        (report(900, 10), Difference::Lower),
        (report(1005, 10), Difference::Undecided),
        (report(2000, 4), Difference::NoInterval),
        (report(2000, 0), Difference::NoInterval),
        (with(report(2000, 5), "/Intervals/4/Second", 4.1), Difference::NoInterval),
        (with(report(2000, 10), "/Parameters/0/1", ramp), Difference::NoInterval),
    ] {
        let comparison = compare(report(1000, 10), b);
        assert_eq!(comparison.figures[0].verdict, verdict);
        let explains = comparison.warnings.iter().any(|one| one.starts_with("B has no intervals"));
        assert_eq!(explains, verdict == Difference::NoInterval);
        assert!(!comparison.html().contains("NaN"));
    }
    let stalled = with(report(1000, 10), "/Intervals/3/Latency", Value::Null);
    assert_eq!(compare(report(1000, 10), stalled).figures[1].verdict, Difference::NoInterval);
}

#[test]
fn a_report_of_an_earlier_release_is_one_of_grpc() {
    for (protocol, differs) in [("gRPC", false), ("AWS", true)] {
        let old = report(1000, 5);
        let parameters = json!([old["Parameters"][0], ["Protocol", protocol], ["Timeout", "1 s"]]);
        let new = with(old.clone(), "/Parameters", parameters);
        assert_eq!(compare(old, new).settings_differ, differs);
    }
}

#[test]
fn the_rate_of_a_search_is_a_figure_and_no_setting() {
    let search = |rate| {
        let pace = format!("open loop, {rate} calls per second, poisson arrivals");
        let probes = json!([{ "Rate": rate, "Passed": true }, { "Rate": 9000, "Passed": false }]);
        with(with(report(rate, 5), "/Parameters/0/1", pace), "/Probes", probes)
    };
    let comparison = compare(search(1000), search(1500));
    assert!(!comparison.settings_differ);
    for figure in &comparison.figures[..2] {
        assert_eq!(figure.cells()[1..], ["1000", "1500", "+50.0", "no interval"]);
    }
}

#[test]
fn the_text_of_a_report_stays_text() {
    let texts = ["/Title", "/Date", "/Version", "/Command", "/Parameters/0/0", "/Client/Machine"];
    let marked = texts.into_iter().fold(report(1000, 5), |report, at| with(report, at, "<a>"));
    let page = compare(report(1000, 5), with(marked, "/Warnings", json!(["<a>"]))).html();
    assert!(page.contains("&lt;a&gt;") && !page.contains("<a>"));
}

#[test]
fn errors_name_the_cause_without_quoting_the_file() {
    let huge = with(report(1000, 5), "/Latency/P50Ms", 1e308).to_string();
    for (text, cause) in [
        ("{", "ends early"),
        ("secret", "invalid JSON at line 1"),
        ("{}", "missing field `Title`"),
        (r#"{"Scheduled": "secret"}"#, "wrong type"),
        (&huge, "out of range"),
    ] {
        let error = read(text).err().unwrap().to_string();
        assert!(error.contains(cause) && !error.contains("secret"), "{error}");
    }
}
