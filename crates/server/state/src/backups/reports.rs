//! What jobs report about their stores (`docs/decisions/0027-scheduled-backups.md`).

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::{PrincipalArn, Timestamp};
use serde::{Deserialize, Serialize};

use crate::backups::BackupsPart;
use crate::codec;
use crate::outcome::{DONE, Outcome};
use crate::tables::meta_row;
use crate::tx::Tx;

/// The most stores whose retention is known. A further one replaces the one that was silent longest.
const STORES_MAX: usize = 8;
/// A store that gets no backup for longer has no job, because a job's interval is at most seven days.
const SILENCE_MS_MAX: i64 = 8 * Timestamp::DAY_MS;

/// A snapshot that is in a store, as the job reports it. The times are those of the wall clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecord {
    /// When the snapshot was taken.
    #[serde(with = "codec::Requires::<7>")]
    pub taken: Timestamp,
    /// When the job reported it.
    pub stored: Timestamp,
    /// The job's principal.
    pub by: PrincipalArn,
    /// The path or URL of the snapshot.
    pub location: String,
    /// The size of the snapshot.
    pub bytes: u64,
    /// Whether a recovery key opens the snapshot.
    pub has_recovery_key: bool,
    /// When a job last copied the audit trails of all members.
    pub audit_copied: Option<Timestamp>,
    /// Which kinds of store the jobs write to.
    #[serde(with = "codec::Since::<19>")]
    pub stores: StoreKinds,
}

/// When a job last wrote to a store that would be lost with the Region, and to one that would not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreKinds {
    dependent: Option<Timestamp>,
    independent: Option<Timestamp>,
}

impl StoreKinds {
    /// Describes one backup. `is_dependent` is `None` if its job does not know.
    #[must_use]
    pub fn of(is_dependent: Option<bool>, stored: Timestamp) -> Self {
        let when = |kind| (is_dependent == Some(kind)).then_some(stored);
        Self { dependent: when(true), independent: when(false) }
    }

    pub(crate) fn all_depend(self) -> bool {
        let is_given_up =
            |by: Timestamp| self.independent.is_none_or(|it| by.0 - it.0 > SILENCE_MS_MAX);
        self.dependent.is_some_and(is_given_up)
    }
}

meta_row! {
    LastBackupRow: "last_backup" in backups::BackupsPart, since RECOVERY_KEYS, backup Later;
    fn put_last_backup(BackupRecord) = |part, row| part.last_backup = Some(Arc::new(row))
}

/// What a store keeps, as its job reports it. The times are those of the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// When the job reported this.
    #[serde(with = "codec::Requires::<11>")]
    pub reported: Timestamp,
    /// When the oldest snapshot was taken.
    pub oldest: Timestamp,
    /// For how many milliseconds a snapshot stays. `None` if that is not known, or if some stay until
    /// a person deletes them.
    pub kept_ms: Option<i64>,
}

meta_row! {
    RetentionsRow: "retentions" in backups::BackupsPart, since JOURNAL, backup Later;
    fn put_retentions(BTreeMap<String, Retention>) = |part, row| part.retentions = Arc::new(row)
}

/// Whether the backup stores hold a deleted key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InBackups {
    /// No job has reported what its store keeps.
    Unknown,
    /// All snapshots are from after the deletion.
    No,
    /// The stores may still hold the key, until this time if one is known.
    Until(Option<Timestamp>),
}

impl BackupsPart {
    /// Returns whether the stores hold a key that is deleted at `deleted`. All times are Region time.
    #[must_use]
    pub fn in_backups(&self, deleted: Timestamp, now: Timestamp) -> InBackups {
        let wall = Timestamp(deleted.0 - self.clock_offset_ms);
        let holding = self.retentions.values().filter(|store| store.oldest <= wall);
        let ends = holding.map(|store| {
            // A store that should have dropped the key by now has no job that works.
            Some(Timestamp(deleted.0.checked_add(store.kept_ms?)?)).filter(|end| *end > now)
        });
        match ends.reduce(|one, other| Some(one?.max(other?))) {
            Some(end) => InBackups::Until(end),
            None if self.retentions.is_empty() => InBackups::Unknown,
            None => InBackups::No,
        }
    }
}

impl Tx<'_, BackupsPart> {
    pub(crate) fn record_retention(&mut self, store: &str, retention: Retention) {
        let mut all = BTreeMap::clone(&self.state.retentions);
        all.insert(store.to_owned(), retention);
        let stalest = all.iter().min_by_key(|(_, it)| it.reported).map(|(name, _)| name.clone());
        if let Some(stalest) = stalest.filter(|_| all.len() > STORES_MAX) {
            all.remove(&stalest);
        }
        self.put_retentions(all);
    }

    pub(crate) fn record_backup(&mut self, record: &BackupRecord) -> Outcome {
        let earlier = self.state.last_backup.as_ref().and_then(|last| last.audit_copied);
        let audit_copied = record.audit_copied.or(earlier);
        let known = self.state.last_backup.as_ref().map(|last| last.stores).unwrap_or_default();
        let stores = StoreKinds {
            dependent: record.stores.dependent.or(known.dependent),
            independent: record.stores.independent.or(known.independent),
        };
        self.put_last_backup(BackupRecord { audit_copied, stores, ..record.clone() });
        DONE
    }
}
