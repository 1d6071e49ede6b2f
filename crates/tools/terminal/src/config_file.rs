//! The option `--config`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;

use crate::LogFormat;

/// Where a node has its configuration, unless an option says otherwise.
pub const DEFAULT_CONFIG_FILE: &str = "/etc/keyward/keyward.toml";

/// The option that names a node's configuration file.
#[derive(Args, Clone, Debug)]
pub struct ConfigFile {
    /// The node's configuration file. Variables such as `KEYWARD_NODE_REGION` override or replace it
    #[arg(long, env = "KEYWARD_CONFIG", default_value = DEFAULT_CONFIG_FILE, value_name = "FILE")]
    pub config: PathBuf,
}

/// Flags and environment variables that override the configuration file.
#[derive(Clone, Debug, Default, Args)]
pub struct Overrides {
    /// Address on which the gRPC server listens; overrides node.listen
    #[arg(long, env = "KEYWARD_LISTEN", value_name = "ADDRESS:PORT")]
    pub listen: Option<SocketAddr>,
    /// Address at which other nodes reach this node; overrides node.advertise
    #[arg(long, env = "KEYWARD_ADVERTISE", value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Data directory; overrides node.data
    #[arg(long, env = "KEYWARD_DATA", value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Address that serves /livez, /readyz and /metrics; overrides observe.listen
    #[arg(long, env = "KEYWARD_OBSERVE", value_name = "ADDRESS:PORT")]
    pub observe: Option<SocketAddr>,
    /// Log filter, such as `info` or `warn,keyward_raft=debug`; overrides observe.log
    #[arg(long, env = "KEYWARD_LOG", value_name = "FILTER")]
    pub log: Option<String>,
    /// Format of log lines; overrides observe.log_format
    #[arg(long, env = "KEYWARD_LOG_FORMAT", value_enum)]
    pub log_format: Option<LogFormat>,
}
