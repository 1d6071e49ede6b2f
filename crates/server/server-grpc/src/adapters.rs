//! Passes the RPCs of operators and invited machines through the pipeline. `build.rs` generates an adapter
//! for each, which calls the method of [`Handlers`] with the RPC's name.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::Stream;
use keyward_connection::{PeerIdentity, Terminator};
use keyward_env::RealEnv;
use keyward_model::limits::REQUEST_BYTES_MAX;
use keyward_model::{KmsError, Region};
use keyward_service::{Kms, OperatorCall};
use keyward_state::{InvitationId, Purpose, Timers};
use tonic::service::Routes;
use tonic::{Request, Status};

use crate::common::{RequestHead, RpcResult, caller, operator_request, record_rejection, respond};
use crate::errors::status;
use crate::parameters::Parameters;
use crate::snapshot::Spools;

/// What a handler returns.
pub(crate) type Handled<T = ()> = Result<T, KmsError>;

/// The messages of a stream.
pub(crate) type Pieces<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[allow(
    unused_mut,
    unused_variables,
    clippy::let_and_return,
    reason = "all adapters have one shape"
)]
mod generated {
    use keyward_env::BoxFuture;
    use keyward_proto::v1;
    use zeroize::Zeroize;

    use super::*;
    use crate::parameters;

    struct Adapters(Arc<Handlers>);

    include!(concat!(env!("OUT_DIR"), "/adapters.rs"));
}

pub(crate) use generated::{SECRET_FIELDS, add_services};

/// Handles operators' calls on one node.
pub(crate) struct Handlers {
    pub(crate) kms: Arc<Kms<RealEnv>>,
    /// The node's configured Region.
    pub(crate) region: Region,
    /// The node's configured timers.
    pub(crate) timers: Timers,
    pub(crate) terminator: Terminator,
    pub(crate) spools: Arc<Spools>,
}

impl Handlers {
    /// Passes an RPC to the pipeline. The audit record and approvers see the `parameters`.
    pub(crate) async fn serve<T: Send, F: Future<Output = Result<T, KmsError>> + Send>(
        &self,
        request: &Request<impl prost::Message>,
        parameters: Parameters,
        handler: impl FnOnce(OperatorCall) -> F + Clone + Send + Sync,
    ) -> RpcResult<T> {
        let call = operator_request(&self.kms, request, parameters)?;
        let id = call.trace.request_id;
        let result = match caller(request) {
            Ok(caller) => self.kms.call_operator(call, &caller, handler).await,
            Err(error) => {
                Err(record_rejection(&self.kms, call.rpc, None, &call.trace, error).await)
            }
        };
        let mut response = respond(result, id)?;
        if let Some(members) = self.members_header() {
            response.metadata_mut().insert(keyward_model::limits::MEMBERS_HEADER, members);
        }
        Ok(response)
    }

    /// A caller that knows only a balancer needs these addresses while no node is ready. Those of a development
    /// Region would lead around its faults.
    fn members_header(&self) -> Option<tonic::metadata::AsciiMetadataValue> {
        self.kms
            .node()
            .state()
            .region
            .as_ref()
            .filter(|facts| facts.purpose == Purpose::Production)?;
        let members = self.kms.node().members().into_iter().map(|member| member.address);
        Vec::from_iter(members).join(",").parse().ok()
    }

    /// Passes an RPC to the pipeline. An invited machine is not a principal yet, so the audit record
    /// names the invitation among the parameters.
    async fn serve_invited<T: Send, F: Future<Output = Result<T, KmsError>> + Send>(
        &self,
        request: &Request<impl prost::Message>,
        mut parameters: Parameters,
        handler: impl FnOnce(OperatorCall<InvitationId>) -> F + Clone + Send + Sync,
    ) -> RpcResult<T> {
        // The router has rejected and recorded other callers.
        let Some(PeerIdentity::Invitation(invitation)) = request.peer().map(|peer| &peer.identity)
        else {
            return Err(status(crate::join::not_invited()));
        };
        parameters.push(("invitation", hex::encode(invitation)));
        let call = operator_request(&self.kms, request, parameters)?;
        let id = call.trace.request_id;
        respond(self.kms.call_operator(call, invitation, handler).await, id)
    }
}
