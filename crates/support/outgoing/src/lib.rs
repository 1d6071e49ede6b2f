//! Connections to the servers of others: issuers, XKS proxies, a root's KMS, backup stores, and the AWS
//! port for a session.
//!
//! **Invariant:** a connection for checked addresses goes to one of them, also through a proxy.
//!
//! # Files
//! * `trust.rs` decides which certificates are trusted.
//! * `dial.rs` connects, and `proxy.rs` does so through the operator's HTTP proxy.
//! * `exchange.rs` sends one request, and limits its response.

mod dial;
mod exchange;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod proxy;
mod trust;

pub use dial::{
    ADDRESSES_MAX, Dialer, NEXT_ADDRESS_DELAY, addresses_to_try, connect, connect_checked,
};
pub use exchange::{ExchangeError, exchange};
pub use proxy::{ProxyError, check_proxy};
pub use trust::{Trust, directory_authorities, host_authorities_file, is_untrusted, tls_error};
