//! Records that a job has stored a backup. A Region that loses this record has old disks.

use std::sync::Arc;
use std::time::Duration;

use keyward_model::{KmsError, Risk, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{
    BackupCommand, BackupRecord, Command, JournalPosition, Lookup, RegionVersion, Retention,
    RiskId, StoreKinds,
};

use super::Cluster;
use crate::access::call::{OperatorCall, require_job};

/// The longest location or reason, in bytes.
const TEXT_BYTES_MAX: usize = 2048;
const KEPT_MS_MAX: i64 = 36_525 * Timestamp::DAY_MS;

pub(super) fn check_text(field: &str, text: &str) -> Result<(), KmsError> {
    if (1..=TEXT_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control) {
        return Ok(());
    }
    Err(KmsError::validation(format!(
        "{field} must have 1 to {TEXT_BYTES_MAX} bytes, and no control characters"
    )))
}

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
    /// Whether the store would be lost with the Region, if the job knows.
    pub is_dependent: Option<bool>,
    /// Whether the job was told to accept that.
    pub keys_may_be_lost: bool,
}

/// How the Region's current state relates to a backup that it has recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SinceBackup {
    /// The Region has all changes that are in the backup.
    Continued,
    /// The Region has gone back to an older state.
    Returned,
    /// The Region was started from old disks, and has only now found that out.
    BeganHistory,
}

impl<E: NodeEnv> Cluster<E> {
    /// Returns the last backup that a job has stored.
    #[must_use]
    pub fn last_backup(&self, call: &OperatorCall) -> Option<Arc<BackupRecord>> {
        call.state.last_backup().clone()
    }

    /// Records the last backup, for metrics and diagnosis. Returns the time of the record.
    pub async fn record_backup(
        &self,
        call: OperatorCall,
        stored: StoredBackup,
    ) -> Result<Timestamp, KmsError> {
        require_job(&call)?;
        let StoredBackup {
            taken,
            location,
            bytes,
            has_recovery_key,
            has_audit,
            is_dependent,
            keys_may_be_lost,
        } = stored;
        if is_dependent.is_some() {
            call.state.version().require(RegionVersion::RISKS, "DependsOnRegion")?;
        }
        check_text("Location", &location)?;
        if taken.0 <= 0 {
            return Err(KmsError::validation("TakenMs must be the time in the snapshot's header"));
        }
        // A time in the future would silence the alert for old backups until then.
        let now = self.host.now();
        let taken = taken.min(now);
        // Jobs tell old disks by this time, so it must not go back.
        let stamp = Timestamp(self.host.stamp().0 - call.state.clock_offset_ms);
        let stored = call.state.last_backup().as_ref().map_or(stamp, |last| last.stored.max(stamp));
        let record = BackupRecord {
            taken,
            stored,
            by: call.caller.principal.clone(),
            location,
            bytes,
            has_recovery_key,
            audit_copied: has_audit.then_some(taken),
            stores: StoreKinds::of(is_dependent, stored),
        };
        self.host.change(call.deadline, Command::RecordBackup(Box::new(record))).await?;
        let risk = RiskId { risk: Risk::DependentStore, subject: String::new() };
        // A job must not get around a two-person rule that guards acceptances.
        let is_guarded = (call.state.approval_rule().as_ref())
            .is_some_and(|rule| rule.operations.contains("AcceptRisk"));
        let accepts = keys_may_be_lost && is_dependent == Some(true) && !is_guarded;
        if accepts && call.state.acceptance(&risk).is_none() {
            self.record_acceptance(risk, &call.caller.principal, call.deadline).await?;
        }
        Ok(stored)
    }

    /// Records what a store keeps, for the status of deleted keys.
    pub async fn record_retention(
        &self,
        call: OperatorCall,
        store: &str,
        (oldest, kept_ms): (Timestamp, Option<i64>),
    ) -> Result<(), KmsError> {
        check_text("Store", store)?;
        if oldest.0 <= 0 || kept_ms.is_some_and(|ms| !(1..=KEPT_MS_MAX).contains(&ms)) {
            return Err(KmsError::validation(
                "OldestMs must be positive, and KeptMs from 1 ms to 100 years",
            ));
        }
        let reported = self.host.now();
        let retention = Retention { reported, oldest: oldest.min(reported), kept_ms };
        let command = BackupCommand::RecordRetention(store.to_owned(), retention);
        self.host.change_backup(call.deadline, command).await
    }

    /// Compares the state with what a job remembers from the time `stored`: a part of this history that
    /// ends at `position`, or else a record. From Region version 18 on, only the jobs of earlier releases
    /// ask this, and later ones [report their store](Self::report_store).
    pub async fn check_last_backup(
        &self,
        call: OperatorCall,
        stored: Timestamp,
        position: Option<JournalPosition>,
    ) -> Result<SinceBackup, KmsError> {
        let state = &call.state;
        if stored.0 <= 0 {
            return Err(KmsError::validation("StoredMs must be what RecordBackup has returned"));
        }
        let began = state.history_start.as_ref().map(|it| it.began.0 - state.clock_offset_ms);
        let is_earlier = position.is_none() && began.is_some_and(|began| began >= stored.0);
        if is_earlier || self.host.node.is_recovering() {
            return Ok(SinceBackup::Returned);
        }
        let is_known = match position {
            Some(position) => self.look_up(&call, position).await? != Lookup::Unknown,
            None => state.last_backup().as_ref().is_some_and(|last| last.stored >= stored),
        };
        if is_known {
            return Ok(SinceBackup::Continued);
        }
        // Disks are exchanged while a node is down. So a lying job begins one history for each start.
        if stored >= self.started || began.is_some_and(|began| began >= self.started.0) {
            return Ok(SinceBackup::Returned);
        }
        self.leave_old_disks(call.deadline).await.map(|()| SinceBackup::BeganHistory)
    }

    /// Begins a history, because a backup has what this Region has lost.
    pub(super) async fn leave_old_disks(&self, deadline: Duration) -> Result<(), KmsError> {
        let mut history = [0; 16];
        self.host.entropy.fill(&mut history);
        tracing::error!(
            history = hex::encode(history),
            "a backup job has recorded a backup that this Region lacks, so this Region's disks are \
             not the latest. Starting a new history"
        );
        self.host.change(deadline, Command::BeginHistory { history }).await.map(drop)
    }
}
