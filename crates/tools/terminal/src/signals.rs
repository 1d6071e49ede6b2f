//! Ctrl-C and SIGTERM, for commands that must clean up before they end.

use keyward_env::{Env, RealEnv};
use tokio::signal::unix::{SignalKind, signal};

use crate::{Exit, Failure};

/// Calls `stop` at the first Ctrl-C or SIGTERM, with the exit status for that signal. A Ctrl-C after
/// that ends the program. Another SIGTERM does nothing, because `timeout` sends two.
///
/// # Errors
/// Fails if the system refuses a handler.
pub fn on_stop_signal(stop: impl FnOnce(Exit) + Send + 'static) -> Result<(), Failure> {
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Failure::from_error)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(Failure::from_error)?;
    // A terminal that closes stops a command too. Under `nohup`, there is none.
    let has_terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
    let mut hangup =
        signal(if has_terminal { SignalKind::hangup() } else { SignalKind::terminate() })
            .map_err(Failure::from_error)?;
    RealEnv.spawn(async move {
        stop(tokio::select! {
            _ = interrupt.recv() => Exit::Interrupted,
            _ = terminate.recv() => Exit::Terminated,
            _ = hangup.recv() => Exit::Terminated,
        });
        if interrupt.recv().await.is_some() {
            std::process::exit(Exit::Interrupted as i32);
        }
    });
    Ok(())
}

/// Completes on SIGTERM or SIGINT. Signals count from this call on, so a node that is still
/// starting stops once it is up.
pub fn shutdown_signal() -> impl Future<Output = ()> + Send {
    let terminate = signal(SignalKind::terminate());
    let interrupt = signal(SignalKind::interrupt());
    async {
        match (terminate, interrupt) {
            (Ok(mut terminate), Ok(mut interrupt)) => {
                tokio::select! {
                    _ = terminate.recv() => {}
                    _ = interrupt.recv() => {}
                }
            }
            _ => std::future::pending().await,
        }
    }
}
