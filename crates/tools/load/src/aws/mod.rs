//! A client of AWS KMS's protocol, for any server that speaks it. It must cost less than the server
//! that it measures, so it is not built on an SDK or on hyper.
//!
//! **Invariant:** it connects only to the endpoints that it was given, and no error has a secret.
//!
//! # Files
//! * `config.rs` has the settings, and `endpoint.rs` the URLs and their sockets.
//! * `client.rs` chooses the endpoint, and has the timeout and the retries.
//! * `request.rs` encodes a body, `sign.rs` adds the headers, and `response.rs` reads the result.
//! * `http1.rs` and `http2.rs` have the connections to one endpoint. `framing.rs` finds the end of
//!   an HTTP/1.1 response.

mod client;
mod config;
mod endpoint;
mod framing;
mod http1;
mod http2;
mod request;
mod response;
mod sign;
#[cfg(test)]
mod tests;

pub use client::AwsClient;
pub use config::{AwsConfig, AwsConfigError, Credentials, ENDPOINTS_MAX, HttpVersion};
pub use endpoint::{Authorities, Endpoint};
pub(crate) use request::Request;
