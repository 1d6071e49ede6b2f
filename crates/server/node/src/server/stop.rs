//! The stop of a node: its signals, its drain, and the closing of its ports.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future;
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_server_aws::AwsServer;
use keyward_server_grpc::GrpcServer;
use keyward_server_kmip::KmipServer;
use keyward_service::Kms;
use keyward_terminal::{Failure, shutdown_signal};
use tokio::sync::{oneshot, watch};

use super::RunMode;
use crate::notify;

/// The default drain time of a node that receives health checks. With its defaults, HAProxy notices
/// an unready node after 6 s.
const DRAIN_DEFAULT: Duration = Duration::from_secs(10);
/// How long the calls in flight may take once the ports are closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// More than all steps after the drain take together.
const STOP_TIME_MAX: Duration = Duration::from_secs(20);
/// Interval between checks whether consensus has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Serves until `stop` completes or a fatal error occurs, and then stops the node.
pub async fn serve_until(
    stop: impl Future<Output = ()> + Send,
    grpc_server: GrpcServer,
    aws_server: Option<AwsServer>,
    kmip_server: Option<KmipServer>,
    kms: Arc<Kms<RealEnv>>,
    mode: RunMode,
    drain_seconds: Option<u32>,
) -> Result<(), Failure> {
    // The servers stop when `closing` is dropped.
    let (closing, closed) = watch::channel(());
    let stop_server = || {
        let mut closed = closed.clone();
        async move { drop(closed.changed().await) }
    };
    let (service, stop_grpc) = (Arc::clone(&kms), stop_server());
    let (ended, mut end) = oneshot::channel();
    RealEnv.spawn(async move {
        let result = grpc_server.serve(service, Box::pin(stop_grpc)).await;
        drop(ended.send(result));
    });
    let others = [
        aws_server.map(|server| server.serve(Arc::clone(&kms), Box::pin(stop_server()))),
        kmip_server.map(|server| server.serve(Arc::clone(&kms), Box::pin(stop_server()))),
    ];
    let start = |served: BoxFuture<'static, ()>| {
        let (ended, end) = oneshot::channel::<()>();
        RealEnv.spawn(async move {
            served.await;
            drop(ended);
        });
        end
    };
    let other_ends = future::join_all(others.into_iter().flatten().map(start));
    if mode == RunMode::Serve {
        notify::send(notify::READY);
    }
    let stop_and_drain = async {
        stop.await;
        if mode == RunMode::Serve {
            notify::send(notify::STOPPING);
            drain(&kms, drain_seconds).await;
        }
    };
    let outcome = tokio::select! {
        () = stop_and_drain => Ok(()),
        failure = fatal_error(&kms) => Err(failure),
        result = &mut end => return match result {
            Ok(Err(error)) => Err(Failure::from_error(error)),
            _ => Err(Failure::new("the gRPC server stopped unexpectedly")),
        },
    };
    if mode == RunMode::Serve && outcome.is_err() {
        notify::send(notify::STOPPING);
    }
    let closed = async {
        drop(closing);
        RealEnv.timeout(CLOSE_TIMEOUT, future::join(end, other_ends)).await;
    };
    kms.stop(closed).await;
    tracing::info!("the node has stopped");
    outcome
}

/// Makes the node unready, and lets it serve until balancers have noticed that.
async fn drain(kms: &Kms<RealEnv>, seconds: Option<u32>) {
    let time = match seconds {
        Some(seconds) => Duration::from_secs(seconds.into()),
        None if kms.is_watched() => DRAIN_DEFAULT,
        None => Duration::ZERO,
    };
    if time.is_zero() {
        return;
    }
    // Whoever has seen the drain begin can end it.
    let second_signal = shutdown_signal();
    kms.begin_drain();
    notify::send(&notify::extend_timeout(time + STOP_TIME_MAX));
    tracing::info!(seconds = time.as_secs(), "the node drains; another signal stops it now");
    RealEnv.timeout(time, second_signal).await;
}

/// Completes when consensus has stopped on this node.
async fn fatal_error(kms: &Kms<RealEnv>) -> Failure {
    loop {
        if let Some(why) = kms.node().fatal_error() {
            let failure = Failure::new(format!("consensus stopped on this node: {why}"));
            return match kms.node().is_excluded() {
                true => failure.with_exit(keyward_terminal::Exit::Rejected),
                false => {
                    failure.next("check the disk and the log above, then start the node again")
                }
            };
        }
        RealEnv.sleep(POLL_INTERVAL).await;
    }
}
