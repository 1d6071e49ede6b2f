//! The HTTPS client for the servers of others: issuers, XKS proxies, a root's KMS, backup stores, and the AWS
//! port for a session.
//!
//! **Invariant:** a connection for checked addresses goes to one of them, also through a proxy.
//!
//! # Files
//! * `trust.rs` decides which certificates are trusted. `algorithms.rs` chooses the algorithms of TLS, also for listeners.
//! * `dial.rs` connects, and `proxy.rs` does so through the operator's HTTP proxy.
//! * `route.rs` says where a client may connect, and `pool.rs` keeps its connections.
//! * `client.rs` sends and repeats requests, and limits responses.
//! * `page.rs` gets one page without TLS, such as the metrics of a node.

#[cfg(feature = "all-algorithms")]
mod algorithms;
mod client;
mod dial;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod page;
mod pool;
mod proxy;
mod route;
mod trust;

#[cfg(feature = "all-algorithms")]
pub use algorithms::tls_provider;
pub use client::{Body, BodyError, Client, Reply, SendError, body, with_retries};
pub use dial::{ADDRESSES_MAX, addresses_to_try, connect_checked};
pub use page::{Page, get_page};
pub use pool::Limits;
pub use proxy::{ProxyError, check_proxy};
pub use route::{Dialed, Reach, Route, Server};
pub use trust::{Trust, directory_authorities, host_authorities_file, is_untrusted, tls_error};
