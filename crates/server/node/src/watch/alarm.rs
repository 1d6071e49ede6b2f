//! Decides when a lasting condition gets a log line.

use std::time::Duration;

/// How often the log repeats a fault.
pub const REPEAT_FAULT: Duration = Duration::from_secs(60);

/// The log message that an alarm should write now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Line {
    /// The condition holds.
    Raised,
    /// The condition has ended, after a [`Line::Raised`] was logged.
    Cleared,
}

/// When an alarm is logged.
#[derive(Clone, Copy)]
pub struct Timing {
    /// How long the condition must hold first.
    pub delay: Duration,
    /// The shortest time between two [`Line::Raised`], also if the condition comes and goes.
    pub repeat: Duration,
}

/// The state of one condition. Times are boot time.
#[derive(Default)]
pub struct Alarm {
    since: Option<Duration>,
    logged: Option<Duration>,
    is_raised: bool,
}

impl Alarm {
    /// Notes whether the condition holds now.
    pub fn update(&mut self, holds: bool, now: Duration, timing: Timing) -> Option<Line> {
        if !holds {
            self.since = None;
            return std::mem::take(&mut self.is_raised).then_some(Line::Cleared);
        }
        let is_due = now >= *self.since.get_or_insert(now) + timing.delay
            && self.logged.is_none_or(|logged| now >= logged + timing.repeat);
        is_due.then(|| {
            (self.logged, self.is_raised) = (Some(now), true);
            Line::Raised
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the lines for a condition that holds in each second with a `#`.
    fn lines(delay: u64, seconds: &str) -> String {
        let timing = Timing { delay: Duration::from_secs(delay), repeat: Duration::from_secs(5) };
        let mut alarm = Alarm::default();
        let line =
            |(second, holds)| match alarm.update(holds == '#', Duration::from_secs(second), timing)
            {
                Some(Line::Raised) => 'R',
                Some(Line::Cleared) => 'C',
                None => '.',
            };
        (0..).zip(seconds.chars()).map(line).collect()
    }

    #[test]
    fn a_condition_is_logged_after_its_delay_repeated_and_cleared_once() {
        assert_eq!(lines(2, "##.#########.."), ".....R....R.C.");
    }

    #[test]
    fn a_condition_that_comes_and_goes_does_not_flood_the_log() {
        assert_eq!(lines(0, "#.#.#.#.#.#."), "RC....RC....");
    }
}
