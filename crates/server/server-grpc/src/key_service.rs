//! `keyward.v1.KeyService` and HTTP/2: decodes the request of any operation, passes it to the
//! [`Pipeline`], and encodes the response.
//!
//! The server that tonic generates would do the same. But for a small call, its routing, buffers
//! and header maps cost more than Keyward's own part (`docs/decisions/0016-unary-fast-path.md`).
//!
//! Format: gRPC over HTTP/2 (PROTOCOL-HTTP2.md), "Length-Prefixed-Message", "Response-Headers",
//! "Trailers-Only".

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body::{Body, Frame};
use hyper::body::Incoming;
use keyward_api::{Operation, Request as Message, Response as KmsResponse, Rpc};
use keyward_env::{Env, RealEnv};
use keyward_model::{ErrorCode, KmsError, Reason};
use keyward_raft::BoxFuture;
use keyward_service::{Call, Kms, Pipeline, ResponseFuture};
use tonic::Status;

use crate::common::{
    HttpRequestHead, caller, invocation_id, principal, record_rejection, request_id_header,
    timeout, trace,
};
use crate::connection::ConnectionContext;
use crate::errors::{GRPC_STATUS, trailers_only};
use crate::request_body::{PREFIX_BYTES, RequestBody, reserve_large};
use keyward_connection::Reservation;

/// The path prefix of the key service's methods.
const SERVICE: &str = "/keyward.v1.KeyService/";
const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const OK: HeaderValue = HeaderValue::from_static("0");

/// The key service on one node.
pub(crate) struct KeyService {
    pub(crate) pipeline: Pipeline<RealEnv>,
    pub(crate) kms: Arc<Kms<RealEnv>>,
}

/// Returns the operation that a request calls, or None if it calls another service.
pub(crate) fn operation_at(path: &str) -> Option<Result<Operation, KmsError>> {
    let name = path.strip_prefix(SERVICE)?;
    Some(Operation::named(name).ok_or_else(|| {
        let message = format!("KeyService has no method '{name}'");
        KmsError::new(ErrorCode::UnsupportedOperationException, message)
            .because(Reason::UnknownMethod)
    }))
}

/// A call from its request to its response. It can also be a call to another service that is
/// rejected before its request is read.
pub(crate) struct CallFuture {
    service: Arc<KeyService>,
    connection: Arc<ConnectionContext>,
    headers: HeaderMap,
    rpc: &'static Rpc,
    request_id: [u8; 16],
    /// When the head was read, in boot time.
    read: Duration,
    /// The time from reading the head until the first poll. Waiting for a slow body does not count.
    waited: Option<Duration>,
    step: Step,
}

enum Step {
    Receiving(Operation, RequestBody),
    Serving {
        message: ResponseFuture,
        /// Counts a large request until it has its response.
        _large: Option<Reservation>,
    },
    /// Writes the audit record of a request that does not reach the pipeline.
    Rejecting(BoxFuture<'static, KmsError>),
}

impl CallFuture {
    pub(crate) fn new(
        service: &Arc<KeyService>,
        connection: &Arc<ConnectionContext>,
        operation: Operation,
        request: Request<Incoming>,
    ) -> Self {
        let (head, body) = request.into_parts();
        Self {
            service: Arc::clone(service),
            connection: Arc::clone(connection),
            headers: head.headers,
            rpc: operation.rpc(),
            request_id: service.kms.audit().next_request_id(),
            read: RealEnv.boot_now(),
            waited: None,
            step: Step::Receiving(operation, RequestBody::new(body)),
        }
    }

    /// Rejects a call to any service, without reading its request.
    pub(crate) fn rejected(
        service: &Arc<KeyService>,
        connection: &Arc<ConnectionContext>,
        rpc: &'static Rpc,
        request: Request<Incoming>,
        error: KmsError,
    ) -> Self {
        let mut call = Self {
            service: Arc::clone(service),
            connection: Arc::clone(connection),
            headers: request.into_parts().0.headers,
            rpc,
            request_id: service.kms.audit().next_request_id(),
            read: RealEnv.boot_now(),
            waited: None,
            step: Step::Rejecting(Box::pin(std::future::pending())),
        };
        call.step = call.reject(error);
        call
    }

    fn head(&self) -> HttpRequestHead<'_> {
        HttpRequestHead { headers: &self.headers, peer: &self.connection.peer }
    }

    fn serve(&self, operation: Operation, body: Result<Bytes, KmsError>, waited: Duration) -> Step {
        let head = self.head();
        let decoded = caller(&head).and_then(|caller| {
            let body = body?;
            let large = reserve_large(&self.connection.limits, body.len())?;
            Ok((caller, decode(operation, body)?, large))
        });
        match decoded {
            Ok((caller, message, large)) => {
                let call = Call::new(caller, message, timeout(&head));
                let trace = trace(&head, self.request_id);
                let invocation_id = self.rpc.changes.then(|| invocation_id(&head)).flatten();
                let message =
                    self.service.pipeline.handle(Call { trace, invocation_id, waited, ..call });
                Step::Serving { message, _large: large }
            }
            Err(error) => self.reject(error),
        }
    }

    fn reject(&self, error: KmsError) -> Step {
        let head = self.head();
        let (kms, trace) = (Arc::clone(&self.service.kms), trace(&head, self.request_id));
        let (rpc, caller) = (self.rpc, caller(&head).ok());
        Step::Rejecting(Box::pin(async move {
            record_rejection(&kms, rpc, caller.as_deref(), &trace, error).await
        }))
    }
}

impl Future for CallFuture {
    type Output = Response<ResponseBody>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        let waited =
            *this.waited.get_or_insert_with(|| RealEnv.boot_now().saturating_sub(this.read));
        loop {
            let result = match &mut this.step {
                Step::Receiving(operation, body) => {
                    let head =
                        HttpRequestHead { headers: &this.headers, peer: &this.connection.peer };
                    let admit = || {
                        this.service.kms.check_caller(principal(head.peer)?)?;
                        Ok(timeout(&head))
                    };
                    let body = ready!(body.poll_all(context, &this.connection.limits, admit));
                    let operation = *operation;
                    this.step = this.serve(operation, body, waited);
                    continue;
                }
                Step::Serving { message, .. } => ready!(Pin::new(message).poll(context)),
                Step::Rejecting(error) => Err(ready!(error.as_mut().poll(context))),
            };
            if let Err(error) = &result {
                if error.is_withheld() {
                    this.connection.hang_up();
                    this.step = Step::Rejecting(Box::pin(std::future::pending()));
                    continue;
                }
                this.connection.record_error(this.rpc, error.code);
            }
            return Poll::Ready(response(
                std::mem::take(&mut this.headers),
                result,
                this.request_id,
            ));
        }
    }
}

/// Returns the request in a body, which must be a single message.
fn decode(operation: Operation, mut body: Bytes) -> Result<Message, KmsError> {
    let name = operation.name();
    if body.len() < PREFIX_BYTES {
        return Err(KmsError::validation(format!("the request has no {name} message")));
    }
    if body.get_u8() != 0 {
        return Err(KmsError::new(
            ErrorCode::UnsupportedOperationException,
            "compressed messages are not supported",
        ));
    }
    let length = body.get_u32();
    if usize::try_from(length) != Ok(body.len()) {
        return Err(KmsError::validation(format!(
            "the request must be a single message: its length is {length} bytes, and {} bytes follow",
            body.len()
        )));
    }
    Message::decode(operation, body)
        .map_err(|error| KmsError::validation(format!("the {name} message is invalid: {error}")))
}

/// Returns a frame that holds a response.
fn encode(message: &KmsResponse) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
    frame.put_u8(0);
    // Responses are far smaller than 4 GiB.
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    message.encode_raw(&mut frame);
    frame.freeze()
}

/// Builds a response. `headers` is passed only to reuse its allocation.
fn response(
    mut headers: HeaderMap,
    result: Result<KmsResponse, KmsError>,
    request_id: [u8; 16],
) -> Response<ResponseBody> {
    let (mut headers, body) = match result {
        Ok(message) => {
            headers.clear();
            headers.insert(CONTENT_TYPE, GRPC);
            (headers, ResponseBody::Message(encode(&message)))
        }
        Err(error) => (trailers_only(error), ResponseBody::Ended),
    };
    let (name, id) = request_id_header(request_id);
    headers.insert(name, id);
    let mut response = Response::new(body);
    *response.headers_mut() = headers;
    response
}

/// The body of a response.
pub(crate) enum ResponseBody {
    /// A message, then the trailers.
    Message(Bytes),
    /// The trailers of a successful call.
    Trailers,
    Ended,
    /// The body of a response from the generated server. The request is in progress until it ends.
    Routed {
        body: tonic::body::Body,
        _request: Option<Reservation>,
    },
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let next = match this {
            Self::Routed { body, .. } => return Pin::new(body).poll_frame(context),
            Self::Message(_) => Self::Trailers,
            Self::Trailers | Self::Ended => Self::Ended,
        };
        Poll::Ready(match std::mem::replace(this, next) {
            Self::Message(message) => Some(Ok(Frame::data(message))),
            Self::Trailers => {
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert(GRPC_STATUS, OK);
                Some(Ok(Frame::trailers(trailers)))
            }
            Self::Ended | Self::Routed { .. } => None,
        })
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Routed { body, .. } => body.is_end_stream(),
            Self::Ended => true,
            Self::Message(_) | Self::Trailers => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use keyward_api::{EncryptRequest, GenerateRandomRequest};
    use keyward_model::limits::REQUEST_BYTES_MAX;

    use super::*;

    fn frame(message: &impl prost::Message) -> Vec<u8> {
        let length = u32::try_from(message.encoded_len()).expect("a small message");
        [&[0], &length.to_be_bytes()[..], &message.encode_to_vec()].concat()
    }

    #[test]
    fn only_a_single_whole_uncompressed_message_is_decoded() {
        let plaintext = b"plaintext".to_vec();
        let request = EncryptRequest { key_id: "k".to_owned(), plaintext, ..Default::default() };
        let frame_of = frame(&request);
        let decoded = decode(Operation::Encrypt, frame_of.clone().into()).expect("a request");
        let Message::Encrypt(decoded) = &decoded else { panic!("another operation") };
        assert_eq!(*decoded, request);
        let empty = frame(&GenerateRandomRequest::default());
        assert!(decode(Operation::GenerateRandom, empty.into()).is_ok());

        let mut invalid: Vec<Vec<u8>> =
            (0..frame_of.len()).map(|length| frame_of[..length].to_vec()).collect();
        invalid.push([&frame_of[..], &[0]].concat());
        invalid.push([&frame_of[..], &frame_of[..]].concat());
        invalid.push([&[1], &frame_of[1..]].concat());
        invalid.push(vec![0, 0, 0, 0, 2, 0xff, 0xff]);
        invalid.push(vec![0; PREFIX_BYTES + REQUEST_BYTES_MAX]);
        for body in invalid {
            let length = body.len();
            let error = decode(Operation::Encrypt, body.into()).expect_err("an invalid body");
            assert!(!error.code.is_retryable(), "{length} bytes: {error}");
        }
    }

    #[test]
    fn a_path_leads_to_its_operation() {
        for operation in Operation::ALL {
            let path = format!("{SERVICE}{}", operation.name());
            assert_eq!(operation_at(&path), Some(Ok(*operation)));
        }
        for unknown in ["", "encrypt", "Encrypt/", "CreateCluster"] {
            assert!(matches!(operation_at(&format!("{SERVICE}{unknown}")), Some(Err(_))));
        }
        assert_eq!(operation_at("/keyward.v1.OperatorService/Encrypt"), None);
    }

    #[tokio::test]
    async fn a_response_is_its_message_and_then_the_status() {
        let mut body = ResponseBody::Message(Bytes::from_static(b"message"));
        assert!(!body.is_end_stream());
        let frame = body.frame().await.expect("a frame").expect("no error");
        assert_eq!(frame.into_data().expect("a message"), "message");
        let frame = body.frame().await.expect("a frame").expect("no error");
        assert_eq!(frame.into_trailers().expect("trailers")["grpc-status"], "0");
        assert!(body.is_end_stream() && body.frame().await.is_none());
    }

    #[test]
    fn fuzz_grpc_messages() {
        let context = b"\x0a\x07alias/a\x12\x02hi\x1a\x06\x0a\x01a\x12\x01b";
        let samples = [[&[0, 0, 0, 0, 21], &context[..]].concat(), vec![0, 0, 0, 0, 2, 8, 32]];
        crate::fuzz::fuzz_with(crate::fuzz::Replay::SHORT, &samples, |bytes| {
            let body = Bytes::copy_from_slice(bytes);
            let requests = Operation::ALL.iter().filter_map(|one| decode(*one, body.clone()).ok());
            requests.filter(|request| keyward_api::validate(request).is_ok()).count() > 0
        });
    }
}
