//! Keyward's domain model, at the lowest layer: identifiers and ARNs, key states, limits,
//! and AWS's error codes.
//!
//! **Invariant:** no I/O, no async, no clocks, no randomness, no cryptography. This crate holds
//! only data and pure functions over data.
//!
//! # Files
//! * `ids.rs`: identifiers and ARNs.
//! * `key_type.rs` and `key_state.rs`: key specs, usages and algorithms; key states.
//! * `key_store.rs`: the ids, types and connection states of custom key stores.
//! * `root_kinds.rs` and `root_needs.rs`: the kinds of root, and the services that roots depend on.
//! * `risk.rs`: the states in which keys can be lost, or used by others.
//! * `error.rs`: AWS's error names, and Keyward's messages.
//! * `reason.rs` and `ground.rs`: the typed reasons of errors, and of findings about policies.
//! * `stored_texts.rs`: recovers both from the sentences of records and earlier nodes.
//! * `digits.rs`: bytes as hexadecimal digits.
//! * `causes.rs`: the text of an error and its causes.
//! * `limits.rs`: the limits and defaults of calls and of stored objects.
//! * `schema.rs`: declares what later schemas have added to stored records.
//! * `access.rs`: what another node, another Region or a joining machine may request
//!   (`docs/govern/threat-model.md`).

mod access;
mod causes;
mod digits;
mod error;
mod error_code;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
pub mod ground;
mod ids;
mod key_state;
mod key_store;
mod key_type;
pub mod limits;
pub mod lineage;
mod old_names;
mod reason;
mod risk;
pub mod root_kinds;
pub mod root_needs;
pub mod schema;
pub mod stored_texts;
mod text;
mod version;
pub mod well_known;

pub use access::{PeerAction, PeerRole};
pub use causes::{describe, with_causes};
pub use digits::{hex_digits, uuid_digits};
pub use error::{Denied, DeniedBy, KmsError, Throttle};
pub use error_code::ErrorCode;
pub use ids::{
    AccountId, AliasName, DomainKeyId, EntityKind, KeyArn, KeyId, KeyMaterialId, NodeId, PARTITION,
    ParseIdError, PrincipalArn, Region, S3_REGION_HEADER, SERVICE_ARN_PREFIX, Timestamp, alias_arn,
    key_arn,
};
pub use key_state::KeyState;
pub use key_store::{
    ConnectionErrorCode, ConnectionState, CustomKeyStoreId, CustomKeyStoreType, XksConnectivity,
};
pub use key_type::{
    Algorithm, KeyFamily, KeySpec, KeyType, KeyUsage, MessageType, Origin, WrappingAlgorithm,
};
pub use old_names::RENAMED_RPCS;
pub use reason::Reason;
pub use risk::{Risk, RiskTexts};
pub use text::Text;
pub use version::RegionVersion;
