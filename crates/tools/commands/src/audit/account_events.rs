//! The events of one account from all nodes, in the order of their times.

use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::EventPage;
use keyward_client::{Client, DetailedError};
use keyward_model::{NodeId, Timestamp};
use keyward_usage::{Gap, GapKind};
use serde_json::Value;

use crate::access::{Request, text};

const PAGE_EVENTS: usize = 1000;

fn time_of(event: &str) -> (String, Option<u64>) {
    let event: Value = serde_json::from_str(event).unwrap_or_default();
    (
        text(&event["eventTime"]).to_owned(),
        event["additionalEventData"]["keyward"]["milliseconds"].as_u64(),
    )
}

/// A search in progress.
pub struct AccountEvents<'a> {
    client: &'a Client,
    request: Request<calls::LookupEvents>,
    is_newest_first: bool,
    left: usize,
    /// The present page of each node.
    pages: Vec<EventPage>,
    gaps: Vec<Gap>,
    /// The time of the last event, unless the search has passed all.
    reached: Option<Timestamp>,
}

impl<'a> AccountEvents<'a> {
    /// `request` is a LookupEvents with its filters. The search ends after `limit` events.
    pub fn new(
        client: &'a Client,
        request: Request<calls::LookupEvents>,
        is_newest_first: bool,
        limit: usize,
    ) -> Self {
        let request = request
            .optional(p::NewestFirst, is_newest_first.then_some(true))
            .optional(p::MaxItems, Some(limit.min(PAGE_EVENTS)));
        Self {
            client,
            request,
            is_newest_first,
            left: limit,
            pages: Vec::new(),
            gaps: Vec::new(),
            reached: None,
        }
    }

    /// Returns the next event, as JSON in CloudTrail's shape.
    pub async fn next(&mut self) -> Result<Option<String>, DetailedError> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        if self.pages.is_empty() {
            let first = self.page(None, None).await?;
            for node in first.nodes.iter().filter(|node| **node != first.node_id) {
                let page = self.page(Some(*node), None).await?;
                self.pages.push(page);
            }
            self.pages.push(first);
            self.pages.sort_by_key(|page| page.node_id);
        }
        for at in 0..self.pages.len() {
            while let EventPage { events, marker: Some(marker), node_id, .. } = &self.pages[at]
                && events.is_empty()
            {
                let (node, marker) = (*node_id, marker.clone());
                self.pages[at] = self.page(Some(node), Some(marker)).await?;
            }
        }
        let pages = self.pages.iter().enumerate();
        let fronts = pages.filter_map(|(at, page)| Some((time_of(page.events.front()?), at)));
        let next = if self.is_newest_first { fronts.max() } else { fronts.min() };
        self.reached = next.as_ref().and_then(|((time, ms), _)| {
            Some(Timestamp(super::parse_time(time).ok()?.0 + i64::try_from(ms.unwrap_or(0)).ok()?))
        });
        Ok(next.and_then(|(_, at)| self.pages[at].events.pop_front()))
    }

    /// Returns what the search does not cover of the period that it has passed.
    pub fn gaps(&self) -> Vec<Gap> {
        let (since, until) = match self.is_newest_first {
            true => (self.reached, None),
            false => (None, self.reached.map(|at| Timestamp(at.0 + 1))),
        };
        self.gaps.iter().filter(|gap| gap.overlaps(since, until)).cloned().collect()
    }

    /// Returns a gap that a later search may not have: a node that is down, or a damaged trail.
    pub fn outage(&self) -> Option<&Gap> {
        self.gaps.iter().find(|gap| gap.kind == GapKind::Unavailable)
    }

    async fn page(
        &mut self,
        node: Option<NodeId>,
        marker: Option<String>,
    ) -> Result<EventPage, DetailedError> {
        let request = self.request.clone().optional(p::NodeId, node).optional(p::Marker, marker);
        let mut page = self.client.act(request).await?;
        for gap in page.not_covered.drain(..) {
            if self.gaps.iter().all(|known| known.message != gap.message) {
                self.gaps.push(gap);
            }
        }
        Ok(page)
    }
}
