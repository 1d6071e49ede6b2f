//! What the Region knows of its backup stores. With that, it notices a store that has lost its backups,
//! and one that has changes which the Region has lost.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_model::PrincipalArn;
use keyward_model::lineage::{HistoryId, JournalPosition, Place};
use serde::{Deserialize, Serialize};

use crate::backups::BackupsPart;
use crate::codec;
use crate::tables::meta_row;
use crate::tx::Tx;

/// The most records. A further one replaces the one that was unchanged longest.
const RECORDS_MAX: usize = 16;

/// What a job has last reported of its store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreRecord {
    /// The store's path or URL.
    #[serde(with = "codec::Requires::<18>")]
    pub store: String,
    /// The job's principal. The jobs of two machines can have two stores with one path.
    pub job: PrincipalArn,
    /// The history and the last change of the latest snapshot that the store has had.
    pub reached: Option<(HistoryId, u64)>,
    /// Whether it now has neither that snapshot nor a later one.
    pub is_lost: bool,
    /// The ends of other histories that the Region lacked, with the names of their snapshots.
    pub unmerged: Vec<(String, Place)>,
}

meta_row! {
    BackupStoresRow: "backup_stores" in backups::BackupsPart, since STORE_RECORDS, backup WithOthers;
    fn put_store_records(Vec<StoreRecord>) = |part, row| part.stores = Arc::new(row)
}

impl BackupsPart {
    /// Returns what the jobs have reported of their stores.
    #[must_use]
    pub fn store_records(&self) -> &[StoreRecord] {
        &self.stores
    }

    /// Returns the stores that have lost their backups.
    #[must_use]
    pub fn lost_stores(&self) -> Vec<String> {
        let lost = self.store_records().iter().filter(|it| it.is_lost);
        Vec::from_iter(BTreeSet::from_iter(lost.map(|it| it.store.clone())))
    }

    /// Returns the snapshots with changes that the Region lacks, each as `NAME in STORE`.
    #[must_use]
    pub fn unmerged_snapshots(&self) -> Vec<String> {
        let all = self.store_records().iter().flat_map(|record| {
            let ends = record.unmerged.iter();
            let lacked = ends.filter(|(_, end)| !self.includes(end));
            lacked.map(|(snapshot, _)| format!("{snapshot} in {}", record.store))
        });
        Vec::from_iter(BTreeSet::from_iter(all))
    }
}

impl Tx<'_, BackupsPart> {
    pub(crate) fn record_store(&mut self, record: &StoreRecord, passed: &[JournalPosition]) {
        let mut all = self.state.store_records().to_vec();
        // A restore from one store must know of the others.
        if !all.is_empty() && all.iter().all(|it| it.store != record.store) {
            self.await_this_change();
            self.records().doubt_stored_trails();
        }
        all.retain(|it| (&it.store, &it.job) != (&record.store, &record.job));
        all.push(record.clone());
        all.drain(..all.len().saturating_sub(RECORDS_MAX));
        self.put_store_records(all);
        if !passed.is_empty() {
            // A restore must know this too.
            self.await_this_change();
            self.note_restored(passed.iter().copied());
        }
    }

    pub(crate) fn forget_store(&mut self, store: &str) {
        self.records().doubt_stored_trails();
        let mut all = self.state.store_records().to_vec();
        all.retain(|it| it.store != store);
        self.put_store_records(all);
    }
}
