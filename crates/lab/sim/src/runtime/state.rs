//! The parts of a world: processes, tasks, events and time.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::task::Waker;

use super::clock::{Clock, ClockId};
use super::world::ProcessId;
use crate::rng::SimRng;

pub(super) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;
pub(super) type Job = Box<dyn FnOnce() + Send>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TaskKey {
    pub(super) slot: u32,
    pub(super) generation: u32,
}

pub(super) struct TaskSlot {
    pub(super) generation: u32,
    pub(super) process: ProcessId,
    /// `None` while the task is polled.
    pub(super) task: Option<Task>,
    pub(super) alive: bool,
    pub(super) queued: bool,
    pub(super) waker: Option<Waker>,
}

pub(super) struct Process {
    pub(super) clock: ClockId,
    pub(super) alive: bool,
    pub(super) frozen: bool,
    /// Ready tasks of the frozen process.
    pub(super) parked: Vec<TaskKey>,
}

pub(super) enum Event {
    Wake(Waker),
    /// A ready task that the simulated operating system had delayed.
    Ready(TaskKey),
    Job(Job),
}

pub(super) struct State {
    pub(super) now_ns: u64,
    /// Counts polls and events. Orders what happens at one instant.
    pub(super) step: u64,
    pub(super) polls_at_now: u64,
    pub(super) hash: u64,
    pub(super) schedule_rng: SimRng,
    pub(super) runtime_rng: SimRng,
    /// How often a ready task is delayed by a few milliseconds, in a thousand.
    pub(super) stall_permille: u64,
    pub(super) current: ProcessId,
    pub(super) processes: Vec<Process>,
    pub(super) clocks: Vec<Clock>,
    /// The end of the current disk stall of each machine, by the index of its clock.
    pub(super) disk_stalls: BTreeMap<usize, u64>,
    pub(super) slots: Vec<TaskSlot>,
    pub(super) free: Vec<u32>,
    pub(super) ready: Vec<TaskKey>,
    pub(super) events: BTreeMap<(u64, u64), Event>,
    pub(super) next_event: u64,
    pub(super) panics: Vec<String>,
}

impl State {
    pub(super) fn mix(&mut self, value: u64) {
        self.hash = (self.hash.rotate_left(5) ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    pub(super) fn task(&mut self, key: TaskKey) -> Option<&mut TaskSlot> {
        let slot = self.slots.get_mut(key.slot as usize)?;
        (slot.generation == key.generation && slot.alive).then_some(slot)
    }

    pub(super) fn enqueue(&mut self, key: TaskKey) {
        if let Some(slot) = self.task(key)
            && !slot.queued
        {
            slot.queued = true;
            self.ready.push(key);
        }
    }

    pub(super) fn process(&mut self, process: ProcessId) -> &mut Process {
        &mut self.processes[process.0 as usize]
    }

    pub(super) fn schedule_event(&mut self, at_ns: u64, event: Event) -> (u64, u64) {
        let key = (at_ns.max(self.now_ns), self.next_event);
        self.next_event += 1;
        self.events.insert(key, event);
        key
    }

    pub(super) fn release(&mut self, key: TaskKey) -> (Option<Task>, Option<Waker>) {
        let Some(slot) = self.task(key) else { return (None, None) };
        slot.alive = false;
        slot.generation += 1;
        let released = (slot.task.take(), slot.waker.take());
        self.free.push(key.slot);
        released
    }
}
