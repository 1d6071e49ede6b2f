//! `keyward.v1.SnapshotService`.

mod spool;

use keyward_authority::fingerprint;
use keyward_model::{KmsError, Timestamp};
use keyward_proto::v1;
use keyward_service::{Changes, OperatorCall, StoredHistory};
use keyward_state::JournalPosition;
use tonic::Request;

use self::spool::{create_spool, spool};
use crate::adapters::{Handled, Handlers, Pieces};
use crate::common::RpcResult;

pub(crate) use self::spool::Spools;

/// A file in the data directory. Its modification time is when this node last sent a complete
/// snapshot.
pub const LAST_BACKUP_FILE: &str = "last-backup";

/// The messages of a snapshot.
type SnapshotStream = Pieces<v1::SaveSnapshotResponse>;

impl Handlers {
    pub async fn set_recovery_key(
        &self,
        call: OperatorCall,
        r: &v1::SetRecoveryKeyRequest,
    ) -> Handled {
        self.kms.cluster.set_recovery_key(call, &r.public_key, r.authority_sha256.as_deref()).await
    }

    pub async fn get_recovery_key(
        &self,
        call: OperatorCall,
    ) -> Handled<v1::GetRecoveryKeyResponse> {
        let found = self.kms.cluster.recovery_key(&call);
        let recovery_key = found.map(|(key, authority_replaced)| v1::RecoveryKey {
            fingerprint: hex::encode(fingerprint(&key.public_key)),
            set_at: Some(keyward_api::date(key.set)),
            authority_sha256: hex::encode(fingerprint(&key.authority)),
            authority_replaced,
        });
        Ok(v1::GetRecoveryKeyResponse { recovery_key })
    }

    pub async fn remove_recovery_key(
        &self,
        call: OperatorCall,
        r: &v1::RemoveRecoveryKeyRequest,
    ) -> Handled {
        self.kms.cluster.remove_recovery_key(call, &r.fingerprint).await
    }

    pub async fn record_backup(
        &self,
        call: OperatorCall,
        r: &v1::RecordBackupRequest,
    ) -> Handled<v1::RecordBackupResponse> {
        let stored = keyward_service::StoredBackup {
            taken: Timestamp(r.taken_ms),
            location: r.location.clone(),
            bytes: r.bytes,
            has_recovery_key: r.has_recovery_key,
            has_audit: r.has_audit,
            is_dependent: r.depends_on_region,
            keys_may_be_lost: r.keys_may_be_lost,
        };
        let stored = self.kms.cluster.record_backup(call, stored).await?;
        let witnessed_ms = Some(self.kms.node().witnessed_time().0);
        Ok(v1::RecordBackupResponse { stored_ms: stored.0, witnessed_ms })
    }

    pub async fn check_store(
        &self,
        call: OperatorCall,
        r: &v1::CheckStoreRequest,
    ) -> Handled<v1::CheckStoreResponse> {
        use keyward_service::{StoreDependence, StorePlace};
        let place =
            StorePlace { file_system: r.file_system.as_deref(), region: r.region.as_deref() };
        let (depends_on_region, reason, needs_acceptance) =
            match self.kms.cluster.check_store(call, place).await? {
                StoreDependence::Independent => (Some(false), String::new(), false),
                StoreDependence::Unknown => (None, String::new(), false),
                StoreDependence::Dependent { why, is_allowed } => (Some(true), why, !is_allowed),
            };
        Ok(v1::CheckStoreResponse { depends_on_region, reason, needs_acceptance })
    }

    pub async fn check_last_backup(
        &self,
        call: OperatorCall,
        r: &v1::CheckLastBackupRequest,
    ) -> Handled<v1::CheckLastBackupResponse> {
        let (stored, part) = (Timestamp(r.stored_ms), position("Position", r.position).ok());
        let since = self.kms.cluster.check_last_backup(call, stored, part).await?;
        Ok(v1::CheckLastBackupResponse {
            has_returned: since != keyward_service::SinceBackup::Continued,
            began_history: since == keyward_service::SinceBackup::BeganHistory,
        })
    }

    pub async fn get_last_backup(&self, call: OperatorCall) -> Handled<v1::GetLastBackupResponse> {
        let last = self.kms.cluster.last_backup(&call).map(|last| v1::BackupRecord {
            taken_ms: last.taken.0,
            stored_ms: last.stored.0,
            by: last.by.to_string(),
            location: last.location.clone(),
            bytes: last.bytes,
            has_recovery_key: last.has_recovery_key,
            audit_copied_ms: last.audit_copied.map(|time| time.0),
        });
        Ok(v1::GetLastBackupResponse { last })
    }

    pub async fn read_changes(
        &self,
        call: OperatorCall,
        r: &v1::ReadChangesRequest,
    ) -> Handled<v1::ReadChangesResponse> {
        let (after, is_stopping) = (position("After", r.after)?, || self.kms.is_stopping());
        let (part, needs_snapshot) =
            match self.kms.cluster.read_changes(call, after, &is_stopping).await? {
                Changes::Part(part) => (part, false),
                Changes::Nothing => (Vec::new(), false),
                Changes::NeedsSnapshot => (Vec::new(), true),
            };
        Ok(v1::ReadChangesResponse { part, needs_snapshot })
    }

    pub async fn confirm_backup(
        &self,
        call: OperatorCall,
        r: &v1::ConfirmBackupRequest,
    ) -> Handled {
        self.kms.cluster.confirm_backup(call, position("Position", r.position)?).await
    }

    pub async fn record_retention(
        &self,
        call: OperatorCall,
        r: &v1::RecordRetentionRequest,
    ) -> Handled {
        self.kms.cluster.record_retention(call, &r.store, (Timestamp(r.oldest_ms), r.kept_ms)).await
    }

    pub async fn report_store(
        &self,
        call: OperatorCall,
        r: &v1::ReportStoreRequest,
    ) -> Handled<v1::ReportStoreResponse> {
        let histories = r.histories.iter().map(stored_history).collect::<Result<_, _>>()?;
        let compared = self.kms.cluster.report_store(call, &r.store, histories).await?;
        Ok(v1::ReportStoreResponse {
            has_lost_backups: compared.has_lost_backups,
            unmerged_snapshots: compared.unmerged,
            has_noted_history: compared.has_noted_history,
            began_history: compared.began_history,
        })
    }

    pub async fn adopt_store(&self, call: OperatorCall, r: &v1::AdoptStoreRequest) -> Handled {
        self.kms.cluster.adopt_store(call, &r.store, r.keys_may_be_lost).await
    }

    pub async fn sign_audit_heads(
        &self,
        call: OperatorCall,
    ) -> Handled<v1::SignAuditHeadsResponse> {
        Ok(v1::SignAuditHeadsResponse { part: self.kms.cluster.sign_audit_heads(call).await? })
    }

    pub async fn set_backup_rule(
        &self,
        call: OperatorCall,
        r: &v1::SetBackupRuleRequest,
    ) -> Handled {
        self.kms.cluster.set_backup_rule(call, r.enabled, &r.reason).await
    }

    pub async fn get_backup_status(
        &self,
        call: OperatorCall,
    ) -> Handled<v1::GetBackupStatusResponse> {
        let (state, blocked) = self.kms.cluster.backup_status(call).await?;
        let journal = state.journal();
        Ok(v1::GetBackupStatusResponse {
            rule_enabled: journal.is_required,
            blocked: blocked.map(str::to_owned),
            unstored_materials: journal.materials.unstored(),
            unstored_materials_since: journal.materials.unstored_since().map(keyward_api::date),
            unstored_changes: journal.changes.unstored(),
            unstored_changes_since: journal.changes.unstored_since().map(keyward_api::date),
            confirmed: journal.confirmed.map(keyward_api::date),
            lost_stores: state.lost_stores(),
            unmerged_snapshots: state.unmerged_snapshots(),
        })
    }

    pub async fn test_key_materials(
        &self,
        call: OperatorCall,
        r: &v1::TestKeyMaterialsRequest,
    ) -> Handled<v1::TestKeyMaterialsResponse> {
        let page = self.kms.cluster.test_key_materials(call, r.marker.as_deref()).await?;
        let [failed, untested] = [page.failed, page.untested].map(|findings| {
            let findings = findings.into_iter().map(|finding| v1::MaterialFinding {
                key_arn: finding.key_arn,
                key_material_id: finding.material.map(|id| id.to_string()),
                reason: finding.reason,
            });
            findings.collect()
        });
        let (keys, passed, next_marker) = (page.keys, page.passed, page.next_marker);
        Ok(v1::TestKeyMaterialsResponse { keys, passed, failed, untested, next_marker })
    }

    pub async fn save_snapshot(
        &self,
        request: Request<v1::SaveSnapshotRequest>,
    ) -> RpcResult<SnapshotStream> {
        let witness = crate::secrets::SnapshotWitness::new(&self.kms);
        let prepare = |call| async move {
            let job = self.kms.cluster.begin_snapshot(call).await?;
            Ok((job, create_spool(&self.spools).await?))
        };
        // The audit record is written before the first byte is sent.
        let prepared = self.serve(&request, Vec::new(), prepare).await?;
        Ok(prepared.map(|(job, file)| witness.watch(spool(job, file, &self.spools.directory))))
    }
}

fn stored_history(given: &v1::StoredHistory) -> Result<StoredHistory, KmsError> {
    let mut history = [0; 16];
    hex::decode_to_slice(&given.history, &mut history)
        .map_err(|_| KmsError::validation("History must have 32 hexadecimal digits"))?;
    let (end, former_end) = match given.ends[..] {
        [end] => (end, None),
        [end, former] => (end, Some(position("Ends", Some(former))?)),
        _ => return Err(KmsError::validation("each history must have one or two Ends")),
    };
    Ok(StoredHistory {
        snapshot: given.snapshot.clone(),
        snapshot_number: given.snapshot_number,
        end: keyward_state::Place {
            history,
            position: position("Ends", Some(end))?,
            stretch: given.stretch,
        },
        former_end,
        rank: given.rank,
    })
}

fn position(field: &str, given: Option<v1::JournalPosition>) -> Result<JournalPosition, KmsError> {
    let missing = || KmsError::validation(format!("{field} is missing"));
    given.map(|it| JournalPosition { number: it.number, mark: it.mark }).ok_or_else(missing)
}
