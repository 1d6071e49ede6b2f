//! Where a proxy is, and the paths of its requests.

use keyward_key_store::{Fault, StoreError};
use rustls::pki_types::ServerName;

/// The longest endpoint, path and id of an external key, as in AWS KMS.
const CHARS_MAX: usize = 128;

/// The host and the port of a proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// A name or an IPv4 address, which the proxy's certificate must have.
    pub host: ServerName<'static>,
    /// The port.
    pub port: u16,
}

impl Endpoint {
    /// Parses `https://HOST[:PORT]`.
    pub fn parse(text: &str) -> Result<Self, StoreError> {
        let parsed = || {
            let rest = text.strip_prefix("https://").filter(|_| text.len() <= CHARS_MAX)?;
            let (host, port) = rest.split_once(':').unwrap_or((rest, "443"));
            let host = ServerName::try_from(host).ok()?.to_owned();
            let is_number = port.bytes().all(|byte| byte.is_ascii_digit());
            Some(Self { host, port: port.parse().ok().filter(|port| is_number && *port != 0)? })
        };
        parsed().ok_or_else(|| {
            StoreError::new(Fault::Configuration, "the endpoint is not https://HOST[:PORT]")
        })
    }

    /// Returns the value of the header `Host`.
    pub(crate) fn authority(&self) -> String {
        match self.port {
            443 => self.host.to_str().into_owned(),
            port => format!("{}:{port}", self.host.to_str()),
        }
    }
}

fn is_made_of(text: &str, signs: &[u8]) -> bool {
    (1..=CHARS_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || signs.contains(&byte))
}

/// Checks the path of a store, which then needs no encoding.
pub(crate) fn check_path(path: &str) -> Result<(), StoreError> {
    if path.starts_with('/') && is_made_of(path, b"/-_") {
        return Ok(());
    }
    Err(StoreError::new(Fault::Configuration, "the path is not [/PREFIX]/kms/xks/v1"))
}

/// Returns the path of an action on an external key, below the store's path.
pub(crate) fn key_path(key: &str, action: &str) -> Result<String, StoreError> {
    // Servers read these two as steps in the path, also if they are percent-encoded.
    if is_made_of(key, b"-_.") && !matches!(key, "." | "..") {
        return Ok(format!("/keys/{key}/{action}"));
    }
    Err(StoreError::new(Fault::KeyNotFound, "no path can name an external key with this id"))
}

/// Returns the path that a signature covers. It has no empty segments.
pub(crate) fn canonical_path(path: &str) -> String {
    path.split('/').filter(|part| !part.is_empty()).flat_map(|part| ["/", part]).collect()
}
