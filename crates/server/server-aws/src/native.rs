//! The messages of gRPC in signed requests, for `keyward-client` without a certificate. AWS's
//! encodings lose what it needs: the types in XML, and whether a failed change may have taken effect.
//!
//! With the header `keyward-encoding: grpc`, the bodies of KMS are Protocol Buffers, the response
//! of an action is JSON, and an error is an `ErrorDetail`. All else is as for any other request.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use http_body_util::Full;
use keyward_api::actions::Action;
use keyward_api::{ActionResponse, ErrorDetail, Operation, Request, decode_json, encode_json};
use keyward_model::limits::{ENCODING_HEADER, REGION_HEADER, RETRY_WINDOW_HEADER, RETRY_WINDOW_MS};
use keyward_model::{ErrorCode, KmsError};
use keyward_service::{SecretBody, Trace, uuid};
use prost::Message;

use crate::query;
use crate::query_json;
use crate::request::Services;
use crate::response::Protocol;
use crate::sigv4::Service;

/// Returns whether a request asks for the messages of gRPC.
pub(crate) fn is_asked(headers: &HeaderMap) -> bool {
    static NAME: HeaderName = HeaderName::from_static(ENCODING_HEADER);
    headers.get(&NAME).is_some_and(|encoding| encoding == "grpc")
}

/// Decodes a request to KMS, from JSON unless it [`is_asked`].
pub(crate) fn decode(
    is_asked: bool,
    operation: Operation,
    body: &[u8],
) -> Result<Request, KmsError> {
    if !is_asked {
        return decode_json(operation, body);
    }
    Request::decode(operation, body).map_err(|error| {
        let message = format!("the {} message is invalid: {error}", operation.name());
        KmsError::new(ErrorCode::SerializationException, message)
    })
}

/// Encodes a response of KMS, as JSON unless its request [`is_asked`].
pub(crate) fn encode(is_asked: bool, response: &keyward_api::Response) -> SecretBody {
    if !is_asked {
        return std::mem::take(&mut *encode_json(response)).into();
    }
    let mut body = Vec::with_capacity(response.encoded_len());
    response.encode_raw(&mut body);
    body.into()
}

/// Encodes the response of an action, in the encoding that the request's headers name.
pub(crate) fn encode_action(
    headers: &HeaderMap,
    service: Service,
    action: &Action,
    response: &ActionResponse,
    trace: &Trace,
) -> SecretBody {
    if !is_asked(headers) {
        if query_json::is_asked(headers) {
            return query_json::encode(action, response, &uuid(trace.request_id)).into();
        }
        let xml = query::encode(service, action, response, &uuid(trace.request_id));
        return xml.into_bytes().into();
    }
    // Enough for every response with secrets, so that no reallocation leaves a copy of them.
    let mut json = Vec::with_capacity(4096);
    // This cannot fail: the value is JSON, and writing to a vector succeeds.
    let _ = serde_json::to_writer(&mut json, &response.0);
    json.into()
}

/// Returns the response to a request that [`is_asked`]. It names the Region, for signatures.
pub(crate) fn response(
    Services { kms, region, .. }: &Services,
    protocol: Protocol,
    result: Result<Bytes, KmsError>,
    request_id: &str,
) -> Response<Full<Bytes>> {
    let detail = result.as_ref().err().map(|error| ErrorDetail::from(error).encode_to_vec());
    let is_json = detail.is_none() && protocol != Protocol::Json;
    let mut response =
        protocol.response(HeaderMap::new(), result, request_id, kms.node().wall_now());
    if let Some(detail) = detail {
        *response.body_mut() = detail.into();
    }
    let headers = response.headers_mut();
    let content_type = if is_json { "application/json" } else { "application/x-protobuf" };
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    if let Ok(region) = region.as_str().parse() {
        headers.insert(REGION_HEADER, region);
    }
    headers.insert(RETRY_WINDOW_HEADER, (RETRY_WINDOW_MS / 1000).into());
    response
}
