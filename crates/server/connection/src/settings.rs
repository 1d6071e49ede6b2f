//! The settings of the limits, and the names that a certificate can have.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use rustls_pki_types::ServerName;
use serde::{Deserialize, Serialize};

/// The most shared names in a node's certificate. Each handshake sends them.
const NAMES_MAX: usize = 32;

/// What clients may use on one node. A client is a certificate, an access key or an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// The most open connections, apart from those of nodes, linked Regions and operators.
    pub connections: usize,
    /// The most open connections of one client.
    pub connections_per_client: usize,
    /// The most handshakes in progress at once. A client without a certificate counts until a
    /// request proves who it is.
    pub handshakes: usize,
    /// The time for a PROXY header and a handshake, which takes two round trips. A slower client is
    /// disconnected, so that it does not occupy one of the limited handshakes.
    pub handshake_seconds: usize,
    /// The most requests of one client that are in progress.
    pub requests_per_client: usize,
    /// The most bytes of those requests.
    pub request_bytes_per_client: usize,
    /// The most calls of one client that are rejected because of their caller, and get an audit
    /// record each. A rejected caller must not fill the disk.
    pub rejected_calls_per_client: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl Limits {
    pub(crate) const DEFAULT: Self = Self {
        connections: 100_000,
        connections_per_client: 1000,
        handshakes: 1024,
        handshake_seconds: 5,
        requests_per_client: 1024,
        request_bytes_per_client: 32 << 20,
        rejected_calls_per_client: 1000,
    };

    /// Returns whether no limit differs from its default.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::DEFAULT
    }

    /// Checks that each limit lets a client make any call.
    ///
    /// # Errors
    /// Names the setting that is out of its range.
    pub fn validate(&self) -> Result<(), String> {
        let check = |name: &str, value: usize, range: RangeInclusive<usize>| {
            let (least, most) = (range.start(), range.end());
            match range.contains(&value) {
                true => Ok(()),
                false => Err(format!("limits.{name} is {value}: use {least} to {most}")),
            }
        };
        check("connections", self.connections, 1..=10_000_000)?;
        check("connections_per_client", self.connections_per_client, 1..=10_000_000)?;
        check("handshakes", self.handshakes, 2..=65_536)?;
        check("handshake_seconds", self.handshake_seconds, 1..=60)?;
        // A request for another Region can count twice.
        check("requests_per_client", self.requests_per_client, 2..=1_000_000)?;
        check("request_bytes_per_client", self.request_bytes_per_client, 1 << 20..=1 << 31)?;
        check("rejected_calls_per_client", self.rejected_calls_per_client, 1..=1_000_000)
    }

    /// Returns the limits of nodes and linked Regions. A setting can only raise them: one that is
    /// meant for clients must not stop consensus or replication.
    pub(crate) fn for_nodes(self) -> Self {
        let least = Self::DEFAULT;
        Self {
            connections_per_client: self.connections_per_client.max(least.connections_per_client),
            handshakes: self.handshakes.max(least.handshakes),
            requests_per_client: self.requests_per_client.max(least.requests_per_client),
            request_bytes_per_client: self
                .request_bytes_per_client
                .max(least.request_bytes_per_client),
            ..self
        }
    }
}

/// Checks the setting `tls.names`.
///
/// # Errors
/// Names the first entry that is neither a DNS name nor an IP address.
pub fn validate_shared_names(names: &[String]) -> Result<(), String> {
    if names.len() > NAMES_MAX {
        return Err(format!("tls.names has {} names: use at most {NAMES_MAX}", names.len()));
    }
    let is_valid = |name: &str| match name.parse::<IpAddr>() {
        Ok(address) => !address.is_unspecified(),
        Err(_) => {
            !name.ends_with('.') && matches!(ServerName::try_from(name), Ok(ServerName::DnsName(_)))
        }
    };
    match names.iter().find(|name| !is_valid(name)) {
        None => Ok(()),
        Some(name) => Err(format!(
            "tls.names has {name:.260?}: expected a DNS name in ASCII or the IP address that \
             clients call, without a port, a wildcard or a final dot"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_name_is_a_dns_name_or_an_address() {
        let check = |name: &str| validate_shared_names(&[name.to_owned()]);
        for name in ["kms", "KMS.example.com", "10.0.0.1", "2001:db8::1"] {
            assert_eq!(check(name), Ok(()), "{name}");
        }
        let long = "a".repeat(64);
        let wrong = ["", "*.a.com", "a:443", "https://a", "a.", "[::1]", "0.0.0.0", "1.2.3", "é"];
        for name in wrong.into_iter().chain([long.as_str()]) {
            assert!(check(name).is_err_and(|why| why.contains("tls.names")), "{name}");
        }
        assert!(validate_shared_names(&vec!["kms".to_owned(); NAMES_MAX + 1]).is_err());
    }
}
