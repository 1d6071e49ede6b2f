//! The edge of a process in a Region of mixed versions. Every node runs the code of this build. The
//! edge of an old binary rejects what Keyward 0.1.0 cannot read. Every edge checks what leaves.

use std::sync::Arc;
use std::time::Duration;

use keyward_model::NodeId;
use keyward_raft::{BasicNode, BoxFuture, Transport, TransportError};
use keyward_regions::RegionTransport;
use keyward_state::{PeerRegion, RegionVersion, codec};

use super::{Binary, SharedUpgrade};
use crate::cluster::{Cluster, Rejection};
use crate::invariants::versions::{is_new, new_row};
use crate::network::RequestHandler;

// The kinds of requests and responses between nodes: the byte after the schema.
const APP_REQUEST: u8 = 14;
const VERSIONS_REQUEST: u8 = 18;
const APP_RESPONSE: u8 = 9;
const FAILED_RESPONSE: u8 = 10;
const VERSIONS_RESPONSE: u8 = 11;
/// Begins the response of another Region that is the text of an error. No record begins with it.
const LINK_ERROR: u8 = 0;

/// The error of Keyward 0.1.0.
const SCHEMA_ERROR: &str =
    "the record has schema 4, and this build knows schemas 1 to 3: start a newer keyward";

/// Returns true if a message between nodes has a new schema, or the record has one that a message
/// of the kind `app` contains.
fn is_new_message(message: &[u8], app: u8) -> bool {
    let has_new_record =
        || codec::decode::<(u8, Vec<u8>)>(message).is_ok_and(|(_, inner)| is_new(&inner));
    is_new(message) || (message.get(1) == Some(&app) && has_new_record())
}

/// The edge of one process. Without an upgrade, it leaves handlers and transports as they are.
pub struct Edge(Option<Filter>);

/// Checks and rejects the messages of one process.
#[derive(Clone)]
struct Filter {
    upgrade: SharedUpgrade,
    binary: Binary,
    node: NodeId,
}

impl Filter {
    /// Checks a message that leaves the process.
    fn check_sent(&self, is_new: bool, what: &str) {
        let mut upgrade = self.upgrade.lock();
        if is_new && !upgrade.allows_new_formats() {
            let node = self.node;
            upgrade.add_violation(format!("A NEW FORMAT BEFORE FINALIZING: {what} of node {node}"));
        }
    }

    /// Returns true if the binary cannot read a message that arrives.
    fn rejects(&self, is_new: bool) -> bool {
        let rejects = is_new && self.binary == Binary::Old;
        self.upgrade.lock().counters.new_records_rejected += u64::from(rejects);
        rejects
    }
}

impl Edge {
    /// Returns the edge of the process that starts on machine `index`. An old binary does not start
    /// on new rows, and the operator then installs the new one.
    pub fn start(cluster: &Cluster, index: usize) -> Result<Self, Rejection> {
        let Some(shared) = &cluster.upgrade else { return Ok(Self(None)) };
        let (node, row) = (cluster.id(index), new_row(cluster, index));
        let mut upgrade = shared.lock();
        let binary = upgrade.binary(index);
        match (binary, row) {
            (Binary::New, _) => drop(upgrade.upgraded.insert(node)),
            (Binary::Old, None) => {}
            (Binary::Old, Some(row)) => {
                if !upgrade.allows_new_formats() {
                    upgrade.add_violation(format!("GOING BACK FAILS before finalizing: {row}"));
                }
                upgrade.counters.old_starts_rejected += 1;
                upgrade.install(index, Binary::New);
                return Err(Rejection::NewerSchema);
            }
        }
        Ok(Self(Some(Filter { upgrade: Arc::clone(shared), binary, node })))
    }

    /// Puts the edge in front of the handler of other nodes' requests.
    #[must_use]
    pub fn peer_handler(&self, handler: RequestHandler) -> RequestHandler {
        let Some(filter) = self.0.clone() else { return handler };
        Arc::new(move |from, request| {
            let (filter, handler) = (filter.clone(), Arc::clone(&handler));
            Box::pin(async move {
                if filter.rejects(is_new_message(&request, APP_REQUEST)) {
                    return Some(codec::encode(&(FAILED_RESPONSE, SCHEMA_ERROR)));
                }
                let response = handler(from, request).await?;
                if response.get(1) != Some(&VERSIONS_RESPONSE) {
                    filter.check_sent(is_new_message(&response, APP_RESPONSE), "a response");
                }
                Some(response)
            })
        })
    }

    /// Puts the edge in front of the handler of other Regions' requests.
    #[must_use]
    pub fn link_handler(&self, handler: RequestHandler) -> RequestHandler {
        let Some(filter) = self.0.clone() else { return handler };
        Arc::new(move |from, request| {
            let (filter, handler) = (filter.clone(), Arc::clone(&handler));
            Box::pin(async move {
                if filter.rejects(is_new(&request)) {
                    return Some([&[LINK_ERROR], SCHEMA_ERROR.as_bytes()].concat());
                }
                let response = handler(from, request).await?;
                filter.check_sent(is_new(&response), "a response to another Region");
                Some(response)
            })
        })
    }

    /// Puts the edge in front of the transport to other nodes.
    #[must_use]
    pub fn peer_transport(&self, inner: Arc<dyn Transport>) -> Arc<dyn Transport> {
        let Some(filter) = self.0.clone() else { return inner };
        Arc::new(Behind { filter, inner })
    }

    /// Puts the edge in front of the transport to other Regions.
    #[must_use]
    pub fn link_transport(&self, inner: Arc<dyn RegionTransport>) -> Arc<dyn RegionTransport> {
        let Some(filter) = self.0.clone() else { return inner };
        Arc::new(Behind { filter, inner })
    }
}

/// A transport behind an edge.
struct Behind<T: ?Sized> {
    filter: Filter,
    inner: Arc<T>,
}

impl Transport for Behind<dyn Transport> {
    fn call(
        &self,
        target: NodeId,
        node: &BasicNode,
        request: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, TransportError>> {
        let node = node.clone();
        Box::pin(async move {
            if request.get(1) != Some(&VERSIONS_REQUEST) {
                self.filter.check_sent(is_new_message(&request, APP_REQUEST), "a request");
            } else if self.filter.binary == Binary::Old {
                // An old leader adds a node without asking for its version.
                let newest = RegionVersion::NEWEST.number();
                return Ok(vec![newest, VERSIONS_RESPONSE, newest]);
            }
            let mut response = self.inner.call(target, &node, request, timeout).await?;
            if self.filter.rejects(is_new_message(&response, APP_RESPONSE)) {
                // The code behind the edge cannot decode this schema either.
                response[0] = u8::MAX;
            }
            Ok(response)
        })
    }
}

impl RegionTransport for Behind<dyn RegionTransport> {
    fn call(
        &self,
        peer: Arc<PeerRegion>,
        endpoint: String,
        request: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(async move {
            self.filter.check_sent(is_new(&request), "a request to another Region");
            let response = self.inner.call(peer, endpoint, request, timeout).await?;
            match response.split_first() {
                Some((&LINK_ERROR, text)) => Err(String::from_utf8_lossy(text).into_owned()),
                _ if self.filter.rejects(is_new(&response)) => Err(SCHEMA_ERROR.to_owned()),
                _ => Ok(response),
            }
        })
    }

    fn needs_identity(&self, now_ms: i64) -> bool {
        self.inner.needs_identity(now_ms)
    }

    fn set_identity(&self, chain: Vec<Vec<u8>>, private_key: &[u8]) -> Result<(), String> {
        self.inner.set_identity(chain, private_key)
    }
}
