//! `keyward server`: starts one node from its configuration, and runs it until shutdown.
//!
//! A node passes three stages, and each is made from the one before:
//!
//! 1. `locked.rs`: it has bound its ports, and has opened no secret. A node whose root is of the kind `peers`
//!    first waits for the other half of that (`unlock.rs`).
//! 2. `unlocked.rs`: it has opened its roots and its TLS key, and its consensus runs.
//! 3. `serving.rs`: it records and serves calls, until `stop.rs` ends that.
//!
//! `check.rs` checks a configuration without a start, and `reload.rs` follows its changes.

mod check;
mod locked;
mod reload;
mod serving;
mod stop;
mod unlocked;

use futures_util::future::{FusedFuture, FutureExt};
use keyward_env::{BoxFuture, LocalBoxFuture};
use keyward_terminal::Failure;
use tokio::signal::unix::{SignalKind, signal};

pub use self::check::check;
use self::check::reject_development_settings;
use self::locked::Locked;
use self::serving::Run;
use self::unlocked::Unlocked;
use crate::bootstrap::{self, Start};
use crate::config::Config;
use crate::development::Development;

/// What a node process is started for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunMode {
    /// Serves requests until shutdown.
    Serve,
    /// Creates or joins a Region, then exits.
    Setup,
}

/// Runs a node until `stop` completes or a fatal error occurs.
pub async fn run(config: Config, stop: impl Future<Output = ()> + Send) -> Result<(), Failure> {
    reject_development_settings(&config)?;
    run_boxed(config, None, None, Box::pin(stop)).await
}

/// Does the same as [`run`], for the time of a command that creates or joins a Region.
pub async fn run_for_setup(
    config: Config,
    start: Start,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), Failure> {
    reject_development_settings(&config)?;
    run_boxed(config, Some(start), None, Box::pin(stop)).await
}

/// Does the same as [`run`], for a node of a development Region. Its configuration may also delay
/// replication.
pub fn run_for_development(
    config: Config,
    development: Development,
    stop: BoxFuture<'_, ()>,
) -> LocalBoxFuture<'_, Result<(), Failure>> {
    run_boxed(config, None, Some(development), stop)
}

fn run_boxed(
    config: Config,
    setup: Option<Start>,
    development: Option<Development>,
    stop: BoxFuture<'_, ()>,
) -> LocalBoxFuture<'_, Result<(), Failure>> {
    let mode = if setup.is_some() { RunMode::Setup } else { RunMode::Serve };
    Box::pin(async move {
        let mut stop = stop.fuse();
        let result =
            run_node(config.clone(), (mode, setup), development, Box::pin(&mut stop)).await;
        if let Some(failure) = result.as_ref().err().filter(|_| mode == RunMode::Serve)
            && !stop.is_terminated()
        {
            tokio::select! {
                () = crate::unwritable::report(&config, failure) => {}
                () = stop => {}
            }
        }
        result
    })
}

async fn run_node(
    config: Config,
    (mode, setup): (RunMode, Option<Start>),
    mut development: Option<Development>,
    mut stop: BoxFuture<'_, ()>,
) -> Result<(), Failure> {
    fail_writes_beyond_size_limit()?;
    // From here on, SIGHUP does not end the process.
    let hangup = match mode {
        RunMode::Serve => Some(
            signal(SignalKind::hangup())
                .map_err(|e| Failure::new(format!("cannot handle SIGHUP: {e}")))?,
        ),
        RunMode::Setup => None,
    };
    keyward_outgoing::check_proxy().map_err(Failure::from_error)?;
    crate::retired::check(&config.node.data)?;
    crate::reserve::make_room(&config);
    crate::data_version::check(&config.node.data).await?;
    let start = match setup {
        None => bootstrap::wait(&config, &mut stop).await?,
        given => given,
    };
    let Some(start) = start else { return Ok(()) };
    tokio::select! {
        biased;
        unlocked = crate::unlock::at_start(&config) => unlocked?,
        () = &mut stop => return Ok(()),
    }
    let locked = Locked::bind(&config, mode).await?;
    let unlocked = Unlocked::open(&config, locked, development.as_mut()).await?;
    serving::serve(config, unlocked, Run { mode, development, start, hangup }, stop).await
}

/// Makes writes beyond `RLIMIT_FSIZE` fail, as on a full disk. By default, SIGXFSZ would end the
/// process.
fn fail_writes_beyond_size_limit() -> Result<(), Failure> {
    let kind = SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw());
    // The handler stays installed after the listener is dropped.
    let listening = signal(kind);
    listening.map(drop).map_err(|e| Failure::new(format!("cannot handle SIGXFSZ: {e}")))
}
