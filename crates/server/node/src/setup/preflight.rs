//! Checks that a node could start on this machine, before it uses up an invitation or promises to a
//! founder.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_hsm::Hsm;
use keyward_roots::RootSpec;
use keyward_terminal::{AtomicFile, Failure};

use super::create_directory;
use super::record::Record;
use crate::config::Config;
use crate::{roots, splits_file, unlock};

/// How long a machine that may have used its invitation waits for the member that has its pad.
const JOINED_PATIENCE: Duration = Duration::from_secs(5);

/// Fails if the data directory holds anything but the record of a node that has not started yet.
pub fn check_empty(config: &Config) -> Result<(), Failure> {
    let data = config.node.data.display();
    let mut holds = match config.data_entries() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        found => found.map_err(|e| Failure::new(format!("cannot read {data}: {e}")))?,
    };
    // A killed process can leave the temporary file of a replacement behind.
    holds.retain(|name| !name.ends_with(".new"));
    if holds.is_empty() {
        return Ok(());
    }
    Err(Failure::new(format!(
        "{data} is not empty ({}): this machine has a node",
        holds.join(", ")
    ))
    .next(
        "`keyward server` starts it. If it is lost permanently, move the directory away and try \
             again",
    ))
}

/// Fails if another process has one of the node's addresses, or this machine does not have it.
pub fn check_addresses(config: &Config) -> Result<(), Failure> {
    let addresses = config.listeners().map(|(_, address)| address);
    for address in addresses.into_iter().flatten() {
        std::net::TcpListener::bind(address).map_err(|e| {
            Failure::new(format!("cannot listen on {address}: {e}; is another process using it?"))
        })?;
    }
    Ok(())
}

fn check_writable(file: &Path) -> Result<(), Failure> {
    create_directory(file.parent().unwrap_or(Path::new("/")), 0o750)?;
    let draft = AtomicFile::with_mode(file, 0o600);
    draft.map(drop).map_err(|e| Failure::new(format!("cannot write {}: {e}", file.display())))
}

/// Checks the addresses, the directories, the root and the locked memory. Creates the root if it
/// does not exist. Opens or creates the key of `record` with it, and returns the root's id.
pub async fn check_machine(config: &Config, record: &mut Record) -> Result<String, Failure> {
    check_addresses(config)?;
    crate::aws_certificate::load(config)?;
    if matches!(config.root, RootSpec::Peers(_)) {
        open_split_root(config, record).await?;
    }
    let config = config.clone();
    let hsm = RealEnv.blocking(move || check_files(&config)).await?;
    record.open_key(&hsm).await?;
    Ok(hsm.root_id().to_string())
}

/// Gets the root of an earlier attempt back if somebody may know its key, and otherwise creates one.
async fn open_split_root(config: &Config, record: &Record) -> Result<(), Failure> {
    if record.has_key() {
        unlock::wait(config, record.is_unknown().then_some(JOINED_PATIENCE)).await?;
    }
    match splits_file::of(config)?.view().roots.is_empty() {
        true => unlock::create_root(config).await,
        false => Ok(()),
    }
}

fn check_files(config: &Config) -> Result<Arc<Hsm>, Failure> {
    let tls = &config.tls;
    let mut files = vec![Record::path(config), tls.certificate.clone(), tls.private_key.clone()];
    // An existing CA file may be the right one, and read-only.
    let others = [Some(tls.authority.as_path()), config.root.new_file()].into_iter().flatten();
    files.extend(others.filter(|file| !file.exists()).map(Path::to_owned));
    let audit = config.audit_directory();
    if !audit.starts_with(&config.node.data) {
        files.push(audit.join("probe"));
    }
    files.iter().try_for_each(|file| check_writable(file))?;
    roots::open_first_root(config)
}
