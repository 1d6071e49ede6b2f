//! Calls whose request says which RPC or action it is, and whose declaration says how to retry it.

use std::collections::BTreeMap;

use http::uri::PathAndQuery;
use keyward_api::Rpc;
use keyward_api::actions::{self, Action, Call};
use keyward_env::BoxFuture;
use keyward_proto::{Unary, v1};
use tonic::client::Grpc;
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use super::{Break, Channel, Client, DetailedError, Retry};

/// The lists of quotas have no pages. This holds the most quotas with the longest names.
const QUOTA_LIST_BYTES_MAX: usize = keyward_model::limits::QUOTAS_MAX * 1024;
/// The RPCs whose changes have an invocation id.
const WITH_RECEIPTS: [&str; 2] = ["/keyward.v1.KeyService/", "/keyward.v1.AccessService/"];

const fn retry_of(changes: bool) -> Retry {
    if changes { Retry::IfUnsent } else { Retry::Safe }
}

async fn send<R: Unary>(
    channel: Channel,
    request: Request<R>,
) -> Result<Response<R::Response>, Status> {
    let mut grpc = Grpc::new(channel);
    if R::PATH.starts_with("/keyward.v1.QuotaService/") {
        grpc = grpc.max_decoding_message_size(QUOTA_LIST_BYTES_MAX);
    }
    grpc.ready().await.map_err(|error| Status::from_error(Box::new(error)))?;
    grpc.unary(request, PathAndQuery::from_static(R::PATH), tonic_prost::ProstCodec::default())
        .await
}

impl Client {
    /// Calls the RPC of a request, such as `v1::EncryptRequest`. A change is retried as with [`Retry::IfUnsent`].
    pub fn call<R: Unary>(&self, request: R) -> BoxFuture<'_, Result<R::Response, DetailedError>> {
        self.call_with(retry_of(Rpc::at(R::PATH).is_none_or(|rpc| rpc.changes)), request)
    }

    /// Like [`Self::call`], for a caller that knows whether this request can be repeated.
    pub fn call_with<R: Unary>(
        &self,
        retry: Retry,
        request: R,
    ) -> BoxFuture<'_, Result<R::Response, DetailedError>> {
        match WITH_RECEIPTS.iter().any(|service| R::PATH.starts_with(service)) {
            true => Box::pin(self.invoke(retry, request, send::<R>)),
            false => Box::pin(self.run(retry, request, send::<R>)),
        }
    }

    /// Like [`Self::call`], without retries. If the preferred node does not serve, the next call goes to the next node.
    pub async fn call_once<R: Unary>(&self, request: R) -> Result<R::Response, DetailedError> {
        self.once(request, send::<R>).await
    }

    /// Like [`Self::call_once`]. The call's audit record has `remark` at the start of its `userAgent`.
    pub async fn call_once_with_remark<R: Unary>(
        &self,
        request: R,
        remark: &str,
    ) -> Result<R::Response, DetailedError> {
        let send = |channel, mut request: Request<R>| {
            // A header cannot have control characters.
            if let Ok(remark) = remark.parse() {
                request.metadata_mut().insert("user-agent", remark);
            }
            send(channel, request)
        };
        self.once(request, send).await
    }

    /// Like [`Self::call_action`], with the types of the action.
    pub async fn act<A: Call>(
        &self,
        request: actions::Request<A>,
    ) -> Result<A::Response, DetailedError> {
        let (action, parameters) = request.into_parts();
        let json = self.send_action(action, parameters).await?;
        // The parser's error could quote a secret.
        serde_json::from_str(&json).map_err(|_| {
            let message = "cannot read the node's response: use the node's version of keyward";
            let mut error = DetailedError::from(Status::internal(message));
            error.0.cause = Break::Unreadable;
            error
        })
    }

    pub(super) async fn send_action(
        &self,
        action: String,
        parameters: BTreeMap<String, String>,
    ) -> Result<Zeroizing<String>, DetailedError> {
        let retry = retry_of(Action::named(&action).is_none_or(Action::changes));
        Ok(self.call_with(retry, v1::CallActionRequest { action, parameters }).await?.json.into())
    }
}
