//! `keyward.v1.JoinService`: translates between gRPC and the service.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use keyward_env::RealEnv;
use keyward_model::{ErrorCode, KmsError};
use keyward_proto::v1;
use keyward_proto::v1::join_service_server::JoinService;
use keyward_service::Kms;
use keyward_state::{InvitationId, RegionVersion};
use tonic::Request;

use crate::common::{Parameters, PendingAuditRecord, RequestHead, RpcResult, rpc, timeout, trace};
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
    /// Checks the invitation, makes the call and records it. An invited machine is not a principal
    /// yet, so the record names the invitation among the parameters.
    async fn run<In, Out, Fut>(
        &self,
        request: Request<In>,
        parameters: Parameters,
        work: impl FnOnce(InvitationId, In, Duration) -> Fut,
    ) -> RpcResult<Out>
    where
        Fut: Future<Output = Result<Out, KmsError>>,
    {
        let audit = self.kms.audit();
        let (trace, timeout) = (trace(&request, audit.next_request_id()), timeout(&request));
        audit.check().map_err(status)?;
        let rpc = rpc(&request)?;
        let mut parameters = parameters;
        let invitation = match request.peer().map(|peer| &peer.identity) {
            Some(PeerIdentity::Invitation(invitation)) => {
                parameters.push(("invitation", hex::encode(invitation)));
                Ok(*invitation)
            }
            _ => Err(not_invited()),
        };
        let record = PendingAuditRecord::new(&self.kms, rpc, trace, parameters);
        let result = match invitation {
            Ok(invitation) => work(invitation, request.into_inner(), timeout).await,
            Err(error) => Err(error),
        };
        record.finish(result).await
    }
}

#[tonic::async_trait]
impl JoinService for JoinServiceHandler {
    async fn join(&self, request: Request<v1::JoinRequest>) -> RpcResult<v1::JoinResponse> {
        let address = vec![("address", request.get_ref().address.clone())];
        self.run(request, address, |invitation, r, timeout| async move {
            let csr = r.certificate_signing_request;
            let newest = u8::try_from(r.newest_region_version).unwrap_or(u8::MAX);
            let newest = RegionVersion::new(newest);
            let joined = self.kms.join(invitation, &csr, r.address, newest, timeout).await?;
            Ok(v1::JoinResponse { node_id: joined.node, certificate: joined.certificate })
        })
        .await
    }

    async fn enter(&self, request: Request<v1::EnterRequest>) -> RpcResult<v1::EnterResponse> {
        self.run(request, Vec::new(), |invitation, _, timeout| async move {
            let node_id = self.kms.enter(invitation, timeout).await?;
            Ok(v1::EnterResponse { node_id })
        })
        .await
    }
}
