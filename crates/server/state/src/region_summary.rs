//! Reads the basic facts of a Region from its rows, without loading the whole state.

use std::io;

use keyward_model::lineage::HistoryId;
use keyward_model::{RegionVersion, Timestamp};
use keyward_sealed::SealedDomainKey;

use crate::backups::journal::Journal;
use crate::backups::lineage::{StateLineage, read_lineage};
use crate::cluster::recovery_key::RecoveryKey;
use crate::cluster::rows::{DomainKey, RegionFacts, Root, read_facts};
use crate::codec;
use crate::state::State;
use crate::store::{StoreSnapshot, Table};

/// What identifies a Region, how many keys it has, and which roots can open them.
#[derive(Clone, Debug)]
pub struct RegionSummary {
    /// The basic facts.
    pub region: RegionFacts,
    /// The id of the current history.
    pub history: HistoryId,
    /// Region time: the largest timestamp of an applied command.
    pub time: Timestamp,
    /// The domain key that new tokens are sealed under.
    pub domain_key: SealedDomainKey,
    /// All domain keys.
    pub domain_keys: Vec<DomainKey>,
    /// Registered roots.
    pub roots: Vec<Root>,
    /// The number of keys.
    pub keys: u64,
    /// The number of deleted keys.
    pub deleted_keys: u64,
    /// The recovery key.
    pub recovery_key: Option<RecoveryKey>,
    /// The end of the journal.
    pub journal: Journal,
    /// Absent before Region version 18.
    pub lineage: Option<StateLineage>,
}

fn count(rows: &dyn StoreSnapshot, table: Table) -> io::Result<u64> {
    let mut count = 0;
    rows.scan(table, &mut |_, _| {
        count += 1;
        Ok(())
    })?;
    Ok(count)
}

impl RegionSummary {
    /// Reads only the name of the Region.
    ///
    /// # Errors
    /// The row cannot be read.
    pub fn name(rows: &dyn StoreSnapshot) -> io::Result<Option<keyward_model::Region>> {
        let facts = read_facts(rows)?.map(|row| crate::codec::decode::<RegionFacts>(&row));
        Ok(facts.transpose().map_err(io::Error::other)?.map(|facts| facts.region))
    }

    /// Reads the Region's version. This works even if the version is too new for this build.
    ///
    /// # Errors
    /// The row cannot be read.
    pub fn version(rows: &dyn StoreSnapshot) -> io::Result<RegionVersion> {
        Ok(codec::version_of(&read_facts(rows)?.unwrap_or_default()))
    }

    /// Reads the summary. Returns `None` before the Region is initialized.
    ///
    /// # Errors
    /// A row cannot be read, or the active domain key is missing.
    pub fn read(rows: &dyn StoreSnapshot) -> io::Result<Option<Self>> {
        let Some(summary) = Self::read_with_journal(rows)? else { return Ok(None) };
        let (keys, deleted_keys) = (count(rows, Table::Keys)?, count(rows, Table::Tombstones)?);
        Ok(Some(Self { keys, deleted_keys, ..summary }))
    }

    /// Like [`Self::read`], for a Region that has a journal. Its cost does not grow with the keys.
    pub fn read_with_journal(rows: &dyn StoreSnapshot) -> io::Result<Option<Self>> {
        let journal = Journal::read(rows)?;
        let mut state = State::default();
        state.load_rows(crate::cluster::ROWS, rows)?;
        let Some(region) = state.region.as_deref().cloned() else { return Ok(None) };
        let active = region.active_domain_key;
        let domain_key = state.domain_keys.get(&active).ok_or_else(|| {
            io::Error::other(format!("the active domain key {active} is missing from the state"))
        })?;
        Ok(Some(Self {
            history: state.history_id(),
            region,
            time: state.time,
            domain_key: domain_key.sealed.clone(),
            domain_keys: state.domain_keys.values().map(|key| DomainKey::clone(key)).collect(),
            roots: state.roots.values().cloned().collect(),
            keys: journal.counts.0,
            deleted_keys: journal.counts.1,
            recovery_key: state.recovery_key.as_deref().cloned(),
            journal,
            lineage: read_lineage(rows)?,
        }))
    }
}
