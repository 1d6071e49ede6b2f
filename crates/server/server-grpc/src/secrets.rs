//! `keyward.v1.SecretsService`: translates between gRPC and the service.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::{Stream, StreamExt, stream};
use keyward_api::date;
use keyward_env::RealEnv;
use keyward_proto::v1;
use keyward_proto::v1::secrets_service_server::SecretsService;
use keyward_service::{AwaitedSnapshot, ExposedSecret, Kms, OpenStep, ReplacementStatus};
use tonic::{Request, Status};

use crate::common::RpcResult;
use crate::operator::OperatorServiceHandler;

pub(crate) struct SecretsServiceHandler(pub(crate) Arc<OperatorServiceHandler>);

fn replacement(status: ReplacementStatus) -> v1::SecretReplacement {
    let step = |step: OpenStep| v1::ReplacementStep {
        name: step.name.to_owned(),
        subject: step.subject,
        automatic: step.is_automatic,
        next: step.next,
    };
    v1::SecretReplacement {
        number: status.replacement.number,
        began_at: Some(date(status.replacement.began)),
        replaced_at: status.replacement.replaced.map(date),
        of_earlier_history: status.is_of_earlier_history,
        open_steps: status.steps.into_iter().map(step).collect(),
    }
}

#[tonic::async_trait]
impl SecretsService for SecretsServiceHandler {
    async fn replace_secrets(
        &self,
        request: Request<v1::ReplaceSecretsRequest>,
    ) -> RpcResult<v1::ReplaceSecretsResponse> {
        let number = request.get_ref().number;
        let replace = |call| async move {
            self.0.kms.secrets.replace(call, number).await?;
            Ok(v1::ReplaceSecretsResponse {})
        };
        self.0.serve(&request, vec![("number", number.to_string())], replace).await
    }

    async fn get_secret_replacement(
        &self,
        request: Request<v1::GetSecretReplacementRequest>,
    ) -> RpcResult<v1::GetSecretReplacementResponse> {
        let get = |call| async move {
            let last = self.0.kms.secrets.status(&call).map(replacement);
            Ok(v1::GetSecretReplacementResponse { last })
        };
        self.0.serve(&request, Vec::new(), get).await
    }

    async fn list_exposed_secrets(
        &self,
        request: Request<v1::ListExposedSecretsRequest>,
    ) -> RpcResult<v1::ListExposedSecretsResponse> {
        let marker = &request.get_ref().marker;
        let list = |call| async move {
            let (page, has_more) = self.0.kms.secrets.list_exposed(call, marker.clone()).await?;
            let next_marker = page.last().filter(|_| has_more).map(ExposedSecret::marker);
            let secrets = page.into_iter().map(|one| v1::ExposedSecret {
                kind: one.kind.to_owned(),
                id: one.id,
                owner: one.owner,
                action: one.action,
            });
            Ok(v1::ListExposedSecretsResponse { secrets: secrets.collect(), next_marker })
        };
        self.0.serve(&request, Vec::new(), list).await
    }
}

type Pieces<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Tells an open replacement that a snapshot was sent. Create it before the snapshot begins.
pub(crate) struct SnapshotWitness(Option<(Arc<Kms<RealEnv>>, AwaitedSnapshot)>);

impl SnapshotWitness {
    pub(crate) fn new(kms: &Arc<Kms<RealEnv>>) -> Self {
        Self(kms.secrets.awaited_snapshot().map(|awaited| (Arc::clone(kms), awaited)))
    }

    /// Passes the pieces on. If all were sent without an error, the snapshot is recorded before the
    /// stream ends.
    pub(crate) fn watch<T: Send + 'static>(self, pieces: Pieces<T>) -> Pieces<T> {
        Box::pin(stream::unfold((pieces, self.0), |(mut pieces, awaited)| async move {
            let Some(piece) = pieces.next().await else {
                let (kms, snapshot) = awaited?;
                kms.secrets.record_snapshot(snapshot).await;
                return None;
            };
            let awaited = awaited.filter(|_| piece.is_ok());
            Some((piece, (pieces, awaited)))
        }))
    }
}
