//! A simulated world: time, processes, tasks, timers and the hash of all events.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::{Arc, Weak};
use std::task::{Wake, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::clock::{Clock, ClockId};
use super::join::JoinHandle;
use super::limits::Usage;
use super::state::{Event, Process, State, Task, TaskKey, TaskSlot};
use crate::rng::{RngStream, SimRng};

/// A process: one boot of a node, or the harness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId(pub(super) u32);

/// The process of all tasks that belong to no node. Its clock is exact.
pub const HARNESS: ProcessId = ProcessId(0);

/// The next step of the executor.
pub(super) enum Next {
    Task(TaskKey, Task, Waker),
    /// The drawn task has ended, is frozen, or is delayed.
    Skip,
    /// No task is ready.
    Idle,
}

/// The result of arming a timer.
pub(super) enum ArmOutcome {
    /// The deadline has passed.
    Due,
    /// The timer is already armed.
    Unchanged,
    /// The timer is armed now, by this event.
    Armed((u64, u64)),
}

/// A simulated world.
pub struct World {
    state: Mutex<State>,
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("World")
    }
}

struct TaskWaker {
    world: Weak<World>,
    key: TaskKey,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if let Some(world) = self.world.upgrade() {
            world.state.lock().enqueue(self.key);
        }
    }
}

impl World {
    /// Creates a world for `seed`. It delays a ready task by a few milliseconds `stall_permille`
    /// times in a thousand.
    #[must_use]
    pub fn new(seed: u64, stall_permille: u64) -> Arc<Self> {
        let harness = Process { clock: ClockId(0), alive: true, frozen: false, parked: Vec::new() };
        let state = State {
            now_ns: 0,
            step: 0,
            polls_at_now: 0,
            hash: seed,
            schedule_rng: SimRng::new(seed, RngStream::TaskSchedule),
            runtime_rng: SimRng::new(seed, RngStream::Runtime),
            stall_permille,
            current: HARNESS,
            processes: vec![harness],
            clocks: vec![Clock::new(0, Duration::from_secs(86_400))],
            disk_stalls: BTreeMap::new(),
            slots: Vec::new(),
            free: Vec::new(),
            ready: Vec::new(),
            events: BTreeMap::new(),
            next_event: 0,
            panics: Vec::new(),
        };
        Arc::new(Self { state: Mutex::new(state) })
    }

    // --- Clocks and processes.

    /// Adds a clock.
    pub fn add_clock(&self, clock: Clock) -> ClockId {
        let mut state = self.state.lock();
        state.clocks.push(clock);
        ClockId(state.clocks.len() - 1)
    }

    /// Starts a new process on `clock`.
    pub fn start_process(&self, clock: ClockId) -> ProcessId {
        let mut state = self.state.lock();
        state.processes.push(Process { clock, alive: true, frozen: false, parked: Vec::new() });
        ProcessId(u32::try_from(state.processes.len() - 1).unwrap_or(u32::MAX))
    }

    /// Returns true until the process is killed.
    #[must_use]
    pub fn is_alive(&self, process: ProcessId) -> bool {
        self.state.lock().process(process).alive
    }

    /// Kills a process. Disconnect its stores and its transport first, because dropping its tasks
    /// runs their `Drop` code.
    pub fn kill(&self, process: ProcessId) {
        let mut state = self.state.lock();
        state.process(process).alive = false;
        state.process(process).parked.clear();
        let before = std::mem::replace(&mut state.current, process);
        let keys: Vec<TaskKey> = (0u32..)
            .zip(&state.slots)
            .filter(|(_, slot)| slot.alive && slot.process == process)
            .map(|(index, slot)| TaskKey { slot: index, generation: slot.generation })
            .collect();
        let released: Vec<_> = keys.into_iter().map(|key| state.release(key)).collect();
        drop(state);
        // Dropped outside the lock: `Drop` code reads clocks, cancels timers and wakes tasks.
        drop(released);
        self.state.lock().current = before;
    }

    /// Freezes a process: none of its tasks runs until [`Self::thaw`].
    pub fn freeze(&self, process: ProcessId) {
        self.state.lock().process(process).frozen = true;
    }

    /// Resumes a frozen process. `suspended` is how long its machine was suspended, which the
    /// monotonic clock leaves out.
    pub fn thaw(&self, process: ProcessId, suspended: Duration) {
        let mut state = self.state.lock();
        let clock = state.process(process).clock;
        state.clocks[clock.0].add_suspension(u64::try_from(suspended.as_nanos()).unwrap_or(0));
        state.process(process).frozen = false;
        let parked = std::mem::take(&mut state.process(process).parked);
        state.ready.extend(parked);
    }

    /// Restarts the clock of a machine. No process may be running on it.
    pub fn reboot_clock(&self, clock: ClockId, uptime: Duration) {
        let mut state = self.state.lock();
        let now_ns = state.now_ns;
        state.clocks[clock.0].reboot(now_ns, uptime);
    }

    /// Returns the world's own time, which no node can read.
    #[must_use]
    pub fn now(&self) -> Duration {
        Duration::from_nanos(self.state.lock().now_ns)
    }

    /// Returns a counter that grows with every poll and event. It orders everything that happens.
    #[must_use]
    pub fn step(&self) -> u64 {
        self.state.lock().step
    }

    /// Returns what the world uses of its limits.
    pub(super) fn usage(&self) -> Usage {
        let state = self.state.lock();
        Usage {
            time: Duration::from_nanos(state.now_ns),
            steps: state.step,
            polls_at_one_instant: state.polls_at_now,
            tasks: state.slots.len() - state.free.len(),
            events: state.events.len(),
        }
    }

    /// Stalls the disk of the machine with `clock` for `lasts`.
    pub fn stall_disk(&self, clock: ClockId, lasts: Duration) {
        let mut state = self.state.lock();
        let until = state.now_ns + u64::try_from(lasts.as_nanos()).unwrap_or(0);
        state.disk_stalls.insert(clock.0, until);
    }

    /// Returns how long the disk of the machine with `clock` still stalls.
    #[must_use]
    pub fn disk_stall_left(&self, clock: ClockId) -> Duration {
        let state = self.state.lock();
        let until = state.disk_stalls.get(&clock.0).copied().unwrap_or(0);
        Duration::from_nanos(until.saturating_sub(state.now_ns))
    }

    /// Returns what `clock` shows, with suspended time.
    #[must_use]
    pub fn boot_now(&self, clock: ClockId) -> Duration {
        let state = self.state.lock();
        Duration::from_nanos(state.clocks[clock.0].boot_ns(state.now_ns))
    }

    /// Returns the clock of the running task, and what it shows without suspended time.
    pub(super) fn monotonic_here(&self) -> (ClockId, u64) {
        let mut state = self.state.lock();
        let current = state.current;
        let clock = state.process(current).clock;
        (clock, state.clocks[clock.0].monotonic_ns(state.now_ns))
    }

    // --- Randomness and the trace.

    pub(super) fn draw(&self) -> u64 {
        self.state.lock().runtime_rng.next_u64()
    }

    /// Calls `draw` with the random numbers that decide the schedule.
    pub fn with_schedule_rng<T>(&self, draw: impl FnOnce(&mut SimRng) -> T) -> T {
        draw(&mut self.state.lock().schedule_rng)
    }

    /// Mixes `value` into the trace hash.
    pub fn add_to_trace(&self, value: u64) {
        self.state.lock().mix(value);
    }

    /// Returns the hash of everything that has happened, and the number of polls and events.
    #[must_use]
    pub fn trace(&self) -> (u64, u64) {
        let state = self.state.lock();
        (state.hash, state.step)
    }

    /// Returns the messages of all panics since the last call.
    #[must_use]
    pub fn take_panics(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().panics)
    }

    pub(super) fn note_panic(&self, panic: &(dyn Any + Send)) {
        let text = panic
            .downcast_ref::<&str>()
            .map(|text| (*text).to_owned())
            .or_else(|| panic.downcast_ref::<String>().cloned());
        self.state.lock().panics.push(text.unwrap_or_else(|| "panic without a message".to_owned()));
    }

    /// Stops delaying ready tasks.
    pub fn stop_delays(&self) {
        self.state.lock().stall_permille = 0;
    }

    // --- Tasks.

    pub(super) fn spawn<F>(self: &Arc<Self>, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let process = self.state.lock().current;
        self.spawn_in(process, future)
    }

    /// Spawns a task in `process`. A killed process drops it at once.
    pub fn spawn_in<F>(self: &Arc<Self>, process: ProcessId, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let task: Task = Box::pin(async move {
            // The receiver may have been dropped.
            let _ = sender.send(future.await);
        });
        let mut state = self.state.lock();
        if !state.process(process).alive {
            drop(state);
            drop(task);
            return JoinHandle(receiver);
        }
        let index = match state.free.pop() {
            Some(index) => index,
            None => {
                state.slots.push(TaskSlot {
                    generation: 0,
                    process,
                    task: None,
                    alive: false,
                    queued: false,
                    waker: None,
                });
                u32::try_from(state.slots.len() - 1).unwrap_or(u32::MAX)
            }
        };
        let slot = &mut state.slots[index as usize];
        let key = TaskKey { slot: index, generation: slot.generation };
        let waker = Waker::from(Arc::new(TaskWaker { world: Arc::downgrade(self), key }));
        slot.process = process;
        slot.task = Some(task);
        slot.alive = true;
        slot.queued = false;
        slot.waker = Some(waker);
        state.enqueue(key);
        JoinHandle(receiver)
    }

    /// Draws the next task from those that are ready.
    pub(super) fn next(&self) -> Next {
        let mut state = self.state.lock();
        if state.ready.is_empty() {
            return Next::Idle;
        }
        let among = state.ready.len();
        let chosen = if among == 1 { 0 } else { state.schedule_rng.index(among) };
        let key = state.ready.swap_remove(chosen);
        let Some(process) = state.task(key).map(|slot| slot.process) else { return Next::Skip };
        if state.process(process).frozen {
            state.process(process).parked.push(key);
            return Next::Skip;
        }
        let often = state.stall_permille;
        if process != HARNESS && often > 0 && state.schedule_rng.permille(often) {
            let until = state.now_ns + 1000 * state.schedule_rng.below(8000);
            state.schedule_event(until, Event::Ready(key));
            return Next::Skip;
        }
        state.step += 1;
        state.polls_at_now += 1;
        let trace = u64::from(key.slot) << 40 ^ state.now_ns;
        state.mix(trace);
        let taken = state.task(key).and_then(|slot| {
            slot.queued = false;
            slot.task.take().zip(slot.waker.clone())
        });
        match taken {
            Some((task, waker)) => {
                state.current = process;
                Next::Task(key, task, waker)
            }
            None => Next::Skip,
        }
    }

    /// Stores a task that was polled and is pending. The harness runs from here on.
    pub(super) fn put_back(&self, key: TaskKey, task: Task) {
        let mut state = self.state.lock();
        if let Some(slot) = state.task(key) {
            slot.task = Some(task);
            state.current = HARNESS;
            return;
        }
        drop(state);
        // The task's process was killed during the poll.
        drop(task);
        self.state.lock().current = HARNESS;
    }

    /// Removes a completed task. The harness runs from here on.
    pub(super) fn finish(&self, key: TaskKey) {
        let mut state = self.state.lock();
        state.current = HARNESS;
        let released = state.release(key);
        drop(state);
        drop(released);
    }

    /// Jumps to the next event. Returns false if there is none.
    pub(super) fn advance(&self) -> bool {
        let mut due = Vec::new();
        {
            let mut state = self.state.lock();
            let Some((&(at_ns, _), _)) = state.events.first_key_value() else { return false };
            if at_ns > state.now_ns {
                state.now_ns = at_ns;
                state.polls_at_now = 0;
            }
            while let Some(entry) = state.events.first_entry() {
                if entry.key().0 > at_ns {
                    break;
                }
                let ((_, number), event) = entry.remove_entry();
                state.mix(number ^ at_ns << 20);
                due.push(event);
            }
            state.step += 1;
        }
        for event in due {
            match event {
                Event::Wake(waker) => waker.wake(),
                Event::Job(job) => job(),
                Event::Ready(key) => {
                    let mut state = self.state.lock();
                    if state.task(key).is_some() {
                        state.ready.push(key);
                    }
                }
            }
        }
        true
    }

    // --- Timers.

    /// Runs `job` as the harness after `delay`.
    pub fn after(&self, delay: Duration, job: impl FnOnce() + Send + 'static) {
        let mut state = self.state.lock();
        let at_ns = state.now_ns + u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX / 2);
        state.schedule_event(at_ns, Event::Job(Box::new(job)));
    }

    /// Arms a timer, and removes the previous one, `before`. Keeps the previous timer instead if it
    /// has not fired yet, and `wakes_task` says that it wakes the right task.
    pub(super) fn arm(
        &self,
        clock: ClockId,
        deadline_ns: u64,
        before: Option<(u64, u64)>,
        wakes_task: bool,
        waker: &Waker,
    ) -> ArmOutcome {
        let mut state = self.state.lock();
        let now_ns = state.now_ns;
        let clock = state.clocks[clock.0];
        if clock.monotonic_ns(now_ns) >= deadline_ns {
            return ArmOutcome::Due;
        }
        // If the machine was suspended meanwhile, the timer went off too early and must be armed
        // again.
        if wakes_task && before.is_some_and(|(at_ns, _)| at_ns > now_ns) {
            return ArmOutcome::Unchanged;
        }
        let replaced = before.and_then(|before| state.events.remove(&before));
        let at_ns = clock.world_time_of(deadline_ns, now_ns);
        let armed = state.schedule_event(at_ns, Event::Wake(waker.clone()));
        drop(state);
        drop(replaced);
        ArmOutcome::Armed(armed)
    }

    pub(super) fn disarm(&self, armed: (u64, u64)) {
        let event = self.state.lock().events.remove(&armed);
        drop(event);
    }

    /// Drops all tasks and events, and everything that they spawn while they are dropped.
    pub(super) fn drop_everything(&self) {
        let count = {
            let state = self.state.lock();
            u32::try_from(state.processes.len()).unwrap_or(u32::MAX)
        };
        for process in (0..count).rev() {
            self.kill(ProcessId(process));
        }
        let events = std::mem::take(&mut self.state.lock().events);
        drop(events);
    }
}
