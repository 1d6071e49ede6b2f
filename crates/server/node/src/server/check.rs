//! Checks a node's configuration, and the files that it names.

use std::time::Duration;

use keyward_connection::Terminator;
use keyward_service::RegionDelays;
use keyward_state::State;
use keyward_terminal::Failure;
use keyward_terminal::output::{Format, print_line};

use crate::config::Config;
use crate::node_key::{NodeFiles, node_id};
use crate::{aws_certificate, bootstrap, roots, store_connector};

/// Prints the effective configuration, then checks the files that a node needs to start with it.
pub fn check(config: &Config, format: Format) -> Result<(), Failure> {
    let format_error =
        |e: &dyn std::fmt::Display| Failure::new(format!("cannot show the configuration: {e}"));
    let mut shown = toml::Table::try_from(config).map_err(|e| {
        format_error(&e).next(format!("use no number above TOML's limit, {}", i64::MAX))
    })?;
    // `root` only applies to the first start. Later starts read the node's own record of its roots.
    shown.extend(roots::recorded_roots(config)?);
    let limits = toml::Value::try_from(config.limits).map_err(|e| format_error(&e))?;
    shown.insert("limits".to_owned(), limits);
    match format {
        Format::Table => {
            print_line(toml::to_string_pretty(&shown).map_err(|e| format_error(&e))?.trim_end());
        }
        Format::Json => {
            print_line(&serde_json::to_string_pretty(&shown).map_err(|e| format_error(&e))?)
        }
    }
    reject_development_settings(config)?;
    aws_certificate::load(config)?;
    keyward_outgoing::check_proxy().map_err(Failure::from_error)?;
    store_connector::check(&config.key_stores)?;
    if bootstrap::check(config)? {
        return Ok(());
    }
    let files = NodeFiles::read(config)?;
    node_id(config, &files.certificate)?;
    let tls = Terminator::new(&files.without_root()?).map_err(Failure::from_error)?;
    // The state of a member holds the Region's current authority, which may be newer than the file.
    if config.node.data.join("state").exists() {
        if let Some(warning) = crate::data_version::pause_warning(&config.node.data) {
            keyward_terminal::output::errln!("warning: {warning}");
        }
        // Only a start can tell damage from the writes of a running node.
        return match keyward_raft::region_of_data(&config.node.data) {
            Ok(region) => check_region(config, region.as_ref()),
            Err(error) => {
                keyward_terminal::output::errln!(
                    "warning: cannot compare node.region with the data: {error}"
                );
                Ok(())
            }
        };
    }
    tls.check_certificate(&State::default(), &files.certificate).map_err(Failure::from_error)
}

/// Fails if the data directory belongs to another Region than the configuration.
pub(super) fn check_region(
    config: &Config,
    of_data: Option<&keyward_model::Region>,
) -> Result<(), Failure> {
    let Some(other) = of_data.filter(|region| **region != config.node.region) else {
        return Ok(());
    };
    Err(Failure::new(format!(
        "the data directory belongs to Region {other}, but the configuration says {}",
        config.node.region
    ))
    .next("correct node.region or node.data"))
}

/// Rejects delays of replication. In production, they would also delay the disabling of principals.
pub(super) fn reject_development_settings(config: &Config) -> Result<(), Failure> {
    let RegionDelays { replica, primary, change } = config.regions.delays();
    if [replica, primary, change].iter().all(Duration::is_zero) {
        return Ok(());
    }
    Err(Failure::new("the settings regions.*_delay_seconds are only for `keyward dev up`")
        .next("remove them, and rehearse delays with `keyward dev up --aws-like-delays`"))
}
