//! The network between simulated nodes. It delays, loses and duplicates messages, limits the
//! bandwidth of links, and cuts them in one or both directions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyward_model::NodeId;
use keyward_raft::wire::form::AppendRequest;
use keyward_raft::{BasicNode, BoxFuture, Node, Transport, TransportError};
use keyward_state::{DiskCounter, codec};
use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::env::SimEnv;
use crate::rng::{RngStream, SimRng};
use crate::runtime::{ProcessId, SimRuntime, World};

/// How well the network works.
#[derive(Clone, Copy, Debug)]
pub struct NetworkConditions {
    /// Messages lost in a thousand. Request and response are lost independently.
    pub loss_permille: u64,
    /// Messages delivered twice, in a thousand.
    pub duplicate_permille: u64,
    /// Delays to draw from, in milliseconds.
    pub delays_ms: &'static [u64],
}

impl NetworkConditions {
    /// No losses, and delays of a few milliseconds.
    pub const FAIR: Self =
        Self { loss_permille: 0, duplicate_permille: 0, delays_ms: &[1, 1, 2, 5] };
}

/// The kind of an append message, which is the byte after its schema version.
const APPEND: u8 = 0;
/// The message kind of a vote request.
const VOTE: u8 = 1;

fn has_entries(body: &[u8]) -> bool {
    body.get(1) == Some(&APPEND)
        && codec::decode::<(u8, AppendRequest, DiskCounter)>(body)
            .is_ok_and(|(_, append, _)| !append.entries.is_empty())
}

/// Receives the response to a message, or `None` if no process listens at the destination.
type ResponseSender = oneshot::Sender<Option<Vec<u8>>>;

/// Handles a message from the given sender. `None` looks to the sender as if no process listened.
pub type RequestHandler =
    Arc<dyn Fn(NodeId, Vec<u8>) -> BoxFuture<'static, Option<Vec<u8>>> + Send + Sync>;

struct Endpoint {
    id: NodeId,
    process: ProcessId,
    handler: RequestHandler,
}

/// One direction of a slow link. Its messages queue behind each other.
struct Bottleneck {
    bytes_a_second: u64,
    busy_until: Duration,
    carried: u64,
}

struct LinkState {
    rng: SimRng,
    conditions: NetworkConditions,
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Requests of the first node do not reach the second. Responses do.
    blocked_connections: BTreeSet<(NodeId, NodeId)>,
    /// Appends of the first node do not reach the second. Other messages do.
    blocked_appends: BTreeSet<(NodeId, NodeId)>,
    /// These nodes get heartbeats, but no entries.
    blocked_entries: BTreeSet<NodeId>,
    /// The next request for a vote on this link stays in `held_vote`.
    holds_vote: Option<(NodeId, NodeId)>,
    held_vote: Option<Vec<u8>>,
    /// Responses of the first node to the second take this much longer.
    response_delays: BTreeMap<(NodeId, NodeId), Duration>,
    endpoints: Vec<Endpoint>,
    bottlenecks: BTreeMap<(NodeId, NodeId), Bottleneck>,
    delivered: u64,
}

/// The network.
pub struct SimNetwork {
    world: Arc<World>,
    links: Mutex<LinkState>,
}

impl SimNetwork {
    /// Returns a network in fair conditions.
    #[must_use]
    pub fn new(world: Arc<World>, seed: u64) -> Arc<Self> {
        let links = LinkState {
            rng: SimRng::new(seed, RngStream::Network),
            conditions: NetworkConditions::FAIR,
            cut: BTreeSet::new(),
            blocked_connections: BTreeSet::new(),
            blocked_appends: BTreeSet::new(),
            blocked_entries: BTreeSet::new(),
            holds_vote: None,
            held_vote: None,
            response_delays: BTreeMap::new(),
            endpoints: Vec::new(),
            bottlenecks: BTreeMap::new(),
            delivered: 0,
        };
        Arc::new(Self { world, links: Mutex::new(links) })
    }

    /// Changes the conditions. Messages in flight keep their delays.
    pub fn set_conditions(&self, conditions: NetworkConditions) {
        self.links.lock().conditions = conditions;
    }

    /// Drops all messages from one node to another.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.links.lock().cut.insert((from, to));
    }

    /// Prevents node `from` from connecting to node `to`. It still serves requests of `to`.
    pub fn block_connections(&self, from: NodeId, to: NodeId) {
        self.links.lock().blocked_connections.insert((from, to));
    }

    /// Drops the appends from one node to another, but no other messages.
    pub fn block_appends(&self, from: NodeId, to: NodeId) {
        self.links.lock().blocked_appends.insert((from, to));
    }

    /// Drops the appends with entries for a node, but no heartbeats.
    pub fn block_entries(&self, to: NodeId) {
        self.links.lock().blocked_entries.insert(to);
    }

    /// Intercepts the next vote request on a link.
    pub fn hold_vote(&self, from: NodeId, to: NodeId) {
        self.links.lock().holds_vote = Some((from, to));
    }

    /// Returns the vote request that `hold_vote` has intercepted, once it was sent.
    #[must_use]
    pub fn held_vote(&self) -> Option<Vec<u8>> {
        self.links.lock().held_vote.take()
    }

    /// Sends a request on whose response nobody waits any more.
    pub fn release(self: &Arc<Self>, from: NodeId, to: NodeId, body: Vec<u8>) {
        self.send(from, to, body, oneshot::channel().0);
    }

    /// Delays the responses from one node to another, but no requests.
    pub fn delay_responses(&self, from: NodeId, to: NodeId, delay: Duration) {
        self.links.lock().response_delays.insert((from, to), delay);
    }

    /// Limits the bandwidth from one node to another.
    pub fn limit_bandwidth(&self, from: NodeId, to: NodeId, bytes_a_second: u64) {
        let link = Bottleneck { bytes_a_second, busy_until: Duration::ZERO, carried: 0 };
        self.links.lock().bottlenecks.insert((from, to), link);
    }

    /// Returns the bytes that were sent over links with a limited bandwidth.
    #[must_use]
    pub fn carried(&self) -> u64 {
        self.links.lock().bottlenecks.values().map(|link| link.carried).sum()
    }

    /// Returns how long it takes until the last byte of a message has left.
    fn queue(&self, links: &mut LinkState, ends: (NodeId, NodeId), bytes: usize) -> Duration {
        let Some(link) = links.bottlenecks.get_mut(&ends) else { return Duration::ZERO };
        let (now, bytes) = (self.world.now(), bytes as u64);
        link.carried += bytes;
        link.busy_until = link.busy_until.max(now)
            + Duration::from_micros(bytes * 1_000_000 / link.bytes_a_second);
        link.busy_until - now
    }

    /// Restores all links.
    pub fn heal(&self) {
        let links = &mut *self.links.lock();
        links.cut.clear();
        links.blocked_connections.clear();
        links.blocked_appends.clear();
        links.blocked_entries.clear();
        (links.holds_vote, links.held_vote) = (None, None);
        links.response_delays.clear();
        links.bottlenecks.clear();
    }

    /// Returns the number of delivered messages.
    #[must_use]
    pub fn delivered(&self) -> u64 {
        self.links.lock().delivered
    }

    /// Registers the process that handles messages to node `id`.
    pub fn register(&self, id: NodeId, process: ProcessId, handler: RequestHandler) {
        let mut links = self.links.lock();
        links.endpoints.retain(|endpoint| endpoint.id != id);
        links.endpoints.push(Endpoint { id, process, handler });
    }

    /// Unregisters the process of node `id`.
    pub fn unregister(&self, id: NodeId) {
        let removed = {
            let mut links = self.links.lock();
            let at = links.endpoints.iter().position(|endpoint| endpoint.id == id);
            at.map(|at| links.endpoints.swap_remove(at))
        };
        drop(removed);
    }

    /// Draws the delay of a message. Returns `None` if the message is lost.
    fn draw_delay(links: &mut LinkState, from: NodeId, to: NodeId) -> Option<Duration> {
        if links.cut.contains(&(from, to)) || links.rng.permille(links.conditions.loss_permille) {
            return None;
        }
        let delay_ms = links.rng.pick(links.conditions.delays_ms);
        // A random fraction of a millisecond lets messages of one millisecond overtake each other.
        Some(links.rng.between_ms(delay_ms, delay_ms + 1) - Duration::from_micros(500))
    }

    fn send(self: &Arc<Self>, from: NodeId, to: NodeId, body: Vec<u8>, responder: ResponseSender) {
        let mut links = self.links.lock();
        if body.get(1) == Some(&VOTE) && links.holds_vote == Some((from, to)) {
            (links.holds_vote, links.held_vote) = (None, Some(body));
            return;
        }
        let is_blocked_append = body.get(1) == Some(&APPEND)
            && links.blocked_appends.contains(&(from, to))
            || links.blocked_entries.contains(&to) && has_entries(&body);
        if is_blocked_append || links.blocked_connections.contains(&(from, to)) {
            return;
        }
        let Some(delay) = Self::draw_delay(&mut links, from, to) else { return };
        let delay = delay + self.queue(&mut links, (from, to), body.len());
        let process = links
            .endpoints
            .iter()
            .find(|endpoint| endpoint.id == to)
            .map(|endpoint| endpoint.process);
        let duplicate = links.conditions.duplicate_permille;
        let duplicate_delay = if links.rng.permille(duplicate) {
            Self::draw_delay(&mut links, from, to)
        } else {
            None
        };
        drop(links);
        if let Some(duplicate_delay) = duplicate_delay {
            let (this, body) = (Arc::clone(self), body.clone());
            let (unused, _) = oneshot::channel();
            self.world
                .after(duplicate_delay, move || this.deliver(from, to, process, body, unused));
        }
        let this = Arc::clone(self);
        self.world.after(delay, move || this.deliver(from, to, process, body, responder));
    }

    /// Delivers a message to the process that it was sent to, which handles it as soon as it is
    /// scheduled.
    fn deliver(
        self: &Arc<Self>,
        from: NodeId,
        to: NodeId,
        process: Option<ProcessId>,
        body: Vec<u8>,
        responder: ResponseSender,
    ) {
        let mut links = self.links.lock();
        let listens = links.endpoints.iter().find(|endpoint| endpoint.id == to);
        let Some(endpoint) = listens.filter(|endpoint| Some(endpoint.process) == process) else {
            // The connection was refused, or belonged to an earlier process.
            let _ = responder.send(None);
            return;
        };
        let (handler, process) = (Arc::clone(&endpoint.handler), endpoint.process);
        links.delivered += 1;
        drop(links);
        self.world.add_to_trace(from << 8 | to << 4 | body.len() as u64);
        let this = Arc::clone(self);
        drop(self.world.spawn_in(process, async move {
            let response = handler(from, body).await;
            this.respond(to, from, response, responder);
        }));
    }

    fn respond(
        &self,
        from: NodeId,
        to: NodeId,
        response: Option<Vec<u8>>,
        responder: ResponseSender,
    ) {
        let delay = Self::draw_delay(&mut self.links.lock(), from, to);
        if let Some(delay) = delay {
            let bytes = response.as_ref().map_or(0, Vec::len);
            let delay = delay + self.queue(&mut self.links.lock(), (from, to), bytes);
            let extra =
                self.links.lock().response_delays.get(&(from, to)).copied().unwrap_or_default();
            self.world.after(delay + extra, move || drop(responder.send(response)));
        }
    }

    /// Sends a message from a process, and waits for the response.
    pub async fn call(
        self: &Arc<Self>,
        (from, process): (NodeId, ProcessId),
        to: NodeId,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, TransportError> {
        let (responder, received) = oneshot::channel();
        if self.world.is_alive(process) {
            self.send(from, to, body, responder);
        }
        let waiting = async move {
            match received.await {
                Ok(response) => response,
                // The message or its response was lost.
                Err(_) => std::future::pending().await,
            }
        };
        match SimRuntime::timeout(timeout, waiting).await {
            Ok(Some(response)) => Ok(response),
            Ok(None) => Err(TransportError::Unreachable {
                node: to,
                reason: "connection refused".to_owned(),
            }),
            Err(_) => Err(TransportError::NoResponse {
                node: to,
                reason: format!("no response within {timeout:?}"),
            }),
        }
    }
}

/// Returns the handler of messages from other nodes of the same Region.
#[must_use]
pub fn raft_handler(node: Arc<Node<SimEnv>>) -> RequestHandler {
    Arc::new(move |from, body| {
        let node = Arc::clone(&node);
        Box::pin(async move { Some(node.handle_request(from, body).await) })
    })
}

/// The transport of one process.
pub struct SimTransport {
    network: Arc<SimNetwork>,
    me: NodeId,
    process: ProcessId,
}

impl SimTransport {
    /// Returns the transport of node `me` in `process`.
    #[must_use]
    pub fn new(network: Arc<SimNetwork>, me: NodeId, process: ProcessId) -> Arc<Self> {
        Arc::new(Self { network, me, process })
    }
}

impl Transport for SimTransport {
    fn call(
        &self,
        target: NodeId,
        _: &BasicNode,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, TransportError>> {
        Box::pin(self.network.call((self.me, self.process), target, body, timeout))
    }
}
