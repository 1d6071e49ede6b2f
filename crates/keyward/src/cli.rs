//! The command line: the commands of the crates `commands`, `dev` and `drill`, and those that only
//! this binary has.

use clap::{Parser, Subcommand};
use keyward_dev::DevCommand;
use keyward_drill::DrillCommand;
use keyward_node::{ConfigFile, Overrides};
use keyward_terminal::ConnectArgs;
use keyward_terminal::output::Format;

/// Keyward: self-hosted, AWS-KMS-compatible key management
#[derive(Parser)]
#[command(
    name = "keyward",
    version,
    about = "Keyward: self-hosted, AWS-KMS-compatible key management"
)]
pub struct Cli {
    #[command(flatten)]
    pub connect: ConnectArgs,
    /// Connect as `keyward profile save NAME` has saved it, whatever the variables say
    #[arg(long = "profile", global = true, value_name = "NAME", help_heading = "Connection")]
    pub profile_name: Option<String>,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand)]
pub enum Command {
    /// Run a node
    #[command(after_help = "Example:\n  keyward server --config /etc/keyward/keyward.toml")]
    Server {
        #[command(flatten)]
        file: ConfigFile,
        #[command(flatten)]
        overrides: Overrides,
    },
    /// Check configuration files
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Run Regions on this machine, for development and tests
    #[command(subcommand)]
    Dev(DevCommand),
    // `key`, `cluster` and all other commands of the crate `commands`, each at the top level.
    #[command(flatten)]
    Common(keyward_commands::Command),
    #[command(flatten)]
    Host(keyward_host::Command),
    /// Give names to connections, for --profile
    #[command(subcommand)]
    Profile(keyward_commands::profiles::ProfileCommand),
    /// Serve the web console on this machine, with your credentials
    Ui(keyward_ui::UiArgs),
    /// Rehearse a disaster, and measure its effect on every caller
    #[command(subcommand)]
    Drill(DrillCommand),
    /// Print which operations, members, errors and values of AWS KMS this version supports
    #[command(after_help = "Example:\n  keyward parity | less")]
    Parity,
    /// Print a completion script for a shell
    #[command(after_help = "Example:\n  keyward completions bash > /etc/bash_completion.d/keyward")]
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write a manual page for each command
    #[command(after_help = "Example:\n  keyward manual ~/.local/share/man/man1")]
    Manual {
        /// The directory for the pages
        #[arg(value_name = "DIR")]
        directory: std::path::PathBuf,
    },
}

#[derive(Subcommand)]
pub enum ConfigCommand {
    /// Check a configuration file and print the effective configuration
    #[command(after_help = "Example:\n  keyward config check --config /etc/keyward/keyward.toml")]
    Check {
        #[command(flatten)]
        file: ConfigFile,
        #[command(flatten)]
        overrides: Overrides,
    },
}

impl Cli {
    /// Returns the output format.
    pub fn format(&self) -> Format {
        self.connect.output
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    /// Runs clap's own checks, for example for duplicate names.
    #[test]
    fn clap_accepts_the_command_line() {
        super::Cli::command().debug_assert();
    }
}
