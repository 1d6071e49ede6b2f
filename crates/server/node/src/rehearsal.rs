//! What keeps a rehearsal on its machine, and ends it with the command that has started it.

use keyward_terminal::Failure;
use rustix::process::{Signal, getppid, set_parent_process_death_signal};

use crate::config::Config;

/// With this variable, a command ends with its parent, whose process id is the value.
pub const PARENT_VARIABLE: &str = "KEYWARD_REHEARSAL_PARENT";

/// Fails if the configuration would open a rehearsal to other machines, or to the original's
/// callers.
pub(crate) fn check_config(config: &Config) -> Result<(), Failure> {
    for (setting, address) in config.listeners() {
        if let Some(address) = address.filter(|it| !it.ip().to_canonical().is_loopback()) {
            return Err(Failure::new(format!(
                "this node is a rehearsal, which serves only on loopback, but {setting} is {address}"
            ))
            .next(format!(
                "set {setting} to 127.0.0.1:{}. To replace a lost Region, restore the snapshot \
                 again without --rehearsal, into another directory",
                address.port()
            )));
        }
    }
    if config.bootstrap.is_some() {
        return Err(Failure::new(
            "this node is a rehearsal, which has only credentials of its own, but its \
             configuration has the section [bootstrap]",
        )
        .next("remove that section, and the variables KEYWARD_BOOTSTRAP_*"));
    }
    Ok(())
}

/// Makes the system kill this process when its parent ends, if [`PARENT_VARIABLE`] asks for that.
/// Call it on the main thread.
pub fn end_with_parent() -> Result<(), Failure> {
    let Some(expected) = std::env::var_os(PARENT_VARIABLE) else { return Ok(()) };
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(Failure::from_error)?;
    match getppid() {
        Some(parent) if expected == *parent.as_raw_nonzero().to_string() => Ok(()),
        _ => Err(Failure::new(format!("the process in {PARENT_VARIABLE} has ended"))),
    }
}
