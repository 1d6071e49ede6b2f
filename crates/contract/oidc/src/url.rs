//! The URLs of issuers and of their documents, in a form that every HTTP client reads alike.

use std::borrow::Cow;
use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::ops::Range;

use crate::UrlError;

const SCHEME: &str = "https://";

/// A URL with the scheme `https`, and without a user or a fragment.
#[derive(Clone, PartialEq, Eq)]
pub struct HttpsUrl {
    text: String,
    host: Range<usize>,
    port: u16,
    /// The offset at which the URL's authority ends and its path begins.
    path: usize,
}

impl HttpsUrl {
    /// The longest URL.
    pub const MAX_BYTES: usize = 2048;

    /// Parses a URL. It is kept as it is written.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        Self::parse_with(text, Self::MAX_BYTES, "-._~/%:@+=,;!$&'()*?")
    }

    fn parse_with(text: &str, max: usize, punctuation: &'static str) -> Result<Self, UrlError> {
        if text.len() > max {
            return Err(UrlError::TooLong(max));
        }
        let rest = text.strip_prefix(SCHEME).ok_or(UrlError::Scheme)?;
        if rest.contains('#') {
            return Err(UrlError::Fragment);
        }
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        if authority.contains('@') {
            return Err(UrlError::User);
        }
        let (start, host, port) = match authority.strip_prefix('[') {
            Some(inner) => {
                let (host, port) = inner.split_once(']').ok_or(UrlError::Host)?;
                host.parse::<Ipv6Addr>().map_err(|_| UrlError::Host)?;
                (SCHEME.len() + 1, host, port)
            }
            None => {
                let end = authority.find(':').unwrap_or(authority.len());
                let (host, port) = authority.split_at(end);
                if !is_dns_name(host) && host.parse::<Ipv4Addr>().is_err() {
                    return Err(UrlError::Host);
                }
                (SCHEME.len(), host, port)
            }
        };
        let port = if port.is_empty() { 443 } else { parse_port(port).ok_or(UrlError::Port)? };
        if path.contains('?') && !punctuation.contains('?') {
            return Err(UrlError::Query);
        }
        if !path.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c)) {
            return Err(UrlError::Character(punctuation));
        }
        let host = start..start + host.len();
        Ok(Self { text: text.to_owned(), host, port, path: text.len() - path.len() })
    }

    /// Returns the whole URL.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the DNS name or the IP address, without brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.text[self.host.clone()]
    }

    /// Returns the port, which is 443 unless the URL names another.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the value of the header `Host`.
    #[must_use]
    pub fn authority(&self) -> &str {
        &self.text[SCHEME.len()..self.path]
    }

    /// Returns the target of a request. It begins with a slash.
    #[must_use]
    pub fn path_and_query(&self) -> Cow<'_, str> {
        let rest = &self.text[self.path..];
        if rest.starts_with('/') { rest.into() } else { format!("/{rest}").into() }
    }
}

fn is_dns_name(host: &str) -> bool {
    let host = host.trim_suffix('.');
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
    };
    // Resolvers read `127.1` and `0x7f000001` as addresses.
    let last = host.rsplit('.').next().unwrap_or(host).to_ascii_lowercase();
    let is_number = last.bytes().all(|b| b.is_ascii_digit()) || last.starts_with("0x");
    host.len() <= 253 && host.split('.').all(is_label) && !is_number
}

fn parse_port(text: &str) -> Option<u16> {
    text.strip_prefix(':').filter(|digits| !digits.starts_with(['0', '+']))?.parse().ok()
}

impl fmt::Display for HttpsUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for HttpsUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, f)
    }
}

/// The URL that identifies an issuer.
///
/// OpenID Connect compares issuers as strings, so nothing is normalized: URLs that differ in case,
/// in a default port or in a trailing slash are different issuers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Issuer(String);

impl Issuer {
    /// The longest URL (AWS: 255).
    pub const MAX_BYTES: usize = 255;

    /// Parses a URL. It may have a port and a path.
    pub fn parse(url: &str) -> Result<Self, UrlError> {
        // The name is a part of ARNs and of condition keys, so it has no wildcard and no variable.
        let url = HttpsUrl::parse_with(url, Self::MAX_BYTES, "-._~/%:@+=")?;
        if url.path_and_query().split('/').any(|segment| matches!(segment, "." | "..")) {
            return Err(UrlError::DotSegment);
        }
        Ok(Self(url.text))
    }

    /// Parses a URL that lacks `https://`.
    pub fn from_name(name: &str) -> Result<Self, UrlError> {
        Self::parse(&format!("{SCHEME}{name}"))
    }

    /// Returns the URL, as in the claim `iss`.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.0
    }

    /// Returns the URL without `https://`, as in ARNs and condition keys.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0[SCHEME.len()..]
    }

    /// Returns where the issuer serves its discovery document.
    #[must_use]
    pub fn discovery_url(&self) -> HttpsUrl {
        let base = self.0.trim_suffix('/');
        HttpsUrl::parse(&format!("{base}/.well-known/openid-configuration"))
            .expect("an issuer's URL stays valid with a longer path")
    }
}

impl fmt::Display for Issuer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
