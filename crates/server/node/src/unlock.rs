//! How a node gets its root of the kind `peers` back, and helps others with theirs
//! (`docs/decisions/0043-peers-root.md`). `keyward_splits` decides what is stored. This module gives it a network.
//!
//! # Files
//! * `protocol.rs` has the messages, and the side of the one who connects. `keeper.rs` has the node's side.
//! * `lending.rs` gives the root of a running node to a command on its machine.
//! * `commands.rs` opens roots for commands, in whichever way is open.

mod commands;
mod keeper;
mod lending;
mod protocol;

use std::sync::Arc;
use std::time::Duration;

use keyward_connection::{Terminator, TlsMode};
use keyward_env::{Env, RealEnv};
use keyward_listener::Listener;
use keyward_splits::{SharedSplits, SplitError, Splits};
use keyward_terminal::Failure;

pub use self::commands::open_offline;
pub(crate) use self::keeper::Keeper;
pub(crate) use self::lending::lend;
pub use self::protocol::{Lock, give_pad, lock_at};
use crate::config::Config;
use crate::node_key::anonymous_files;
use crate::{health, notify, observe, roots, splits_file};

/// The interval at which the log repeats whom the node waits for.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// A node that is unlocked within this time does not say that it waits.
const QUIET_TIME: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Takes a step with the splits of this machine's node.
pub async fn step<T: Send + 'static>(
    config: &Config,
    step: impl FnOnce(&mut Splits) -> Result<T, SplitError> + Send + 'static,
) -> Result<T, Failure> {
    splits_file::of(config)?.step(&RealEnv, step).await.map_err(Failure::from_error)
}

/// Gives a machine without a node a new root, in the place of any that an earlier attempt has left.
pub async fn create_root(config: &Config) -> Result<(), Failure> {
    step(config, |splits| splits.keep_roots(&[]).and_then(|()| splits.add_root()).map(drop)).await
}

/// Returns TLS for a node that has no certificate, or cannot use it. It applies the limits of connections, reads
/// the headers of proxies, and serves only the protocols that need no certificate.
pub(crate) fn anonymous_terminator(config: &Config) -> Result<Terminator, Failure> {
    let tls = Terminator::new(&anonymous_files(None)?).map_err(Failure::from_error)?;
    tls.configure(config.limits, config.proxy.clone());
    Ok(tls.anonymous())
}

/// Serves the health checks of a node that cannot start yet. Never returns, unless its port is taken.
pub(crate) async fn serve_health(
    config: &Config,
    waits_for: impl Fn() -> String + Clone + Send + Sync + 'static,
) -> Failure {
    if let Some(address) = config.observe.listen {
        match Listener::bind(address).await {
            Ok(port) => {
                observe::serve_routes(port, health::waiting_routes(waits_for), config.proxy.clone())
                    .await
            }
            Err(error) => return Failure::from_error(error).next("check observe.listen"),
        }
    }
    std::future::pending().await
}

/// Unlocks a node that starts. One that also has a root of another kind does not wait long.
pub(crate) async fn at_start(config: &Config) -> Result<(), Failure> {
    match roots::kinds(config) {
        (false, _) => Ok(()),
        (true, has_other) => wait(config, has_other.then_some(QUIET_TIME)).await.map(drop),
    }
}

/// Listens at the node's address until a holder or the recovery key has unlocked it, or `patience` has ended.
/// Meanwhile it unlocks others. Returns whether it is unlocked.
pub async fn wait(config: &Config, patience: Option<Duration>) -> Result<bool, Failure> {
    let splits = splits_file::of(config)?;
    if !splits.view().is_locked {
        return Ok(true);
    }
    let listener = Listener::bind(config.node.listen).await;
    let listener =
        listener.map_err(|error| Failure::from_error(error).next("check node.listen"))?;
    let tls = anonymous_terminator(config)?;
    let keeper = Keeper::attach(&splits, &tls)?;
    let port = tls.serve(listener, TlsMode::Mutual, std::future::pending(), |_, _| async {});
    let health = async {
        match patience {
            Some(_) => std::future::pending().await,
            None => {
                let splits = Arc::clone(&splits);
                serve_health(config, move || keeper::waits_for(&splits.view())).await
            }
        }
    };
    tokio::select! {
        biased;
        is_unlocked = until_unlocked(&splits, patience) => Ok(is_unlocked),
        failure = health => Err(failure),
        _ = futures_util::future::join(port, keeper.run()) => Err(Failure::new("the listener stopped")),
    }
}

async fn until_unlocked(splits: &SharedSplits, patience: Option<Duration>) -> bool {
    let began = RealEnv.boot_now();
    let mut next_log = began + QUIET_TIME;
    while splits.view().is_locked {
        let now = RealEnv.boot_now();
        if patience.is_some_and(|it| now >= began + it) {
            return false;
        }
        if now >= next_log && patience.is_none() {
            let view = splits.view();
            let why = view.holders().next().map_or("", |_| {
                ". If such a node runs, this one was removed, has moved (`keyward root unlock ADDRESS --node ID`), or \
                 has an old disk, which only the recovery key opens"
            });
            tracing::warn!("this node is waiting for {}{why}", keeper::waits_for(&view));
            // Otherwise `systemctl start` would block until another node is started.
            notify::send(notify::READY);
            next_log = now + LOG_INTERVAL;
        }
        RealEnv
            .sleep(if now < began + QUIET_TIME { POLL_INTERVAL } else { 20 * POLL_INTERVAL })
            .await;
    }
    true
}
