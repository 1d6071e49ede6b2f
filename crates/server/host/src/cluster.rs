//! `keyward cluster`: creates and repairs nodes. `keyward_commands::cluster` has the commands that only call a Region.

pub(crate) mod claim;
pub(crate) mod config_file;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod prepare;
pub(crate) mod readdress;
pub(crate) mod recover;
pub(crate) mod recover_operator;
pub(crate) mod release;
pub(crate) mod resume;
pub(crate) mod running;
pub(crate) mod stopped;

use std::time::Duration;

use clap::Subcommand;
use keyward_commands::cluster::MembersCommand;
use keyward_terminal::output::Format;
use keyward_terminal::{ConnectArgs, Failure};

use self::claim::{ClaimArgs, claim};
use self::init::{InitArgs, init};
use self::join::{JoinArgs, join};
use self::prepare::{PrepareArgs, prepare};
use self::readdress::{ReaddressArgs, readdress};
use self::recover_operator::{RecoverOperatorArgs, recover_operator};
use self::resume::{ResumeArgs, resume};
use crate::backup::survivor::RecoverWithStore;

/// The commands of `keyward cluster`.
#[derive(Subcommand)]
pub enum ClusterCommand {
    /// Create a Region on this machine, with its authority, first operator and first node
    #[command(after_help = "Example:
  keyward cluster init --region eu-west-1 --address kms-1.example.com:7100 --root peers \\
    --operator-public-key operator.pub --backup-public-key backup.pub --recovery-key recovery.key.pub")]
    Init(InitArgs),
    /// Create the secret and the keys with which nodes found a Region
    #[command(after_help = "Example:\n  keyward cluster prepare region-files")]
    Prepare(PrepareArgs),
    /// Let empty nodes with the section `[bootstrap]` found their Region. After a loss of all nodes, restore it instead
    #[command(after_help = "Example:
  keyward cluster found --secret-file bootstrap.secret \\
    --endpoint kms-1.example.com:7100,kms-2.example.com:7100,kms-3.example.com:7100")]
    Found(release::FoundArgs),
    /// Fetch the CA file and the certificate for --key from a Region that has formed by itself
    #[command(after_help = "Example:
  keyward cluster claim --endpoint kms-1.example.com:7100 --secret-file bootstrap.secret \\
    --key operator.key --out .

The command waits while the Region forms, and prints the variables to set. It keeps files that fit the key, until half
of the certificate's lifetime is over. Then it renews the certificate.")]
    Claim(ClaimArgs),
    /// Add this machine as a node to the Region that invited it
    #[command(after_help = "Example:\n  keyward cluster join --address kms-2.example.com:7100")]
    Join(JoinArgs),
    /// Recover a Region that has lost its majority permanently, with this node as the only member. Run
    /// this on the survivor, with its node stopped. Without --lost, it only shows what would be
    /// lost
    #[command(
        after_help = "Example:\n  keyward cluster recover --config /etc/keyward/keyward.toml \
                      --lost 2,3 --store /mnt/backups/eu-west-1"
    )]
    Recover(Box<RecoverWithStore>),
    /// Let a node take part again that is suspended because the Region was recovered or restored
    /// without it. Run this as root on its host, with the node stopped
    #[command(after_help = "Example:
  keyward cluster resume --config /etc/keyward/keyward.toml --yes
  systemctl start keyward")]
    Resume(ResumeArgs),
    /// Issue an operator certificate when no existing one is accepted any more. Run this as root on
    /// the host of a member, with its node stopped
    #[command(after_help = "Example:
  systemctl stop keyward
  keyward cluster recover-operator --config /etc/keyward/keyward.toml --public-key operator.pub --out /root
  systemctl start keyward")]
    RecoverOperator(RecoverOperatorArgs),
    /// Set the addresses of the nodes after all of them have changed. Run this on each host, with
    /// all nodes stopped. If only one node has moved, it reports its new address by itself
    #[command(after_help = "Example:
  keyward cluster readdress 1=10.1.0.1:7100 2=10.1.0.2:7100 3=10.1.0.3:7100")]
    Readdress(ReaddressArgs),
    #[command(flatten)]
    Members(MembersCommand),
}

pub async fn cluster(
    connect: &ConnectArgs,
    format: Format,
    command: ClusterCommand,
) -> Result<(), Failure> {
    match command {
        ClusterCommand::Init(args) => init(args, format).await?,
        ClusterCommand::Prepare(args) => prepare(&args, format)?,
        ClusterCommand::Found(args) => release::found(args, connect).await?,
        ClusterCommand::Claim(args) => claim(args, connect, format).await?,
        ClusterCommand::Recover(args) => Box::pin(args.run(connect, format)).await?,
        ClusterCommand::Resume(args) => resume(args, format).await?,
        ClusterCommand::Readdress(args) => readdress(args, format).await?,
        ClusterCommand::RecoverOperator(args) => recover_operator(args, format).await?,
        ClusterCommand::Join(args) => join(args, format).await?,
        ClusterCommand::Members(command @ MembersCommand::Status { .. }) => {
            if let Err(failure) = command.run(connect, format).await {
                return Err(crate::unlock::with_locks(connect, failure).await);
            }
        }
        ClusterCommand::Members(command) => command.run(connect, format).await?,
    }
    Ok(())
}

/// The default of `--timeout`, for commands that wait for a Region, in seconds.
pub(crate) const WAIT_SECONDS: u64 = 600;

/// Returns `--timeout` if it is on the command line. The option that all commands have shares its
/// name, so clap also supplies `KEYWARD_TIMEOUT`, which is meant for single calls.
pub(crate) fn given_timeout(seconds: u64) -> Option<Duration> {
    let is_timeout = |argument: std::ffi::OsString| {
        matches!(argument.to_string_lossy().split('=').next(), Some("--timeout" | "--patience"))
    };
    // Clocks can add this much without an overflow.
    std::env::args_os().any(is_timeout).then(|| Duration::from_secs(seconds.min(u32::MAX.into())))
}
