//! The connection of a principal, in either protocol.

use crate::CallFailure;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use keyward_client::{Client, DataPlane};

use crate::aws::{AwsClient, HttpVersion};
use crate::call::{Attempts, Call, Context, Reply};
use crate::grpc::GrpcClient;

/// The protocol of a load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// Keyward's gRPC, with a certificate.
    #[default]
    Grpc,
    /// AWS JSON 1.1, with an access key.
    Aws(HttpVersion),
}

impl Protocol {
    /// Returns the name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Grpc => "grpc",
            Self::Aws(_) => "aws",
        }
    }

    /// Returns the version of HTTP.
    #[must_use]
    pub fn http(self) -> HttpVersion {
        match self {
            Self::Grpc => HttpVersion::Http2,
            Self::Aws(http) => http,
        }
    }
}

/// A connection of a principal. In AWS's protocol, it is all connections of a client. Clones share
/// it.
#[derive(Clone)]
pub struct ClientConnection(pub(crate) Transport, pub(crate) Arc<Context>);

#[derive(Clone)]
pub(crate) enum Transport {
    Grpc(Arc<GrpcClient>),
    Aws(Arc<AwsClient>),
}

impl ClientConnection {
    /// Returns a gRPC connection of `client`. With `use_stream`, all calls go over one stream.
    #[must_use]
    pub fn new(client: Arc<Client>, use_stream: bool) -> Self {
        let stream = use_stream.then(|| DataPlane::new(Arc::clone(&client)));
        Self(Transport::Grpc(Arc::new(GrpcClient { client, stream })), Arc::default())
    }

    /// Returns a connection in AWS's protocol.
    #[must_use]
    pub fn aws(client: AwsClient) -> Self {
        Self(Transport::Aws(Arc::new(client)), Arc::default())
    }

    /// Returns the same connection, with an encryption context for all calls that take one.
    #[must_use]
    pub fn with_context(&self, context: &Context) -> Self {
        Self(self.0.clone(), Arc::new(context.clone()))
    }

    /// Makes a call.
    pub fn call<'a>(
        &'a self,
        call: Call<'a>,
        attempts: Attempts,
    ) -> BoxFuture<'a, Result<Reply, CallFailure>> {
        match &self.0 {
            Transport::Grpc(client) => Box::pin(client.call(call, &self.1, attempts)),
            Transport::Aws(client) => Box::pin(client.call(call, &self.1, attempts)),
        }
    }
}
