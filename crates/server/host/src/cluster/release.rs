//! `keyward cluster found`, which is also a step of `keyward setup found`: the operator's go-ahead for empty nodes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use keyward_connection::BootstrapError;
use keyward_env::{Env, RealEnv};
use keyward_node::bootstrap::messages::{Request, Response};
use keyward_node::bootstrap::{inputs, messages};
use keyward_node::setup::entry::RETRY_INTERVAL;
use keyward_terminal::output::{errln, print_done};
use keyward_terminal::{ConnectArgs, Failure};

use crate::cluster::{WAIT_SECONDS, given_timeout};

/// How long nodes that were just started may need to respond.
const PATIENCE: Duration = Duration::from_secs(30);

/// The options of `keyward cluster found`.
#[derive(Args, Clone, Debug)]
pub struct FoundArgs {
    /// File with the bootstrap secret
    #[arg(long, value_name = "FILE")]
    secret_file: PathBuf,
    /// How long to wait for the Region to form, in seconds
    #[arg(long, default_value_t = WAIT_SECONDS, value_name = "SECONDS")]
    timeout: u64,
}

/// What ends the wait for the nodes.
#[derive(Clone, Copy, PartialEq)]
enum Until {
    /// Each has heard the go-ahead.
    Released,
    /// Each belongs to the Region. One that restarts before that needs the go-ahead again.
    Founded,
}

/// Lets the nodes at the endpoints found their Region, and waits for it.
pub async fn found(args: FoundArgs, connect: &ConnectArgs) -> Result<(), Failure> {
    let nodes = &connect.endpoint;
    if nodes.is_empty() || nodes.iter().any(|it| keyward_client::host_and_port(it).is_none()) {
        return Err(Failure::usage("--endpoint must name each node as HOST:PORT")
            .next("pass all entries of bootstrap.peers, separated by commas"));
    }
    let patience = given_timeout(args.timeout).unwrap_or(Duration::from_secs(WAIT_SECONDS));
    send(nodes, &args.secret_file, (Until::Founded, patience)).await?;
    print_done(
        connect.output,
        "the Region exists: `keyward cluster claim` fetches the operator's certificate",
    );
    Ok(())
}

/// Lets the nodes at these addresses found their Region. Returns once each has heard that.
pub async fn release(nodes: &[String], secret_file: &Path) -> Result<(), Failure> {
    send(nodes, secret_file, (Until::Released, PATIENCE)).await
}

async fn send(
    nodes: &[String],
    secret_file: &Path,
    (until, patience): (Until, Duration),
) -> Result<(), Failure> {
    let secret = inputs::required_secret(secret_file)?;
    let (began, mut reported) = (RealEnv.boot_now(), String::new());
    loop {
        let asked = nodes.iter().map(|node| messages::send(node, &secret, &Request::Found));
        let mut reasons = Vec::new();
        for (node, response) in nodes.iter().zip(join_all(asked).await) {
            match response {
                Ok(Response::Released) if until == Until::Founded => {
                    reasons.push(format!("{node}: it is no member yet, and its log says why"));
                }
                Ok(Response::Released | Response::Founded) => {}
                Ok(_) => {
                    return Err(Failure::new(format!("{node} runs an earlier release"))
                        .next("install this one there"));
                }
                Err(error @ (BootstrapError::WrongSecret | BootstrapError::NoSecret)) => {
                    return Err(Failure::new(format!("{node}: {error}")).next(match until {
                        Until::Released => "install the kit from this directory on that machine",
                        Until::Founded => {
                            "check --secret-file, and bootstrap.secret_file on that node"
                        }
                    }));
                }
                Err(error) => reasons.push(format!("{node}: {error}")),
            }
        }
        let reasons = reasons.join("; ");
        if reasons.is_empty() {
            return Ok(());
        }
        if RealEnv.boot_now() - began >= patience {
            return Err(match until {
                Until::Released => Failure::new(format!("not all nodes respond: {reasons}")).next(
                    "install each node's kit, let this machine reach these ports, and run the command again",
                ),
                Until::Founded => Failure::new(format!("the Region has not formed in time: {reasons}"))
                    .next("start all nodes, name each in --endpoint, and run the command again"),
            });
        }
        if reasons != reported {
            errln!("waiting for the nodes: {reasons}");
            reported = reasons;
        }
        RealEnv.sleep(RETRY_INTERVAL).await;
    }
}
