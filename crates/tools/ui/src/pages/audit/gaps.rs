//! What a page of the list does not cover, in the words of `keyward audit query`.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::join_all;
use keyward_audit::{Filter, Order, SUMMARY_EVENT};
use keyward_commands::audit::coverage;
use keyward_commands::audit::remote::RegionHeads;
use keyward_model::{NodeId, Timestamp};
use keyward_usage::{Gap, GapKind};
use maud::{Html, html};
use parking_lot::Mutex;

use super::search::{Budget, Cursor, Trouble};
use crate::actor::Actor;
use crate::detached::detached;
use crate::html::{Tone, notice, prose};

/// The most searches that can go on at the same time without losing their notes.
const SEARCHES_MAX: usize = 64;

/// What the responses for one page have learnt, besides its rows.
#[derive(Clone, Default)]
pub(super) struct Notes {
    pub troubles: BTreeMap<NodeId, Trouble>,
    /// The time of the page's last row so far.
    pub oldest: Option<i64>,
    /// The check of each node. `None` until the page has all its rows.
    checks: Option<BTreeMap<NodeId, Check>>,
}

/// The search for what one node has not recorded, or not kept.
#[derive(Clone, Default)]
struct Check {
    /// The records among which a summary can still be.
    unread: Range<u64>,
    is_done: bool,
    gaps: Vec<Gap>,
}

/// The notes of searches that go on, by a number in their address.
#[derive(Default)]
pub(super) struct Notebook(Mutex<VecDeque<(u64, Notes)>>);

impl Notebook {
    pub fn keep(&self, notes: Notes) -> u64 {
        let mut kept = self.0.lock();
        let id = kept.back().map_or(1, |(id, _)| id + 1);
        if kept.len() == SEARCHES_MAX {
            kept.pop_front();
        }
        kept.push_back((id, notes));
        id
    }

    pub fn find(&self, id: &str) -> Option<Notes> {
        let id: u64 = id.parse().ok()?;
        self.0.lock().iter().find(|(one, _)| *one == id).map(|(_, notes)| notes.clone())
    }
}

impl Check {
    async fn advance(
        &mut self,
        operator: &Arc<Actor>,
        heads: &Arc<RegionHeads>,
        (node, trouble): (NodeId, &mut Trouble),
        filter: &Filter,
    ) {
        if !self.unread.is_empty() {
            let summaries = Filter {
                sequences: Some(self.unread.clone()),
                since: filter.since,
                until: filter.until,
                name: Some(SUMMARY_EVENT.to_owned()),
                limit: Some(1),
                order: Order::OldestFirst,
                ..Filter::default()
            };
            let Some(page) = trouble.query(operator, node, summaries).await else { return };
            self.gaps.extend(page.records.first().map(|_| coverage::summarized(node)));
            let remaining = page.remaining.filter(|_| page.records.is_empty());
            self.unread = remaining.map_or(0..0, |range| range.start..range.end);
        }
        if self.unread.is_empty() {
            let (operator, heads) = (Arc::clone(operator), Arc::clone(heads));
            let removed =
                async move { Ok(coverage::removed_on(operator.client()?, &heads, node).await) };
            match detached(removed).await {
                Ok(gap) => self.gaps.extend(gap),
                Err(problem) => trouble.messages.extend([problem.message().to_owned()]),
            }
            self.is_done = true;
        }
    }
}

impl Notes {
    /// Looks for gaps between the start and the end of a page. Returns whether it is done.
    pub async fn check(
        &mut self,
        operator: &Arc<Actor>,
        heads: &Arc<RegionHeads>,
        filter: &Filter,
        [start, end]: [&Cursor; 2],
        budget: &mut Budget,
    ) -> bool {
        let checks = self.checks.get_or_insert_with(|| {
            let of = |(node, end): (&NodeId, &u64)| {
                let unread = *end..start.0.get(node).copied().unwrap_or(u64::MAX);
                (*node, Check { unread, ..Check::default() })
            };
            end.0.iter().map(of).collect()
        });
        loop {
            let mut open: BTreeMap<_, _> =
                checks.iter_mut().filter(|(_, it)| !it.is_done).collect();
            let mut calls = Vec::new();
            for (node, trouble) in self.troubles.iter_mut().filter(|(_, it)| !it.has_failed) {
                if let Some(check) = open.remove(node) {
                    calls.push(check.advance(operator, heads, (*node, trouble), filter));
                }
            }
            if calls.is_empty() {
                return true;
            }
            if !budget.spend(async { drop(join_all(calls).await) }).await {
                return false;
            }
        }
    }

    /// Returns the gaps that are known so far. Unless `is_last`, older ones belong to later pages.
    pub fn gaps(&self, heads: &RegionHeads, filter: &Filter, is_last: bool) -> Vec<Gap> {
        let mut gaps = Vec::new();
        for (node, trouble) in &self.troubles {
            gaps.extend(
                trouble.messages.iter().map(|why| Gap::new(GapKind::Unavailable, *node, why)),
            );
        }
        if let Some(checks) = &self.checks {
            gaps.extend(checks.values().flat_map(|check| check.gaps.iter().cloned()));
            gaps.extend(coverage::crashes(heads, &heads.members));
            gaps.extend(coverage::other_nodes(heads, &heads.members));
        }
        let since = self.oldest.filter(|_| !is_last).map(Timestamp).or(filter.since);
        gaps.retain(|gap| gap.overlaps(since, filter.until));
        gaps
    }
}

pub(super) fn not_covered(gaps: &[Gap]) -> Html {
    let is_serious = gaps.iter().any(|gap| gap.kind == GapKind::Unavailable);
    let content = html! {
        p { strong { @if is_serious { "Records may be missing" } @else { "Not covered" } } }
        ul.gaps { @for gap in gaps { li { (prose(&gap.message)) } } }
    };
    html! {
        @if !gaps.is_empty() {
            (notice(if is_serious { Tone::Warning } else { Tone::Neutral }, content))
        }
    }
}
