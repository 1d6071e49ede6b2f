//! The `keyward` commands that a step can run.

use clap::{Parser, Subcommand};
use keyward_dev::DevCommand;
use keyward_terminal::ConnectArgs;

/// The command line of a step: the words of its `run`, after `keyward`.
#[derive(Parser)]
#[command(name = "keyward")]
pub struct StepCommandLine {
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(subcommand)]
    pub command: StepCommand,
}

/// The command in a command line.
#[derive(Subcommand)]
pub enum StepCommand {
    // `key`, `cluster` and all other commands of the crate `commands`, each at the top level.
    #[command(flatten)]
    Common(keyward_commands::Command),
    #[command(flatten)]
    Host(keyward_host::Command),
    #[command(subcommand)]
    Dev(DevCommand),
}
