//! Converts requests to and from the form in which Regions forward them.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;

use http::Request;
use http::header::HOST;
use http::request::Parts;
use keyward_listener::http::HEADER_BYTES_MAX;
use keyward_model::{KmsError, Region};
use keyward_service::{
    ClientDetails, ForwardedHandler, ForwardedRequest, ForwardedResponse, SecretBody, Trace,
};

use crate::body::RequestBody;
use crate::request::{Client, Services, user_agent};

/// Returns a request with everything that another Region needs to verify its signature.
pub(crate) fn forwarded_request(
    source: IpAddr,
    is_secure: bool,
    head: &Parts,
    body: SecretBody,
) -> ForwardedRequest {
    // In HTTP/2, the pseudo-header `:authority` replaces the header `host`.
    let authority = head.uri.authority().filter(|_| !head.headers.contains_key(HOST));
    let host = authority.map(|authority| (HOST.to_string(), authority.as_str().into()));
    let headers =
        head.headers.iter().map(|(name, value)| (name.to_string(), value.as_bytes().to_vec()));
    ForwardedRequest { source, headers: headers.chain(host).collect(), body, is_secure }
}

/// Returns the head of a forwarded request. The other Region may be malicious, so the headers have
/// the same limit as those of clients.
fn head_of(headers: Vec<(String, Vec<u8>)>) -> Result<Parts, KmsError> {
    let invalid = || KmsError::validation("the request's headers are invalid or too large");
    let size: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    if size > HEADER_BYTES_MAX as usize {
        return Err(invalid());
    }
    let request = headers
        .into_iter()
        .fold(Request::post("/"), |request, (name, value)| request.header(name, value));
    Ok(request.body(()).map_err(|_| invalid())?.into_parts().0)
}

impl ForwardedHandler for Services {
    fn serve(
        self: Arc<Self>,
        from: Region,
        request: ForwardedRequest,
    ) -> Pin<Box<dyn Future<Output = ForwardedResponse> + Send>> {
        Box::pin(async move {
            let ForwardedRequest { source, headers, body, is_secure } = request;
            let mut request_id = self.kms.audit().next_request_id();
            let head = match head_of(headers) {
                Ok(head) => head,
                Err(error) => return ForwardedResponse { request_id, result: Err(error) },
            };
            let details =
                ClientDetails::forwarded(from.as_str(), source, is_secure, user_agent(&head));
            let trace = Trace { client: Some(Arc::new(details)), request_id };
            // The other Region can claim any address, so all of its requests share one limit.
            let limits = self.limits.of(format!("forwarded by {from}"));
            let client = Client::new(self, source, limits).forwarded_by(from);
            let result =
                client.call(&head, RequestBody::forwarded(body), trace, &mut request_id).await;
            ForwardedResponse { request_id, result: result.map(|(_, body)| body) }
        })
    }
}
