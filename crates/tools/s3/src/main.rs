//! An S3 server that encrypts objects with Keyward (`docs/develop/s3.md`).
//!
//! `front.rs` shows every step of a request, `operations.rs` declares the operations, and `api/`
//! has their handlers. `store/` owns the data directory, and `format.rs` defines its encryption.
//! `listener.rs` accepts connections, and `limits.rs` limits each client. `keyward.rs` calls
//! Keyward, and `encryption.rs` gets the data keys from it. `peers.rs` reaches the servers of other
//! Regions. `names.rs` and `xml.rs` keep the names of objects intact.

mod api;
mod cache;
mod checksum;
mod config;
mod encryption;
mod error;
mod format;
mod front;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz_head.rs"]
mod fuzz_head;
mod keyward;
mod limits;
mod listener;
mod names;
mod operations;
mod payload;
mod peers;
mod request;
mod spelling;
mod store;
#[cfg(test)]
#[path = "../../../../tests/surface/command_line.rs"]
mod surface;
mod tls;
mod transfer;
mod xml;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use keyward_env::{Env, RealEnv};
#[cfg(test)]
use keyward_features as _;
use keyward_listener::Listener;
use rustix::process::{self, Resource, Rlimit, Signal};
use tokio::signal::unix::{SignalKind, signal};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::config::{Config, StartError};
use crate::front::Server;

const EXAMPLES: &str = "\
Examples:
  keyward-s3 --config /etc/keyward-s3/keyward-s3.toml
  keyward dev up --s3    # starts Keyward and this server on one machine

docs/develop/s3.md describes the setup, and deploy/keyward-s3.toml each setting.";

/// An S3 server that encrypts objects with Keyward
#[derive(Parser)]
#[command(version, after_help = EXAMPLES)]
struct Cli {
    /// The configuration file
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Log every request
    #[arg(long)]
    verbose: bool,
}

fn main() -> ExitCode {
    let arguments = Cli::parse();
    // The logs of libraries can contain whole requests.
    let level = if arguments.verbose { Level::DEBUG } else { Level::INFO };
    // Reporting a failed write of the log would panic on a full disk.
    let log = tracing_subscriber::fmt::layer()
        .with_ansi(false)
        .with_writer(io::stderr)
        .log_internal_errors(false);
    tracing_subscriber::registry()
        .with(log)
        .with(Targets::new().with_targets([("keyward_s3", level), ("keyward_listener", level)]))
        .init();
    match run(&arguments.config) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(config: &Path) -> Result<(), StartError> {
    prepare_process()?;
    let config = Config::load(config)?;
    let tls = tls::acceptor(&config.tls)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let _context = runtime.enter();
    // With a handler, a limit on the size of files fails a write, and does not end the process.
    let _file_too_large = signal(SignalKind::from_raw(Signal::XFSZ.as_raw()))?;
    tracing::info!("checking the data directory {}", config.data.display());
    let server = Arc::new(Server::open(&config)?);
    let (mut terminate, mut interrupt) =
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    let socket = runtime
        .block_on(Listener::bind(config.listen))
        .map_err(|error| StartError::Listen(error.address, error.why))?;
    writeln!(io::stdout(), "listening on https://{}", socket.address()?)?;
    RealEnv.spawn(server.keyward.clone().check_access_key());
    RealEnv.spawn(server.clone().expire_secrets());
    runtime.block_on(listener::serve(socket, tls, server, stop));
    Ok(())
}

/// Keeps keys out of core dumps and debuggers, makes new files private, and allows more open files.
fn prepare_process() -> io::Result<()> {
    keyward_env::forbid_dumps()?;
    process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    let maximum = process::getrlimit(Resource::Nofile).maximum;
    Ok(process::setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}

/// Returns the seconds since the Unix epoch.
fn now() -> i64 {
    RealEnv.wall_now_ms().div_euclid(1000)
}
