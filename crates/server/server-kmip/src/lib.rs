//! The server for KMIP 1.0 to 1.4. It translates each operation into calls on the objects of the
//! client's KMS key, and passes them to the pipeline.
//!
//! **Invariant:** no business rules. Its clients never retry, so it retries for them, and a failed
//! request never closes a connection. `tests/clients/test_kmip.py` tests it from outside.
//!
//! # Files
//! * `server.rs`: the port, its certificate, and the framing of messages.
//! * `session.rs`: one client's batches, and their calls.
//! * The operations: `lifecycle.rs` makes, returns and ends objects, `locate.rs` finds them,
//!   `attributes.rs` reads and changes attributes, `cipher.rs` encrypts, and `discovery.rs` describes the server.

#![forbid(unsafe_code)]

mod attributes;
mod cipher;
mod discovery;
mod lifecycle;
mod locate;
mod server;
mod session;

pub use server::KmipServer;
