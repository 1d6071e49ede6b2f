//! `grpc.health.v1`: `SERVING` means what "ready" means at `/readyz`.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use keyward_env::{Env, RealEnv};
use keyward_service::Kms;
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

/// The interval between the checks of a `Watch`.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// The services that a client can ask about. The empty name stands for the whole process.
const SERVICES: [&str; 11] = [
    "",
    "keyward.v1.KeyService",
    "keyward.v1.DataPlane",
    "keyward.v1.AccessService",
    "keyward.v1.OperatorService",
    "keyward.v1.QuotaService",
    "keyward.v1.RegionService",
    "keyward.v1.SnapshotService",
    "keyward.v1.AuditService",
    "keyward.v1.HsmService",
    "keyward.v1.SecretsService",
];

/// The health of one node.
#[derive(Clone)]
pub(crate) struct HealthHandler {
    pub(crate) kms: Arc<Kms<RealEnv>>,
    /// Becomes true when the server stops. Then watches end, so that it need not wait for them.
    pub(crate) stopping: watch::Receiver<bool>,
}

impl HealthHandler {
    async fn status(&self) -> HealthCheckResponse {
        let status = match self.kms.check_ready().await {
            Ok(()) => ServingStatus::Serving,
            Err(_) => ServingStatus::NotServing,
        };
        HealthCheckResponse { status: status.into() }
    }

    /// Returns the status once it differs from `last`, or `None` if the server stops first.
    async fn next_status(&self, last: Option<HealthCheckResponse>) -> Option<HealthCheckResponse> {
        let mut stopping = self.stopping.clone();
        loop {
            let has_stopped = *stopping.borrow();
            let status = self.status().await;
            if Some(status) != last {
                return Some(status);
            }
            if has_stopped || stopping.has_changed().is_err() {
                return None;
            }
            RealEnv.timeout(WATCH_INTERVAL, stopping.changed()).await;
        }
    }
}

fn check_service(request: &Request<HealthCheckRequest>) -> Result<(), Status> {
    match SERVICES.contains(&request.get_ref().service.as_str()) {
        true => Ok(()),
        false => Err(Status::not_found("there is no such service: use the empty name")),
    }
}

#[tonic::async_trait]
impl Health for HealthHandler {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        check_service(&request)?;
        Ok(Response::new(self.status().await))
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        check_service(&request)?;
        let changes = stream::unfold((self.clone(), None), |(this, last)| async move {
            let status = this.next_status(last).await?;
            Some((Ok(status), (this, Some(status))))
        });
        Ok(Response::new(Box::pin(changes)))
    }
}
