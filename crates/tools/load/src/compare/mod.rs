//! Puts the saved reports of two runs side by side.
//!
//! **Invariant:** a difference gets a verdict only if both reports show how much the figure varies.
//!
//! # Files
//! * `saved.rs` reads a report.
//! * `settings.rs` and `figures.rs` compare the runs, with the intervals of `estimate.rs`.
//! * `page.rs` writes the HTML page.

mod estimate;
mod figures;
mod page;
mod saved;
mod settings;
#[cfg(test)]
mod tests;

use serde::Serialize;

use self::estimate::SECONDS_MIN;
pub use self::figures::{Bounded, Difference, Figure};
pub use self::saved::SavedRun;
pub use self::settings::Setting;

const LABELS: [&str; 2] = ["A", "B"];
const METHOD: &str = "the intervals (95 %) cover only the variation within each run. Runs also \
                      differ from one time to the next: compare two runs with the same settings to \
                      see by how much";

/// Where a run comes from.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
#[expect(missing_docs, reason = "as in a report")]
pub struct RunSummary {
    pub file: String,
    pub title: String,
    pub date: String,
    pub version: String,
    pub command: String,
}

/// Two runs, side by side.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
#[expect(missing_docs, reason = "named by what they are")]
pub struct Comparison {
    pub title: String,
    pub a: RunSummary,
    pub b: RunSummary,
    pub settings_differ: bool,
    pub settings: Vec<Setting>,
    pub figures: Vec<Figure>,
    /// What the intervals mean.
    pub method: &'static str,
    /// Circumstances that affect the meaning of the figures.
    pub warnings: Vec<String>,
    #[serde(skip)]
    runs: Vec<SavedRun>,
}

impl Comparison {
    /// The columns of [`Self::run_rows`].
    pub const RUN_COLUMNS: [&str; 5] = ["Run", "File", "Title", "Date", "Version"];

    /// Compares the second run with the first.
    #[must_use]
    pub fn new(title: String, runs: [SavedRun; 2]) -> Self {
        let settings = settings::settings(&runs);
        let [a, b] = runs.each_ref().map(|run| RunSummary {
            file: run.file.clone(),
            title: run.title.clone(),
            date: run.date.clone(),
            version: run.version.clone(),
            command: run.command.clone(),
        });
        Self {
            title,
            a,
            b,
            settings_differ: settings.iter().any(|setting| setting.differs),
            warnings: warnings(&runs, &settings),
            settings,
            figures: figures::figures(&runs),
            method: METHOD,
            runs: runs.into(),
        }
    }

    /// Returns a row for each run, for people.
    #[must_use]
    pub fn run_rows(&self) -> Vec<Vec<String>> {
        let row = |(label, run): (&str, &RunSummary)| {
            [label, &run.file, &run.title, &run.date, &run.version].map(str::to_owned).into()
        };
        LABELS.into_iter().zip([&self.a, &self.b]).map(row).collect()
    }

    /// Returns a row for each setting that differs, or for each other one.
    #[must_use]
    pub fn setting_rows(&self, differs: bool) -> Vec<Vec<String>> {
        self.settings.iter().filter(|one| one.differs == differs).map(Setting::cells).collect()
    }

    /// Returns the comparison as an HTML page.
    #[must_use]
    pub fn html(&self) -> String {
        page::page(self)
    }
}

fn warnings(runs: &[SavedRun; 2], settings: &[Setting]) -> Vec<String> {
    let mut all = Vec::new();
    let names: Vec<_> = settings.iter().filter(|one| one.differs).map(|one| &*one.name).collect();
    if !names.is_empty() {
        all.push(format!("the runs' settings differ: {}", names.join(", ")));
    }
    if runs
        .iter()
        .any(|run| run.offered_rate() != crate::OfferedRate::Unset && run.probes.is_empty())
    {
        all.push("in an open loop, the goodput follows --rate: compare the latencies".to_owned());
    }
    for (label, run) in LABELS.into_iter().zip(runs) {
        if !run.is_steady() {
            all.push(format!("{label} has no intervals, because its rate changed: use one rate"));
        } else if run.seconds().len() < SECONDS_MIN {
            all.push(format!(
                "{label} has no intervals: use a --duration of {SECONDS_MIN}s or more"
            ));
        } else if run.seconds().iter().any(|second| second.latency.is_none()) {
            all.push(format!("{label} has no intervals of latencies: some seconds had no success"));
        }
        all.extend(run.warnings.iter().map(|warning| format!("{label}: {warning}")));
    }
    all
}
