//! Nodes that run another binary than their supervisor, to rehearse an upgrade. A link in the
//! node's directory names the binary.

use std::fs;
use std::path::{Path, PathBuf};

use keyward_terminal::Failure;

use super::{DevRegion, io_failure};

const LINK: &str = "binary";
const PID_FILE: &str = "node.pid";

impl DevRegion {
    /// Chooses the binary for the next start of a node. If the choice has changed, the supervisor
    /// of `dev up --regions` starts the node as soon as it has exited.
    pub fn choose_binary(&self, node: u16, binary: &Path) -> Result<(), Failure> {
        let link = self.node_directory(node).join(LINK);
        let temporary = link.with_extension("new");
        std::os::unix::fs::symlink(binary, &temporary).map_err(io_failure("create", &temporary))?;
        fs::rename(&temporary, &link).map_err(io_failure("write", &link))
    }

    /// Returns the binary that was chosen for a node, if any.
    pub fn chosen_binary(&self, node: u16) -> Option<PathBuf> {
        fs::read_link(self.node_directory(node).join(LINK)).ok()
    }

    pub(super) fn save_pid(&self, node: u16, pid: u32) -> Result<(), Failure> {
        let path = self.node_directory(node).join(PID_FILE);
        fs::write(&path, pid.to_string()).map_err(io_failure("write", &path))
    }

    /// Returns the id of the newest process of a node with a chosen binary. It may have exited.
    pub fn pid(&self, node: u16) -> Option<i32> {
        fs::read_to_string(self.node_directory(node).join(PID_FILE)).ok()?.parse().ok()
    }
}
