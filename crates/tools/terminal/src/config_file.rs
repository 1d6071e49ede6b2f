//! The option `--config`.

use std::path::PathBuf;

use clap::Args;

/// Where a node has its configuration, unless an option says otherwise.
pub const DEFAULT_CONFIG_FILE: &str = "/etc/keyward/keyward.toml";

/// The option that names a node's configuration file.
#[derive(Args, Clone, Debug)]
pub struct ConfigFile {
    /// The node's configuration file. Variables such as `KEYWARD_NODE_REGION` override or replace it
    #[arg(long, env = "KEYWARD_CONFIG", default_value = DEFAULT_CONFIG_FILE, value_name = "FILE")]
    pub config: PathBuf,
}
