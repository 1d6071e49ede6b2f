//! Records that a job has stored a backup. A Region that loses this record has old disks.

use std::sync::Arc;

use keyward_env::Env;
use keyward_model::{KmsError, Timestamp};
use keyward_state::{BackupRecord, Command, RegionVersion};

use super::Cluster;
use crate::access::call::OperatorCall;

/// The longest location of a snapshot, in bytes.
const LOCATION_BYTES_MAX: usize = 2048;

/// What a job reports about the snapshot that it has stored.
#[derive(Clone, Debug)]
pub struct StoredBackup {
    /// When the snapshot was taken.
    pub taken: Timestamp,
    /// Its path or URL.
    pub location: String,
    /// Its size.
    pub bytes: u64,
    /// Whether a recovery key opens it.
    pub has_recovery_key: bool,
    /// Whether the job has also copied the audit trails of all members.
    pub has_audit: bool,
}

/// What has become of the Region since it recorded a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SinceBackup {
    /// It has all that the backup has.
    Continued,
    /// It has returned to older state.
    Returned,
    /// It has started from old disks, and has only learned that now.
    BeganHistory,
}

impl<E: Env> Cluster<E> {
    /// Returns the last backup that a job has stored.
    #[must_use]
    pub fn last_backup(&self, call: &OperatorCall) -> Option<Arc<BackupRecord>> {
        call.state.last_backup.clone()
    }

    /// Records the last backup, for metrics and diagnosis. Returns the time of the record.
    pub async fn record_backup(
        &self,
        call: OperatorCall,
        stored: StoredBackup,
    ) -> Result<Timestamp, KmsError> {
        call.state.version().require(RegionVersion::RECOVERY_KEYS, "recording a backup")?;
        let StoredBackup { taken, location, bytes, has_recovery_key, has_audit } = stored;
        if !(1..=LOCATION_BYTES_MAX).contains(&location.len())
            || location.contains(char::is_control)
        {
            return Err(KmsError::validation(format!(
                "Location must have 1 to {LOCATION_BYTES_MAX} bytes, and no control characters"
            )));
        }
        if taken.0 <= 0 {
            return Err(KmsError::validation("TakenMs must be the time in the snapshot's header"));
        }
        // A time in the future would silence the alert for old backups until then.
        let now = self.host.now();
        let taken = taken.min(now);
        let record = BackupRecord {
            taken,
            stored: now,
            by: call.caller.principal.clone(),
            location,
            bytes,
            has_recovery_key,
            audit_copied: has_audit.then_some(taken),
        };
        self.host.change(call.deadline, Command::RecordBackup(Box::new(record))).await?;
        Ok(now)
    }

    /// Compares the state with a job's memory of a record from the time `stored`.
    pub async fn check_last_backup(
        &self,
        call: OperatorCall,
        stored: Timestamp,
    ) -> Result<SinceBackup, KmsError> {
        let state = &call.state;
        state.version().require(RegionVersion::HISTORIES, "checking the last backup")?;
        if stored.0 <= 0 {
            return Err(KmsError::validation("StoredMs must be what RecordBackup has returned"));
        }
        let began = state.history_start.as_ref().map(|it| it.began.0 - state.clock_offset_ms);
        if began.is_some_and(|began| began >= stored.0) || self.host.node.is_recovering() {
            return Ok(SinceBackup::Returned);
        }
        if state.last_backup.as_ref().is_some_and(|last| last.stored >= stored) {
            return Ok(SinceBackup::Continued);
        }
        // Disks are exchanged while a node is down. So a lying job begins one history for each start.
        if stored >= self.started {
            return Ok(SinceBackup::Returned);
        }
        let mut history = [0; 16];
        self.host.entropy.fill(&mut history);
        tracing::error!(
            history = hex::encode(history),
            "a backup job has recorded a backup that this Region lacks, so this Region's disks are \
             not the latest. Starting a new history"
        );
        self.host.change(call.deadline, Command::BeginHistory { history }).await?;
        Ok(SinceBackup::BeganHistory)
    }
}
