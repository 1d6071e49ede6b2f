//! Records that a job has stored a backup.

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

impl<E: Env> Cluster<E> {
    /// Returns the last backup that a job has stored.
    #[must_use]
    pub fn last_backup(&self, call: &OperatorCall) -> Option<Arc<BackupRecord>> {
        call.state.last_backup.clone()
    }

    /// Records the last backup, for metrics and diagnosis.
    pub async fn record_backup(
        &self,
        call: OperatorCall,
        stored: StoredBackup,
    ) -> Result<(), KmsError> {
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
        self.host.change(call.deadline, Command::RecordBackup(Box::new(record))).await.map(drop)
    }
}
