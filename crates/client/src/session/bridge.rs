//! A gRPC channel that ends in this process, where each call becomes a signed request to the AWS
//! port. The generated clients need a [`Channel`]. So failover and retries are the same code for
//! certificates and sessions.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use keyward_api::actions::Action;
use keyward_env::{Env, RealEnv};
use keyward_model::limits::INVOCATION_ID_HEADER;
use keyward_proto::v1;
use keyward_sigv4::canonical_query;
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};

use super::Session;
use super::port::{FORM, MESSAGE_BYTES_MAX};

const KEY_SERVICE: &str = "/keyward.v1.KeyService/";
const CALL_ACTION: &str = "/keyward.v1.AccessService/CallAction";
/// A flag for compression, and the length of the message.
const PREFIX_BYTES: usize = 5;

pub(super) fn channel(session: Arc<Session>, node: usize) -> Channel {
    let connect = move |_| {
        let (near, far) = tokio::io::duplex(64 << 10);
        let session = Arc::clone(&session);
        let service = hyper::service::service_fn(move |request| {
            let session = Arc::clone(&session);
            async move {
                let response = session.forward(node, request).await;
                Ok::<_, Infallible>(response.unwrap_or_else(Status::into_http))
            }
        });
        let served =
            http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(far), service);
        RealEnv.spawn(async move { drop(served.await) });
        ready(Ok::<_, Infallible>(TokioIo::new(near)))
    };
    Endpoint::from_static("http://session").connect_with_connector_lazy(tower::service_fn(connect))
}

fn internal(error: impl ToString) -> Status {
    Status::internal(error.to_string())
}

impl Session {
    async fn forward(
        &self,
        node: usize,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Status> {
        let (call, body) = request.into_parts();
        let operation = call.uri.path().strip_prefix(KEY_SERVICE);
        if operation.is_none() && call.uri.path() != CALL_ACTION {
            return Err(needs_certificate(call.uri.path()));
        }
        let frame = Limited::new(body, MESSAGE_BYTES_MAX).collect().await;
        let frame = frame.map_err(internal)?.to_bytes();
        let message = frame.slice(PREFIX_BYTES.min(frame.len())..);
        let (port, keys) = (&self.ports[node], self.credentials.keys().await?);
        let (service, mut head, body) = match operation {
            Some(operation) => {
                let mut head = port.head("application/x-protobuf")?;
                let target = format!("TrentService.{operation}").parse().map_err(internal)?;
                head.headers.insert("x-amz-target", target);
                ("kms", head, message)
            }
            None => {
                let v1::CallActionRequest { action, mut parameters } =
                    Message::decode(message).map_err(internal)?;
                let is_sts = Action::named(&action).is_some_and(|it| it.service() == "sts");
                parameters.insert("Action".to_owned(), action);
                let form = canonical_query(&parameters).into();
                (if is_sts { "sts" } else { "iam" }, port.head(FORM)?, form)
            }
        };
        if let Some(id) = call.headers.get(INVOCATION_ID_HEADER) {
            head.headers.insert(INVOCATION_ID_HEADER, id.clone());
        }
        keys.sign(service, &mut head, &body)?;
        let reply = port.send(head, body).await?;
        respond(&match operation {
            Some(_) => reply.body,
            None => {
                let json = String::from_utf8(reply.body.into()).map_err(internal)?;
                v1::CallActionResponse { json }.encode_to_vec().into()
            }
        })
    }
}

/// Returns the error for the services that only the gRPC port has.
fn needs_certificate(path: &str) -> Status {
    let detail = v1::ErrorDetail {
        code: "UnsupportedOperationException".to_owned(),
        message: format!("{path} needs a certificate: a session cannot call it"),
        ..Default::default()
    };
    super::port::typed_status(detail.encode_to_vec())
}

/// Returns the response of gRPC with one message.
fn respond(message: &[u8]) -> Result<Response<Body>, Status> {
    let length = u32::try_from(message.len()).map_err(internal)?;
    let frame = Bytes::from([&[0], &length.to_be_bytes()[..], message].concat());
    let ok = (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
    let body = Full::new(frame).with_trailers(ready(Some(Ok(HeaderMap::from_iter([ok])))));
    let response = Response::builder().header(CONTENT_TYPE, "application/grpc");
    response.body(Body::new(body)).map_err(internal)
}
