//! `keyward.v1.AccessService`: translates between gRPC and the actions of the service.

use std::sync::Arc;

use keyward_api::ActionRequest;
use keyward_api::actions::Action;
use keyward_env::RealEnv;
use keyward_model::KmsError;
use keyward_proto::v1;
use keyward_proto::v1::access_service_server::AccessService;
use keyward_service::Kms;
use tonic::Request;

use crate::common::{RpcResult, caller, record_rejection, respond, rpc, timeout, trace};
use crate::errors::status;

pub(crate) struct AccessServiceHandler(pub(crate) Arc<Kms<RealEnv>>);

#[tonic::async_trait]
impl AccessService for AccessServiceHandler {
    async fn call_action(
        &self,
        request: Request<v1::CallActionRequest>,
    ) -> RpcResult<v1::CallActionResponse> {
        let (kms, caller, rpc) = (&self.0, caller(&request).map_err(status)?, rpc(&request)?);
        let (trace, timeout) = (trace(&request, kms.audit().next_request_id()), timeout(&request));
        let v1::CallActionRequest { action, parameters } = request.into_inner();
        let result = match Action::named(&action) {
            Some(action) => {
                kms.call_action(&caller, &ActionRequest { action, parameters }, &trace, timeout)
                    .await
            }
            None => {
                let error = kms.identities.check_action_rate(&caller).err().unwrap_or_else(|| {
                    KmsError::validation(format!("there is no action '{action:.64}'"))
                });
                Err(record_rejection(kms, rpc, Some(&caller), &trace, error).await)
            }
        };
        respond(
            result.map(|response| v1::CallActionResponse { json: response.0.to_string() }),
            trace.request_id,
        )
    }
}
