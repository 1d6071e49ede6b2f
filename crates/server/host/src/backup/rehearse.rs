//! `keyward backup rehearse`: restores a store as a rehearsal, starts its node, uses
//! every key material, and removes all of that again.
//!
//! * `work_directory.rs`: the private directory in memory, and the leftovers of killed runs.
//! * `restore.rs` restores in a child process, and `node.rs` runs the node in this one.
//! * `report.rs`: the results, and whether they count as success.

mod node;
mod report;
mod restore;
mod work_directory;

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Args};
use futures_util::FutureExt;
use keyward_backup::store::S3Options;
use keyward_env::{Env, RealEnv};
use keyward_terminal::output::{Format, errln};
use keyward_terminal::{ConnectArgs, Exit, Failure, on_stop_signal};
use report::Report;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use work_directory::WorkDirectory;

/// The options of `keyward backup rehearse`.
#[derive(Args)]
#[command(group = ArgGroup::new("opener").args(["config", "recovery_key"]).required(true))]
pub struct RehearseArgs {
    /// The configuration file of a node on this machine, whose root opens the snapshot. The node
    /// may be running
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The Region's recovery key, instead of a root; `-` is standard input. For a key in shares,
    /// give it once for each share. A key that pins no authority also needs --ca
    #[arg(long, value_name = "FILE")]
    recovery_key: Vec<PathBuf>,
    /// File with a share of the node's Shamir root. Can be given several times
    #[arg(long, value_name = "FILE", conflicts_with = "recovery_key")]
    share: Vec<PathBuf>,
    /// Fail if the snapshot is older than this, such as 2h or 1d
    #[arg(long, env = "KEYWARD_BACKUP_MAX_AGE", value_name = "DURATION", value_parser = parse_age)]
    max_age: Option<Duration>,
    /// Rehearse this snapshot of `keyward backup list` alone, instead of the whole store
    #[arg(long)]
    name: Option<String>,
    /// A directory in memory (tmpfs), below which the rehearsal keeps its files while it runs
    /// [default: $RUNTIME_DIRECTORY, $XDG_RUNTIME_DIR or /dev/shm]
    #[arg(long, env = "KEYWARD_BACKUP_WORK_DIR", value_name = "DIR")]
    work_dir: Option<PathBuf>,
    /// A backup store (a directory, or s3://BUCKET/PREFIX), a snapshot file, or the data directory of a
    /// lost node. Give it once for each source, as for `keyward backup restore`
    #[arg(long, env = "KEYWARD_BACKUP_STORE", value_name = "STORE", required = true)]
    from: Vec<String>,
    #[command(flatten)]
    s3: S3Options,
}

fn parse_age(text: &str) -> Result<Duration, String> {
    keyward_load::parse_duration(text).map_err(|error| error.to_string())
}

/// Shows what the command does now. With JSON, standard error has only the error.
fn show_step(connect: &ConnectArgs, step: &str) {
    if connect.output == Format::Table {
        errln!("{step}");
    }
}

pub async fn rehearse(connect: &ConnectArgs, args: &RehearseArgs) -> Result<(), Failure> {
    if let Some(place) = std::env::var_os(restore::CHILD_VARIABLE) {
        return restore::as_child(connect, args, &place).await;
    }
    let (stop, stopped) = oneshot::channel();
    on_stop_signal(move |exit| {
        let _ = stop.send(exit);
    })?;
    // A closed terminal must not end the process before it has cleaned up.
    let _hangup = signal(SignalKind::hangup()).map_err(Failure::from_error)?;
    let stopped = stopped.map(|exit| {
        Failure::new("the rehearsal was stopped").with_exit(exit.unwrap_or(Exit::Failed))
    });
    let work = WorkDirectory::create(args.work_dir.as_deref())?;
    let leftovers = work.removed_leftovers();
    let result = run(connect, args, work.path(), stopped).await;
    let removed = work.remove().await;
    match result {
        Ok(report) => report.print(connect.output, args.max_age, leftovers, removed.err().as_ref()),
        Err(failure) => {
            removed.unwrap_or_else(|not_removed| errln!("warning: {not_removed}"));
            Err(failure)
        }
    }
}

/// When this returns, nothing writes to `directory` any more.
async fn run(
    connect: &ConnectArgs,
    args: &RehearseArgs,
    directory: &Path,
    stopped: impl Future<Output = Failure>,
) -> Result<Report, Failure> {
    let mut stopped = std::pin::pin!(stopped);
    if args.name.is_some() && args.from.len() > 1 {
        return Err(Failure::usage(
            "--name rehearses one snapshot alone, but there are several sources",
        )
        .next("pass only its store as --from, or omit --name"));
    }
    for source in args.from.iter().filter(|it| it.contains("://")) {
        keyward_backup::open(connect, source, &args.s3)?;
    }
    let allow_unlocked = restore::allows_unlocked(args)?;
    // The port stays taken until the node starts, so that another run does not choose it.
    let no_port = |error| Failure::new(format!("cannot listen on loopback: {error}"));
    let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(no_port)?;
    let address = port.local_addr().map_err(no_port)?;
    show_step(connect, "Restoring");
    let copy = restore::in_child(args, (directory, address), allow_unlocked, &mut stopped).await?;
    let mut report = Report::new(copy, RealEnv.wall_now_ms());

    show_step(connect, "Starting the node, and using every key material");
    drop(port);
    node::test_keys(connect, directory, allow_unlocked, &mut report, stopped).await?;
    Ok(report)
}
