//! New addresses of nodes. The members' addresses are in the log. If a node moves, the others still
//! send to its old address, even the log entry with the new one. So each node also remembers new
//! addresses outside the log.
//!
//! A node that starts at a new address tells the other members, and the leader writes the address
//! to the membership. If all nodes have new addresses, they cannot reach each other. Then an
//! operator sets the addresses while the nodes are stopped ([`readdress`]).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use keyward_model::NodeId;
use keyward_state::{Batch, Store, Table, codec};
use openraft::impls::BasicNode;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::log_store::{ADDRESS_CHANGES, read_node_record};
use crate::messages::{BoxFuture, Member, Transport, TransportError};
use crate::recover::StoresSummary;

/// A new address of a node, set by an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddressChange {
    node: NodeId,
    from: String,
    to: String,
}

/// The former addresses of a node, and its current one.
struct NodeAddresses {
    former: BTreeSet<String>,
    current: String,
}

/// A transport that sends requests to the current address of a node.
pub(crate) struct RedirectingTransport {
    inner: Arc<dyn Transport>,
    moved: Mutex<BTreeMap<NodeId, NodeAddresses>>,
}

impl RedirectingTransport {
    pub(crate) fn new(inner: Arc<dyn Transport>, address_changes: &[AddressChange]) -> Self {
        let transport = Self { inner, moved: Mutex::default() };
        for change in address_changes {
            transport.record_move(change.node, &change.from, &change.to);
        }
        transport
    }

    /// Records that a node has moved. From now on, requests to `from` or to an earlier address of
    /// the node go to `to`.
    pub(crate) fn record_move(&self, node: NodeId, from: &str, to: &str) {
        let mut moved = self.moved.lock();
        let known = moved
            .entry(node)
            .or_insert_with(|| NodeAddresses { former: BTreeSet::new(), current: from.to_owned() });
        let before = std::mem::replace(&mut known.current, to.to_owned());
        known.former.extend([before, from.to_owned()]);
        known.former.remove(to);
    }

    /// Returns the current address of a node, if `address` is a former one.
    fn current(&self, node: NodeId, address: &str) -> Option<String> {
        let moved = self.moved.lock();
        let known = moved.get(&node).filter(|known| known.former.contains(address))?;
        Some(known.current.clone())
    }
}

impl Transport for RedirectingTransport {
    fn call(
        &self,
        target: NodeId,
        node: &BasicNode,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, TransportError>> {
        match self.current(target, &node.addr) {
            None => self.inner.call(target, node, body, timeout),
            Some(address) => {
                let node = BasicNode::new(address);
                Box::pin(async move { self.inner.call(target, &node, body, timeout).await })
            }
        }
    }

    fn call_even_if_locked(
        &self,
        target: NodeId,
        node: &BasicNode,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, TransportError>> {
        let node = self.current(target, &node.addr).map_or_else(|| node.clone(), BasicNode::new);
        Box::pin(async move { self.inner.call_even_if_locked(target, &node, body, timeout).await })
    }
}

/// Returns whether the membership contains all addresses that an operator set.
pub(crate) fn are_registered(address_changes: &[AddressChange], members: &[Member]) -> bool {
    address_changes.iter().all(|change| {
        members.iter().all(|member| member.node != change.node || member.address == change.to)
    })
}

/// Sets the addresses of other nodes on a stopped node. Addresses that were set before remain.
/// Fails for a node that is not a member.
pub fn readdress(
    log: &dyn Store,
    summary: &StoresSummary,
    addresses: &BTreeMap<NodeId, String>,
) -> io::Result<()> {
    let mut address_changes = read_node_record(log)?.address_changes;
    address_changes.retain(|change| !addresses.contains_key(&change.node));
    for (node, to) in addresses {
        let Some((from, _)) = summary.members.get(node) else {
            return Err(io::Error::other(format!("node {node} is not a member of this Region")));
        };
        address_changes.push(AddressChange { node: *node, from: from.clone(), to: to.clone() });
    }
    let mut batch = Batch::default();
    batch.put(Table::LogMeta, ADDRESS_CHANGES, codec::encode(&address_changes));
    log.write(batch, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Echo;

    impl Transport for Echo {
        fn call(
            &self,
            _: NodeId,
            node: &BasicNode,
            _: Vec<u8>,
            _: Duration,
        ) -> BoxFuture<'_, Result<Vec<u8>, TransportError>> {
            let address = node.addr.clone().into_bytes();
            Box::pin(async move { Ok(address) })
        }
    }

    #[tokio::test]
    async fn requests_go_to_the_latest_address_from_any_former_one() {
        let address_changes =
            [AddressChange { node: 1, from: "a:1".to_owned(), to: "b:1".to_owned() }];
        let addresses = RedirectingTransport::new(Arc::new(Echo), &address_changes);
        let route = async |node: NodeId, address: &str| {
            let called = addresses.call(node, &BasicNode::new(address), Vec::new(), Duration::ZERO);
            String::from_utf8(called.await.expect("a response")).expect("text")
        };
        assert_eq!(route(1, "a:1").await, "b:1");
        assert_eq!(route(2, "a:1").await, "a:1", "another node");
        addresses.record_move(1, "b:1", "c:1");
        assert_eq!((route(1, "a:1").await, route(1, "b:1").await), ("c:1".into(), "c:1".into()));
        // The membership may contain a later address than this node has learned.
        assert_eq!(route(1, "d:1").await, "d:1");
        addresses.record_move(1, "c:1", "a:1");
        assert_eq!((route(1, "a:1").await, route(1, "c:1").await), ("a:1".into(), "a:1".into()));
    }
}
