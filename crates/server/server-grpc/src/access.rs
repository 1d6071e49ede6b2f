//! `keyward.v1.AccessService`: translates between gRPC and the actions of the service.

use std::sync::Arc;

use keyward_api::ActionRequest;
use keyward_api::actions::Action;
use keyward_env::RealEnv;
use keyward_model::KmsError;
use keyward_model::limits::{RETRY_WINDOW_HEADER, RETRY_WINDOW_MS};
use keyward_proto::v1;
use keyward_proto::v1::access_service_server::AccessService;
use keyward_service::Kms;
use tonic::Request;

use crate::common::{
    RpcResult, caller, invocation_id, record_rejection, respond, rpc, timeout, trace,
};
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
        let invocation_id = invocation_id(&request);
        let v1::CallActionRequest { action, parameters } = request.into_inner();
        let result = match Action::named(&action) {
            Some(action) => {
                let request = ActionRequest { action, parameters };
                kms.invoke_action(&caller, &request, &trace, timeout, invocation_id).await
            }
            None => {
                let error = kms.identities.check_action_rate(&caller).err().unwrap_or_else(|| {
                    KmsError::validation(format!("there is no action '{action:.64}'"))
                });
                Err(record_rejection(kms, rpc, Some(&caller), &trace, error).await)
            }
        };
        let result = result.map(|response| v1::CallActionResponse { json: response.0.to_string() });
        let mut response = respond(result, trace.request_id)?;
        response.metadata_mut().insert(RETRY_WINDOW_HEADER, (RETRY_WINDOW_MS / 1000).into());
        Ok(response)
    }
}
