//! Backups: the journal, the lineage, the backup rule, and what jobs report.

mod apply;
pub(crate) mod journal;
pub(crate) mod lineage;
pub(crate) mod reports;
pub(crate) mod stores;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use keyward_model::{KeyId, KeyMaterialId};
use rpds::RedBlackTreeMapSync;

use self::journal::WaitingMaterial;
pub use self::journal::{
    Backlog, BackupCommand, ChangedRows, Confirmation, Journal, JournalPosition, Lookup,
};
pub use self::lineage::{Place, Precedence, StateLineage, TrailEnd};
pub use self::reports::{BackupRecord, InBackups, Retention};
pub use self::stores::StoreRecord;
use crate::invariants::Found;
use crate::load::{load_meta, load_table};
use crate::store::{Store, Table};

/// Key of the row with the last stored backup.
pub(crate) const META_LAST_BACKUP: &[u8] = b"last_backup";
/// Key of the row with the end of the journal.
pub(crate) const META_JOURNAL: &[u8] = b"journal";
/// Key of the row with what the state has followed from.
pub(crate) const META_LINEAGE: &[u8] = b"lineage";
/// Key of the row with what the backup stores keep.
pub(crate) const META_RETENTIONS: &[u8] = b"retentions";
/// Key of the row with what jobs have reported of their stores.
pub(crate) const META_STORES: &[u8] = b"backup_stores";

/// The part's rows and indexes, and the parts before it.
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

pub(crate) fn load(state: &mut BackupsPart, store: &dyn Store) -> io::Result<()> {
    state.last_backup = load_meta(store, META_LAST_BACKUP)?;
    state.journal = load_meta(store, META_JOURNAL)?.unwrap_or_default();
    state.lineage = load_meta(store, META_LINEAGE)?;
    state.retentions = load_meta(store, META_RETENTIONS)?.unwrap_or_default();
    state.stores = load_meta(store, META_STORES)?.unwrap_or_default();
    load_table(store, Table::WaitingMaterials, |waiting: WaitingMaterial| {
        state.waiting.insert_mut((waiting.key, waiting.material), waiting);
    })
}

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
