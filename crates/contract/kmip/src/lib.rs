//! The messages of KMIP 1.0 to 1.4, for the server and for `keyward kmip import`.
//!
//! **Invariant:** no I/O and no clock. Byte strings are overwritten when they are dropped, and never printed.
//!
//! # Files
//! * `ttlv.rs` encodes and decodes items, whose tags are in `tag.rs`.
//! * `message.rs`: the headers and batches around operations.
//! * `attribute.rs`: which attributes exist, and how an object stores them.
//! * `object.rs`: managed objects, as the requests and responses of the key service.
//! * `error.rs`: why an operation fails.

#![forbid(unsafe_code)]

mod attribute;
mod error;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod message;
pub mod object;
mod tag;
#[cfg(test)]
mod tests;
mod ttlv;

pub use attribute::{Attribute, AttributeKind};
pub use error::{KmipError, ResultReason};
pub use message::{
    BatchItem, Operation, RequestMessage, Version, one_request, one_result, response_item,
    response_message,
};
pub use tag::Tag;
pub use ttlv::{Fields, FromValue, HEAD_BYTES, Item, MESSAGE_BYTES_MAX, Value, message_length};
