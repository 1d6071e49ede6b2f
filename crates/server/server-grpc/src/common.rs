//! What the gRPC services share: the caller, the deadline, timestamps.

use std::sync::Arc;
use std::time::Duration;

use http::header::USER_AGENT;
use http::{HeaderMap, HeaderName, HeaderValue};
use keyward_api::Rpc;
use keyward_connection::{CertifiedPrincipal, PeerIdentity, PeerInfo};
use keyward_env::RealEnv;
use keyward_model::limits::{
    CALL_TIMEOUT_DEFAULT, CALL_TIMEOUT_MAX, INVOCATION_ID_HEADER, working_time,
};
use keyward_model::{ErrorCode, KmsError};
use keyward_service::{
    Caller, EventSource, InvocationId, Kms, OperatorRequest, RejectedRequest, Trace,
};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::{Request, Response, Status};

use crate::connection::ConnectionContext;
use crate::errors::status;
use crate::parameters::Parameters;

/// The response header with the request id, under which the audit trail records the call.
const REQUEST_ID: &str = "keyward-request-id";

/// The request header with the call's timeout.
const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// The result of an RPC.
pub(crate) type RpcResult<T> = Result<Response<T>, Status>;

/// The other end of a connection. All calls of a principal on it share one [`Caller`].
pub(crate) struct Peer {
    info: PeerInfo,
    caller: Option<Arc<Caller>>,
}

impl Peer {
    pub(crate) fn new(info: PeerInfo) -> Self {
        let caller = match info.identity.clone() {
            PeerIdentity::Principal(CertifiedPrincipal {
                principal,
                fingerprint,
                serial,
                not_before,
                not_after,
                issuer,
            }) => Some(Arc::new(
                Caller::new(principal, serial, not_after, issuer)
                    .valid_from(not_before)
                    .with_fingerprint(&fingerprint),
            )),
            _ => None,
        };
        Self { info, caller }
    }

    /// Returns the caller, if the other end is a principal.
    pub(crate) fn caller(&self) -> Option<&Arc<Caller>> {
        self.caller.as_ref()
    }
}

impl std::ops::Deref for Peer {
    type Target = PeerInfo;

    fn deref(&self) -> &PeerInfo {
        &self.info
    }
}

/// The head of a request, as tonic or as the `http` crate represents it.
pub(crate) trait RequestHead {
    /// Returns the other end of the connection.
    fn peer(&self) -> Option<&Peer>;

    /// Returns the headers.
    fn headers(&self) -> &HeaderMap;

    /// Returns the value of a header, if it is a text.
    fn header(&self, name: &HeaderName) -> Option<&str> {
        self.headers().get(name)?.to_str().ok()
    }
}

impl<T> RequestHead for Request<T> {
    fn peer(&self) -> Option<&Peer> {
        connection(self).map(|connection| &connection.peer)
    }

    fn headers(&self) -> &HeaderMap {
        self.metadata().as_ref()
    }
}

/// The head of an HTTP request.
pub(crate) struct HttpRequestHead<'a> {
    pub(crate) headers: &'a HeaderMap,
    pub(crate) peer: &'a Peer,
}

impl RequestHead for HttpRequestHead<'_> {
    fn peer(&self) -> Option<&Peer> {
        Some(self.peer)
    }

    fn headers(&self) -> &HeaderMap {
        self.headers
    }
}

/// Returns the connection that a request arrived on.
pub(crate) fn connection<T>(request: &Request<T>) -> Option<&Arc<ConnectionContext>> {
    request.extensions().get()
}

/// Returns the principal that sent a request. Rejects everyone else.
pub(crate) fn caller(request: &impl RequestHead) -> Result<Arc<Caller>, KmsError> {
    let unknown = || {
        let why = "the connection has no identity";
        KmsError::new(ErrorCode::UnrecognizedClientException, why)
    };
    principal(request.peer().ok_or_else(unknown)?).cloned()
}

/// Returns the principal at the other end of a connection. Rejects everyone else.
pub(crate) fn principal(peer: &Peer) -> Result<&Arc<Caller>, KmsError> {
    let reject = |why: String| Err(KmsError::new(ErrorCode::UnrecognizedClientException, why));
    match &peer.identity {
        PeerIdentity::Principal(_) => Ok(peer.caller().expect("`Peer::new` has created it")),
        PeerIdentity::Node(_)
        | PeerIdentity::RemovedNode(_)
        | PeerIdentity::JoiningNode(_)
        | PeerIdentity::LockedNode(_) => {
            reject("a node's certificate is not accepted here: use a principal's".to_owned())
        }
        PeerIdentity::Invitation(_) => reject("an invitation can only be used to join".to_owned()),
        PeerIdentity::Region(region, _) => reject(format!(
            "a certificate of Region {region} can only be used for the link between the Regions"
        )),
        PeerIdentity::Unrecognized(why) => reject(why.clone()),
    }
}

/// Returns the declaration of the RPC that a request calls.
pub(crate) fn rpc<T>(request: &Request<T>) -> Result<&'static Rpc, Status> {
    request.extensions().get().copied().ok_or_else(|| {
        let message = "the request did not pass the router";
        status(KmsError::new(ErrorCode::KMSInternalException, message))
    })
}

/// Returns the details of the client and the request id, which the audit trail records.
pub(crate) fn trace(request: &impl RequestHead, request_id: [u8; 16]) -> Trace {
    let agent = request.header(&USER_AGENT);
    Trace { client: request.peer().map(|peer| peer.origin.client(agent)), request_id }
}

/// Returns the id that the client sends with all attempts of a change.
pub(crate) fn invocation_id(request: &impl RequestHead) -> Option<InvocationId> {
    InvocationId::of(request.headers().get(INVOCATION_ID_HEADER)?.as_bytes())
}

/// Records a call that reaches no handler, and returns its error.
pub(crate) async fn record_rejection(
    kms: &Kms<RealEnv>,
    rpc: &Rpc,
    caller: Option<&Caller>,
    trace: &Trace,
    error: KmsError,
) -> KmsError {
    let source = match rpc.service {
        "KeyService" | "DataPlane" => EventSource::Kms,
        _ => EventSource::Operator,
    };
    let (name, changes) = (rpc.name, rpc.changes);
    let request = RejectedRequest { source, name, changes, caller, trace, parameters: &[] };
    kms.record_rejection(request, error).await
}

/// Returns a response that carries the request id.
pub(crate) fn respond<T>(result: Result<T, KmsError>, request_id: [u8; 16]) -> RpcResult<T> {
    let mut result = result.map(Response::new).map_err(status);
    match &mut result {
        Ok(response) => insert_request_id(response.metadata_mut(), request_id),
        Err(status) => insert_request_id(status.metadata_mut(), request_id),
    }
    result
}

fn insert_request_id(metadata: &mut MetadataMap, request_id: [u8; 16]) {
    let (_, id) = request_id_header(request_id);
    if let Ok(mut id) = AsciiMetadataValue::try_from(id.as_bytes()) {
        id.set_sensitive(true);
        metadata.insert(REQUEST_ID, id);
    }
}

/// Returns the header that carries the request id.
pub(crate) fn request_id_header(request_id: [u8; 16]) -> (HeaderName, HeaderValue) {
    const NAME: HeaderName = HeaderName::from_static(REQUEST_ID);
    let id = HeaderValue::from_bytes(&keyward_model::hex_digits::<16, 32>(&request_id)).ok();
    let mut id = id.unwrap_or_else(|| unreachable!("digits are a valid header value"));
    // Each id occurs once, so it must not take room in HPACK's table.
    id.set_sensitive(true);
    (NAME, id)
}

/// Describes the request of an operator or an invited machine for the pipeline.
pub(crate) fn operator_request(
    kms: &Kms<RealEnv>,
    request: &Request<impl prost::Message>,
    parameters: Parameters,
) -> Result<OperatorRequest, Status> {
    let rpc = rpc(request)?;
    let fields = match rpc.changes && rpc.access == keyward_api::Access::Operator {
        true => crate::request_fields::request_fields(rpc.name, request.get_ref())
            .ok_or_else(|| Status::internal("failed to list the fields of the request"))?,
        false => Vec::new(),
    };
    Ok(OperatorRequest {
        rpc,
        fields,
        parameters,
        trace: trace(request, kms.audit().next_request_id()),
        timeout: timeout(request),
    })
}

/// Returns how long the caller waits: the `grpc-timeout` of the request, minus a margin in which a
/// typed error can still reach the caller.
pub(crate) fn timeout(request: &impl RequestHead) -> Duration {
    match request.header(&GRPC_TIMEOUT).and_then(parse_timeout) {
        Some(timeout) => working_time(timeout).min(CALL_TIMEOUT_MAX),
        None => CALL_TIMEOUT_DEFAULT,
    }
}

/// Parses a timeout of at most eight digits and a unit ("Timeout" in gRPC's PROTOCOL-HTTP2.md).
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 {
        return None;
    }
    let number: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(number * 3600)),
        "M" => Some(Duration::from_secs(number * 60)),
        "S" => Some(Duration::from_secs(number)),
        "m" => Some(Duration::from_millis(number)),
        "u" => Some(Duration::from_micros(number)),
        "n" => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

/// Converts the field `EndOldCertificates`.
pub(crate) fn old_certificates(may_end: Option<bool>) -> keyward_service::OldCertificates {
    match may_end {
        Some(true) => keyward_service::OldCertificates::MayEnd,
        _ => keyward_service::OldCertificates::MustStay,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeouts_are_parsed() {
        assert_eq!(parse_timeout("250m"), Some(Duration::from_millis(250)));
        assert_eq!(parse_timeout("2S"), Some(Duration::from_secs(2)));
        for bad in ["", "S", "123456789S", "5x", "-1S", "é"] {
            assert_eq!(parse_timeout(bad), None, "{bad}");
        }
    }

    #[test]
    fn fuzz_grpc_timeouts() {
        crate::fuzz::fuzz(&["250m", "99999999H", "1n"], |bytes| {
            let timeout = parse_timeout(&String::from_utf8_lossy(bytes));
            assert!(timeout.is_none() || bytes.is_ascii() && bytes.len() <= 9);
            timeout.is_some()
        });
    }
}
