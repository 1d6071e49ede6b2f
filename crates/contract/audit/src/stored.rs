//! A search in the trails of a backup store. A node asks, and the backup job answers
//! (`docs/decisions/0045-stored-trails.md`).

use std::ops::Range;

use keyward_model::{AccountId, NodeId, Timestamp};
use keyward_usage::{Gap, GapKind, time_text};
use serde::{Deserialize, Serialize};

use crate::{Filter, TokenFilter, TrailEntry};

/// The largest answer, as JSON. It has room for a page, and then the largest record with its escapes.
pub const ANSWER_BYTES_MAX: usize = 8 << 20;

/// Asks for a page of the stored records of a node.
#[derive(Debug, Serialize, Deserialize)]
pub struct StoreQuery {
    node: NodeId,
    filter: Filter,
    token: TokenFilter,
    account: Option<AccountId>,
}

impl StoreQuery {
    /// Adds the criteria that the encoding of a filter lacks.
    #[must_use]
    pub fn new(node: NodeId, filter: &Filter) -> Self {
        Self { node, filter: filter.clone(), token: filter.token.clone(), account: filter.account }
    }

    /// Returns the node, and the whole filter.
    #[must_use]
    pub fn into_parts(self) -> (NodeId, Filter) {
        (self.node, Filter { token: self.token, account: self.account, ..self.filter })
    }
}

/// The answer to a [`StoreQuery`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StoredPage {
    /// The matching records, also if the filter names an account.
    pub records: Vec<TrailEntry>,
    /// The [`Filter::sequences`] of the next page. `None` in the last page.
    pub remaining: Option<Range<u64>>,
    /// What the search has passed, and could not read.
    pub missing: Vec<MissingRecords>,
    /// The node's last record in the store, and the latest time in its object.
    pub last: Option<(u64, Timestamp)>,
}

/// Records that a store lacks, although it has later ones, or that it cannot give back.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MissingRecords {
    /// The sequence numbers among which they are.
    pub sequences: Range<u64>,
    /// The earliest time that they can have, if it is known.
    pub since: Option<Timestamp>,
    /// The latest one.
    pub until: Option<Timestamp>,
    /// Why an object cannot be read. It names the store, so it is only for operators.
    pub flaw: Option<String>,
}

impl MissingRecords {
    /// Describes them for a report.
    #[must_use]
    pub fn gap(&self, node: NodeId, shows_flaw: bool) -> Gap {
        let (first, last) = (self.sequences.start, self.sequences.end.saturating_sub(1));
        let period = [("from", self.since), ("until", self.until)];
        let period = period.map(|(word, at)| at.map(|at| format!(" {word} {}", time_text(at))));
        let records = format!(
            "records {first} to {last} of node {node}{}",
            String::from_iter(period.into_iter().flatten())
        );
        let (kind, message) = match &self.flaw {
            Some(flaw) => {
                let why = if shows_flaw { flaw } else { "tell an operator" };
                (GapKind::Unavailable, format!("the backup store cannot give all {records}: {why}"))
            }
            None => (GapKind::Retention, format!("the backup store lacks the {records}")),
        };
        Gap::new(kind, node, message)
            .during(self.since, self.until.map(|it| Timestamp(it.0.saturating_add(1))))
    }
}
