//! The jobs that wait for the threads of one login.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use futures_channel::oneshot;
use keyward_key_store::{Fault, StoreError};
use parking_lot::{Condvar, Mutex};

use super::Result;
use super::error::logged_out;
use super::worker::Worker;

/// Maximum number of jobs that wait in a lane.
const WAITING_MAX: usize = 512;
/// Maximum number of threads in [`Lane::Manage`].
const MANAGERS_MAX: usize = 2;

/// The kinds of job, in the order in which threads take them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    /// Does not wait behind other jobs, so that a busy token does not seem dead.
    Health,
    /// Generates, lists or destroys keys, which can take seconds.
    Manage,
    Use,
}

impl Lane {
    const ALL: [Self; 3] = [Self::Health, Self::Manage, Self::Use];

    /// Returns the time after which a job is taken to hang.
    const fn patience(self) -> Duration {
        Duration::from_secs(if matches!(self, Self::Manage) { 120 } else { 10 })
    }
}

#[expect(clippy::disallowed_methods, reason = "real threads, which the simulator never runs")]
pub(super) fn now() -> Instant {
    Instant::now()
}

pub(super) type Reply<T> = oneshot::Sender<Result<T>>;

/// Work and its reply. Dropping it tells the caller that the login has ended.
pub(super) trait Job: Send {
    fn is_awaited(&self) -> bool;
    fn run(self: Box<Self>, worker: &Worker<'_>);
}

impl<T: Send, F: FnOnce(&Worker<'_>, Reply<T>) + Send> Job for (F, Reply<T>) {
    fn is_awaited(&self) -> bool {
        !self.1.is_canceled()
    }

    fn run(self: Box<Self>, worker: &Worker<'_>) {
        let (work, reply) = *self;
        work(worker, reply);
    }
}

#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    arrived: Condvar,
}

#[derive(Default)]
struct State {
    waiting: [VecDeque<Box<dyn Job>>; Lane::ALL.len()],
    /// For each thread, the lane of its job and when it took the job.
    threads: Vec<Option<(Lane, Instant)>>,
    is_closed: bool,
}

impl State {
    /// Returns whether jobs that hang occupy all threads, or all that may manage keys.
    fn is_stuck(&self, now: Instant) -> bool {
        let running = self.threads.iter().flatten();
        let hanging = running.filter(|(lane, since)| now >= *since + lane.patience());
        let managers = hanging.clone().filter(|(lane, _)| *lane == Lane::Manage).count();
        managers == MANAGERS_MAX || hanging.count() == self.threads.len().max(1)
    }

    fn take(&mut self) -> Option<(Lane, Box<dyn Job>)> {
        let managers = self.threads.iter().flatten().filter(|(lane, _)| *lane == Lane::Manage);
        let may_manage = managers.count() < MANAGERS_MAX;
        Lane::ALL.into_iter().filter(|lane| may_manage || *lane != Lane::Manage).find_map(|lane| {
            let mut jobs = std::iter::from_fn(|| self.waiting[lane as usize].pop_front());
            Some((lane, jobs.find(|job| job.is_awaited())?))
        })
    }
}

impl Queue {
    pub(super) fn push<T: Send + 'static>(
        &self,
        lane: Lane,
        work: impl FnOnce(&Worker<'_>, Reply<T>) + Send + 'static,
    ) -> Result<oneshot::Receiver<Result<T>>> {
        let (reply, result) = oneshot::channel();
        self.push_job(lane, Box::new((work, reply)))?;
        Ok(result)
    }

    fn push_job(&self, lane: Lane, job: Box<dyn Job>) -> Result<()> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(logged_out());
        }
        // Unlike a timeout, this fault makes the node connect again, with new threads.
        if lane == Lane::Health && state.is_stuck(now()) {
            return Err(StoreError::new(Fault::Unreachable, "calls hang in the token's module"));
        }
        let waiting = &mut state.waiting[lane as usize];
        if waiting.len() >= WAITING_MAX {
            waiting.retain(|job| job.is_awaited());
        }
        if waiting.len() >= WAITING_MAX {
            let detail = format!("{WAITING_MAX} calls already wait for the token");
            return Err(StoreError::new(Fault::Busy, detail));
        }
        waiting.push_back(job);
        drop(state);
        self.arrived.notify_one();
        Ok(())
    }

    /// Registers a thread, and returns its number.
    pub(super) fn add_thread(&self) -> usize {
        let mut state = self.state.lock();
        state.threads.push(None);
        state.threads.len() - 1
    }

    /// Waits for a job whose caller still waits. Returns `None` once the queue is closed.
    pub(super) fn next(&self, thread: usize) -> Option<Box<dyn Job>> {
        let mut state = self.state.lock();
        let was_manager = state.threads[thread].take().is_some_and(|job| job.0 == Lane::Manage);
        if was_manager {
            // This thread may take a health check, and leave a job that another can take now.
            self.arrived.notify_one();
        }
        while !state.is_closed {
            if let Some((lane, job)) = state.take() {
                state.threads[thread] = Some((lane, now()));
                return Some(job);
            }
            self.arrived.wait(&mut state);
        }
        None
    }

    /// Fails the waiting jobs and all later ones, and lets the threads end.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        self.arrived.notify_all();
        drop(waiting);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(queue: &Queue, lane: Lane) -> Result<oneshot::Receiver<Result<()>>> {
        queue.push(lane, |_, _| {})
    }

    fn lane_of_next(queue: &Queue) -> Lane {
        let thread = queue.add_thread();
        queue.next(thread).unwrap();
        queue.state.lock().threads[thread].unwrap().0
    }

    #[test]
    fn a_full_lane_takes_jobs_again_when_callers_leave() {
        let queue = Queue::default();
        let mut callers: Vec<_> =
            (0..WAITING_MAX).map(|_| push(&queue, Lane::Use).unwrap()).collect();
        assert_eq!(push(&queue, Lane::Use).unwrap_err().fault, Fault::Busy);
        assert!(push(&queue, Lane::Health).is_ok());
        callers.clear();
        let _caller = push(&queue, Lane::Use).unwrap();
        assert!(queue.next(queue.add_thread()).unwrap().is_awaited());
        assert!(queue.state.lock().take().is_none());
    }

    #[test]
    fn health_goes_first_and_managing_leaves_threads_for_use() {
        let queue = Queue::default();
        let lanes = [Lane::Use, Lane::Manage, Lane::Manage, Lane::Manage, Lane::Health];
        let _callers = lanes.map(|lane| push(&queue, lane).unwrap());
        let taken = [(); 4].map(|()| lane_of_next(&queue));
        assert!(taken == [Lane::Health, Lane::Manage, Lane::Manage, Lane::Use]);
    }

    #[test]
    fn a_login_is_stuck_only_when_no_thread_returns() {
        let start = now();
        let is_stuck = |lanes: &[Option<Lane>], seconds| {
            let threads = lanes.iter().map(|lane| lane.map(|lane| (lane, start))).collect();
            State { threads, ..State::default() }.is_stuck(start + Duration::from_secs(seconds))
        };
        let (uses, manages) = (Some(Lane::Use), Some(Lane::Manage));
        assert!(!is_stuck(&[], 999));
        assert!(!is_stuck(&[uses, uses], 9) && is_stuck(&[uses, uses], 10));
        assert!(!is_stuck(&[uses, manages, None], 999));
        assert!(!is_stuck(&[manages, manages, None], 119));
        assert!(is_stuck(&[manages, manages, None], 120));
    }

    #[test]
    fn closing_fails_waiting_and_later_jobs() {
        let queue = Queue::default();
        let mut caller = push(&queue, Lane::Use).unwrap();
        queue.close();
        assert!(caller.try_recv().is_err());
        assert_eq!(push(&queue, Lane::Use).unwrap_err().fault, Fault::LoggedOut);
        assert!(queue.next(queue.add_thread()).is_none());
    }
}
