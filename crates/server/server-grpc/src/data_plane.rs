//! `keyward.v1.DataPlane`: many calls on one stream. This module translates messages into numbered
//! [`Call`]s and back.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use keyward_api::{Request as Message, Response as KmsResponse};
use keyward_env::RealEnv;
use keyward_model::limits::{CALL_TIMEOUT_DEFAULT, CALL_TIMEOUT_MAX};
use keyward_model::{ErrorCode, KmsError};
use keyward_proto::v1;
use keyward_proto::v1::data_plane_server::DataPlane;
use keyward_proto::v1::stream_request::Call as RequestMessage;
use keyward_proto::v1::stream_response::Outcome;
use keyward_service::{Call, Caller, Kms, Multiplex, Pipeline, StreamCall, Trace};
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};

use crate::common::{caller, connection, record_rejection, respond, rpc, timeout, trace};

/// The data plane on one node.
pub(crate) struct DataPlaneHandler {
    pub(crate) pipeline: Pipeline<RealEnv>,
    pub(crate) kms: Arc<Kms<RealEnv>>,
    /// Becomes true when the node stops. Then streams accept no further calls.
    pub(crate) stopping: watch::Receiver<bool>,
}

/// The ids of a call, which its response repeats.
struct CallId {
    /// The number that the caller chose.
    id: u64,
    request_id: [u8; 16],
}

#[tonic::async_trait]
impl DataPlane for DataPlaneHandler {
    type StreamStream = Pin<Box<dyn Stream<Item = Result<v1::StreamResponse, Status>> + Send>>;

    async fn stream(
        &self,
        request: Request<Streaming<v1::StreamRequest>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        let id = self.kms.audit().next_request_id();
        let (origin, rpc) = (trace(&request, id), rpc(&request)?);
        let accepted = match caller(&request) {
            // `authorize` waits for a lease. Without a lease, the node cannot tell whether it may
            // serve the caller, and calls on the stream would pile up.
            Ok(caller) => {
                self.kms.authorize(rpc, &caller, timeout(&request)).await.map(|()| caller)
            }
            Err(error) => Err(error),
        };
        let caller = match accepted {
            Ok(caller) => caller,
            Err(error) => {
                let caller = caller(&request).ok();
                let caller = caller.as_deref();
                let error = record_rejection(&self.kms, rpc, caller, &origin, error).await;
                return respond(Err(error), id);
            }
        };
        let connection = connection(&request).cloned();
        let kms = Arc::clone(&self.kms);
        let mut stopping = self.stopping.clone();
        let stopped = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
        let calls = request
            .into_inner()
            // A broken stream ends like a closed one: nobody would receive an error.
            .take_while(|message| std::future::ready(message.is_ok()))
            .filter_map(|message| std::future::ready(message.ok()))
            .map(move |message| numbered_call(&kms, &caller, &origin, message))
            .take_until(Box::pin(stopped));
        let replies = Multiplex::new(self.pipeline.clone(), calls).map(move |(call, result)| {
            if let (Err(error), Some(connection)) = (&result, &connection) {
                if error.is_withheld() {
                    connection.hang_up();
                    return Err(Status::unavailable("the connection was closed"));
                }
                connection.record_error(rpc, error.code);
            }
            Ok(response(call, result))
        });
        Ok(Response::new(Box::pin(replies)))
    }
}

fn numbered_call(
    kms: &Kms<RealEnv>,
    caller: &Arc<Caller>,
    origin: &Trace,
    message: v1::StreamRequest,
) -> StreamCall<CallId> {
    let request_id = kms.audit().next_request_id();
    let request = message.call.map(|call| match call {
        RequestMessage::Encrypt(r) => Message::from(r),
        RequestMessage::Decrypt(r) => Message::from(r),
        RequestMessage::ReEncrypt(r) => Message::from(r),
        RequestMessage::GenerateDataKey(r) => Message::from(r),
        RequestMessage::GenerateDataKeyWithoutPlaintext(r) => Message::from(r),
        RequestMessage::GenerateRandom(r) => Message::from(r),
    });
    let id = CallId { id: message.id, request_id };
    let Some(request) = request else {
        return (id, Err(KmsError::validation("the message has no call, or an unknown one")));
    };
    let timeout = match message.timeout_milliseconds {
        0 => CALL_TIMEOUT_DEFAULT,
        some => Duration::from_millis(u64::from(some)).min(CALL_TIMEOUT_MAX),
    };
    let mut call = Call::new(Arc::clone(caller), request, timeout);
    call.trace = Trace { request_id, ..origin.clone() };
    (id, Ok(call))
}

fn response(call: CallId, result: Result<KmsResponse, KmsError>) -> v1::StreamResponse {
    let message = result.and_then(response_message);
    v1::StreamResponse {
        id: call.id,
        request_id: call.request_id.to_vec(),
        outcome: Some(message.unwrap_or_else(|error| Outcome::Error((&error).into()))),
    }
}

fn response_message(mut message: KmsResponse) -> Result<Outcome, KmsError> {
    use std::mem::take;
    Ok(match &mut message {
        KmsResponse::Encrypt(r) => Outcome::Encrypt(take(r)),
        KmsResponse::Decrypt(r) => Outcome::Decrypt(take(r)),
        KmsResponse::ReEncrypt(r) => Outcome::ReEncrypt(take(r)),
        KmsResponse::GenerateDataKey(r) => Outcome::GenerateDataKey(take(r)),
        KmsResponse::GenerateDataKeyWithoutPlaintext(r) => {
            Outcome::GenerateDataKeyWithoutPlaintext(take(r))
        }
        KmsResponse::GenerateRandom(r) => Outcome::GenerateRandom(take(r)),
        _ => {
            let message = "the response belongs to an operation that streams do not support";
            return Err(KmsError::new(ErrorCode::KMSInternalException, message));
        }
    })
}
