//! `keyward setup install`, and the same steps around a restore.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use keyward_backup::store::file_failure;
use keyward_env::{Env, RealEnv};
use keyward_outgoing::get_page;
use keyward_terminal::output::{Format, errln, outln, print_json, print_list};
use keyward_terminal::{DEFAULT_CONFIG_FILE, Failure, fields, row};

use super::description::FRONT;
use super::kit::{INVITATION, Kit};
use super::plan::Plan;
use super::{front, node};
use crate::snapshot::RestoreArgs;

/// How long the command waits for an invited node. The node itself keeps trying.
const JOIN_PATIENCE: Duration = Duration::from_secs(120);

/// The options of `keyward setup install`.
#[derive(Args)]
pub struct InstallArgs {
    /// The machine's file from `keyward setup kits`; `-` is standard input
    #[arg(value_name = "KIT")]
    kit: PathBuf,
    /// Show the changes, but make none
    #[arg(long)]
    dry_run: bool,
    /// Also replace configuration files that somebody else has written or changed, and keep a copy of each
    #[arg(long)]
    overwrite: bool,
    /// Write the files below this directory instead of /, and start nothing
    #[arg(long, value_name = "DIR")]
    into: Option<PathBuf>,
}

pub async fn install(format: Format, args: &InstallArgs) -> Result<(), Failure> {
    let kit = Kit::read(&args.kit)?;
    let into =
        args.into.as_deref().map(|it| std::path::absolute(it).map_err(file_failure("find", it)));
    let mut plan = Plan::new(into.transpose()?, args.overwrite);
    let node = (kit.machine != FRONT).then(|| node::files(&mut plan, &kit)).transpose()?;
    match &node {
        Some(node) => node::service(&mut plan, node)?,
        None => front::plan(&mut plan, &kit)?,
    }
    if !args.dry_run {
        plan.apply()?;
    }
    let rows = Vec::from_iter(
        plan.changes().map(|it| row![Action = it.action, Target = it.target, Detail = it.detail]),
    );
    match format {
        Format::Json => print_json(fields![
            Machine = kit.machine,
            DryRun = args.dry_run,
            Changed = !rows.is_empty(),
            Changes = rows,
            RestartNeeded = node.as_ref().is_some_and(|it| !it.pending.is_empty()),
            Warnings = plan.warnings
        ]),
        Format::Table => {
            match rows.is_empty() {
                true => outln!("{} is up to date.", kit.machine),
                false => print_list(format, "Changes", &rows),
            }
            if args.dry_run && !rows.is_empty() {
                outln!("\nThis was a dry run, so nothing was changed.");
            }
            plan.warnings.iter().for_each(|it| errln!("warning: {it}"));
        }
    }
    let joins = kit.file(INVITATION).is_some() && !args.dry_run && plan.has_services();
    match node.filter(|it| joins && !it.has_data).and_then(|it| it.config.observe.listen) {
        Some(address) => until_ready(address).await,
        None => Ok(()),
    }
}

/// Returns why this machine's node is not ready.
async fn not_ready(mut address: SocketAddr) -> Option<String> {
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    let address = address.to_string();
    match RealEnv.timeout(Duration::from_secs(5), get_page(&address, "/readyz")).await {
        Some(Ok(page)) if page.status == 200 => None,
        Some(Ok(page)) => Some(page.text.trim().to_owned()),
        _ => Some("the node does not respond".to_owned()),
    }
}

async fn until_ready(address: SocketAddr) -> Result<(), Failure> {
    let (began, mut reported) = (RealEnv.boot_now(), String::new());
    while let Some(why) = not_ready(address).await {
        let waited = RealEnv.boot_now() - began;
        if waited > JOIN_PATIENCE {
            return Err(Failure::new(format!("the node has not joined yet: {why}"))
                .next("it keeps trying, and `journalctl -u keyward` shows why"));
        }
        if why != reported && waited > Duration::from_secs(5) {
            errln!("waiting for the node to join: {why}");
            reported = why;
        }
        RealEnv.sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}

/// A machine on which a restore runs with the settings of a kit.
pub struct Restoring {
    /// In a dry run, the temporary directory that holds the configuration.
    trial: Option<tempfile::TempDir>,
}

impl Restoring {
    /// Installs the kit's files, and stops a node that only waits.
    pub fn begin(kit: &Path, args: &mut RestoreArgs) -> Result<Self, Failure> {
        let mut kit = Kit::read(kit)?;
        if kit.machine == FRONT {
            return Err(
                Failure::usage("this kit is for no node").next("pass the kit of this machine")
            );
        }
        kit.files.clear();
        let mut plan = Plan::new(None, false);
        let node = node::files(&mut plan, &kit)?;
        if node.has_data {
            return Err(Failure::new("this machine has the data of a node, so nothing was restored").next(
                "if `keyward cluster status` lists it, go on with the other nodes. If an earlier attempt has \
                 restored it, run `systemctl enable --now keyward`. If it is lost, stop it, move its data \
                 directory aside, and pass that as a further --from",
            ));
        }
        if args.dry_run {
            let trial =
                tempfile::tempdir().map_err(file_failure("write to", &std::env::temp_dir()))?;
            let file = trial.path().join("keyward.toml");
            std::fs::write(&file, &node.text).map_err(file_failure("write", &file))?;
            args.use_kit(file);
            return Ok(Self { trial: Some(trial) });
        }
        plan.systemctl("stop", node::UNIT, false);
        plan.apply()?;
        args.use_kit(DEFAULT_CONFIG_FILE.into());
        Ok(Self { trial: None })
    }

    /// Starts the restored node.
    pub fn start(self) -> Result<(), Failure> {
        let mut plan = Plan::new(None, false);
        if self.trial.is_none() {
            plan.keep_running(node::UNIT, true, "restart")?;
        }
        plan.apply()
    }
}
