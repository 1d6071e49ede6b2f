//! Runs the node of a rehearsal, and has it use its keys. The node is part of this process, so it
//! cannot outlive the command.

use std::path::Path;
use std::time::Duration;

use keyward_client::{Client, ClientConfig};
use keyward_env::{Env, RealEnv};
use keyward_node::{Config, Overrides};
use keyward_proto::v1;
use keyward_terminal::{ConnectArgs, Failure, pem};
use tokio::sync::oneshot;

use super::report::Report;
use super::restore::CONFIG_FILE;
use super::show_step;

const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the node may take for its start, or for a page. A large state takes a while to load.
const PATIENCE: Duration = Duration::from_secs(600);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the node in `directory`, adds the results for all its keys to `report`, and stops it.
pub async fn test_keys(
    connect: &ConnectArgs,
    directory: &Path,
    allow_unlocked: bool,
    report: &mut Report,
    stopped: impl Future<Output = Failure>,
) -> Result<(), Failure> {
    let mut config = Config::load_file(&directory.join(CONFIG_FILE), &Overrides::default())
        .map_err(Failure::from_error)?;
    (config.hsm.allow_unlocked, config.node.drain_seconds) = (allow_unlocked, Some(0));
    let client = Client::new(&ClientConfig {
        endpoints: vec![config.address()],
        authority: pem::read_authorities(&config.tls.authority)?,
        certificate: pem::read_chain(&directory.join("operator.pem"))?,
        private_key: pem::read_private_key(&directory.join("operator.key"))?,
        timeout: CALL_TIMEOUT,
    })?;
    let (stop, is_stopping) = oneshot::channel::<()>();
    let until_dropped = async move { drop(is_stopping.await) };
    let mut node = Box::pin(keyward_node::run(config, until_dropped));
    let result = tokio::select! {
        failure = stopped => Err(failure),
        ended = &mut node => {
            let failure = ended.err().unwrap_or_else(|| Failure::new("it has stopped"));
            return Err(failure.about("the node of the rehearsal"));
        }
        result = test_pages(connect, &client, report) => result,
    };
    drop((client, stop));
    // The results do not depend on how the node ends, and its files are removed next.
    tokio::select! {
        _ = node => {}
        () = RealEnv.sleep(STOP_TIMEOUT) => {}
    }
    result
}

async fn test_pages(
    connect: &ConnectArgs,
    client: &Client,
    report: &mut Report,
) -> Result<(), Failure> {
    let (mut marker, mut shown) = (None, RealEnv.boot_now());
    loop {
        let mut page = test_page(client, marker).await?;
        marker = page.next_marker.take();
        report.add(page);
        if marker.is_none() {
            return Ok(());
        }
        if RealEnv.boot_now() >= shown + PROGRESS_INTERVAL {
            show_step(connect, &report.progress());
            shown = RealEnv.boot_now();
        }
    }
}

async fn test_page(
    client: &Client,
    marker: Option<String>,
) -> Result<v1::TestKeyMaterialsResponse, Failure> {
    let ends = RealEnv.boot_now() + PATIENCE;
    loop {
        let request = v1::TestKeyMaterialsRequest { marker: marker.clone() };
        let call = client.call(request);
        match call.await {
            Ok(page) => return Ok(page),
            Err(error)
                if (error.retryable || error.code.is_none()) && RealEnv.boot_now() < ends =>
            {
                RealEnv.sleep(RETRY_PAUSE).await;
            }
            Err(error) => {
                return Err(Failure::new(format!("the rehearsal does not test its keys: {error}")));
            }
        }
    }
}
