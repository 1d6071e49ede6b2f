//! A single node that needs no faults and no reset runs in the process of `dev up`.

use std::sync::Arc;

use keyward_node::{Config, Overrides};
use keyward_terminal::Failure;
use tokio::signal::unix::{SignalKind, signal};

use crate::fault;
use crate::s3::S3Servers;
use crate::start::Start;

pub(crate) async fn run(
    mut start: Start,
    mut s3: S3Servers,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), Failure> {
    fault::clear(&start.directory);
    let dev_region = &start.regions[0];
    let overrides =
        Overrides { log: Some("warn,openraft=error".to_owned()), ..Overrides::default() };
    let config =
        Config::load_file(&dev_region.config_path(1), &overrides).map_err(Failure::from_error)?;
    keyward_node::start_log(&config.observe);
    let stop = Arc::new(tokio::sync::Notify::new());
    let stopped = Arc::clone(&stop);
    // SIGHUP reloads a service. This node ends with its terminal instead.
    let mut hangup = signal(SignalKind::hangup()).map_err(|e| Failure::new(e.to_string()))?;
    let development = start.emulation.development(dev_region)?;
    let stopping = Box::pin(async move {
        tokio::select! {
            () = shutdown => {}
            _ = hangup.recv() => {}
            () = stopped.notified() => {}
        }
    });
    let mut node = keyward_node::run_for_development(config, development, stopping);
    let supervisor = async {
        start.create().await?;
        s3.start(&start.regions).await?;
        start.announce(&s3).await?;
        Err::<(), _>(s3.supervise().await)
    };
    let result = tokio::select! {
        // The node could not start, or was stopped.
        ended = &mut node => ended,
        failed = supervisor => {
            stop.notify_one();
            failed.and(node.await)
        }
    };
    s3.stop().await;
    result
}
