//! Where `keyward audit query` finds the records of several nodes.

use std::collections::BTreeSet;
use std::ops::Range;

use keyward_audit::{Filter, TrailEntry};
use keyward_client::Client;
use keyward_env::LocalBoxFuture;
use keyward_model::NodeId;
use keyward_proto::v1;
use keyward_terminal::Failure;
use keyward_usage::{Gap, GapKind};

use super::coverage;
use super::remote::{RegionHeads, about_node, query_request};

/// A page of one node's matching records.
#[derive(Default)]
pub struct FoundPage {
    pub records: Vec<TrailEntry>,
    /// The sequence numbers of the next page. `None` in the last page.
    pub remaining: Option<Range<u64>>,
    pub gaps: Vec<Gap>,
}

/// The nodes that have a trail, and what a search of them may miss beside the gaps of its pages.
pub type Nodes = (BTreeSet<NodeId>, Vec<Gap>);

/// The trails of a Region, or of a backup store.
pub trait TrailSource {
    fn nodes(&self) -> LocalBoxFuture<'_, Result<Nodes, Failure>>;

    fn page(&self, node: NodeId, filter: Filter) -> LocalBoxFuture<'_, Result<FoundPage, Failure>>;
}

impl TrailSource for Client {
    fn nodes(&self) -> LocalBoxFuture<'_, Result<Nodes, Failure>> {
        Box::pin(async {
            let heads = RegionHeads::fetch(self).await?;
            let nodes = heads.chains.keys().copied().collect();
            let crashes = coverage::crashes(&heads, &nodes);
            Ok((nodes, crashes))
        })
    }

    fn page(&self, node: NodeId, filter: Filter) -> LocalBoxFuture<'_, Result<FoundPage, Failure>> {
        Box::pin(async move {
            let request =
                v1::QueryAuditTrailRequest { whole_history: true, ..query_request(node, filter) };
            let response =
                self.call(request).await.map_err(|error| Failure::new(&error.message))?;
            let gaps = response.not_covered.iter().map(|json| serde_json::from_str(json));
            let mut gaps: Vec<Gap> = gaps.collect::<Result<_, _>>().map_err(Failure::from_error)?;
            let damage = response.damage.iter().map(|why| about_node(node, why));
            gaps.extend(damage.map(|why| Gap::new(GapKind::Unavailable, node, why)));
            let records = response.records.into_iter();
            Ok(FoundPage {
                records: records
                    .map(|it| TrailEntry { sequence: it.sequence, line: it.json })
                    .collect(),
                remaining: response.remaining.map(|it| it.start..it.end),
                gaps,
            })
        })
    }
}
