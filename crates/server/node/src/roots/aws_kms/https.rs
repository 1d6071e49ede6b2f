//! Sends one request to an AWS service, on a new connection. So each probe checks the name and the
//! certificate as the next start will.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue, USER_AGENT};
use hyper::http::{request, response};
use hyper::{Request, Uri};
use keyward_env::{Env, RealEnv};
use keyward_hsm::RootError;
use keyward_input::{Input, Kind};
use keyward_model::describe;
use keyward_outgoing::{Body, Client, Limits, Reach, SendError, Server, Trust, is_untrusted};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;

/// The largest body of a response.
const RESPONSE_BYTES_MAX: usize = 32 << 10;

type Response = (response::Parts, Bytes);

pub(super) struct Endpoint {
    authority: String,
    host: String,
    port: u16,
    has_tls: bool,
    ca_file: Option<PathBuf>,
}

/// Makes a text of the service fit for a message. Some errors quote the request.
pub(super) fn shown(text: &str, secrets: &[&str]) -> String {
    let text = secrets.iter().fold(text.to_owned(), |text, it| text.replace(it, "[secret]"));
    text.chars().take(300).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

fn tls_config(ca_file: Option<&Path>) -> Result<ClientConfig, String> {
    let own = ca_file.map(|path| Input::file(path, Kind::PEM)).transpose();
    Ok(own.and_then(Trust::read).map_err(|error| error.to_string())?.tls().with_no_client_auth())
}

impl Endpoint {
    /// The error does not quote the URL, which may contain a password.
    pub fn new(url: &str, ca_file: Option<PathBuf>) -> Result<Self, &'static str> {
        const INVALID: &str = "must be https://HOST[:PORT], or http:// with a loopback address";
        let uri: Uri = url.parse().map_err(|_| INVALID)?;
        let (Some(scheme @ ("http" | "https")), Some(authority), "/", None) =
            (uri.scheme_str(), uri.authority(), uri.path(), uri.query())
        else {
            return Err(INVALID);
        };
        let (has_tls, name, port) = (scheme == "https", authority.host(), authority.port_u16());
        let host = name.trim_matches(['[', ']']);
        let is_loopback = host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
        if authority.as_str() != port.map_or(name.to_owned(), |port| format!("{name}:{port}"))
            || ServerName::try_from(host).is_err()
            || !(has_tls || is_loopback)
        {
            return Err(INVALID);
        }
        let port = port.unwrap_or(if has_tls { 443 } else { 80 });
        Ok(Self { authority: authority.to_string(), host: host.to_owned(), port, has_tls, ca_file })
    }

    pub fn head(&self, content_type: &'static str) -> request::Builder {
        Request::post("/").header(HOST, &self.authority).header(CONTENT_TYPE, content_type)
    }

    /// The caller sets the timeout.
    pub async fn send(&self, mut head: request::Parts, body: Bytes) -> Result<Response, RootError> {
        // Not signed, since proxies change it.
        let agent = concat!("keyward-root/", env!("CARGO_PKG_VERSION"));
        head.headers.insert(USER_AGENT, HeaderValue::from_static(agent));
        let sent = self.try_send(Request::from_parts(head, keyward_outgoing::body(body))).await;
        sent.map_err(|why| RootError::Unavailable(format!("{self}: {why}")))
    }

    async fn try_send(&self, request: Request<Body>) -> Result<Response, String> {
        let ca_file = self.ca_file.clone();
        let tls = match self.has_tls {
            true => Some(Arc::new(RealEnv.blocking(move || tls_config(ca_file.as_deref())).await?)),
            false => None,
        };
        let server = Server { host: self.host.clone(), port: self.port, tls, reach: Reach::Named };
        let sent = Client::new(server, Limits::USUAL).send(request).await;
        let mut reply = sent.map_err(|error| match error {
            SendError::Open(error) if is_untrusted(&error) => format!(
                "its certificate is not trusted: set ca_file to its authority, and use a name \
                 that it has ({error})"
            ),
            SendError::Http(error) => invalid(&error),
            error => format!("no connection ({error}): check the URL, and that the service runs"),
        })?;
        let body = reply.bytes(RESPONSE_BYTES_MAX).await.map_err(|error| invalid(&error))?;
        Ok((reply.head, body.into()))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.has_tls { "https" } else { "http" }, self.authority)
    }
}

fn invalid(error: &(dyn std::error::Error + 'static)) -> String {
    format!("no valid response ({}): check the URL, and the service", describe(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loopback_address_may_lack_tls() {
        for url in ["https://kms.example", "https://[::1]:7443/", "http://127.0.0.1:7443"] {
            assert!(Endpoint::new(url, None).is_ok(), "{url}");
        }
        for url in ["http://kms.example", "kms.example", "https://a:b@kms.example", "https://a/b"] {
            assert!(Endpoint::new(url, None).is_err(), "{url}");
        }
    }
}
