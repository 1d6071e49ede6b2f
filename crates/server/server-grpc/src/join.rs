//! `keyward.v1.JoinService`: translates between gRPC and the service.

use std::future::Future;
use std::sync::Arc;

use keyward_env::RealEnv;
use keyward_model::{ErrorCode, KmsError};
use keyward_proto::v1;
use keyward_proto::v1::join_service_server::JoinService;
use keyward_service::{Kms, OperatorCall};
use keyward_state::{InvitationId, RegionVersion};
use tonic::Request;

use crate::common::{Parameters, RequestHead, RpcResult, operator_request, respond};
use crate::errors::status;
use keyward_connection::PeerIdentity;

/// Returns the error for a caller without an invitation.
pub(crate) fn not_invited() -> KmsError {
    let why = "only the certificate of an invitation may call JoinService: use `keyward cluster \
               join`";
    KmsError::new(ErrorCode::AccessDeniedException, why)
}

/// Handles the calls of invited machines.
pub struct JoinServiceHandler {
    pub(crate) kms: Arc<Kms<RealEnv>>,
}

impl JoinServiceHandler {
    /// Passes an RPC to the pipeline. An invited machine is not a principal yet, so the audit record
    /// names the invitation among the parameters.
    async fn serve<T: Send, F: Future<Output = Result<T, KmsError>> + Send>(
        &self,
        request: &Request<impl prost::Message>,
        mut parameters: Parameters,
        handler: impl FnOnce(OperatorCall<InvitationId>) -> F + Clone + Send + Sync,
    ) -> RpcResult<T> {
        // The router has rejected and recorded other callers.
        let Some(PeerIdentity::Invitation(invitation)) = request.peer().map(|peer| &peer.identity)
        else {
            return Err(status(not_invited()));
        };
        parameters.push(("invitation", hex::encode(invitation)));
        let call = operator_request(&self.kms, request, parameters)?;
        let id = call.trace.request_id;
        respond(self.kms.call_operator(call, invitation, handler).await, id)
    }
}

#[tonic::async_trait]
impl JoinService for JoinServiceHandler {
    async fn join(&self, request: Request<v1::JoinRequest>) -> RpcResult<v1::JoinResponse> {
        let r = request.get_ref();
        self.serve(&request, vec![("address", r.address.clone())], |call| async move {
            let csr = &r.certificate_signing_request;
            let newest = u8::try_from(r.newest_region_version).unwrap_or(u8::MAX);
            let newest = RegionVersion::new(newest);
            self.kms.cluster.check_machine(r.clock_ms, r.lease_ms, r.root_id.as_deref())?;
            let joined = self.kms.cluster.join(call, csr, r.address.clone(), newest).await?;
            Ok(v1::JoinResponse { node_id: joined.node, certificate: joined.certificate })
        })
        .await
    }

    async fn enter(&self, request: Request<v1::EnterRequest>) -> RpcResult<v1::EnterResponse> {
        self.serve(&request, Vec::new(), |call| async move {
            let node_id = self.kms.cluster.enter(call).await?;
            Ok(v1::EnterResponse { node_id })
        })
        .await
    }
}
