//! The operations of the key service: their requests and responses, who may call each operation,
//! and the constraints on the members of requests.
//!
//! `build.rs` generates these types from `proto/keyward/v1/kms.proto` and AWS's service model. The
//! servers of all protocols use them: a server decodes a [`Request`], [`validate`] checks it,
//! [`dispatch!`] calls the operation's handler, and the server encodes the [`Response`]. Messages
//! have two formats: Protocol Buffers for gRPC, and the JSON of AWS's own protocol.
//!
//! # Files
//! * `operation.rs`: who may call an operation, and the key states that allow it.
//! * `member.rs`: the constraints on the members of requests.
//! * `objects.rs`: the numbers of KMIP in the messages about objects.
//! * `json.rs`: AWS JSON 1.1.
//! * `actions/`: the declarations of the actions of IAM and STS, and their typed requests.
//!   `action_request.rs` has a request as a node gets it, and `responses/` what it returns.
//! * `guards.rs`: what an RPC declares about approvals, rehearsals and links.
//! * `request_review.rs`: what an approver sees of a request.
//! * `error_names.rs`: the names of errors in KMS, IAM and STS.
//! * `error_detail.rs`: an error as Keyward's own clients get it.

mod action_request;
pub mod actions;
mod error_detail;
mod error_names;
pub mod guards;
mod json;
mod member;
pub mod objects;
mod operation;
pub mod request_review;
pub mod responses;

pub use action_request::ActionRequest;
pub use error_names::{
    AwsError, AwsService, aws_error, packed_policy_too_large, packed_session_too_large,
    request_timeout,
};
pub use generated::{AWS_OPERATIONS, Operation, RPCS, Request, Response};
pub use json::{decode_json, encode_json};
pub use member::{Member, Value, validate};
pub use messages::*;
pub use operation::{
    Access, KeyName, Plane, QuotaPool, Rpc, WrongResponse, check_state, check_usage,
};
pub use responses::ActionResponse;

/// Converts a time to the type that messages use.
#[must_use]
pub fn date(time: keyward_model::Timestamp) -> prost_types::Timestamp {
    prost_types::Timestamp {
        seconds: time.0.div_euclid(1000),
        nanos: i32::try_from(time.0.rem_euclid(1000) * 1_000_000).unwrap_or(0),
    }
}

/// Converts a time from the type that messages use.
#[must_use]
pub fn time(date: &prost_types::Timestamp) -> keyward_model::Timestamp {
    // Requests can have any value. RFC 3339 can express times up to the year 9999.
    let milliseconds = date.seconds.clamp(0, 253_402_300_000) * 1000;
    keyward_model::Timestamp(milliseconds + i64::from(date.nanos.max(0)) / 1_000_000)
}

/// The messages of `keyward/v1/kms.proto`.
#[allow(missing_docs, clippy::all)]
pub mod messages {
    include!(concat!(env!("OUT_DIR"), "/keyward.v1.rs"));
}

#[allow(clippy::all)]
mod generated {
    use std::fmt;

    use bytes::{Buf, BufMut};
    use keyward_model::{KeyState, KeyUsage, KmsError};
    use prost::{DecodeError, Message as _};
    use serde::{Deserialize, Serialize};
    use zeroize::Zeroize as _;

    use crate::guards::{Approval, Reach, Rehearsal, Subject};
    use crate::json::{self, FromJson, JsonObject, ToJson};
    use crate::member::{Member, Pattern, Secret, Value};
    use crate::messages::*;
    use crate::operation::{Access, KeyName, QuotaPool, Rpc, WrongResponse};

    include!(concat!(env!("OUT_DIR"), "/operations.rs"));
}
