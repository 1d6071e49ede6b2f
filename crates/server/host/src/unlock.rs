//! `keyward root unlock`, and what `keyward cluster status` says of locked nodes.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use keyward_env::{Env, RealEnv};
use keyward_node::recovery_key::read_private;
use keyward_node::unlock::{Lock, give_pad, lock_at};
use keyward_proto::v1;
use keyward_terminal::output::print_done;
use keyward_terminal::{ConnectArgs, Failure, with_spinner};

/// How long the node may take to start listening.
const PATIENCE: Duration = Duration::from_secs(15);

/// The options of `keyward root unlock`.
#[derive(Args)]
pub struct UnlockArgs {
    /// The node's own gRPC address, and not that of a balancer
    #[arg(value_name = "HOST:PORT", value_parser = parse_address)]
    address: String,
    /// The Region's recovery key, which stays on this machine; `-` is standard input. For a key in shares, give it
    /// once for each share
    #[arg(long, value_name = "FILE", required_unless_present = "node")]
    recovery_key: Vec<PathBuf>,
    /// Id of the node, which has moved to this address. The other members unlock it there
    #[arg(long, conflicts_with = "recovery_key")]
    node: Option<u64>,
}

fn parse_address(text: &str) -> Result<String, &'static str> {
    let address = keyward_client::host_and_port(text).map(|_| text.to_owned());
    address.ok_or("expected HOST:PORT, for example kms-1.example.com:7100")
}

async fn await_lock(address: &str) -> Result<Option<Lock>, Failure> {
    let end = RealEnv.boot_now() + PATIENCE;
    loop {
        match lock_at(address).await {
            Ok(lock) => return Ok(lock),
            Err(error) if RealEnv.boot_now() >= end => {
                return Err(Failure::new(format!("no node answers at {address}: {error}"))
                    .next("start the node, and name its own gRPC address"));
            }
            Err(_) => RealEnv.sleep(Duration::from_millis(100)).await,
        }
    }
}

pub async fn unlock(connect: &ConnectArgs, args: UnlockArgs) -> Result<(), Failure> {
    let UnlockArgs { address, recovery_key, node } = args;
    if let Some(node_id) = node {
        connect
            .operator()?
            .call(v1::UnlockNodeRequest { node_id, address: address.clone() })
            .await?;
    } else {
        let keys = read_private(&recovery_key)?;
        let Some(lock) = with_spinner("waiting for the node", await_lock(&address)).await? else {
            print_done(connect.output, &format!("the node at {address} is not locked"));
            return Ok(());
        };
        let sealed = lock.sealed_pad.unwrap_or_default();
        let pad =
            keys.iter().find_map(|key| keyward_splits::open_recovery_pad(&key.secret, &sealed));
        let pad = pad.ok_or_else(|| {
            Failure::new(format!("this recovery key does not unlock the node at {address}")).next(
                format!(
                    "pass the key that the Region had when this node last ran. It waits for {}",
                    lock.waits_for
                ),
            )
        })?;
        let given = give_pad(&address, (pad.id, pad.key), async { Ok(pad) }).await;
        given.map_err(|error| {
            Failure::new(format!("cannot unlock the node at {address}: {error}"))
        })?;
    }
    print_done(connect.output, &format!("the node at {address} is unlocked"));
    Ok(())
}

/// Adds to the failure of a call whom the locked nodes among its endpoints wait for.
pub async fn with_locks(connect: &ConnectArgs, failure: Failure) -> Failure {
    let lock = async |address: &String| {
        let lock = RealEnv.timeout(Duration::from_secs(1), lock_at(address)).await?.ok()??;
        Some(format!("the node at {address} is locked, and waits for {}", lock.waits_for))
    };
    let locks =
        Vec::from_iter(join_all(connect.endpoint.iter().map(lock)).await.into_iter().flatten());
    if locks.is_empty() { failure } else { failure.next(locks.join("; ")) }
}
