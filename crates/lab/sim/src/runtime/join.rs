//! Join handles.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::sync::oneshot;

/// The error of a task that was dropped before it had a result: it panicked, or its process was
/// killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoinError;

impl fmt::Display for JoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the task was dropped before it had a result")
    }
}

impl std::error::Error for JoinError {}

/// Waits for the result of a task. Dropping the handle leaves the task running.
#[derive(Debug)]
pub struct JoinHandle<T>(pub(super) oneshot::Receiver<T>);

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.get_mut().0).poll(cx).map_err(|_| JoinError)
    }
}
