//! The URL of an endpoint, and sockets to it.

use std::net::IpAddr;
use std::sync::Arc;
use std::{fmt, io};

use http::Uri;
pub use keyward_outgoing::Trust as Authorities;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls;
use tokio_rustls::rustls::pki_types::ServerName;

use super::config::{AwsConfigError, HttpVersion};

/// The URL of a server.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// Without a default port, which SDKs leave out of `Host`.
    pub(super) uri: Uri,
    name: ServerName<'static>,
    port: u16,
}

impl Endpoint {
    /// Parses `https://HOST[:PORT]` or `http://HOST[:PORT]`.
    ///
    /// # Errors
    /// Fails if the text is anything else.
    pub fn parse(url: &str) -> Result<Self, AwsConfigError> {
        use AwsConfigError::Url;
        let url = url.trim().to_ascii_lowercase();
        let (scheme, rest, default_port) = match url.split_once("://") {
            Some((scheme @ "https", rest)) => (scheme, rest, 443),
            Some((scheme @ "http", rest)) => (scheme, rest, 80),
            _ => return Err(Url("has no known scheme")),
        };
        let rest = rest.trim_suffix('/');
        if rest.contains('@') {
            return Err(Url("has a user name or a password"));
        }
        if rest.contains(['/', '?', '#']) {
            return Err(Url("has a path or a query"));
        }
        let (host, port) = match rest.rsplit_once(':').filter(|_| !rest.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok().filter(|port| *port > 0)),
            None => (rest, Some(default_port)),
        };
        let port = port.ok_or(Url("has no port from 1 to 65535"))?;
        let uri = match port == default_port {
            true => format!("{scheme}://{host}/"),
            false => format!("{scheme}://{host}:{port}/"),
        };
        match (uri.parse(), ServerName::try_from(host.trim_matches(['[', ']']).to_owned())) {
            (Ok(uri), Ok(name)) => Ok(Self { uri, name, port }),
            _ => Err(Url("has no valid host")),
        }
    }

    /// Returns whether the URL begins with `https://`.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.uri.scheme_str() == Some("https")
    }

    /// Returns whether the URL names this machine.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        let host = self.name.to_str();
        host.parse().map_or(host == "localhost", |address: IpAddr| address.is_loopback())
    }

    /// Returns the value of the header `Host`.
    pub(super) fn host(&self) -> &str {
        self.uri.authority().map_or("", |authority| authority.as_str())
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.uri.scheme_str().unwrap_or_default(), self.host())
    }
}

/// A socket with or without TLS.
pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// Opens sockets for one version of HTTP.
pub(super) struct Connector {
    tls: TlsConnector,
    http: HttpVersion,
}

impl Connector {
    pub fn new(authorities: &Authorities, http: HttpVersion) -> Self {
        let mut config = authorities.clone().tls().with_no_client_auth();
        config.alpn_protocols = vec![match http {
            HttpVersion::Http1 => b"http/1.1".to_vec(),
            HttpVersion::Http2 => b"h2".to_vec(),
        }];
        Self { tls: Arc::new(config).into(), http }
    }

    pub async fn connect(&self, endpoint: &Endpoint) -> io::Result<Box<dyn Socket>> {
        let socket = TcpStream::connect((&*endpoint.name.to_str(), endpoint.port)).await?;
        socket.set_nodelay(true)?;
        if !endpoint.has_tls() {
            return Ok(Box::new(socket));
        }
        let socket = self.tls.connect(endpoint.name.clone(), socket).await.map_err(explain)?;
        if self.http == HttpVersion::Http2 && socket.get_ref().1.alpn_protocol().is_none() {
            return Err(io::Error::other("the server does not offer HTTP/2"));
        }
        Ok(Box::new(socket))
    }
}

/// Names the usual cause of a handshake that gets something other than TLS.
fn explain(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidMessage(_)) => {
            io::Error::other("the server does not answer with TLS: check the port, or use http://")
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_load_endpoints() {
        crate::fuzz::fuzz(&["https://kms.example:8443/", "http://[::1]"], |bytes| {
            let Ok(endpoint) = Endpoint::parse(&String::from_utf8_lossy(bytes)) else {
                return false;
            };
            let again = Endpoint::parse(&endpoint.uri.to_string()).unwrap();
            assert_eq!((&again.name, again.port), (&endpoint.name, endpoint.port));
            true
        });
    }
}
