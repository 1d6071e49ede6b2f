//! Hardening of the process against core dumps and debuggers.

use rustix::io::Errno;
use rustix::process::{DumpableBehavior, Resource, Rlimit, set_dumpable_behavior, setrlimit};

use crate::error::HsmError;

/// Disables core dumps permanently (`RLIMIT_CORE` 0, soft and hard) and makes the process
/// undumpable (`PR_SET_DUMPABLE` 0). An undumpable process also keeps other processes of the same
/// user from attaching a debugger or reading `/proc/PID/mem`. Call it first in `main`, before any
/// key is read.
///
/// # Errors
/// [`HsmError::NotHardened`] if the system rejects either call. A server should not continue then.
pub fn harden_process() -> Result<(), HsmError> {
    let failed = |what: &'static str| move |source: Errno| HsmError::NotHardened { what, source };
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })
        .map_err(failed("setrlimit(RLIMIT_CORE, 0)"))?;
    set_dumpable_behavior(DumpableBehavior::NotDumpable)
        .map_err(failed("prctl(PR_SET_DUMPABLE, 0)"))
}
