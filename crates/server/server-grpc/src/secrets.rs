//! `keyward.v1.SecretsService`: translates between its messages and the service.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use keyward_api::date;
use keyward_env::RealEnv;
use keyward_proto::v1;
use keyward_service::{
    AwaitedSnapshot, ExposedSecret, Kms, OpenStep, OperatorCall, ReplacementStatus,
};

use crate::adapters::{Handled, Handlers, Pieces};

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

impl Handlers {
    pub async fn replace_secrets(
        &self,
        call: OperatorCall,
        r: &v1::ReplaceSecretsRequest,
    ) -> Handled {
        self.kms
            .secrets
            .replace(call, r.number, crate::common::old_certificates(r.end_old_certificates))
            .await
    }

    pub async fn get_secret_replacement(
        &self,
        call: OperatorCall,
    ) -> Handled<v1::GetSecretReplacementResponse> {
        Ok(v1::GetSecretReplacementResponse {
            last: self.kms.secrets.status(&call).await.map(replacement),
        })
    }

    pub async fn list_exposed_secrets(
        &self,
        call: OperatorCall,
        r: &v1::ListExposedSecretsRequest,
    ) -> Handled<v1::ListExposedSecretsResponse> {
        let (page, has_more) = self.kms.secrets.list_exposed(call, r.marker.clone()).await?;
        let next_marker = page.last().filter(|_| has_more).map(ExposedSecret::marker);
        let secrets = page.into_iter().map(|one| v1::ExposedSecret {
            kind: one.kind.to_owned(),
            id: one.id,
            owner: one.owner,
            action: one.action,
        });
        Ok(v1::ListExposedSecretsResponse { secrets: secrets.collect(), next_marker })
    }
}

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
