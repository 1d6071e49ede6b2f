//! Reads a node's configuration, and a backup store, for the commands that are ordinary clients.

use std::path::Path;

use keyward_backup::store::Store;
use keyward_backup::trails::search::StoredTrails;
use keyward_commands::audit::sources::TrailSource;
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

    fn stored_trails(&self, directory: &Path) -> Result<Box<dyn TrailSource>, Failure> {
        Ok(Box::new(StoredTrails::new(Store::in_directory(directory)?, false)))
    }
}
