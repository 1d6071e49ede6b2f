//! The progress of a running bench: a few lines on a terminal, which are updated in place. Without
//! a terminal, a line every few seconds.

use std::cell::Cell;
use std::io::IsTerminal;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use keyward_env::{Env, RealEnv};
use keyward_load::IntervalStats;

use keyward_terminal::output::errln;

/// The number of seconds in the chart of the goodput.
const CHART_SECONDS: usize = 40;
/// The interval between lines if standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// The progress of one task. When it is dropped, it disappears from the terminal.
pub struct TaskProgress {
    bar: Option<ProgressBar>,
    what: String,
    total: usize,
    duration: Duration,
    rates: Vec<f64>,
    last_line: Cell<Duration>,
}

impl TaskProgress {
    fn new(what: String, total: usize, duration: Duration) -> Self {
        let bar = std::io::stderr().is_terminal().then(|| {
            let bar = ProgressBar::new(total as u64);
            let style = ProgressStyle::with_template("{msg}");
            bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
            bar
        });
        let last_line = Cell::new(RealEnv.boot_now());
        Self { bar, what, total, duration, rates: Vec::new(), last_line }
    }

    /// Returns the progress of a task that consists of `total` steps.
    pub fn count(what: &str, total: usize) -> Self {
        Self::new(what.to_owned(), total, Duration::ZERO)
    }

    /// Returns the progress of a load.
    pub fn load(duration: Duration, rate: Option<f64>) -> Self {
        let what = rate.map_or("load".to_owned(), |rate| format!("load at {rate:.0}/s"));
        Self::new(what, 0, duration)
    }

    /// Shows how many steps are done.
    pub fn update(&self, done: usize) {
        self.show(&format!("{}: {done} of {}", self.what, self.total));
    }

    fn show(&self, text: &str) {
        if let Some(bar) = &self.bar {
            bar.set_message(text.to_owned());
            return;
        }
        let now = RealEnv.boot_now();
        if now - self.last_line.get() >= LINE_INTERVAL {
            self.last_line.set(now);
            errln!("{}", text.lines().map(str::trim).collect::<Vec<_>>().join(", "));
        }
    }

    /// Shows the figures of one second of a load.
    pub fn show_second(&mut self, second: &IntervalStats) {
        let succeeded = second.rate(second.counts.succeeded);
        self.rates.push(succeeded);
        let at = (second.at + second.duration).as_secs_f64();
        let latency = |quantile| second.succeeded.value_at_quantile(quantile) as f64 / 1000.0;
        let mut text = String::new();
        if self.bar.is_some() {
            text = format!("{}  goodput, second by second\n", chart(&self.rates));
        }
        text.push_str(&format!(
            "{} {at:.0} s of {:.0} s: offered {:.0}/s, succeeded {succeeded:.0}/s, in flight {}\n",
            self.what,
            self.duration.as_secs_f64(),
            second.rate(second.offered),
            second.in_flight
        ));
        text.push_str(&match second.succeeded.is_empty() {
            true => "no responses\n".to_owned(),
            false => format!(
                "p50 {:.2} ms, p99 {:.2} ms, slowest {:.2} ms\n",
                latency(0.5),
                latency(0.99),
                latency(1.0)
            ),
        });
        text.push_str(&format!(
            "throttled {:.0}/s, rejected {:.0}/s, failed {:.0}/s",
            second.rate(second.counts.all_throttled()),
            second.rate(second.counts.all_rejected()),
            second.rate(second.counts.all_failed())
        ));
        self.show(&text);
    }
}

impl Drop for TaskProgress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

/// Returns the last rates as a bar chart.
fn chart(rates: &[f64]) -> String {
    let last = &rates[rates.len().saturating_sub(CHART_SECONDS)..];
    let most = last.iter().copied().fold(1.0, f64::max);
    let bar = |rate: &f64| BARS[((rate / most * 7.0).round() as usize).min(7)];
    last.iter().map(bar).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn bars_are_relative_to_the_highest_rate() {
        assert_eq!(super::chart(&[0.0, 50.0, 100.0]), "▁▅█");
        assert_eq!(super::chart(&[1.0; 100]).chars().count(), super::CHART_SECONDS);
    }
}
