//! The steps that give an empty machine a node. `crate::bootstrap` and the commands of `keyward cluster` share them.
//!
//! # Files
//! * `preflight.rs` checks the machine, and `invitation.rs` creates and reads invitations.
//! * `entry.rs` has the calls with which a node enters a Region, and `record.rs` what its disk knows
//!   about them, so that they can run again.
//! * `file_rollback.rs` undoes the changes of a step that fails.

pub mod entry;
pub mod file_rollback;
pub mod invitation;
pub mod preflight;
pub mod record;

use std::path::{Path, PathBuf};

use keyward_client::host_and_port;
use keyward_terminal::Failure;

use crate::config::Config;

/// Returns a path as it is seen from the root directory.
pub fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    std::path::absolute(path).map_err(|e| Failure::new(format!("{}: {e}", path.display())))
}

/// Creates a directory for configuration or secrets, unless it exists. Missing directories above it
/// stay open to everybody, since the node may run as another user.
pub fn create_directory(path: &Path, mode: u32) -> Result<(), Failure> {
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
pub fn first_hosts(config: &Config) -> Vec<String> {
    let mut hosts = vec![host(config)];
    let names = config.tls.names.iter().map(String::as_str);
    for name in names.chain(["localhost", "127.0.0.1", "::1"]) {
        if !hosts.iter().any(|host| host == name) {
            hosts.push(name.to_owned());
        }
    }
    hosts
}
