//! `keyward backup`: reads stores, and restores from them. `keyward_backup` has the job and the layout.
//!
//! * `chain.rs` joins a snapshot with its parts. With that, `contents.rs` fetches, and `verify.rs` verifies.
//! * `restore.rs` takes any sources to the planner, with the ends that `sources.rs` finds. `survivor.rs` does
//!   that for a recovery, and `rehearse.rs` for a test.

mod chain;
mod contents;
mod rehearse;
pub(crate) mod restore;
mod sources;
pub(crate) mod survivor;
mod verify;

use clap::{Args, Subcommand};
use keyward_backup::store::{S3Options, Store};
use keyward_backup::trails::search::StoredTrails;
use keyward_backup::{open, rule, run};
use keyward_commands::audit::query::{SearchArgs, Target, search};
use keyward_terminal::output::errln;
use keyward_terminal::{ConnectArgs, Failure};

/// The commands of `keyward backup`.
#[derive(Subcommand)]
pub enum BackupCommand {
    /// Store a snapshot and all new audit records (backup identities and operators)
    #[command(after_help = "Examples:
  keyward backup run --to /mnt/backups/eu-west-1 --keep-snapshot-days 30
  keyward backup run --to s3://backups/eu-west-1 --s3-endpoint https://s3.example.com --every 1h
  keyward backup run --to /mnt/backups/eu-west-1 --follow       also each change, until stopped

The exit status is 0 only if everything was stored. If a node is down, the rest is stored, and nothing is deleted.")]
    Run(Box<run::RunArgs>),
    /// List the snapshots and audit trails in a store. Only `verify` finds missing or damaged objects
    #[command(after_help = "Example:\n  keyward backup list --from /mnt/backups/eu-west-1")]
    List(StoreArgs),
    /// Search the audit trails of all present and former nodes in a store. Needs no Region
    #[command(after_help = "Example:
  keyward backup search --from /mnt/backups/eu-west-1 --event Decrypt --since 2026-11-01 --until 2026-11-02")]
    Search {
        #[command(flatten)]
        search: Box<SearchArgs>,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Check the snapshots and audit trails in a store. Needs no Region
    #[command(after_help = "Examples:
  keyward backup verify --from /mnt/backups/eu-west-1 --ca ca.pem
  keyward backup verify --from /mnt/backups/eu-west-1 --online      also against the Region's chain heads")]
    Verify(verify::VerifyArgs),
    /// Copy a snapshot or the audit trails out of a store. Needs no Region
    #[command(after_help = "Examples:
  keyward backup fetch --from /mnt/backups/eu-west-1 --snapshot newest.snapshot
  keyward backup fetch --from /mnt/backups/eu-west-1 --audit trails && keyward audit query --directory trails")]
    Fetch(contents::FetchArgs),
    /// Prove that a store restores, and that every key in it works. Touches no Region
    #[command(after_help = "Examples:
  keyward backup rehearse --from /mnt/backups/eu-west-1 --config /etc/keyward/keyward.toml --max-age 2h
  keyward backup rehearse --from /mnt/backups/eu-west-1 --recovery-key recovery.key

The command restores a copy in memory, starts it on loopback, uses every key material, and removes the copy.
The exit status is 0 only if no material failed, and at least one passed if the snapshot has keys.")]
    Rehearse(Box<rehearse::RehearseArgs>),
    /// Restore a Region from stores, snapshots and data directories. This machine becomes its first node
    #[command(after_help = "Examples:
  keyward backup restore --from /mnt/backups/eu-west-1 --recovery-key recovery.key --address kms-1:7100
  keyward backup restore --from /mnt/backups/eu-west-1 --recovery-key recovery.key --address kms-1:7100 \\
      --at 2026-11-25T12:00:00Z --undo KEY --dry-run
  keyward backup restore --from /mnt/backups/eu-west-1 --from /var/lib/keyward.lost      on a lost node's machine
  keyward backup restore --from eu-west-1 --recovery-key - --kit kms-1.example.com.kit < recovery.key

Compare the time in the first line with when the Region last worked: nothing else shows that a store lacks its end.")]
    Restore(Box<restore::RestoreFromStore>),
    /// Show the backup rule, and what is in no backup (operators only)
    #[command(after_help = "Example:\n  keyward backup status

The exit status is 1 if new key material cannot be used now, if a store has lost its backups, or if a store has
changes that the Region lacks.")]
    Status,
    /// Accept a store that has lost its backups as a new one, or forget one that is no longer used
    /// (operators only)
    #[command(after_help = "Example:\n  keyward backup adopt /mnt/backups/eu-west-1

First make sure that the store's volume is mounted. Otherwise the job fills the bare directory.")]
    Adopt {
        /// The path or URL, as `keyward backup status` shows it
        store: String,
        /// Give up keys and revocations that the store has, and the Region lacks
        #[arg(long)]
        keys_may_be_lost: bool,
    },
    /// Decide whether new key material waits until it is in a backup (operators only)
    #[command(subcommand, after_help = "Example:\n  keyward backup rule enable")]
    Rule(rule::RuleCommand),
}

/// The store that a command reads.
#[derive(Args)]
pub struct StoreArgs {
    /// A directory, or s3://BUCKET/PREFIX
    #[arg(long, env = "KEYWARD_BACKUP_STORE", value_name = "STORE")]
    from: String,
    #[command(flatten)]
    s3: S3Options,
}

impl StoreArgs {
    fn open(&self, connect: &ConnectArgs) -> Result<Store, Failure> {
        open(connect, &self.from, &self.s3)
    }
}

/// Warns about unknown `KEYWARD_BACKUP_` variables, since a misspelt one would switch off retention
/// unnoticed. It is only a warning, so that backups continue.
fn warn_of_unknown_variables() {
    let command = BackupCommand::augment_subcommands(clap::Command::new("backup"));
    let arguments = || command.get_subcommands().flat_map(clap::Command::get_arguments);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("KEYWARD_BACKUP_") && !arguments().any(|it| it.get_env() == Some(&name))
        {
            errln!("warning: {text} is ignored: `keyward backup run --help` lists the variables");
        }
    }
}

pub async fn backup(connect: &ConnectArgs, command: BackupCommand) -> Result<(), Failure> {
    warn_of_unknown_variables();
    // A job's certificate on the command line wins over an operator's in the environment.
    let mut connect = connect.clone();
    if connect.cert_overrides_operator() {
        (connect.operator_cert, connect.operator_key) = (None, None);
    }
    let connect = &connect;
    match command {
        BackupCommand::Run(args) => Box::pin(run::run(connect, &args)).await,
        BackupCommand::Restore(args) => Box::pin(restore::restore(connect, *args)).await,
        BackupCommand::Status => rule::status(connect).await,
        BackupCommand::Adopt { store, keys_may_be_lost } => {
            rule::adopt(connect, &store, keys_may_be_lost).await
        }
        BackupCommand::Rule(command) => rule::set(connect, command).await,
        BackupCommand::List(store) => contents::list(connect, &store).await,
        BackupCommand::Search { search: args, store } => {
            let trails = StoredTrails::new(store.open(connect)?, false);
            search(connect, Target::Trails(&trails), *args).await
        }
        BackupCommand::Verify(args) => verify::verify(connect, &args).await,
        BackupCommand::Fetch(args) => contents::fetch(connect, &args).await,
        BackupCommand::Rehearse(args) => Box::pin(rehearse::rehearse(connect, &args)).await,
    }
}
