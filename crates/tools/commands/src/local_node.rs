//! What commands may know about the node on this machine.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use keyward_terminal::Failure;

/// Reads a node's configuration. Only the server knows its format.
pub trait LocalNode: Sync {
    fn settings(&self, config: &Path) -> Result<NodeSettings, Failure>;
}

pub struct NodeSettings {
    /// The effective configuration, which names secrets only by their paths.
    pub text: String,
    pub audit_directory: PathBuf,
    /// The address of health checks and metrics.
    pub observe: Option<SocketAddr>,
}
