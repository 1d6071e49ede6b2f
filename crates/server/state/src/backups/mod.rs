//! Backups: the journal, the lineage, the backup rule, and what jobs report.

mod apply;
pub(crate) mod journal;
pub(crate) mod lineage;
pub(crate) mod reports;
pub(crate) mod stores;

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::{KeyId, KeyMaterialId};
use rpds::RedBlackTreeMapSync;

use self::journal::WaitingMaterial;
use crate::invariants::Found;
use crate::tables::{Declaration, Schema};

pub use self::journal::Backlog;
pub use self::journal::BackupCommand;
pub use self::journal::ChangedRows;
pub use self::journal::Confirmation;
pub use self::journal::Journal;
pub use self::journal::Lookup;
pub use self::lineage::StateLineage;
pub use self::lineage::TrailEnd;
pub use self::reports::{BackupRecord, InBackups, Retention, StoreKinds};
pub use self::stores::StoreRecord;

/// This part of the state: its own rows and indexes, with all earlier parts nested inside.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BackupsPart {
    pub(crate) earlier: crate::records::RecordsPart,
    /// The last backup that a job has stored.
    last_backup: Option<Arc<BackupRecord>>,
    /// The end of the journal, and the backup rule.
    journal: Arc<Journal>,
    /// Absent before Region version 18.
    lineage: Option<Arc<StateLineage>>,
    waiting: RedBlackTreeMapSync<(KeyId, KeyMaterialId), WaitingMaterial>,
    /// What each backup store keeps, by its path or URL.
    retentions: Arc<BTreeMap<String, Retention>>,
    stores: Arc<Vec<StoreRecord>>,
}

impl BackupsPart {
    pub(crate) fn waiting(&self) -> &RedBlackTreeMapSync<(KeyId, KeyMaterialId), WaitingMaterial> {
        &self.waiting
    }

    /// Returns the last backup that a job has stored.
    #[must_use]
    #[inline]
    pub fn last_backup(&self) -> &Option<Arc<BackupRecord>> {
        &self.last_backup
    }

    /// Returns the end of the journal, and the backup rule.
    #[must_use]
    #[inline]
    pub fn journal(&self) -> &Arc<Journal> {
        &self.journal
    }
}

/// The part's tables and its rows of `meta`, in the order in which they are loaded.
pub(crate) const ROWS: &[Declaration] = &[
    reports::LastBackupRow::DECLARATION,
    journal::JournalRow::DECLARATION,
    lineage::LineageRow::DECLARATION,
    reports::RetentionsRow::DECLARATION,
    stores::BackupStoresRow::DECLARATION,
    journal::WaitingMaterialsTable::DECLARATION,
    journal::JournalTable::DECLARATION,
];

pub(crate) fn check(state: &BackupsPart, found: &mut Found) {
    for (key, _) in state.waiting.keys() {
        found.unless(
            state.journal.is_required,
            "key",
            key,
            "waits for a backup, and the backup rule is off",
        );
    }
}
