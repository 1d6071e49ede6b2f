//! Who has made the latest changes (`docs/decisions/0038-authors-of-changes.md`). A change and its author
//! are one write. The author stays until the audit trails of a majority have it.

use std::sync::Arc;

use keyward_model::{KeyId, NodeId, RegionVersion, Timestamp};
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::ids::CallId;
use crate::records::RecordsPart;
use crate::tables::{big_endian, table};
use crate::tx::Tx;

/// The most changes that wait for further trails. Older ones are dropped once a single trail has
/// them, so that members that cannot record do not make the list grow without bound.
const WAITING_MAX: u64 = 10_000;

/// The call that has proposed a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    /// The node that was called.
    pub node: NodeId,
    /// Identifies the call. The first half is the run of the node's process.
    pub id: [u8; 16],
    /// Members of the call's audit record, as a JSON object.
    pub call: String,
}

impl Author {
    /// Returns the id under which a call that cannot be retried holds its approval.
    #[must_use]
    pub fn call_id(&self) -> CallId {
        std::array::from_fn(|index| self.id[index % self.id.len()])
    }
}

/// A change that too few audit trails have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthoredChange {
    /// The sequence number among such changes, starting at 1.
    #[serde(with = "codec::Requires::<11>")]
    pub number: u64,
    /// When it was made, on the wall clock.
    pub made: Timestamp,
    /// The call that made the change.
    pub author: Arc<Author>,
    /// The key that it has created.
    pub new_key: Option<KeyId>,
    /// Whether the command only leads up to the change, which may be made outside of the state.
    pub is_announced: bool,
}

table! {
    /// Who has made the changes that too few audit trails have.
    AuthorsTable: Authors = 33, "authors" in records::RecordsPart, since JOURNAL,
    backup Later, restore Changes, link Ignores, budget Ignores;
    row AuthoredChange, key u64 as big_endian;
    key_of |change| change.number;
    index |part, change| part.authored.insert_mut(change.number, change);
    fn put_authored;
}

impl RecordsPart {
    /// Returns the changes after a number that too few audit trails have, in order.
    pub fn authored_after(&self, number: u64) -> impl Iterator<Item = &AuthoredChange> {
        self.authored.range(number.saturating_add(1)..).map(|(_, change)| change)
    }

    pub(crate) fn last_authored(&self) -> u64 {
        let recorded = || self.audit_chains.values().map(|chain| chain.recorded_changes).max();
        self.authored.last().map(|(number, _)| *number).or_else(recorded).unwrap_or(0)
    }
}

impl Tx<'_, RecordsPart> {
    /// Adds the authors that only a merged state has.
    pub(crate) fn keep_authors(&mut self, later: &RecordsPart) {
        if self.state.version() < RegionVersion::JOURNAL {
            return;
        }
        let id = |change: &AuthoredChange| (change.author.id, change.is_announced);
        let known: std::collections::BTreeSet<_> = self.state.authored_after(0).map(id).collect();
        for change in later.authored_after(0).filter(|change| !known.contains(&id(change))) {
            let number = change.number.max(self.state.last_authored() + 1);
            self.put_authored(AuthoredChange { number, ..change.clone() });
        }
    }

    pub(super) fn remove_recorded_authors(&mut self) {
        let state = &*self.state;
        let members: std::collections::BTreeSet<_> =
            state.roots.values().map(|root| root.node).collect();
        let of_member =
            |node| state.audit_chains.get(node).map_or(0, |chain| chain.recorded_changes);
        let mut recorded: Vec<_> = members.iter().map(of_member).collect();
        recorded.sort_unstable();
        let Some(by_one) = recorded.last() else { return };
        let end = recorded[(recorded.len() - 1) / 2].max(by_one.saturating_sub(WAITING_MAX));
        while let Some(number) = self.state.authored.first().map(|it| *it.0).filter(|it| *it <= end)
        {
            self.batch.delete::<AuthorsTable>(&number);
            self.state.authored.remove_mut(&number);
        }
    }
}
