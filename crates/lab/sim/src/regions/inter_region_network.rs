//! The network between Regions. It works like the network within a Region, with longer delays. Each
//! node of each Region has its own address in this network.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyward_model::{NodeId, Region};
use keyward_raft::BoxFuture;
use keyward_regions::RegionTransport;
use keyward_service::Kms;
use keyward_state::PeerRegion;
use parking_lot::Mutex;

use crate::cluster::{INITIAL_NODES, address_of};
use crate::env::SimEnv;
use crate::network::SimNetwork;
use crate::runtime::{ProcessId, World};
use crate::upgrade::Edge;

/// The number of addresses of each Region.
const ADDRESSES: u64 = 16;

/// The network between Regions.
pub struct InterRegionNetwork {
    /// Delivers the messages.
    pub network: Arc<SimNetwork>,
    regions: Vec<Region>,
    /// The id of each Region, which its certificates state in production.
    ids: Mutex<BTreeMap<Region, [u8; 16]>>,
}

impl InterRegionNetwork {
    /// Creates a network between these Regions, in fair conditions.
    #[must_use]
    pub fn new(world: &Arc<World>, seed: u64, regions: Vec<Region>) -> Arc<Self> {
        let network = SimNetwork::new(Arc::clone(world), seed);
        Arc::new(Self { network, regions, ids: Mutex::default() })
    }

    /// Sets the id of a Region, after its creation.
    pub fn set_id(&self, region: &Region, id: [u8; 16]) {
        self.ids.lock().insert(region.clone(), id);
    }

    fn number(&self, region: &Region) -> Option<usize> {
        self.regions.iter().position(|known| known == region)
    }

    /// Returns the address of the node on machine `index` of a Region. Node ids are only unique
    /// within a Region.
    fn address(&self, region: &Region, index: usize) -> NodeId {
        let number = self.number(region).unwrap_or(self.regions.len());
        (number as u64 + 1) * ADDRESSES + index as u64
    }

    /// Cuts the links from all nodes of one Region to all nodes of another.
    pub fn cut(&self, from: usize, to: usize) {
        self.links(from, to).for_each(|(from, to)| self.network.cut(from, to));
    }

    /// Prevents the nodes of one Region from connecting to those of another. They still serve the
    /// other Region's requests.
    pub fn block_connections(&self, from: usize, to: usize) {
        self.links(from, to).for_each(|(from, to)| self.network.block_connections(from, to));
    }

    /// Limits the bandwidth from each node of one Region to each node of another.
    pub fn limit_bandwidth(&self, from: usize, to: usize, bytes_a_second: u64) {
        self.links(from, to)
            .for_each(|(from, to)| self.network.limit_bandwidth(from, to, bytes_a_second));
    }

    /// Returns the addresses at both ends of each link from one Region to another.
    fn links(&self, from: usize, to: usize) -> impl Iterator<Item = (NodeId, NodeId)> {
        let addresses = move |number: usize| {
            (0..INITIAL_NODES).map(move |index| self.address(&self.regions[number], index))
        };
        addresses(from).flat_map(move |from| addresses(to).map(move |to| (from, to)))
    }

    /// Registers a node that accepts messages of other Regions.
    pub fn register(
        self: &Arc<Self>,
        region: &Region,
        index: usize,
        process: ProcessId,
        (kms, edge): (&Arc<Kms<SimEnv>>, &Edge),
    ) {
        let (this, kms) = (Arc::clone(self), Arc::clone(kms));
        let handler = move |from: NodeId, body: Vec<u8>| {
            let (this, kms) = (Arc::clone(&this), Arc::clone(&kms));
            let response: BoxFuture<'static, Option<Vec<u8>>> = Box::pin(async move {
                let number = usize::try_from(from / ADDRESSES).ok()?.checked_sub(1)?;
                let from = this.regions.get(number)?.clone();
                let id = this.ids.lock().get(&from).copied()?;
                kms.links.handle_region_request(from, id, body).await.ok()
            });
            response
        };
        let handler = edge.link_handler(Arc::new(handler));
        self.network.register(self.address(region, index), process, handler);
    }

    /// Unregisters a node.
    pub fn unregister(&self, region: &Region, index: usize) {
        self.network.unregister(self.address(region, index));
    }

    /// Returns the transport of a process to other Regions.
    #[must_use]
    pub fn transport(
        self: &Arc<Self>,
        region: &Region,
        index: usize,
        process: ProcessId,
    ) -> Arc<dyn RegionTransport> {
        let me = self.address(region, index);
        Arc::new(InterRegionTransport { inter_region: Arc::clone(self), me, process })
    }
}

/// The transport of one process to other Regions.
struct InterRegionTransport {
    inter_region: Arc<InterRegionNetwork>,
    me: NodeId,
    process: ProcessId,
}

impl RegionTransport for InterRegionTransport {
    fn call(
        &self,
        peer: Arc<PeerRegion>,
        endpoint: String,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(async move {
            let index = (0..INITIAL_NODES).find(|index| address_of(*index) == endpoint);
            let index = index.ok_or_else(|| format!("unknown endpoint {endpoint}"))?;
            let to = self.inter_region.address(&peer.region, index);
            let response =
                self.inter_region.network.call((self.me, self.process), to, body, timeout).await;
            response.map_err(|error| error.to_string())
        })
    }

    /// The address identifies the caller here, so no certificate is needed.
    fn needs_identity(&self, _: i64) -> bool {
        false
    }

    fn set_identity(&self, _: Vec<Vec<u8>>, _: &[u8]) -> Result<(), String> {
        Ok(())
    }
}
