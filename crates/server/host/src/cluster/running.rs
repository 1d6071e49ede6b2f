//! Runs a node in this process, for the time of a command.

use std::sync::Arc;

use keyward_node::bootstrap::Start;
use keyward_node::config::Config;
use keyward_node::server;
use keyward_terminal::{Failure, set_log_filter, start_log};

/// Starts a log that has only warnings and errors.
pub fn start_quiet_log(config: &Config) {
    start_log("warn,openraft=error", config.observe.log_format);
}

/// Runs the node in this process until `work` is done, then stops it.
pub async fn with_running_node<T>(
    config: &Config,
    start: Start,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let stop = Arc::new(tokio::sync::Notify::new());
    let stopped = Arc::clone(&stop);
    let node = server::run_for_setup(config.clone(), start, async move {
        tokio::select! {
            () = keyward_terminal::shutdown_signal() => {}
            () = stopped.notified() => {}
        }
    });
    tokio::pin!(node);
    tokio::pin!(work);
    let result = tokio::select! {
        ended = &mut node => {
            return Err(ended.err().unwrap_or_else(|| Failure::new("the node was stopped")));
        }
        result = &mut work => result,
    };
    // The node's tasks report its stop as a fault. A real one is in the result.
    let _ = set_log_filter("off");
    stop.notify_one();
    let ended = node.await;
    let value = result?;
    ended.map(|()| value)
}
