//! Opens a root whose provider is asynchronous, on a thread that may block.

use std::time::Duration;

use keyward_hsm::{RootError, RootProvider};
use keyward_terminal::Failure;

use crate::spec::OpenedRoot;

/// The default of `timeout_seconds`.
pub(super) const fn timeout_seconds() -> u64 {
    10
}

/// Checks the option `timeout_seconds`.
pub(super) fn timeout(seconds: u64) -> Result<Duration, Failure> {
    match seconds {
        1..=300 => Ok(Duration::from_secs(seconds)),
        _ => Err(Failure::new(format!("timeout_seconds is {seconds}: 1 to 300 are allowed"))),
    }
}

/// Runs `opening` on a runtime of its own, since the node's may shut down meanwhile. So the root must
/// keep no connection or task.
pub(super) fn open<P: RootProvider>(
    opening: impl Future<Output = Result<P, RootError>>,
) -> Result<OpenedRoot, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| Failure::new(format!("cannot start a runtime: {e}")))?;
    let opened = runtime.block_on(opening);
    // The lookup of a name may still hang.
    runtime.shutdown_background();
    opened.map(OpenedRoot::from).map_err(Failure::from_error)
}
