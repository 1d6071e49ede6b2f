//! The last backup that a job has stored (`docs/decisions/0027-scheduled-backups.md`).

use std::sync::Arc;

use keyward_model::{PrincipalArn, Timestamp};
use serde::{Deserialize, Serialize};

use crate::apply::{DONE, Tx};
use crate::codec;
use crate::command::Outcome;
use crate::state::META_LAST_BACKUP;
use crate::store::Table;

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
}

impl Tx<'_> {
    pub(crate) fn record_backup(&mut self, record: &BackupRecord) -> Outcome {
        let earlier = self.state.last_backup.as_ref().and_then(|last| last.audit_copied);
        let audit_copied = record.audit_copied.or(earlier);
        self.put_last_backup(BackupRecord { audit_copied, ..record.clone() });
        DONE
    }

    pub(crate) fn put_last_backup(&mut self, record: BackupRecord) {
        self.batch.put(Table::Meta, META_LAST_BACKUP, codec::encode(&record));
        self.state.last_backup = Some(Arc::new(record));
    }
}
