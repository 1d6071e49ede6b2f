//! The HTTP proxy that the operator names. It only passes TLS on.
//!
//! `HTTPS_PROXY` is not read, because many machines have it for other programs.

use std::io;
use std::net::IpAddr;
use std::sync::LazyLock;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::{HeaderValue, Uri};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Matcher;
use ipnet::IpNet;
use keyward_model::describe;
use percent_encoding::percent_decode_str;
use rustls::pki_types::DnsName;
use tokio::net::TcpStream;
use tower::ServiceExt;

const VALUE_BYTES_MAX: usize = 8192;

static PROXY: LazyLock<Result<Option<Proxy>, ProxyError>> = LazyLock::new(|| {
    let [url, exceptions] = ["KEYWARD_HTTPS_PROXY", "KEYWARD_NO_PROXY"]
        .map(|name| std::env::var_os(name).unwrap_or_default().to_string_lossy().into_owned());
    (!url.is_empty()).then(|| Proxy::parse(url.trim(), &exceptions)).transpose()
});

/// What is wrong with the variables. The URL is not quoted, because it can have a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProxyError {
    /// The proxy's URL is invalid.
    #[error("KEYWARD_HTTPS_PROXY must be http://[USER:PASSWORD@]HOST:PORT")]
    Url,
    /// An entry of the list of exceptions is invalid. The number is its position, counted from 1.
    #[error(
        "entry {0} of KEYWARD_NO_PROXY must be a domain, an address or a network such as 10.0.0.0/8, without a port"
    )]
    Exception(usize),
    /// The proxy's URL or the list of exceptions is too long.
    #[error("KEYWARD_HTTPS_PROXY and KEYWARD_NO_PROXY can have {VALUE_BYTES_MAX} bytes each")]
    TooLong,
}

/// Checks the variables. With an error, no connection with TLS is opened.
pub fn check_proxy() -> Result<(), ProxyError> {
    PROXY.as_ref().map(drop).map_err(|error| *error)
}

pub(crate) struct Proxy {
    uri: Uri,
    authorization: Option<HeaderValue>,
    /// Knows the hosts that are reached directly.
    matcher: Matcher,
}

impl Proxy {
    /// Returns the proxy for the host of a URL.
    pub fn of(host: &str) -> io::Result<Option<&'static Self>> {
        let proxy = PROXY.as_ref().map_err(|error| io::Error::other(*error))?;
        Ok(proxy.as_ref().filter(|proxy| !proxy.is_direct(host)))
    }

    fn parse(url: &str, exceptions: &str) -> Result<Self, ProxyError> {
        if url.len().max(exceptions.len()) > VALUE_BYTES_MAX {
            return Err(ProxyError::TooLong);
        }
        let rest = url.strip_prefix("http://").ok_or(ProxyError::Url)?.trim_end_matches('/');
        let (user, address) =
            rest.rsplit_once('@').map_or((None, rest), |(user, it)| (Some(user), it));
        let uri: Uri = format!("http://{address}").parse().map_err(|_| ProxyError::Url)?;
        match (uri.host(), uri.port_u16()) {
            (Some(host), Some(port @ 1..))
                if !host.is_empty() && address == format!("{host}:{port}") => {}
            _ => return Err(ProxyError::Url),
        }
        // The matcher gets no password, because it changes one that is not UTF-8.
        let basic = |user| {
            format!("Basic {}", BASE64_STANDARD.encode(Vec::from_iter(percent_decode_str(user))))
        };
        let authorization =
            user.map(|user| basic(user).try_into()).transpose().map_err(|_| ProxyError::Url)?;
        // The matcher would take a mistyped entry for a domain, and never match it.
        let is_valid = |entry: &str| {
            entry.is_empty()
                || entry.parse::<IpNet>().is_ok()
                || entry.parse::<IpAddr>().is_ok()
                || DnsName::try_from(entry.trim_prefix('.')).is_ok()
        };
        if let Some(index) = exceptions.split(',').position(|entry| !is_valid(entry.trim())) {
            return Err(ProxyError::Exception(index + 1));
        }
        let matcher = Matcher::builder().https(uri.to_string()).no(exceptions).build_strict();
        Ok(Self { uri, authorization, matcher: matcher.map_err(|_| ProxyError::Url)? })
    }

    fn is_direct(&self, host: &str) -> bool {
        let uri = format!("https://{}", authority(host, 443)).parse();
        uri.is_ok_and(|uri| self.matcher.intercept(&uri).is_none())
    }

    pub fn is_local(&self) -> bool {
        let host = self.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
    }

    /// Asks the proxy for a connection to a name or an address.
    pub async fn tunnel(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        let target = authority(host, port);
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        let mut tunnel = Tunnel::new(self.uri.clone(), tcp);
        if let Some(authorization) = &self.authorization {
            tunnel = tunnel.with_auth(authorization.clone());
        }
        let uri: Uri = format!("https://{target}").parse().map_err(io::Error::other)?;
        let failed = |error| {
            io::Error::other(format!("{target}, through KEYWARD_HTTPS_PROXY: {}", describe(&error)))
        };
        Ok(tunnel.oneshot(uri).await.map_err(failed)?.into_inner())
    }
}

fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exception_covers_its_domain_or_network_and_no_more() {
        let proxy = Proxy::parse("http://proxy:3128/", " .Example.com, 10.0.0.0/8,,::1").unwrap();
        for host in ["example.com", "a.EXAMPLE.com.", "10.1.2.3", "::1"] {
            assert!(proxy.is_direct(host), "{host}");
        }
        for host in ["anexample.com", "example.com.org", "11.0.0.1", "localhost"] {
            assert!(!proxy.is_direct(host), "{host}");
        }
        assert_eq!(Proxy::parse("http://a:1", "a,b:443").err(), Some(ProxyError::Exception(2)));
        for url in ["a:1", "https://a:1", "http://a", "http://:1", "http://a:1/b", "http://a:0"] {
            assert_eq!(Proxy::parse(url, "").err(), Some(ProxyError::Url), "{url}");
        }
    }

    #[test]
    fn a_password_reaches_the_proxy_byte_for_byte() {
        for (user, sent) in [("u:%E4", &b"u:\xe4"[..]), ("u:p@ss", b"u:p@ss")] {
            let proxy = Proxy::parse(&format!("http://{user}@proxy:3128"), "").unwrap();
            assert_eq!(
                proxy.authorization.unwrap(),
                format!("Basic {}", BASE64_STANDARD.encode(sent))
            );
        }
    }

    #[test]
    fn fuzz_http_proxy() {
        crate::fuzz::fuzz(
            &["http://u:p%40@proxy:3128 a.example,10.0.0.0/8", "http://[::1]:1 "],
            |bytes| {
                let text = String::from_utf8_lossy(bytes);
                let (url, exceptions) = text.split_once(' ').unwrap_or((&text, ""));
                let Ok(proxy) = Proxy::parse(url, exceptions) else { return false };
                assert!(proxy.uri.port().is_some() && !proxy.uri.to_string().contains('@'));
                true
            },
        );
    }
}
