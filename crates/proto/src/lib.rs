//! The code that is generated from `proto/`.

/// The messages, clients and servers of `keyward.v1`.
#[allow(missing_docs, clippy::all, unused_qualifications)]
pub mod v1 {
    pub use keyward_api::messages::*;

    tonic::include_proto!("keyward.v1");
}

/// The envelope of error details, `google.rpc`.
#[allow(missing_docs, clippy::all, unused_qualifications)]
pub mod rpc {
    tonic::include_proto!("google.rpc");
}

/// The encoded descriptor set, for gRPC reflection.
pub const DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/keyward.bin"));

/// The request of an RPC without streams.
pub trait Unary: prost::Message + Clone + 'static {
    /// The path of the RPC in gRPC.
    const PATH: &str;
    /// What the RPC returns.
    type Response: prost::Message + Default + 'static;
}

include!(concat!(env!("OUT_DIR"), "/unary.rs"));
