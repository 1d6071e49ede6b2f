//! The figures of two runs, and how they differ.

use keyward_report::plot::format_number;
use serde::Serialize;

use super::estimate::{Estimate, differ, margin, mean, ratio_interval};
use super::saved::{Amount, SavedLatency, SavedRun};

type Percentile = (&'static str, fn(SavedLatency) -> Amount);

const P50: Percentile = ("p50", |latency| latency.p50_ms);
const P99: Percentile = ("p99", |latency| latency.p99_ms);
const P999: Percentile = ("p99.9", |latency| latency.p999_ms);
const MAXIMUM: Percentile = ("Maximum", |latency| latency.max_ms);

/// A value, with its 95 % interval if it has one.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
#[expect(missing_docs, reason = "named by what they are")]
pub struct Bounded {
    pub value: f64,
    pub low: Option<f64>,
    pub high: Option<f64>,
}

impl Bounded {
    fn new(value: f64, interval: Option<(f64, f64)>) -> Self {
        let (low, high) = interval.unzip();
        Self { value, low, high }
    }

    fn of(Estimate { value, margin }: Estimate) -> Self {
        Self::new(value, margin.map(|margin| ((value - margin).max(0.0), value + margin)))
    }
}

/// How B relates to A.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Difference {
    /// B is higher, by more than the runs vary.
    Higher,
    /// B is lower, by more than the runs vary.
    Lower,
    /// The variation within the runs can explain the difference.
    Undecided,
    /// The reports do not show how much the figure varies.
    NoInterval,
}

/// One figure of both runs.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
#[expect(missing_docs, reason = "named by what they are")]
pub struct Figure {
    pub name: String,
    pub unit: &'static str,
    pub a: Option<Bounded>,
    pub b: Option<Bounded>,
    /// From A to B. None if a value is missing, or if that of A is zero.
    pub change_percent: Option<Bounded>,
    pub verdict: Difference,
}

impl Figure {
    /// The columns of [`Self::cells`].
    pub const COLUMNS: [&str; 5] = ["Figure", "A", "B", "Change, %", "Verdict"];

    fn new(name: &str, unit: &'static str, [a, b]: [Option<Estimate>; 2]) -> Self {
        let percent = |ratio: f64| 100.0 * (ratio - 1.0);
        let change_percent = a.zip(b).filter(|(a, _)| a.value > 0.0).map(|(a, b)| {
            let interval = ratio_interval(a, b).map(|(low, high)| (percent(low), percent(high)));
            Bounded::new(percent(b.value / a.value), interval)
        });
        let verdict = match a.zip(b).and_then(|(a, b)| Some((differ(a, b)?, b.value > a.value))) {
            None => Difference::NoInterval,
            Some((false, _)) => Difference::Undecided,
            Some((true, true)) => Difference::Higher,
            Some((true, false)) => Difference::Lower,
        };
        let (a, b) = (a.map(Bounded::of), b.map(Bounded::of));
        Self { name: name.to_owned(), unit, a, b, change_percent, verdict }
    }

    /// Returns a row of a table for people.
    #[must_use]
    pub fn cells(&self) -> Vec<String> {
        let cell = |value: Option<Bounded>, show: fn(f64) -> String| match value {
            None => "-".to_owned(),
            Some(Bounded { value, low: Some(low), high: Some(high) }) => {
                format!("{} ({} to {})", show(value), show(low), show(high))
            }
            Some(Bounded { value, .. }) => show(value),
        };
        let verdict = match self.verdict {
            Difference::Higher => "B is higher",
            Difference::Lower => "B is lower",
            Difference::Undecided => "undecided",
            Difference::NoInterval => "no interval",
        };
        vec![
            format!("{}, {}", self.name, self.unit),
            cell(self.a, format_number),
            cell(self.b, format_number),
            cell(self.change_percent, |percent| format!("{percent:+.1}").replace("-0.0", "+0.0")),
            verdict.to_owned(),
        ]
    }
}

/// Returns the figures that at least one run has.
pub(super) fn figures(runs: &[SavedRun; 2]) -> Vec<Figure> {
    let single = |name: &str, unit, value: &dyn Fn(&SavedRun) -> Option<Amount>| {
        let estimate = |run| Some(Estimate { value: value(run)?.0, margin: None });
        Figure::new(name, unit, runs.each_ref().map(estimate))
    };
    let mut all = vec![
        single("Highest rate of the search", "calls/s", &highest_rate),
        Figure::new("Goodput", "calls/s", runs.each_ref().map(|run| Some(goodput(run)))),
    ];
    for (name, pick) in [P50, P99] {
        let estimates = runs.each_ref().map(|run| mean_of_seconds(run, pick));
        all.push(Figure::new(&format!("{name} of an average second"), "ms", estimates));
    }
    for (name, pick) in [P50, P99, P999, MAXIMUM] {
        all.push(single(&format!("{name} of all calls"), "ms", &|run| run.latency.map(pick)));
    }
    all.push(single("Calls without success", "%", &|run| {
        let bad = run.scheduled.saturating_sub(run.succeeded) as f64;
        (run.scheduled > 0).then(|| Amount(100.0 * bad / run.scheduled as f64))
    }));
    all.push(single("Server CPU", "us/call", &|run| run.server.as_ref()?.cpu_us_per_call));
    all.push(single("Client CPU", "us/call", &|run| run.client.cpu_us_per_call));
    let operations = runs.iter().flat_map(|run| &run.operations).map(|one| &one.operation);
    let operations = std::collections::BTreeSet::from_iter(operations);
    for operation in operations.iter().filter(|_| operations.len() > 1) {
        for (name, pick) in [P50, P99] {
            all.push(single(&format!("{name} of {operation}"), "ms", &|run| {
                run.operations.iter().find(|one| one.operation == **operation)?.latency.map(pick)
            }));
        }
    }
    all.retain(|figure| figure.a.is_some() || figure.b.is_some());
    all
}

fn highest_rate(run: &SavedRun) -> Option<Amount> {
    let passed = run.probes.iter().filter(|probe| probe.passed);
    passed.map(|probe| probe.rate.0).reduce(f64::max).map(Amount)
}

fn goodput(run: &SavedRun) -> Estimate {
    let seconds: Vec<_> = run.seconds().iter().map(|second| second.succeeded.0).collect();
    // After a search, the seconds vary around the rate that it chose. They do not show how much
    // that choice varies.
    let margin = margin(&seconds).filter(|_| run.is_steady() && run.probes.is_empty());
    Estimate { value: run.goodput_per_second.0, margin }
}

fn mean_of_seconds(run: &SavedRun, pick: fn(SavedLatency) -> Amount) -> Option<Estimate> {
    let values: Vec<_> =
        run.seconds().iter().filter_map(|one| Some(pick(one.latency?).0)).collect();
    // The seconds without a latency may have been the worst ones.
    let is_sample = run.is_steady() && values.len() == run.seconds().len();
    let margin = margin(&values).filter(|_| is_sample);
    (!values.is_empty()).then(|| Estimate { value: mean(&values), margin })
}
