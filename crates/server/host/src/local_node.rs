//! Reads a node's configuration for the commands that are ordinary clients.

use std::path::Path;

use keyward_commands::{LocalNode, NodeSettings};
use keyward_node::{Config, Overrides};
use keyward_terminal::Failure;

pub struct ThisMachine;

impl LocalNode for ThisMachine {
    fn settings(&self, config: &Path) -> Result<NodeSettings, Failure> {
        let config = Config::load(config, &Overrides::default()).map_err(Failure::from_error)?;
        Ok(NodeSettings {
            text: toml::to_string_pretty(&config).map_err(Failure::from_error)?,
            audit_directory: config.audit_directory(),
            observe: config.observe.listen,
        })
    }
}
