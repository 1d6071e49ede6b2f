//! A waker of its own for a part of a task.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

/// Notes that it was woken, and wakes the task if that is registered.
pub(crate) struct Wakes {
    is_woken: AtomicBool,
    pub(crate) task: AtomicWaker,
}

impl Wakes {
    /// Creates the flag, initially set to woken, and the waker that sets it.
    pub(crate) fn new() -> (Arc<Self>, Waker) {
        let wakes = Arc::new(Self { is_woken: AtomicBool::new(true), task: AtomicWaker::new() });
        (Arc::clone(&wakes), wakes.into())
    }

    pub(crate) fn is_woken(&self) -> bool {
        self.is_woken.load(Ordering::SeqCst)
    }

    /// Like [`Self::is_woken`], and clears the flag.
    pub(crate) fn take(&self) -> bool {
        self.is_woken() && self.is_woken.swap(false, Ordering::SeqCst)
    }
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}

/// Waits for a rare event beside a busy connection. The event is polled only after it has woken the
/// task: to poll a stop signal takes a lock that other connections use too.
pub async fn rarely<T>(event: impl Future<Output = T>) -> T {
    let ((wakes, waker), mut event) = (Wakes::new(), pin!(event));
    poll_fn(|context| {
        wakes.task.register(context.waker());
        match wakes.take() {
            true => event.as_mut().poll(&mut Context::from_waker(&waker)),
            false => Poll::Pending,
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_rare_event_is_polled_only_after_it_has_woken_the_task() {
        let ((task, waker), polls) = (Wakes::new(), Cell::new(0));
        let (send, mut event) = tokio::sync::oneshot::channel();
        let mut event = pin!(rarely(poll_fn(|context| {
            polls.set(polls.get() + 1);
            event.poll_unpin(context)
        })));
        for _ in 0..3 {
            assert!(event.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        }
        assert_eq!(polls.get(), 1);
        task.take();
        send.send(7).unwrap();
        assert!(task.is_woken());
        assert_eq!(event.poll(&mut Context::from_waker(&waker)), Poll::Ready(Ok(7)));
    }
}
