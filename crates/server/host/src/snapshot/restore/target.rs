//! Checks the places to which a restore will write. Nothing here writes.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use keyward_audit::{RealFiles, node_of};
use keyward_client::host_and_port;
use keyward_node::config::{Config, Overrides};
use keyward_node::roots::record_of_roots;
use keyward_node::setup;
use keyward_node::setup::file_rollback::check_empty;
use keyward_roots::RootSpec;
use keyward_terminal::{Failure, pem};
use rustix::fs::{Access, AtFlags, CWD, accessat};

use super::RestoreArgs;
use super::first_node::FirstNode;
use super::sources::data_directory;
use crate::snapshot::RootsArgs;
use crate::snapshot::restore_error::RestoreError;

/// Where the packages keep a real node's configuration and data.
const NODE_DIRECTORIES: [&str; 2] = ["/etc/keyward", "/var/lib/keyward"];

/// Checks that the configuration can take a restored node.
pub fn check_node(args: &RestoreArgs, config: &Config) -> Result<(), Failure> {
    if args.rehearsal {
        check_loopback(config)?;
        check_own_files(args, config)?;
    }
    if let Some(id) = config.node.id {
        return Err(RestoreError::NodeIdInConfig(id).into());
    }
    check_empty(config)?;
    // The restored node has a new id, so it would reject these files.
    let audit = config.audit_directory();
    if let Ok(Some(node)) = node_of(&RealFiles, &audit) {
        return Err(Failure::new(format!(
            "{} has the audit trail of node {node}",
            audit.display()
        ))
        .next("move its files to another directory, and restore again"));
    }
    Ok(())
}

/// Checks that all files of the first node can be written.
pub fn check_outputs(
    args: &RestoreArgs,
    config: &Config,
    first: &FirstNode,
) -> Result<(), Failure> {
    let tls = &config.tls;
    let mut files = vec![tls.certificate.clone(), tls.private_key.clone()];
    if !tls.authority.exists() || !pem::authorities(&tls.authority)?.contains(&first.authority) {
        files.push(tls.authority.clone());
    }
    if let Some(file) = config.root.new_file().filter(|file| !file.exists()) {
        config.root.check_new()?;
        files.push(file.to_owned());
    }
    files.extend(first.operator.iter().flat_map(|it| it.files()).map(Path::to_owned));
    if !Config::exists(&args.node.config) {
        files.push(setup::absolute(&args.node.config)?);
    }
    for (number, file) in files.iter().enumerate() {
        if file.is_dir() {
            return Err(unwritable(file, "it is a directory"));
        }
        if files[..number].contains(file) {
            return Err(unwritable(file, "two files of the restore have this path"));
        }
        check_directory(file.parent().unwrap_or(file))?;
    }
    check_directory(&setup::absolute(&config.node.data)?)?;
    check_directory(&setup::absolute(&config.audit_directory())?)
}

fn unwritable(path: &Path, why: &str) -> Failure {
    Failure::new(format!("cannot write {}: {why}", path.display()))
        .next("choose another path, or run the command as a user who may write there")
}

/// Checks that a directory takes new files, or can be created.
fn check_directory(directory: &Path) -> Result<(), Failure> {
    let mut above = directory.ancestors();
    let Some(existing) = above.find(|path| path.symlink_metadata().is_ok()) else { return Ok(()) };
    if !existing.is_dir() {
        return Err(unwritable(directory, &format!("{} is not a directory", existing.display())));
    }
    accessat(CWD, existing, Access::WRITE_OK | Access::EXEC_OK, AtFlags::empty())
        .map_err(|error| unwritable(directory, &error.to_string()))
}

fn check_loopback(config: &Config) -> Result<(), Failure> {
    let listeners = [
        ("--listen", Some(config.node.listen)),
        ("--observe", config.observe.listen),
        ("--aws", config.aws.listen),
        ("kmip.listen", config.kmip.listen),
    ];
    let open = listeners.into_iter().find_map(|(option, address)| {
        Some((option, address.filter(|address| !address.ip().is_loopback())?.to_string()))
    });
    let address = config.address();
    let is_loopback = host_and_port(&address).is_some_and(|(host, _)| {
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    });
    match open.or((!is_loopback).then_some(("--address", address))) {
        Some((option, address)) => Err(Failure::usage(format!(
            "a rehearsal serves only on loopback, and not at {address}"
        ))
        .next(format!("pass {option} 127.0.0.1:PORT"))),
        None => Ok(()),
    }
}

/// Resolves the links in a path, as far as it exists.
fn real_path(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolved = path
        .ancestors()
        .find_map(|above| Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?)));
    resolved.unwrap_or(path)
}

/// Returns the configuration in a file of `--roots-of`, unless the file is a record of roots.
fn other_node(file: &Path) -> Option<Config> {
    Config::load_file(file, &Overrides::default()).ok()
}

/// Checks that a rehearsal replaces no file, and writes nothing among those of a real node.
fn check_own_files(args: &RestoreArgs, config: &Config) -> Result<(), Failure> {
    let refuse = |why: String| {
        Err(Failure::usage(format!("a rehearsal needs files of its own, but {why}")).next(
            "use a new directory: --config DIR/keyward.toml --data DIR/data. Unset the variables \
             that configure the real node",
        ))
    };
    let RootSpec::File(root) = &config.root else {
        return refuse("its configuration has a root that is not a file".to_owned());
    };
    if config.bootstrap.is_some() {
        return refuse("its configuration has a [bootstrap] section".to_owned());
    }
    let tls = &config.tls;
    let operator = args.operator_out.as_deref().or(tls.certificate.parent());
    let operator = ["operator.pem", "operator.key"].map(|name| operator.map(|it| it.join(name)));
    let files = [&root.path, &tls.certificate, &tls.private_key, &tls.authority].into_iter();
    let files: Vec<&PathBuf> = files.chain(operator.iter().flatten()).collect();
    if let Some(file) = files.iter().find(|file| file.symlink_metadata().is_ok()) {
        return refuse(format!("{} exists", file.display()));
    }
    let mut taken: Vec<PathBuf> = NODE_DIRECTORIES.iter().map(PathBuf::from).collect();
    taken.extend(args.tombstones.iter().map(|source| data_directory(source)));
    for file in &args.roots.roots_of {
        taken.push(file.clone());
        match other_node(file) {
            Some(node) => taken.extend([node.audit_directory(), node.node.data]),
            None => taken
                .extend(file.parent().filter(|it| it.join("state").is_dir()).map(Path::to_owned)),
        }
    }
    let audit = config.audit_directory();
    for path in files.into_iter().chain([&args.node.config, &config.node.data, &audit]) {
        if taken.iter().any(|taken| real_path(path).starts_with(real_path(taken))) {
            return refuse(format!("{} belongs to a real node", path.display()));
        }
    }
    Ok(())
}

/// Returns the options with which the roots are opened. The node of a rehearsal's `--roots-of` is
/// alive, so its record lists its roots: the one in its configuration may have been removed.
pub fn roots_to_open(args: &RestoreArgs) -> RootsArgs {
    let record = |file: &PathBuf| {
        let node = args.rehearsal.then(|| other_node(file)).flatten();
        let record = node.map(|node| record_of_roots(&node));
        record.filter(|record| record.is_file()).unwrap_or_else(|| file.clone())
    };
    RootsArgs { roots_of: args.roots.roots_of.iter().map(record).collect(), ..args.roots.clone() }
}
