//! The gRPC server ([`GrpcServer`]): `keyward.v1` over mutual TLS, for principals ([`KeyService`],
//! [`DataPlane`], [`OperatorService`]) and between nodes ([`PeerService`]), with `grpc.health.v1`
//! and reflection.
//!
//! **Invariant:** this crate only translates between gRPC and `crates/server/service`. That crate decides
//! what a call does, whether it is allowed, and what an error says. There is one exception: before
//! a Region is initialized, this crate checks that its authority is the one in the node's
//! configuration, because only the TLS layer knows that authority.
//!
//! # Files
//! * `server.rs` assembles the services, and `connection.rs` routes requests to them.
//! * `key_service.rs` serves the operations of AWS KMS, and `data_plane.rs` their streams.
//! * `access.rs` serves the actions of IAM and STS.
//! * `adapters.rs` passes the RPCs of operators through the pipeline, with what `parameters.rs` and
//!   `request_fields.rs` show of them. Their handlers are in one file for each service, such as `quota.rs`.
//! * `peer.rs` and `link.rs` carry the messages between nodes and between Regions. `join.rs` serves
//!   machines that join.
//! * `errors.rs` maps each error to a gRPC status. `health.rs` serves health checks.
//!
//! [`DataPlane`]: keyward_proto::v1::data_plane_server::DataPlane
//! [`KeyService`]: keyward_proto::v1::key_service_server::KeyService
//! [`OperatorService`]: keyward_proto::v1::operator_service_server::OperatorService
//! [`PeerService`]: keyward_proto::v1::peer_service_server::PeerService

mod access;
mod adapters;
mod audit;
mod budgets;
mod cluster_status;
mod common;
mod connection;
mod data_plane;
mod errors;
mod fault_rules;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod health;
mod hsm;
mod join;
mod key_service;
mod link;
mod operator;
mod parameters;
mod peer;
mod quota;
mod region;
mod request_body;
mod request_fields;
mod secrets;
mod server;
mod snapshot;

pub use cluster_status::status_response;
pub use errors::status;
pub use link::GrpcRegionTransport;
pub use peer::GrpcTransport;
pub use server::{GrpcServer, ServerConfig, ServerError};
pub use snapshot::LAST_BACKUP_FILE;

/// Returns an error's message with its causes, on one line.
///
/// tonic's own text of an error omits the cause, and that of a [`tonic::Status`] begins with fields
/// that are meant for programs.
#[must_use]
pub fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let status = error.downcast_ref::<tonic::Status>();
    let message = status.map(tonic::Status::message).filter(|message| !message.is_empty());
    let text = message.map_or_else(|| error.to_string(), ToOwned::to_owned);
    keyward_model::with_causes(text, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_described_by_its_message_and_causes() {
        let cause = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        let mut status = tonic::Status::unavailable("no connection");
        status.set_source(std::sync::Arc::new(cause));
        assert_eq!(describe(&status), "no connection: connection refused");
        let without_message = tonic::Status::new(tonic::Code::Unavailable, "");
        let text = describe(&without_message);
        assert!(text.contains("unavailable"), "{text}");
    }
}
