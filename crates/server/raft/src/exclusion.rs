//! Why a node takes no part in its Region, and how its disk remembers that.

use std::fmt;
use std::io;

use keyward_model::{NodeId, stored_texts};
use keyward_state::{Batch, Store, Table};

use crate::log_store::{EXCLUSION, read_node_record};

/// Why a node takes no part in its Region. The node keeps its data in either case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exclusion {
    /// The node was removed, or its disk is stale. It never votes again under its id.
    Rejected(String),
    /// The Region was recovered or restored without this node. Its disk is sound, so an operator
    /// can [`resume`] it.
    Suspended(NodeId),
}

impl Exclusion {
    /// Reads the stored form, which is the text of [`fmt::Display`]. The text of a suspension has
    /// begun with the same words in every release, so they are part of the format.
    pub(crate) fn from_stored(text: String) -> Self {
        stored_texts::suspended_node(&text).map_or(Self::Rejected(text), Self::Suspended)
    }

    /// Returns the exclusion that the log store of a stopped node has.
    pub fn read(log: &dyn Store) -> io::Result<Option<Self>> {
        Ok(read_node_record(log)?.exclusion)
    }
}

impl fmt::Display for Exclusion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejected(reason) => f.write_str(reason),
            Self::Suspended(node) => write!(
                f,
                "node {node} was given up when the Region was recovered without it (`keyward \
                 cluster recover`, or `keyward snapshot restore`), so it is suspended. Keep its \
                 data directory: it may hold the only copy of some keys. If the recovery was a \
                 test or a mistake, stop the recovered nodes, and run `keyward cluster resume` \
                 here. See \"A node is suspended\" in docs/operate/emergencies.md"
            ),
        }
    }
}

/// Adds the end of a suspension to `batch`. Fails if the node is rejected instead.
pub(crate) fn end_suspension(log: &dyn Store, batch: &mut Batch) -> io::Result<()> {
    match Exclusion::read(log)? {
        Some(Exclusion::Rejected(reason)) => return Err(io::Error::other(reason)),
        Some(Exclusion::Suspended(_)) => batch.delete(Table::LogMeta, EXCLUSION),
        None => {}
    }
    Ok(())
}

/// Ends the suspension of a stopped node. At its next start, the node verifies its disk as always.
///
/// # Errors
/// The node is [rejected](Exclusion::Rejected), or its log store fails.
pub fn resume(log: &dyn Store) -> io::Result<()> {
    let mut batch = Batch::default();
    end_suspension(log, &mut batch)?;
    log.write(batch, true)
}

#[cfg(test)]
mod tests {
    use keyward_state::{MemStore, codec};

    use super::*;

    fn excluded_with(text: &str) -> MemStore {
        let (log, mut batch) = (MemStore::default(), Batch::default());
        batch.put(Table::LogMeta, EXCLUSION, codec::encode(&text.to_owned()));
        log.write(batch, true).unwrap();
        log
    }

    #[test]
    fn a_node_that_any_release_has_given_up_can_be_resumed() {
        for text in [
            "node 7 was given up when the Region went on without it (`keyward cluster recover`",
            "node 7 was given up when the Region was recovered without it (`keyward cluster recover`",
            &Exclusion::Suspended(7).to_string(),
        ] {
            let log = excluded_with(text);
            assert_eq!(Exclusion::read(&log).unwrap(), Some(Exclusion::Suspended(7)));
            resume(&log).unwrap();
            assert_eq!(Exclusion::read(&log).unwrap(), None);
        }
    }

    #[test]
    fn a_stale_or_removed_node_stays_excluded() {
        for text in ["the disk of node 7 is an older copy", "node 7 was removed from this Region"] {
            let log = excluded_with(text);
            assert!(resume(&log).is_err());
            assert_eq!(Exclusion::read(&log).unwrap(), Some(Exclusion::Rejected(text.to_owned())));
        }
    }
}
