//! Serves requests on the task of their connection (`docs/decisions/0032-requests-in-place.md`).
//!
//! hyper wants a task for each request of HTTP/2. But most calls never wait, and take less time than
//! it takes to wake another thread. So only a request that waits gets a task, and so do the last ones
//! of a long batch.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use hyper::rt::Executor;
use keyward_env::{BoxFuture, Env, RealEnv};
use parking_lot::Mutex;

use crate::wakes::Wakes;

/// Once the requests that have arrived together have taken this long, the others get tasks. So a
/// single connection can use all processors, and cannot hold up the other tasks of its thread.
const BATCH_TIME_MAX: Duration = Duration::from_micros(500);
/// How often a connection that wakes itself is polled before the other tasks get their turn.
const POLLS_MAX: usize = 3;

/// The requests of one connection that have not begun. Give a clone to hyper as its executor, and
/// the connection to [`Self::drive`].
#[derive(Clone)]
pub struct InPlace(Option<Arc<Mutex<Vec<BoxFuture<'static, ()>>>>>);

impl Default for InPlace {
    fn default() -> Self {
        Self(Some(Arc::default()))
    }
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for InPlace {
    fn execute(&self, request: F) {
        match &self.0 {
            Some(new) => new.lock().push(Box::pin(request)),
            None => RealEnv.spawn(request),
        }
    }
}

impl InPlace {
    /// Gives each request a task, for connections on which most requests wait. It needs no
    /// [`Self::drive`].
    pub const NEVER: Self = Self(None);

    /// Polls the connection and its new requests, until the connection ends.
    pub async fn drive(&self, mut connection: Pin<&mut (dyn Future<Output = ()> + Send)>) {
        let ((wakes, waker), mut batch) = (Wakes::new(), Vec::new());
        // Each request has a clone of its executor. So one that stayed in the list after a panic of
        // the connection would never be dropped.
        let _clear = ClearOnDrop(self);
        poll_fn(|context| {
            // Each response wakes the connection. The runtime would wake another thread for that.
            wakes.task.take();
            for _ in 0..POLLS_MAX {
                if !wakes.take() {
                    break;
                }
                let polled = poll_work(connection.as_mut(), &mut Context::from_waker(&waker));
                if let Some(new) = &self.0 {
                    std::mem::swap(&mut batch, &mut *new.lock());
                    begin(&mut batch);
                }
                if polled.is_ready() {
                    return Poll::Ready(());
                }
            }
            wakes.task.register(context.waker());
            if wakes.is_woken() {
                wakes.task.wake();
            }
            Poll::Pending
        })
        .await;
    }
}

struct ClearOnDrop<'a>(&'a InPlace);

impl Drop for ClearOnDrop<'_> {
    fn drop(&mut self) {
        drop(self.0.0.as_ref().map(|new| std::mem::take(&mut *new.lock())));
    }
}

/// Polls each request in place, and spawns a task for each one that does not complete.
fn begin(batch: &mut Vec<BoxFuture<'static, ()>>) {
    let mut began = None;
    for mut request in batch.drain(..) {
        let now = RealEnv.boot_now();
        if now.saturating_sub(*began.get_or_insert(now)) < BATCH_TIME_MAX {
            // A new task polls its request again, so this poll needs no waker.
            let poll = || poll_work(request.as_mut(), &mut Context::from_waker(Waker::noop()));
            // As on a task, a panic ends only its own request.
            if !catch_unwind(AssertUnwindSafe(poll)).is_ok_and(|polled| polled.is_pending()) {
                continue;
            }
        }
        RealEnv.spawn(poll_fn(move |context| poll_work(request.as_mut(), context)));
    }
}

/// All work for a client passes this function. `tests/costs` counts the instructions below it.
#[inline(never)]
fn poll_work(work: Pin<&mut (dyn Future<Output = ()> + Send)>, cx: &mut Context<'_>) -> Poll<()> {
    work.poll(cx)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    /// Adds a request that does `work`. The receiver gets whether it has ended on a task of its own.
    fn add(
        to: &InPlace,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> oneshot::Receiver<bool> {
        let (done, has_task) = oneshot::channel();
        to.execute(work.map(|()| done.send(tokio::task::try_id().is_some()).unwrap()));
        has_task
    }

    #[tokio::test]
    async fn only_a_request_that_waits_gets_a_task() {
        let requests = InPlace::default();
        let connection = async {
            assert_eq!(add(&requests, async {}).await, Ok(false));
            let (release, released) = oneshot::channel();
            let waiting = add(&requests, released.map(Result::unwrap));
            add(&requests, async {}).await.unwrap();
            release.send(()).unwrap();
            assert_eq!(waiting.await, Ok(true));
        };
        requests.drive(pin!(connection)).await;
    }

    #[tokio::test]
    async fn the_rest_of_a_long_batch_gets_tasks() {
        let requests = InPlace::default();
        let connection = async {
            let slow = add(&requests, async { RealEnv.block_for(2 * BATCH_TIME_MAX) });
            let next = add(&requests, async {});
            assert_eq!((slow.await, next.await), (Ok(false), Ok(true)));
        };
        requests.drive(pin!(connection)).await;
    }

    #[tokio::test]
    async fn a_panic_ends_only_its_request() {
        let requests = InPlace::default();
        let connection = async {
            let broken = add(&requests, async { panic!("a bug") });
            let next = add(&requests, async {});
            assert!(broken.await.is_err() && next.await.is_ok());
        };
        requests.drive(pin!(connection)).await;
    }

    #[tokio::test]
    async fn a_request_is_served_although_its_connection_ends() {
        let (requests, mut last) = (InPlace::default(), None);
        requests.drive(pin!(async { last = Some(add(&requests, async {})) })).await;
        assert_eq!(last.unwrap().await, Ok(false));
    }

    #[test]
    fn a_connection_that_always_has_work_yields() {
        let (requests, (task, waker)) = (InPlace::default(), Wakes::new());
        let connection = pin!(poll_fn(|context| {
            context.waker().wake_by_ref();
            Poll::Pending
        }));
        task.take();
        let polled = pin!(requests.drive(connection)).poll(&mut Context::from_waker(&waker));
        assert!(polled.is_pending() && task.is_woken());
    }
}
