//! Restores the rehearsal in a child process, which has the same command line. So a restore can be stopped at
//! any moment, and neither the recovery key nor the real root is in the process that runs the node.

use std::ffi::{OsStr, OsString};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use keyward_backup::catalog::{StoreCatalog, Trust};
use keyward_node::{Config, Overrides, PARENT_VARIABLE, node_variables};
use keyward_snapshot::Header;
use keyward_terminal::output::outln;
use keyward_terminal::{ConnectArgs, Failure};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use super::RehearseArgs;
use crate::backup::chain::{Chain, Choice};
use crate::backup::restore::{Outcome, Restore, Wanted, parse_options};

/// The name of the rehearsal's configuration in its directory.
pub const CONFIG_FILE: &str = "keyward.toml";
/// Makes a process the child. Its value is a [`Task`].
pub const CHILD_VARIABLE: &str = "KEYWARD_REHEARSE_AS_CHILD";
const ALLOW_UNLOCKED: &str = "KEYWARD_HSM_ALLOW_UNLOCKED";

#[derive(Serialize, Deserialize)]
struct Task {
    directory: PathBuf,
    address: SocketAddr,
    roots_of: Option<PathBuf>,
}

/// What the child has restored.
#[derive(Serialize, Deserialize)]
pub struct Copy {
    /// The path or URL of the snapshot.
    pub location: String,
    pub header: Header,
    pub keys: u64,
    pub merged: Vec<String>,
    pub unmerged: Vec<String>,
    pub verdict: String,
    pub lost_keys: Vec<String>,
}

/// What the child prints. An error is its message and its hint.
type Printed = Result<Copy, (String, Option<String>)>;

fn node_config(args: &RehearseArgs) -> Result<Option<Config>, Failure> {
    let load = |path| Config::load(path, &Overrides::default()).map_err(Failure::from_error);
    args.config.as_deref().map(load).transpose()
}

/// Returns the only setting that a rehearsal takes over, because the machine may not allow otherwise.
pub fn allows_unlocked(args: &RehearseArgs) -> Result<bool, Failure> {
    let by_variable = std::env::var(ALLOW_UNLOCKED).is_ok_and(|value| value == "true");
    Ok(node_config(args)?.map_or(by_variable, |config| config.hsm.allow_unlocked))
}

/// Restores into `directory`. The child has ended when this returns.
pub async fn in_child(
    args: &RehearseArgs,
    (directory, address): (&Path, SocketAddr),
    allow_unlocked: bool,
    stopped: impl Future<Output = Failure>,
) -> Result<Copy, Failure> {
    // Variables can replace the configuration file, and the child does not get them.
    let record = node_config(args)?.map(|config| keyward_node::record_of_roots(&config));
    let roots_of = record.filter(|record| record.exists()).or_else(|| args.config.clone());
    let task = Task { directory: directory.to_owned(), address, roots_of };
    let failed = |error| Failure::new(format!("cannot run the restore: {error}"));
    let mut command = Command::new(std::env::current_exe().map_err(failed)?);
    command.args(std::env::args_os().skip(1));
    // These variables describe the real node.
    for name in node_variables() {
        command.env_remove(name);
    }
    command.env(CHILD_VARIABLE, serde_json::to_string(&task).map_err(Failure::from_error)?);
    command.env(ALLOW_UNLOCKED, allow_unlocked.to_string());
    command.env(PARENT_VARIABLE, std::process::id().to_string());
    let mut child = command.stdout(Stdio::piped()).spawn().map_err(failed)?;
    let (stdout, mut printed) = (child.stdout.take(), Vec::new());
    let ended = async {
        if let Some(mut stdout) = stdout {
            stdout.read_to_end(&mut printed).await?;
        }
        child.wait().await
    };
    let status = tokio::select! {
        biased;
        failure = stopped => {
            drop(child.kill().await);
            return Err(failure);
        }
        status = ended => status.map_err(failed)?,
    };
    let printed: Printed =
        serde_json::from_slice(&printed).unwrap_or(Err((status.to_string(), None)));
    printed.map_err(|(message, next)| {
        let failure = Failure::new(format!("the snapshot does not restore: {message}"));
        next.into_iter().fold(failure, Failure::next)
    })
}

pub async fn as_child(
    connect: &ConnectArgs,
    args: &RehearseArgs,
    task: &OsStr,
) -> Result<(), Failure> {
    let task = serde_json::from_slice(task.as_encoded_bytes()).map_err(Failure::from_error)?;
    let copy = restore(connect, args, task).await;
    let printed: Printed =
        copy.map_err(|it| (it.message().to_owned(), it.hint().map(str::to_owned)));
    outln!("{}", serde_json::to_string(&printed).map_err(Failure::from_error)?);
    Ok(())
}

async fn restore(connect: &ConnectArgs, args: &RehearseArgs, task: Task) -> Result<Copy, Failure> {
    let Task { directory, address, roots_of } = task;
    let own = [
        ("--rehearsal", OsString::new()),
        ("--config", directory.join(CONFIG_FILE).into()),
        ("--data", directory.join("data").into()),
        ("--operator-out", directory.clone().into()),
        ("--address", address.to_string().into()),
        ("--listen", address.to_string().into()),
    ];
    let options = own.into_iter().chain(roots_of.map(|file| ("--roots-of", file.into())));
    let options = options.chain(args.recovery_key.iter().map(|it| ("--recovery-key", it.into())));
    let options = options.chain(args.share.iter().map(|file| ("--share", file.into())));
    let mut restore =
        Restore { args: parse_options(options)?, stores: Vec::new(), wanted: Wanted::default() };
    let mut named = None;
    if let (Some(name), [store]) = (args.name.as_deref(), &args.from[..]) {
        let store = keyward_backup::open(connect, store, &args.s3)?;
        restore.args.file = directory.join("snapshot");
        let (catalog, file) =
            (StoreCatalog::read(&store, Trust::Labels).await?, &restore.args.file);
        let chain =
            Chain::find((&store, &catalog), Choice { name: Some(name), at: None }, file).await?;
        chain.write_whole(file).await?;
        named = Some(store.url(&chain.snapshot.object.object.name));
    } else {
        restore.add_sources(connect, &args.from, &args.s3)?;
    }
    let Outcome { restored, base: (header, location) } =
        restore.run(connect, None, &directory).await?;
    let crate::snapshot::Restored { keys, merged, unmerged, verdict, lost_keys } = restored;
    let location = named.unwrap_or(location);
    Ok(Copy { location, header, keys, merged, unmerged, verdict, lost_keys })
}
