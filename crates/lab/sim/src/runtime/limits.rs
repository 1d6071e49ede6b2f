//! The limits of a run. They end a run that would otherwise hang, or fill the machine's memory.
//!
//! The seed decides where a run reaches a limit, so a replay stops at the same step. The exception
//! is resident memory, which all runs of a process share.

use std::fmt;
use std::time::Duration;

/// The longest time of faults that a seed chooses.
const DEFAULT_FAULTS: Duration = Duration::from_secs(50);
/// The simulated time for setup, scenes and final checks: many times what a healthy run needs.
const TIME_WITHOUT_FAULTS: Duration = Duration::from_secs(600);
/// The steps for each second of the time limit: several times as many as a busy run takes.
const STEPS_PER_SECOND: u64 = 50_000;
/// The polls at one instant. A task that needs more is spinning.
const POLLS_AT_ONE_INSTANT: u64 = 2_000_000;
/// Live tasks. Calls have deadlines, so a longer run does not need more.
const TASKS: usize = 50_000;
/// Pending timers and messages. A longer run does not need more of these either.
const EVENTS: usize = 100_000;
/// The resident memory of the process, apart from what grows with the length of runs.
const RESIDENT_BYTES: u64 = 2 << 30;
/// What a run may keep of each second of faults: audit trails, and the history of all calls.
const RESIDENT_BYTES_PER_SECOND: u64 = 2 << 20;

/// The limits of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Simulated time.
    pub time: Duration,
    /// Polls, and jumps to the next event.
    pub steps: u64,
    /// Polls without any simulated time between them.
    pub polls_at_one_instant: u64,
    /// Live tasks.
    pub tasks: usize,
    /// Pending timers and messages.
    pub events: usize,
    /// The resident memory of the whole process.
    pub resident_bytes: u64,
}

impl Limits {
    /// Returns the limits of a run that injects faults for `faults`, or for as long as its seed
    /// decides. The process makes `jobs` such runs at once.
    #[must_use]
    pub fn new(faults: Option<Duration>, jobs: u16) -> Self {
        let faults = faults.unwrap_or(DEFAULT_FAULTS);
        // The final checks visit every key, so they take longer after a longer run.
        let time = TIME_WITHOUT_FAULTS + 2 * faults;
        let kept_bytes = u64::from(jobs) * faults.as_secs() * RESIDENT_BYTES_PER_SECOND;
        Self {
            time,
            steps: time.as_secs() * STEPS_PER_SECOND,
            polls_at_one_instant: POLLS_AT_ONE_INSTANT,
            tasks: TASKS,
            events: EVENTS,
            resident_bytes: RESIDENT_BYTES + kept_bytes,
        }
    }

    /// Checks all limits except the one on resident memory.
    pub(super) fn check(&self, usage: &Usage) -> Result<(), StopReason> {
        if usage.time > self.time {
            Err(StopReason::Time(self.time))
        } else if usage.steps > self.steps {
            Err(StopReason::Steps(self.steps))
        } else if usage.polls_at_one_instant > self.polls_at_one_instant {
            Err(StopReason::Spinning(self.polls_at_one_instant))
        } else if usage.tasks > self.tasks {
            Err(StopReason::Tasks(self.tasks))
        } else if usage.events > self.events {
            Err(StopReason::Events(self.events))
        } else {
            Ok(())
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::new(None, 1)
    }
}

/// What a run uses of its [`Limits`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    pub(super) time: Duration,
    pub(super) steps: u64,
    pub(super) polls_at_one_instant: u64,
    pub(super) tasks: usize,
    pub(super) events: usize,
}

/// Why a run was stopped. The values are the limits that it exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// Too much simulated time has passed.
    Time(Duration),
    /// The run has taken too many steps.
    Steps(u64),
    /// Tasks keep running, and time stands still.
    Spinning(u64),
    /// Too many tasks are alive.
    Tasks(usize),
    /// Too many timers and messages are pending.
    Events(usize),
    /// The process has too many bytes in memory.
    ResidentMemory(u64),
    /// The run waits for something that can never happen.
    Deadlock,
}

/// A run that was stopped before its end. It displays as a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stopped {
    /// Why it was stopped.
    pub reason: StopReason,
    /// When it was stopped, in the world's time.
    pub at: Duration,
}

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.reason {
            StopReason::Time(max) => write!(f, "TIME LIMIT: more than {max:?} of simulated time"),
            StopReason::Steps(max) => write!(f, "STEP LIMIT: more than {max} steps"),
            StopReason::Spinning(max) => {
                write!(f, "A TASK IS SPINNING: more than {max} polls at one instant")
            }
            StopReason::Tasks(max) => write!(f, "TASK LIMIT: more than {max} live tasks"),
            StopReason::Events(max) => {
                write!(f, "EVENT LIMIT: more than {max} pending timers and messages")
            }
            StopReason::ResidentMemory(max) => write!(
                f,
                "MEMORY LIMIT: more than {} MiB are resident, for all runs of this process together",
                max >> 20
            ),
            StopReason::Deadlock => {
                f.write_str("DEADLOCK: no task is ready, and no event is pending")
            }
        }?;
        write!(f, "; the run was stopped at {} ms", self.at.as_millis())
    }
}
