//! The edge of a process in a Region of mixed versions. Every node runs the code of this build. The
//! edge of an old binary rejects what its release cannot read. Every edge checks what leaves.

use std::sync::Arc;
use std::time::Duration;

use keyward_model::NodeId;
use keyward_raft::{BasicNode, BoxFuture, Transport, TransportError};
use keyward_regions::RegionTransport;
use keyward_state::{PeerRegion, RegionVersion, codec};

use super::{Binary, OLD_VERSION, SharedUpgrade};
use crate::cluster::{Cluster, Rejection};
use crate::invariants::versions::new_row;
use crate::network::RequestHandler;

// The kinds of requests and responses between nodes: the byte after the schema.
const APP_REQUEST: u8 = 14;
const VERSIONS_REQUEST: u8 = 18;
const APP_RESPONSE: u8 = 9;
const FAILED_RESPONSE: u8 = 10;
const VERSIONS_RESPONSE: u8 = 11;
/// The first byte of a response from another Region that holds an error text. No encoded record
/// begins with this byte.
const LINK_ERROR: u8 = 0;

/// Returns the version of a message between nodes. That of a message of the kind `app` covers the
/// record that it contains.
fn version_of_message(message: &[u8], app: u8) -> RegionVersion {
    let inner = (message.get(1) == Some(&app)).then(|| codec::decode::<(u8, Vec<u8>)>(message));
    let inner = inner.and_then(Result::ok).map(|(_, inner)| codec::version_of(&inner));
    codec::version_of(message).max(inner.unwrap_or_default())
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
    fn check_sent(&self, version: RegionVersion, what: &str) {
        let mut upgrade = self.upgrade.lock();
        if version > OLD_VERSION && !upgrade.allows_new_formats() {
            let node = self.node;
            upgrade.add_violation(format!("A NEW FORMAT BEFORE FINALIZING: {what} of node {node}"));
        }
    }

    /// Returns the binary's error if it cannot read a message that arrives.
    fn rejection(&self, version: RegionVersion) -> Option<String> {
        let rejects = version > OLD_VERSION && self.binary == Binary::Old;
        self.upgrade.lock().counters.new_records_rejected += u64::from(rejects);
        rejects.then(|| {
            format!(
                "the record has schema {version}, and this build knows schemas 1 to {OLD_VERSION}: \
                 start a newer keyward"
            )
        })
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
                if let Some(error) = filter.rejection(version_of_message(&request, APP_REQUEST)) {
                    return Some(codec::encode(&(FAILED_RESPONSE, error)));
                }
                let mut response = handler(from, request).await?;
                if response.get(1) != Some(&VERSIONS_RESPONSE) {
                    filter.check_sent(version_of_message(&response, APP_RESPONSE), "a response");
                } else if filter.binary == Binary::Old {
                    response[2] = OLD_VERSION.number();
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
                if let Some(error) = filter.rejection(codec::version_of(&request)) {
                    return Some([&[LINK_ERROR], error.as_bytes()].concat());
                }
                let response = handler(from, request).await?;
                filter.check_sent(codec::version_of(&response), "a response to another Region");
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

/// A transport whose messages go through a `Filter`.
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
                self.filter.check_sent(version_of_message(&request, APP_REQUEST), "a request");
            }
            let mut response = self.inner.call(target, &node, request, timeout).await?;
            if self.filter.rejection(version_of_message(&response, APP_RESPONSE)).is_some() {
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
            self.filter.check_sent(codec::version_of(&request), "a request to another Region");
            let response = self.inner.call(peer, endpoint, request, timeout).await?;
            match response.split_first() {
                Some((&LINK_ERROR, text)) => Err(String::from_utf8_lossy(text).into_owned()),
                _ => self.filter.rejection(codec::version_of(&response)).map_or(Ok(response), Err),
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
