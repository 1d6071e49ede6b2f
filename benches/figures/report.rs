//! Reports the figures of a benchmark. Each figure is printed. If the variable `BENCH_FIGURES` names
//! a file, the figure is also appended to it, for `benches/figures.py`: one line with the name, the
//! value and the limit, separated by tabs.
//!
//! Benchmarks in other crates include this file, so it uses only the standard library.

#![allow(dead_code, reason = "each program that includes this file uses a part of it")]

use std::fs::File;
use std::io::Write;

/// Whether a figure is within its limit.
#[derive(Clone, Copy)]
pub enum Verdict {
    Met,
    NotMet,
    /// The limit is within the figure's confidence interval.
    Undecided,
}

impl Verdict {
    /// Returns the verdict on a single value.
    pub fn of(is_met: bool) -> Self {
        if is_met { Self::Met } else { Self::NotMet }
    }

    /// Returns the verdict on a confidence interval that must not exceed `limit`.
    pub fn at_most(low: f64, high: f64, limit: f64) -> Self {
        if high <= limit {
            Self::Met
        } else if low > limit {
            Self::NotMet
        } else {
            Self::Undecided
        }
    }

    /// Returns the verdict on a confidence interval that must reach `limit`.
    pub fn at_least(low: f64, high: f64, limit: f64) -> Self {
        Self::at_most(-high, -low, -limit)
    }
}

/// Reports a figure that has no limit.
pub fn figure(name: &str, value: &str) {
    println!("{name}: {value}");
    append(&format!("{name}\t{value}\t\n"));
}

/// Reports a figure with its limit.
pub fn figure_with_limit(name: &str, value: &str, limit: &str, verdict: Verdict) {
    let verdict = match verdict {
        Verdict::Met => "met",
        Verdict::NotMet => "NOT MET",
        Verdict::Undecided => "undecided",
    };
    println!("{name}: {value}; limit {limit}: {verdict}");
    append(&format!("{name}\t{value}\t{limit}: {verdict}\n"));
}

/// Marks the figures as complete. The exit code cannot say that, because some benchmarks also fail
/// when a limit is not met.
pub fn finish() {
    append("end\n");
}

fn append(line: &str) {
    let Some(path) = std::env::var_os("BENCH_FIGURES") else { return };
    let file = File::options().create(true).append(true).open(path);
    file.and_then(|mut file| file.write_all(line.as_bytes()))
        .expect("BENCH_FIGURES names a writable file");
}
