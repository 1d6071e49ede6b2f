//! What commands may know about the node on this machine.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use keyward_terminal::Failure;

use crate::audit::sources::TrailSource;

/// Reads the files whose formats only higher layers know: a node's configuration, and a backup store.
pub trait LocalNode: Sync {
    fn settings(&self, config: &Path) -> Result<NodeSettings, Failure>;

    /// Opens the trails in a store, or in a directory that was fetched from one.
    fn stored_trails(&self, directory: &Path) -> Result<Box<dyn TrailSource>, Failure>;
}

pub struct NodeSettings {
    /// The effective configuration, which names secrets only by their paths.
    pub text: String,
    pub audit_directory: PathBuf,
    /// The address of health checks and metrics.
    pub observe: Option<SocketAddr>,
}
