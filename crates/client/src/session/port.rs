//! Requests to the AWS port of one node, over HTTP/1.1. No redirect is followed.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, DATE, HOST, USER_AGENT};
use http::request::Parts;
use http::{HeaderValue, Request};
use keyward_input::{Input, Kind};
use keyward_model::describe;
use keyward_model::limits::{ENCODING_HEADER, REGION_HEADER};
use keyward_outgoing::{
    BodyError, Client, Limits, Reach, SendError, Server, Trust, is_untrusted, tls_error,
};
use keyward_proto::rpc;
use prost::Message;
use tokio_rustls::rustls::AlertDescription::{CertificateRequired, NoApplicationProtocol};
use tokio_rustls::rustls::CertificateError::{BadSignature, UnknownIssuer};
use tokio_rustls::rustls::InvalidMessage::InvalidContentType;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{self, ClientConfig};
use tonic::{Code, Status};

use super::SessionConfigError;
use crate::connection::{CONNECT_TIMEOUT, host_and_port};
use crate::error::not_connected;

pub(super) const FORM: &str = "application/x-www-form-urlencoded";
/// The maximum size of a message in bytes, the same as gRPC's default.
pub(super) const MESSAGE_BYTES_MAX: usize = 4 << 20;
const WRONG_PORT: &str = "a session needs the node's AWS port (aws.listen)";

pub(super) struct Port {
    /// The value of the header `Host`.
    authority: String,
    has_tls: bool,
    client: Client,
}

/// The response to a call that has succeeded.
pub(super) struct Reply {
    pub(super) body: Bytes,
    /// The Region of the node.
    pub(super) region: String,
    /// The node's time, in seconds.
    pub(super) date: Option<i64>,
}

/// Returns the TLS settings that trust only the authorities in `pem`.
pub(super) fn connector(pem: &[u8]) -> Result<Arc<ClientConfig>, SessionConfigError> {
    let authorities = Input::memory("authority", pem, Kind::PEM).and_then(|pem| pem.authorities());
    let authorities = authorities.map_err(|error| SessionConfigError::Authority(error.detail()))?;
    let mut config = Trust::new(authorities).tls().with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

impl Port {
    pub(super) fn new(
        endpoint: &str,
        connector: Option<&Arc<ClientConfig>>,
    ) -> Result<Self, SessionConfigError> {
        let (authority, has_tls, default_port) = match endpoint.split_once("://") {
            None => (endpoint, true, None),
            Some(("https", rest)) => (rest, true, Some(443)),
            Some(("http", rest)) => (rest, false, Some(80)),
            Some(_) => return Err(SessionConfigError::Endpoint),
        };
        let authority = authority.trim_suffix('/');
        let with_port = default_port.map(|port| format!("{authority}:{port}"));
        let (host, port) = host_and_port(authority)
            .or_else(|| host_and_port(with_port.as_deref()?))
            .ok_or(SessionConfigError::Endpoint)?;
        ServerName::try_from(host).map_err(|_| SessionConfigError::Endpoint)?;
        let is_loopback = host.parse().map_or(host == "localhost", |ip: IpAddr| ip.is_loopback());
        // A machine that has a proxy for its backups usually reaches its own Region directly.
        let uses_proxy =
            std::env::var_os("KEYWARD_PROXY_SESSIONS").is_some_and(|it| !it.is_empty());
        let (tls, reach) = match (has_tls, connector) {
            (true, Some(connector)) => {
                (Some(connector.clone()), if uses_proxy { Reach::Named } else { Reach::Direct })
            }
            (true, None) => return Err(SessionConfigError::NoAuthority(endpoint.to_owned())),
            (false, _) if is_loopback => (None, Reach::Loopback),
            (false, _) => return Err(SessionConfigError::NeedsTls(endpoint.to_owned())),
        };
        let server = Server { host: host.to_owned(), port, tls, reach };
        let client = Client::new(server, Limits { open: CONNECT_TIMEOUT, ..Limits::USUAL });
        Ok(Self { authority: authority.to_owned(), has_tls, client })
    }

    pub(super) fn url(&self) -> String {
        format!("{}://{}", if self.has_tls { "https" } else { "http" }, self.authority)
    }

    /// Returns the head of a request that asks for the messages of gRPC.
    pub(super) fn head(&self, content_type: &'static str) -> Result<Parts, Status> {
        let request = Request::post("/")
            .header(HOST, &self.authority)
            .header(CONTENT_TYPE, content_type)
            .header(ENCODING_HEADER, "grpc");
        Ok(request.body(()).map_err(|error| Status::internal(error.to_string()))?.into_parts().0)
    }

    /// Sends a request once. An error of the Region has its typed detail, as in gRPC.
    pub(super) async fn send(&self, mut head: Parts, body: Bytes) -> Result<Reply, Status> {
        // Not signed, since proxies change it.
        let agent = concat!("keyward/", env!("CARGO_PKG_VERSION"));
        head.headers.insert(USER_AGENT, HeaderValue::from_static(agent));
        let sent = self.client.send(Request::from_parts(head, keyward_outgoing::body(body))).await;
        let mut response = sent.map_err(|error| match error {
            SendError::Dial(error) | SendError::Open(error) => {
                not_connected(format!("no connection: {}", cause(&error)), is_untrusted(&error))
            }
            SendError::Http(error) if error.is_canceled() => not_connected(cause(&error), false),
            SendError::Http(error) => Status::unknown(cause(&error)),
        })?;
        // After an error the connection ends: a load balancer chooses another node only for a new one.
        let reply = read(&mut response).await?;
        response.keep();
        Ok(reply)
    }
}

async fn read(response: &mut keyward_outgoing::Reply) -> Result<Reply, Status> {
    let head = response.head.clone();
    let text = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
    // Another server's body is not shown: it could quote the request.
    let Some(region) = text(REGION_HEADER) else {
        let status = head.status.as_u16();
        return Err(Status::unknown(match head.status.is_server_error() {
            true => format!("a proxy responds with status {status}: is a node ready behind it?"),
            false => format!(
                "the response (status {status}) is not from Keyward 0.6 or later: {WRONG_PORT}"
            ),
        }));
    };
    let body = response.bytes(MESSAGE_BYTES_MAX).await;
    let body = body.map_err(|error| match error {
        BodyError::TooLong(_) => Status::unknown("length limit exceeded"),
        BodyError::Broken(error) => Status::unknown(describe(&error)),
    })?;
    if !head.status.is_success() {
        return Err(typed_status(body));
    }
    Ok(Reply {
        body: body.into(),
        region: region.to_owned(),
        date: text(DATE.as_str()).and_then(keyward_sigv4::parse_http_date),
    })
}

/// Returns the status that gRPC has for an encoded `ErrorDetail`.
pub(super) fn typed_status(detail: Vec<u8>) -> Status {
    let details = vec![prost_types::Any { type_url: String::new(), value: detail }];
    let envelope = rpc::Status { details, ..Default::default() }.encode_to_vec();
    Status::with_details(Code::Unknown, "the error in the response is invalid", envelope.into())
}

/// Describes a connection error, and explains the cases that point to a wrong port or CA.
fn cause(error: &(dyn std::error::Error + 'static)) -> String {
    let text = describe(error);
    let is_no_http = error.downcast_ref().is_some_and(hyper::Error::is_parse);
    match tls_error(error) {
        Some(rustls::Error::AlertReceived(NoApplicationProtocol | CertificateRequired)) => {
            format!("this is a gRPC port: {WRONG_PORT}")
        }
        Some(rustls::Error::InvalidMessage(InvalidContentType)) => {
            format!("this port has no TLS: {WRONG_PORT}, with http:// if that has no TLS either")
        }
        Some(rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature)) => {
            format!("the server's certificate was not issued by the given CA ({text})")
        }
        _ if is_no_http => format!(
            "this port does not speak plain HTTP: {WRONG_PORT}, with https:// if that has TLS"
        ),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_only_for_loopback() {
        for host in ["127.0.0.1:7300", "127.8.0.1", "[::1]:7300", "[::1]/", "localhost:7300/"] {
            assert!(Port::new(&format!("http://{host}"), None).is_ok(), "{host}");
        }
        for host in ["10.0.0.1:7300", "0.0.0.0", "[::]", "localhost.example", "127.0.0.1.example"] {
            let port = Port::new(&format!("http://{host}"), None);
            assert!(matches!(port, Err(SessionConfigError::NeedsTls(_))), "{host}");
        }
        for host in ["127.0.0.1@example.com", "example.com#127.0.0.1", "127.0.0.1/a", ""] {
            let port = Port::new(&format!("http://{host}"), None);
            assert!(matches!(port, Err(SessionConfigError::Endpoint)), "{host}");
        }
    }
}
