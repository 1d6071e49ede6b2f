//! Hardening of the process against core dumps and debuggers.

use crate::error::HsmError;

/// Disables core dumps permanently (`RLIMIT_CORE` 0, soft and hard) and makes the process
/// undumpable (`PR_SET_DUMPABLE` 0). An undumpable process also keeps other processes of the same
/// user from attaching a debugger or reading `/proc/PID/mem`. Call it first in `main`, before any
/// key is read.
///
/// # Errors
/// [`HsmError::NotHardened`] if the system rejects either call. A server should not continue then.
pub fn harden_process() -> Result<(), HsmError> {
    keyward_env::forbid_dumps().map_err(|(what, source)| HsmError::NotHardened { what, source })
}
