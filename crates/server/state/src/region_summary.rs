//! Reads the basic facts of a Region from its rows, without loading the whole state.

use std::io;

use keyward_model::{RegionVersion, Timestamp};
use keyward_sealed::SealedDomainKey;

use crate::backups::META_LINEAGE;
use crate::backups::journal::Journal;
use crate::backups::lineage::StateLineage;
use crate::cluster::recovery_key::RecoveryKey;
use crate::cluster::rows::{DomainKey, RegionFacts, Root};
use crate::cluster::{META_HISTORY, META_RECOVERY_KEY, META_REGION, META_TIME};
use crate::codec;
use crate::ids::HistoryId;
use crate::load::row;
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
        let facts = rows
            .get(Table::Meta, META_REGION)?
            .map(|row| crate::codec::decode::<RegionFacts>(&row));
        Ok(facts.transpose().map_err(io::Error::other)?.map(|facts| facts.region))
    }

    /// Reads the Region's version. This works even if the version is too new for this build.
    ///
    /// # Errors
    /// The row cannot be read.
    pub fn version(rows: &dyn StoreSnapshot) -> io::Result<RegionVersion> {
        Ok(codec::version_of(&rows.get(Table::Meta, META_REGION)?.unwrap_or_default()))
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
        let meta = |key: &[u8]| rows.get(Table::Meta, key);
        let Some(facts) = meta(META_REGION)? else { return Ok(None) };
        let region: RegionFacts = row(Table::Meta, &facts)?;
        let history: Option<HistoryId> =
            meta(META_HISTORY)?.map(|bytes| row(Table::Meta, &bytes)).transpose()?;
        let time = meta(META_TIME)?.map(|bytes| row(Table::Meta, &bytes)).transpose()?;
        let active = region.active_domain_key;
        let domain_key = rows.get(Table::DomainKeys, active.bytes())?.ok_or_else(|| {
            io::Error::other(format!("the active domain key {active} is missing from the state"))
        })?;
        let domain_key: DomainKey = row(Table::DomainKeys, &domain_key)?;
        let mut domain_keys = Vec::new();
        rows.scan(Table::DomainKeys, &mut |_, bytes| {
            domain_keys.push(row(Table::DomainKeys, bytes)?);
            Ok(())
        })?;
        let mut roots = Vec::new();
        rows.scan(Table::Roots, &mut |_, bytes| {
            roots.push(row(Table::Roots, bytes)?);
            Ok(())
        })?;
        Ok(Some(Self {
            history: history.unwrap_or(region.region_id),
            region,
            time: time.unwrap_or_default(),
            domain_key: domain_key.sealed,
            domain_keys,
            roots,
            keys: journal.counts.0,
            deleted_keys: journal.counts.1,
            recovery_key: meta(META_RECOVERY_KEY)?
                .map(|bytes| row(Table::Meta, &bytes))
                .transpose()?,
            journal,
            lineage: meta(META_LINEAGE)?.map(|bytes| row(Table::Meta, &bytes)).transpose()?,
        }))
    }
}
