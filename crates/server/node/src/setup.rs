//! Gives an empty machine a node: `keyward cluster init`, `invite` and `join`.
//!
//! # Files
//! * `config_file.rs` loads or writes the configuration, and `preflight.rs` checks the machine.
//! * `init.rs` creates a Region.
//! * `invitation.rs` creates and reads invitations. `join.rs` is the command that takes one.
//! * `entry.rs` has the calls with which a node enters a Region, and `record.rs` what its disk knows
//!   about them, so that they can run again. `crate::bootstrap` uses both too.
//! * `running.rs` runs the node for the time of a command.

mod config_file;
pub(crate) mod entry;
mod init;
pub(crate) mod invitation;
mod join;
pub(crate) mod preflight;
pub(crate) mod record;
mod running;

use std::path::{Path, PathBuf};
use std::time::Duration;

use keyward_client::host_and_port;
use keyward_terminal::Failure;

pub use self::config_file::NodeArgs;
pub(crate) use self::config_file::{configure, planned_config};
pub use self::init::{InitArgs, init};
pub use self::invitation::{check_invitation, invite, new_invitation};
pub use self::join::{JoinArgs, join};
use crate::config::Config;

/// The default of `--timeout`, for commands that wait for a Region, in seconds.
pub(crate) const WAIT_SECONDS: u64 = 600;

/// Returns `--timeout` if it is on the command line. The option that all commands have shares its
/// name, so clap also supplies `KEYWARD_TIMEOUT`, which is meant for single calls.
pub(crate) fn given_timeout(seconds: u64) -> Option<Duration> {
    let is_timeout = |argument: std::ffi::OsString| {
        matches!(argument.to_string_lossy().split('=').next(), Some("--timeout" | "--patience"))
    };
    // Clocks can add this much without an overflow.
    std::env::args_os().any(is_timeout).then(|| Duration::from_secs(seconds.min(u32::MAX.into())))
}

pub(crate) fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    std::path::absolute(path).map_err(|e| Failure::new(format!("{}: {e}", path.display())))
}

/// Creates a directory for configuration or secrets, unless it exists. Missing directories above it
/// stay open to everybody, since the node may run as another user.
pub(crate) fn create_directory(path: &Path, mode: u32) -> Result<(), Failure> {
    use std::os::unix::fs::DirBuilderExt;
    let above = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    above
        .and_then(|()| std::fs::DirBuilder::new().recursive(true).mode(mode).create(path))
        .map_err(|e| Failure::new(format!("cannot create {}: {e}", path.display())))
}

/// Returns the host at which other nodes and clients reach the node.
pub fn host(config: &Config) -> String {
    let address = config.address();
    host_and_port(&address).map_or(address.as_str(), |(host, _)| host).to_owned()
}

/// Returns the hosts in the certificate of a Region's first node.
pub(crate) fn first_hosts(config: &Config) -> Vec<String> {
    let mut hosts = vec![host(config)];
    let names = config.tls.names.iter().map(String::as_str);
    for name in names.chain(["localhost", "127.0.0.1", "::1"]) {
        if !hosts.iter().any(|host| host == name) {
            hosts.push(name.to_owned());
        }
    }
    hosts
}
