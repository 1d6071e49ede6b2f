//! The future that [`Trail::append`](super::Trail::append) returns.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Wake, Waker};

use super::TrailInner;
use crate::error::AuditError;

/// A future that is ready once the record is safe, so that the call may complete. Depending on
/// the configuration, the record then survives the death of the process, or also a power failure.
/// It works with any async runtime.
#[must_use = "a call must not complete before its record is safe"]
pub struct AppendFuture {
    /// `None` if the record is already safe.
    pub(super) trail: Option<Arc<TrailInner>>,
    pub(super) sequence: u64,
    pub(super) bytes: usize,
}

impl AppendFuture {
    /// Returns the record's sequence number in this node's trail.
    #[must_use]
    pub const fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Returns the size of the record's line in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns true if the record is already safe, and the call may complete.
    #[must_use]
    pub const fn is_done(&self) -> bool {
        self.trail.is_none()
    }

    /// Blocks the current thread until the record is safe. On async threads, await the future
    /// instead.
    ///
    /// # Errors
    /// The same as the future's output.
    pub fn wait(mut self) -> Result<(), AuditError> {
        struct Unpark(std::thread::Thread);
        impl Wake for Unpark {
            fn wake(self: Arc<Self>) {
                self.0.unpark();
            }
        }
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        loop {
            match Pin::new(&mut self).poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(result) => return result,
                Poll::Pending => std::thread::park(),
            }
        }
    }
}

impl Future for AppendFuture {
    /// An error means that the record may be missing in the trail, so the call must be rejected.
    /// The record may still be written later. So the trail may show a call as successful that was
    /// rejected, but no successful call is missing.
    type Output = Result<(), AuditError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(inner) = &self.trail else { return Poll::Ready(Ok(())) };
        if inner.first_unsynced.load(Ordering::Acquire) > self.sequence {
            return Poll::Ready(Ok(()));
        }
        let mut queue = inner.queue.lock();
        let first_unsynced = inner.first_unsynced.load(Ordering::Acquire);
        if first_unsynced > self.sequence {
            return Poll::Ready(Ok(()));
        }
        if let Some(failure) = &queue.failure {
            return Poll::Ready(Err(failure.clone()));
        }
        let index = usize::try_from(self.sequence - first_unsynced).ok();
        let entry = index.and_then(|index| queue.waiters.get_mut(index));
        let Some(entry) = entry else { unreachable!("every unsynced record has an entry") };
        if !entry.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            *entry = Some(cx.waker().clone());
        }
        Poll::Pending
    }
}
