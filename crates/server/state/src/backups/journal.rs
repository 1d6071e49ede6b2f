//! The journal numbers the changes that a backup must have, and knows which of them a job has stored
//! (`docs/decisions/0037-continuous-backup.md`). It has the names of changed rows, and no values, so
//! it never holds the material of a deleted key.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use keyward_model::lineage::JournalPosition;
use keyward_model::{KeyId, KeyMaterialId, Timestamp};
use serde::{Deserialize, Serialize};

use super::reports::Retention;
use super::stores::StoreRecord;
use crate::backups::BackupsPart;
use crate::cluster::clock::{TIME_ROWS, read_time};
use crate::codec;
use crate::ids::CallId;
use crate::records::authors::AuthoredChange;
use crate::store::{StoreSnapshot, Table};
use crate::tables::{Schema, big_endian, encoded, meta_row, table};

/// The number of entries that are kept. A job that is further behind takes a snapshot.
pub(super) const ENTRIES_KEPT: u64 = 16_384;

/// How many changes or materials there have been, and how many of them are in a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// The total number so far.
    pub total: u64,
    /// The number that a backup job has confirmed as stored.
    pub stored: u64,
    /// Nothing that still waits for a backup is older than this, in Region time.
    pub(crate) since: Timestamp,
}

impl Backlog {
    /// Returns how many are in no backup.
    #[must_use]
    pub const fn unstored(&self) -> u64 {
        self.total.saturating_sub(self.stored)
    }

    /// Returns the time since which items have been waiting for a backup, or `None` if none waits.
    #[must_use]
    pub fn unstored_since(&self) -> Option<Timestamp> {
        (self.unstored() > 0).then_some(self.since)
    }

    /// Returns for how many milliseconds items have been waiting for a backup.
    #[must_use]
    pub fn age_ms(&self, now: Timestamp) -> i64 {
        self.unstored_since().map_or(0, |since| now.0.saturating_sub(since.0).max(0))
    }

    pub(crate) fn add(&mut self, made: Timestamp) {
        self.since = self.unstored_since().map_or(made, |since| since.min(made));
        self.total += 1;
    }
}

/// The end of the journal, and the backup rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    /// The backup rule: whether new material waits until a job has stored it.
    #[serde(with = "codec::Requires::<11>")]
    pub is_required: bool,
    /// The changes. Their total is the number of the last one.
    pub changes: Backlog,
    /// The key materials that the Region has got.
    pub materials: Backlog,
    pub(crate) mark: u64,
    /// When a job last confirmed a change, in Region time.
    pub confirmed: Option<Timestamp>,
    /// The last change of the history, the recovery key, the authority or the version. No earlier
    /// snapshot can be continued.
    pub base: u64,
    /// The last change of the domain keys.
    pub domain_keys_changed: u64,
    /// The last change for whose backup a call may wait.
    pub awaited: u64,
    /// The numbers of keys and of tombstones, so that nobody has to count rows.
    pub(crate) counts: (u64, u64),
    /// The states of earlier histories whose keys and revocations the Region has: those that restores
    /// have taken or merged whole, and those that it is known to have passed. For states of Region
    /// version 18 or later, the lineage says more.
    pub restored: Vec<JournalPosition>,
    /// The stamp of the last change.
    #[serde(with = "codec::Since::<18>")]
    pub(crate) stamp: Timestamp,
}

meta_row! {
    JournalRow: "journal" in backups::BackupsPart, since JOURNAL, backup Later;
    fn put_journal(Journal) = |part, row| part.journal = Arc::new(row)
}

/// One change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JournalEntry {
    #[serde(with = "codec::Requires::<11>")]
    pub mark: u64,
    pub made: Timestamp,
    /// The total of [`Journal::materials`] after this change.
    pub materials: u64,
    /// The name of the table, and the key, of each row that it has written or removed.
    pub rows: BTreeSet<(String, Vec<u8>)>,
    /// Who has made it. The state soon drops that row, but a restored Region must record it again.
    #[serde(with = "codec::Since::<12>")]
    pub author: Option<AuthoredChange>,
}

table! {
    /// The names of the rows that the latest changes wrote. They are never loaded into memory.
    JournalTable: Journal = 31, "journal" in backups::BackupsPart, since JOURNAL,
    backup Later, restore Omits, link Ignores, budget Ignores;
    row JournalEntry, key u64 as big_endian;
}

/// Material that encrypts and signs nothing until a job has stored a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WaitingMaterial {
    #[serde(with = "codec::Requires::<11>")]
    pub key: KeyId,
    pub material: KeyMaterialId,
    pub change: u64,
}

table! {
    /// Key materials that wait for their backup.
    WaitingMaterialsTable: WaitingMaterials = 32, "waiting_materials" in backups::BackupsPart, since JOURNAL,
    backup Later, restore Omits, link Changes, budget Ignores;
    row WaitingMaterial, key (KeyId, KeyMaterialId) as encoded;
    key_of |row| (row.key, row.material);
    index |part, row| part.waiting.insert_mut((row.key, row.material), row);
    fn put_waiting;
}

/// What the journal says about a position that a job has stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    pub(crate) changes: u64,
    pub(crate) materials: u64,
    /// No later change was made before this time.
    pub(crate) next: Timestamp,
}

/// The commands about backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCommand {
    /// Turns the backup rule on or off.
    SetRule(bool),
    /// Adds an empty change, which shows whether a job follows.
    Probe,
    /// A job has stored changes.
    Confirm(Confirmation),
    /// Disables a new key if its material still waits, because its creator gets an error.
    SuspendKey {
        /// The key.
        key: KeyId,
        /// The call that has created it, if it has a receipt.
        call: Option<CallId>,
    },
    /// Enables the key that was suspended for this call, whose retry has succeeded.
    ResumeKey(CallId),
    /// A job reports what the store with this path or URL keeps.
    RecordRetention(String, Retention),
    /// A job reports its store.
    RecordStore {
        /// The record that the Region keeps about the store.
        record: StoreRecord,
        /// The ends of the store's other histories, from before Region version 18, whose changes
        /// this Region already has. They are recorded because the journal drops its old entries.
        passed: Vec<JournalPosition>,
        /// A rank above those of the store's other histories.
        rank: u64,
    },
    /// An operator accepts the store with this path or URL as it is now.
    ForgetStore(#[serde(with = "codec::Requires::<18>")] String),
}

/// What the journal knows of a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The position is in the Region's past.
    Passed(Confirmation),
    /// The position is older than the entries that the journal keeps.
    Forgotten,
    /// The Region has not got that far, or has made another change of that number.
    Unknown,
}

/// What has changed after a position.
#[derive(Debug)]
pub struct ChangedRows {
    /// The mark of that position, and those of all later changes.
    pub marks: Vec<u64>,
    /// The rows as they are now. `None` for one that was removed.
    pub rows: BTreeMap<(Table, Vec<u8>), Option<Vec<u8>>>,
}

impl Journal {
    /// Reads the end of the journal from the rows of a state.
    pub fn read(rows: &dyn StoreSnapshot) -> io::Result<Self> {
        Ok(JournalRow::read(rows, &())?.unwrap_or_default())
    }

    /// Returns the position after the last change. Its number is zero before Region version 11.
    #[must_use]
    pub const fn head(&self) -> JournalPosition {
        JournalPosition { number: self.changes.total, mark: self.mark }
    }

    /// Looks for a position in the rows of a state.
    pub fn look_up(rows: &dyn StoreSnapshot, position: JournalPosition) -> io::Result<Lookup> {
        let JournalPosition { number, mark } = position;
        Ok(match JournalTable::read(rows, &number)? {
            Some(entry) if entry.mark == mark => {
                let next = match JournalTable::read(rows, &(number + 1))? {
                    Some(next) => next.made,
                    None => read_time(rows)?.unwrap_or(entry.made),
                };
                Lookup::Passed(Confirmation { changes: number, materials: entry.materials, next })
            }
            None if number < Self::read(rows)?.changes.total => Lookup::Forgotten,
            _ => Lookup::Unknown,
        })
    }

    /// Returns what has changed after a position. Returns `None` if only a snapshot can continue it,
    /// or if the rows have more than `bytes_max` bytes.
    pub fn changes_after(
        rows: &dyn StoreSnapshot,
        after: JournalPosition,
        bytes_max: usize,
    ) -> io::Result<Option<ChangedRows>> {
        let journal = Self::read(rows)?;
        if after.number < journal.base || !matches!(Self::look_up(rows, after)?, Lookup::Passed(_))
        {
            return Ok(None);
        }
        let mut changed = ChangedRows { marks: vec![after.mark], rows: BTreeMap::new() };
        for key in TIME_ROWS.into_iter().chain([JournalRow::DECLARATION.kind]).map(str::as_bytes) {
            if let Some(value) = rows.get(Table::Meta, key)? {
                changed.rows.insert((Table::Meta, key.to_vec()), Some(value));
            }
        }
        let mut bytes = 0;
        for number in after.number + 1..=journal.changes.total {
            let Some(entry) = JournalTable::read(rows, &number)? else { return Ok(None) };
            changed.marks.push(entry.mark);
            if let Some(author) = &entry.author {
                let row = codec::encode(author);
                bytes += row.len();
                changed
                    .rows
                    .insert((Table::Authors, author.number.to_be_bytes().into()), Some(row));
            }
            for (name, key) in entry.rows {
                let table = Table::STATE.into_iter().find(|table| table.name() == name);
                let unknown = || io::Error::other(format!("the journal names the table {name}"));
                let slot = (table.ok_or_else(unknown)?, key);
                if changed.rows.contains_key(&slot) {
                    continue;
                }
                let value = rows.get(slot.0, &slot.1)?;
                bytes += slot.1.len() + value.as_ref().map_or(0, Vec::len);
                if bytes > bytes_max {
                    return Ok(None);
                }
                changed.rows.insert(slot, value);
            }
        }
        Ok(Some(changed))
    }
}

impl BackupsPart {
    /// Returns whether the backup rule keeps a material from encrypting and signing.
    #[must_use]
    #[inline]
    pub fn awaits_backup(&self, key: KeyId, material: &KeyMaterialId) -> bool {
        !self.waiting.is_empty() && self.waiting.contains_key(&(key, *material))
    }

    /// Returns whether the backup rule keeps a new domain key from becoming the active one.
    #[must_use]
    pub fn domain_key_awaits_backup(&self) -> bool {
        self.journal.is_required && self.journal.changes.stored < self.journal.domain_keys_changed
    }
}
