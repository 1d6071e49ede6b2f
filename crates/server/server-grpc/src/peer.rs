//! Messages between nodes over gRPC: the server, and the client, which is a [`Transport`].

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use keyward_env::{Env, RealEnv};
use keyward_model::{ErrorCode, KmsError, NodeId};
use keyward_proto::v1;
use keyward_proto::v1::peer_service_client::PeerServiceClient;
use keyward_proto::v1::peer_service_server::PeerService;
use keyward_raft::{BasicNode, BoxFuture, Node, Transport, TransportError};
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};
use tower::service_fn;

use crate::common::RequestHead;
use crate::connection::is_outdated;
use crate::errors::status;
use keyward_connection::{IfLocked, PeerIdentity, Terminator};

/// The largest message. One append may carry hundreds of commands with long descriptions.
pub(crate) const PEER_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The time for a peer to begin its handshake. It is short, because a Region's nodes are close.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// The time for a whole handshake. After a removal, all nodes send their long chains at once.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The request header with the id of the node that a message is for.
const TARGET: &str = "keyward-target";

/// Handles the messages of peers.
pub struct PeerServiceHandler {
    pub(crate) node: Arc<Node<RealEnv>>,
}

#[tonic::async_trait]
impl PeerService for PeerServiceHandler {
    async fn call(
        &self,
        request: Request<v1::PeerFrame>,
    ) -> Result<Response<v1::PeerFrame>, Status> {
        let reject =
            |why: String| Err(status(KmsError::new(ErrorCode::AccessDeniedException, why)));
        let from = request.peer().map(|peer| peer.identity.clone());
        let target = request.metadata().get(TARGET).and_then(|value| value.to_str().ok());
        if target != Some(self.node.id().to_string().as_str()) {
            return reject(format!(
                "this is node {}, and the message is for another node",
                self.node.id()
            ));
        }
        if self.node.is_stopped() {
            return Err(Status::unavailable("this node has stopped"));
        }
        if request.peer().is_some_and(|peer| peer.has_replaced_key(&self.node)) {
            return reject("the node has replaced the key of this certificate".to_owned());
        }
        let is_unregistered =
            request.peer().is_some_and(|peer| peer.is_unregistered_node(&self.node));
        // A new authority ends the check above, and the body may have come long after the headers.
        if request.peer().is_some_and(|peer| is_outdated(&self.node, peer)) {
            return Err(Status::unavailable("the Region's authority was replaced: connect again"));
        }
        let body = request.into_inner().body;
        if is_unregistered && !self.node.is_open_to_unregistered(&body) {
            return reject(
                match self.node.expects_members() {
                    true => "the joining node's invitation lacks the key of this certificate",
                    false => "the key of this certificate is not registered for its node",
                }
                .to_owned(),
            );
        }
        let body = match from {
            Some(PeerIdentity::Node(node)) => self.node.handle_request(node, body).await,
            Some(PeerIdentity::JoiningNode(node)) => {
                self.node.handle_joining_request(node, body).await
            }
            Some(PeerIdentity::LockedNode(node)) => {
                match self.node.handle_locked_request(node, body).await {
                    Ok(body) => body,
                    Err(why) => return reject(why),
                }
            }
            Some(PeerIdentity::RemovedNode(node)) => {
                match self.node.handle_removed_request(node, &body) {
                    Ok(body) => body,
                    Err(why) => return reject(why),
                }
            }
            _ => return reject("only nodes of this Region may call PeerService".to_owned()),
        };
        Ok(Response::new(v1::PeerFrame { body }))
    }
}

/// Calls peers over mutual TLS.
pub struct GrpcTransport {
    tls: Terminator,
    channels: Mutex<Channels>,
}

/// Connections to other nodes, by the node's id and address.
#[derive(Default)]
struct Channels {
    open: BTreeMap<(NodeId, IfLocked, String), Channel>,
    /// The value of [`Terminator::replacements`] when the channels were opened.
    replacements: u64,
}

impl GrpcTransport {
    /// Returns a transport that uses a node's TLS.
    #[must_use]
    pub fn new(tls: Terminator) -> Self {
        Self { tls, channels: Mutex::default() }
    }

    fn channel(&self, target: NodeId, address: &str, locked: IfLocked) -> Result<Channel, String> {
        let mut channels = self.channels.lock();
        let replacements = self.tls.replacements();
        if channels.replacements != replacements {
            // Peers judge a connection by its certificate. A node that joins presents another one at
            // first, with which it could not become a voter.
            *channels = Channels { replacements, ..Channels::default() };
        }
        let key = (target, locked, address.to_owned());
        if let Some(channel) = channels.open.get(&key) {
            return Ok(channel.clone());
        }
        let tls = self.tls.clone();
        let connect = service_fn(move |uri: Uri| {
            let tls = tls.clone();
            async move {
                let (host, port) = (uri.host(), uri.port_u16());
                let (Some(host), Some(port)) = (host, port) else {
                    return Err(io::Error::other(format!("{uri} has no host or no port")));
                };
                tls.connect(target, host, port, ANSWER_TIMEOUT, locked).await.map(TokioIo::new)
            }
        });
        // The URI says http because `connect` does TLS itself.
        let channel = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|e| e.to_string())?
            .connect_timeout(CONNECT_TIMEOUT)
            // Detects a peer that has failed without closing the connection.
            .http2_keep_alive_interval(Duration::from_secs(1))
            .keep_alive_timeout(Duration::from_secs(2))
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(connect);
        // The peer's address has changed: drop the channel to the former one.
        channels.open.retain(|(node, kind, _), _| (*node, *kind) != (target, locked));
        channels.open.insert(key, channel.clone());
        Ok(channel)
    }

    /// Returns whether a node runs, locked or not. The handshake shows that even if the node then
    /// rejects this end's certificate.
    pub async fn is_running(&self, node: NodeId, address: &str, timeout: Duration) -> bool {
        let Ok(uri) = format!("http://{address}").parse::<Uri>() else { return false };
        let (Some(host), Some(port)) = (uri.host(), uri.port_u16()) else { return false };
        let connect = self.tls.connect(node, host, port, timeout, IfLocked::Connect);
        RealEnv.timeout(timeout, connect).await.is_some_and(|connected| connected.is_ok())
    }

    fn send(
        channel: Result<Channel, String>,
        target: NodeId,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, TransportError>> {
        Box::pin(async move {
            let unreachable = |reason: String| TransportError::Unreachable { node: target, reason };
            let no_response = |reason: String| TransportError::NoResponse { node: target, reason };
            let mut client = PeerServiceClient::new(channel.map_err(unreachable)?)
                .max_decoding_message_size(PEER_BYTES_MAX)
                .max_encoding_message_size(PEER_BYTES_MAX);
            let mut request = Request::new(v1::PeerFrame { body });
            let name = target
                .to_string()
                .parse()
                .map_err(|_| unreachable("the node id is not a valid header value".into()))?;
            request.metadata_mut().insert(TARGET, name);
            match RealEnv.timeout(timeout, client.call(request)).await {
                None => Err(no_response("the request timed out".to_owned())),
                Some(Ok(response)) => Ok(response.into_inner().body),
                Some(Err(error)) if error.code() == Code::Unavailable => {
                    Err(unreachable(crate::describe(&error)))
                }
                Some(Err(error)) => Err(no_response(crate::describe(&error))),
            }
        })
    }
}

impl Transport for GrpcTransport {
    fn call(
        &self,
        target: NodeId,
        node: &BasicNode,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, TransportError>> {
        Self::send(self.channel(target, &node.addr, IfLocked::Fail), target, body, timeout)
    }

    fn call_even_if_locked(
        &self,
        target: NodeId,
        node: &BasicNode,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, TransportError>> {
        Self::send(self.channel(target, &node.addr, IfLocked::Connect), target, body, timeout)
    }
}
