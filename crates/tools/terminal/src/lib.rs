//! What the commands of `keyward` share: how they connect to a Region, what they print, how they
//! fail, and how they write files.
//!
//! # Files
//! * `connect.rs`: the options that connect a command to a Region. `session.rs`: those for a
//!   caller without a certificate. `members.rs` remembers the nodes.
//! * `output.rs`: all output, as tables or JSON, of the values in `row.rs`. `failure.rs` has the errors
//!   of commands. `csv.rs` and `shell.rs` write text for spreadsheets and shells.
//! * `new_file.rs` and `atomic_file.rs`: files for results, and files that are replaced in one
//!   step.
//! * `invitation.rs`: the line that one command prints to invite a node, and another reads.
//! * `log.rs` and `signals.rs` are for commands that keep running. `config_file.rs` has the options that name a
//!   node's configuration.

// All output goes through `output.rs`, which reports write errors and escapes control characters.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod atomic_file;
mod config_file;
mod connect;
mod csv;
mod failure;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
pub mod invitation;
mod log;
mod members;
mod new_file;
pub mod output;
pub mod pem;
mod progress;
pub mod prompt;
mod row;
mod session;
mod shell;
mod signals;

pub use atomic_file::{AtomicFile, replace_file};
pub use config_file::{ConfigFile, DEFAULT_CONFIG_FILE, Overrides};
pub use connect::ConnectArgs;
pub use csv::csv_row;
pub use failure::{Exit, Failure};
pub use log::{LogFormat, set_log_filter, start_log};
pub use new_file::NewFile;
pub use progress::{progress, status_line, with_spinner};
pub use row::{Columns, Fields, Row, value};
pub use session::{SessionArgs, has_option};
pub use shell::shell_word;
pub use signals::{on_stop_signal, shutdown_signal};
