//! The calls of the audit service.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use keyward_audit::{ChainHead, CommittedHeads, Filter, Order, Verification};
use keyward_client::Client;
use keyward_env::{Env, RealEnv};
use keyward_model::{NodeId, Region, Timestamp};
use keyward_proto::v1;
use keyward_terminal::Failure;
use serde::{Deserialize, Serialize};

use super::format_time;

/// The committed heads of a Region at one time.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RegionHeads {
    pub region: Region,
    pub time: String,
    pub members: BTreeSet<NodeId>,
    pub chains: BTreeMap<NodeId, CommittedHeads>,
    /// When each member committed its last head, and each former member was removed, if that is known.
    #[serde(default)]
    pub member_until: BTreeMap<NodeId, Timestamp>,
    /// The last known call before each crash.
    #[serde(default)]
    pub crashes: Vec<(NodeId, Timestamp)>,
}

impl RegionHeads {
    pub async fn fetch(client: &Client) -> Result<Self, Failure> {
        Self::of(client.call(v1::GetAuditHeadsRequest::default()).await?)
    }

    pub fn of(response: v1::GetAuditHeadsResponse) -> Result<Self, Failure> {
        let (mut members, mut chains) = (BTreeSet::new(), BTreeMap::new());
        let (mut member_until, mut crashes) = (BTreeMap::new(), Vec::new());
        for chain in response.chains {
            member_until.extend(chain.member_until_ms.map(|ms| (chain.node_id, Timestamp(ms))));
            crashes.extend(chain.crashes_ms.iter().map(|ms| (chain.node_id, Timestamp(*ms))));
            let heads = chain.heads.into_iter().map(|v1::AuditHead { sequence, hash }| {
                Ok(ChainHead { sequence, hash: hash.try_into().map_err(Failure::from_error)? })
            });
            let heads = heads.collect::<Result<_, Failure>>()?;
            members.extend(chain.member.then_some(chain.node_id));
            chains.insert(chain.node_id, CommittedHeads { first: chain.first_sequence, heads });
        }
        let region = response.region.parse().map_err(Failure::from_error)?;
        let time = format_time(RealEnv.wall_now_ms() / 1000);
        Ok(Self { region, time, members, chains, member_until, crashes })
    }

    /// Returns the wanted nodes, or else all members.
    pub fn select(&self, wanted: &[NodeId]) -> BTreeSet<NodeId> {
        if wanted.is_empty() { self.members.clone() } else { wanted.iter().copied().collect() }
    }
}

/// Returns a message that names the node once.
pub fn about_node(node: NodeId, message: &str) -> String {
    if message.contains(&format!("node {node} ")) {
        return message.to_owned();
    }
    format!("node {node}: {message}")
}

/// Lets a node verify its whole trail.
pub async fn verify_node(client: &Client, node: NodeId) -> Result<Verification, Failure> {
    let mut previous = None;
    loop {
        let result = verify_further(client, node, &mut previous).await?;
        if result.done {
            return Ok(result);
        }
    }
}

/// Lets a node verify its next segments. `previous` is empty at first, and keeps the progress.
pub async fn verify_further(
    client: &Client,
    node: NodeId,
    previous: &mut Option<String>,
) -> Result<Verification, Failure> {
    let request = v1::VerifyAuditTrailRequest { node_id: node, previous: previous.clone() };
    let response = client.call(request).await?;
    serde_json::from_str(previous.insert(response.json)).map_err(Failure::from_error)
}

/// Returns the request for the first page of a node's matching records.
pub fn query_request(node: NodeId, filter: Filter) -> v1::QueryAuditTrailRequest {
    v1::QueryAuditTrailRequest {
        node_id: node,
        sequences: filter
            .sequences
            .map(|range| v1::SequenceRange { start: range.start, end: range.end }),
        since_ms: filter.since.map(|time| time.0),
        until_ms: filter.until.map(|time| time.0),
        principal: filter.principal,
        key_id: filter.key,
        event_name: filter.name,
        error_code: filter.error,
        outcome: filter.outcome.map(|outcome| outcome.name().to_owned()),
        limit: filter.limit.and_then(|limit| limit.try_into().ok()),
        newest_first: filter.order == Order::NewestFirst,
        issuer: filter.token.issuer,
        subject: filter.token.subject,
        whole_history: false,
    }
}

/// The matching records of one node. Holds one page at a time.
pub struct NodeRecords {
    pub node: NodeId,
    pub page: VecDeque<v1::AuditRecord>,
    /// Why records may be missing.
    pub problems: BTreeSet<String>,
    next: Option<v1::QueryAuditTrailRequest>,
}

impl NodeRecords {
    pub fn new(node: NodeId, filter: Filter) -> Self {
        let next = Some(query_request(node, filter));
        Self { node, page: VecDeque::new(), problems: BTreeSet::new(), next }
    }

    /// Fetches pages until there is a record, or no further page.
    pub async fn fill(&mut self, client: &Client) {
        while self.page.is_empty()
            && let Some(request) = self.next.take()
        {
            let call = client.call(request.clone());
            match call.await {
                Ok(response) => {
                    self.page = response.records.into();
                    let damage = response.damage.iter();
                    self.problems.extend(damage.map(|why| about_node(self.node, why)));
                    let sequences = response.remaining;
                    self.next =
                        sequences.map(|_| v1::QueryAuditTrailRequest { sequences, ..request });
                }
                Err(error) => self.problems.extend([about_node(self.node, &error.message)]),
            }
        }
    }

    /// Returns the next record. Fails if records may be missing.
    pub async fn try_next(&mut self, client: &Client) -> Result<Option<v1::AuditRecord>, Failure> {
        self.fill(client).await;
        match self.problems.first() {
            Some(problem) => Err(Failure::new(problem)),
            None => Ok(self.page.pop_front()),
        }
    }
}
