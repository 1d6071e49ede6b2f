//! `keyward setup`: from one description to the machines of a Region (`docs/decisions/0040-one-description.md`).
//!
//! * `description.rs` reads the description. `settings.rs` makes a node's settings from it, and `job.rs` the
//!   backup job's.
//! * On the operator's machine, `directory.rs` has the Region's files. `kits.rs` makes each machine's `kit.rs`,
//!   and `found.rs` founds the Region. `members.rs` compares the running nodes with a description, and
//!   `describe.rs` prints theirs.
//! * On each machine, `install.rs` carries out a `plan.rs`, which `node.rs` or `front.rs` makes with `systemd.rs`.

mod describe;
mod description;
mod directory;
mod found;
mod front;
mod install;
mod job;
mod kit;
mod kits;
mod members;
mod node;
mod plan;
mod settings;
mod systemd;

use std::path::PathBuf;

use clap::Subcommand;
use keyward_terminal::{ConnectArgs, Failure};

pub use self::install::Restoring;

/// The commands of `keyward setup`.
#[derive(Subcommand)]
pub enum SetupCommand {
    /// Make a kit for each machine of DIR/region.toml: one file with all that the machine needs
    #[command(after_help = "Examples:
  keyward setup kits region
  keyward setup kits region --replace kms-2.example.com     for a node that is lost

The first run also creates the operator's key and the recovery key, which no kit has. Once the Region is founded, the
kit of a node that is no member has an invitation for one hour, and the settings that the members have then.")]
    Kits(kits::KitsArgs),
    /// Install a kit on this machine, and start its services. A second run changes nothing
    #[command(after_help = "Examples:
  keyward setup install region/kits/front.kit --dry-run
  ssh kms-1.example.com keyward setup install - < region/kits/kms-1.example.com.kit

The command never founds a Region, never touches a node's data, and never restarts a member.")]
    Install(install::InstallArgs),
    /// Let the waiting nodes of DIR/region.toml create their Region. This works once
    #[command(after_help = "Example:\n  keyward setup found region")]
    Found {
        /// The directory of `keyward setup kits`
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
    /// Print the description of a running Region (operators only)
    #[command(after_help = "Examples:
  keyward setup show
  keyward setup show --out region       for a Region that was set up in another way")]
    #[command(name = "show")]
    Describe {
        /// Write region.toml and ca.pem to this directory instead, unless it has a description
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
    },
}

pub async fn setup(connect: &ConnectArgs, command: SetupCommand) -> Result<(), Failure> {
    match command {
        SetupCommand::Kits(args) => kits::kits(connect, &args).await,
        SetupCommand::Install(args) => install::install(connect.output, &args).await,
        SetupCommand::Found { directory } => found::found(connect, &directory).await,
        SetupCommand::Describe { out } => describe::describe(connect, out.as_deref()).await,
    }
}
