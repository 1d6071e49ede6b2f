//! Sends one request to an AWS service, on a new connection. So each probe of a root checks the name
//! and the certificate as the next start will.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, HeaderValue, USER_AGENT};
use http::{Request, Uri, request, response};
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind};
use keyward_model::describe;
use keyward_outgoing::{Body, Client, Limits, Reach, SendError, Server, Trust, is_untrusted};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;

/// The largest body of a response.
const RESPONSE_BYTES_MAX: usize = 32 << 10;

const INVALID: &str = "must be https://HOST[:PORT], or http:// with a loopback address";

type Response = (response::Parts, Bytes);

/// The URL of a service, and whom to trust for it.
#[derive(Clone)]
pub struct Endpoint {
    authority: String,
    host: String,
    port: u16,
    has_tls: bool,
    ca_file: Option<PathBuf>,
    /// The name under which the user knows the setting `ca_file`.
    ca_setting: &'static str,
    agent: &'static str,
}

/// Makes a text of the service fit for a message. Some errors quote the request.
#[must_use]
pub fn shown(text: &str, secrets: &[&str]) -> String {
    let text = secrets.iter().fold(text.to_owned(), |text, it| text.replace(it, "[secret]"));
    text.chars().take(300).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

fn tls_config(ca_file: Option<&Path>) -> Result<ClientConfig, String> {
    let own = ca_file.map(|path| Input::file(path, Kind::PEM)).transpose();
    Ok(own.and_then(Trust::read).map_err(|error| error.to_string())?.tls().with_no_client_auth())
}

impl Endpoint {
    /// The error does not quote the URL, which may contain a password.
    pub fn new(
        url: &str,
        ca_file: Option<PathBuf>,
        ca_setting: &'static str,
    ) -> Result<Self, &'static str> {
        let endpoint = Self::on_any_network(url, ca_file, ca_setting)?;
        let is_loopback = endpoint.host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
        match endpoint.has_tls || is_loopback || endpoint.host == "localhost" {
            true => Ok(endpoint),
            false => Err(INVALID),
        }
    }

    /// Like [`Self::new`], for a URL that the user has allowed to lack TLS.
    pub fn on_any_network(
        url: &str,
        ca_file: Option<PathBuf>,
        ca_setting: &'static str,
    ) -> Result<Self, &'static str> {
        let uri: Uri = url.parse().map_err(|_| INVALID)?;
        let (Some(scheme @ ("http" | "https")), Some(authority), "/", None) =
            (uri.scheme_str(), uri.authority(), uri.path(), uri.query())
        else {
            return Err(INVALID);
        };
        let (has_tls, name, port) = (scheme == "https", authority.host(), authority.port_u16());
        let host = name.trim_matches(['[', ']']);
        if authority.as_str() != port.map_or(name.to_owned(), |port| format!("{name}:{port}"))
            || ServerName::try_from(host).is_err()
        {
            return Err(INVALID);
        }
        let port = port.unwrap_or(if has_tls { 443 } else { 80 });
        let (authority, host) = (authority.to_string(), host.to_owned());
        let agent = concat!("keyward/", env!("CARGO_PKG_VERSION"));
        Ok(Self { authority, host, port, has_tls, ca_file, ca_setting, agent })
    }

    /// Sets the header `User-Agent`.
    #[must_use]
    pub fn with_agent(self, agent: &'static str) -> Self {
        Self { agent, ..self }
    }

    /// Returns whether the service is at AWS.
    #[must_use]
    pub fn is_at_aws(&self) -> bool {
        [".amazonaws.com", ".amazonaws.com.cn", ".api.aws"].iter().any(|it| self.host.ends_with(it))
    }

    /// Returns the head of a request.
    pub fn head(&self, content_type: &'static str) -> request::Builder {
        Request::post("/").header(HOST, &self.authority).header(CONTENT_TYPE, content_type)
    }

    /// Sends a request. The caller must apply a timeout.
    pub async fn send(&self, mut head: request::Parts, body: Bytes) -> Result<Response, String> {
        // Not signed, since proxies change it.
        head.headers.insert(USER_AGENT, HeaderValue::from_static(self.agent));
        let sent = self.try_send(Request::from_parts(head, keyward_outgoing::body(body))).await;
        sent.map_err(|why| format!("{self}: {why}"))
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
                "its certificate is not trusted: set {} to its authority, and use a name that it \
                 has ({error})",
                self.ca_setting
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
            assert!(Endpoint::new(url, None, "").is_ok(), "{url}");
        }
        for url in ["http://kms.example", "kms.example", "https://a:b@kms.example", "https://a/b"] {
            assert!(Endpoint::new(url, None, "").is_err(), "{url}");
        }
    }
}
