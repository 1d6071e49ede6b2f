//! The timer with which an HTTP/1.1 connection waits for its next request.
//!
//! hyper starts and cancels a timer for each request. Both take a lock that all threads of the runtime
//! share. To postpone a timer takes none.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use hyper_util::rt::TokioTimer;
use parking_lot::Mutex;

/// How long a new connection may wait for its first request. Only a connection that has sent a
/// request is worth keeping for longer.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(25);

type BoxSleep = Pin<Box<dyn Sleep>>;

/// A timer for one connection. Each sleep replaces the one before.
#[derive(Clone, Default)]
pub(crate) struct IdleTimer(Arc<Mutex<Option<BoxSleep>>>);

impl Timer for IdleTimer {
    fn sleep(&self, duration: Duration) -> BoxSleep {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> BoxSleep {
        match &mut *self.0.lock() {
            Some(sleep) => TokioTimer::new().reset(sleep, deadline),
            none => {
                *none = Some(
                    TokioTimer::new().sleep_until(deadline.min(self.now() + FIRST_REQUEST_TIMEOUT)),
                )
            }
        }
        Box::pin(self.clone())
    }

    fn now(&self) -> Instant {
        TokioTimer::new().now()
    }
}

impl Future for IdleTimer {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.lock().as_mut().map_or(Poll::Ready(()), |sleep| sleep.as_mut().poll(context))
    }
}

impl Sleep for IdleTimer {}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_the_latest_deadline_counts() {
        let timer = IdleTimer::default();
        timer.sleep(Duration::from_millis(1)).await;
        assert!(timer.sleep(Duration::from_secs(3600)).now_or_never().is_none());
        timer.sleep(Duration::from_millis(1)).await;
    }
}
