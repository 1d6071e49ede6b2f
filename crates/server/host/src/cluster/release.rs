//! Sends the operator's go-ahead to the nodes that have `bootstrap.await_operator`.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use keyward_connection::BootstrapError;
use keyward_env::{Env, RealEnv};
use keyward_node::bootstrap::messages::{Request, Response};
use keyward_node::bootstrap::{inputs, messages};
use keyward_node::setup::entry::RETRY_INTERVAL;
use keyward_terminal::Failure;
use keyward_terminal::output::errln;

/// How long nodes that were just started may need to respond.
const PATIENCE: Duration = Duration::from_secs(30);

/// Lets the nodes at these addresses found their Region. Returns once each has heard that.
pub async fn release(nodes: &[String], secret_file: &Path) -> Result<(), Failure> {
    let secret = inputs::required_secret(secret_file)?;
    let (began, mut reported) = (RealEnv.boot_now(), String::new());
    loop {
        let asked = nodes.iter().map(|node| messages::send(node, &secret, &Request::Found));
        let mut reasons = Vec::new();
        for (node, response) in nodes.iter().zip(join_all(asked).await) {
            match response {
                Ok(Response::Released) => {}
                Ok(_) => {
                    return Err(Failure::new(format!("{node} runs an earlier release"))
                        .next("install this one there"));
                }
                Err(error @ (BootstrapError::WrongSecret | BootstrapError::NoSecret)) => {
                    return Err(Failure::new(format!("{node}: {error}"))
                        .next("install the kit from this directory on that machine"));
                }
                Err(error) => reasons.push(format!("{node}: {error}")),
            }
        }
        let reasons = reasons.join("; ");
        if reasons.is_empty() {
            return Ok(());
        }
        if RealEnv.boot_now() - began >= PATIENCE {
            return Err(Failure::new(format!("not all nodes respond: {reasons}")).next(
                "install each node's kit, let this machine reach these ports, and run the command again",
            ));
        }
        if reasons != reported {
            errln!("waiting for the nodes: {reasons}");
            reported = reasons;
        }
        RealEnv.sleep(RETRY_INTERVAL).await;
    }
}
