//! `keyward.v1.SnapshotService`.

mod spool;

use std::pin::Pin;
use std::sync::Arc;

use futures_util::Stream;
use keyward_authority::fingerprint;
use keyward_model::{KmsError, Timestamp};
use keyward_proto::v1;
use keyward_proto::v1::snapshot_service_server::SnapshotService;
use keyward_service::{Changes, StoredHistory};
use keyward_state::JournalPosition;
use tonic::{Request, Response, Status};

pub(crate) use self::spool::Spools;
use self::spool::{create_spool, spool};
use crate::operator::OperatorServiceHandler;

/// A file in the data directory. Its modification time is when this node last sent a complete
/// snapshot.
pub const LAST_BACKUP_FILE: &str = "last-backup";

/// Operator calls about backups.
pub(crate) struct SnapshotServiceHandler {
    pub(crate) operator: Arc<OperatorServiceHandler>,
    pub(crate) spools: Arc<Spools>,
}

/// The messages of a snapshot.
type SnapshotStream = Pin<Box<dyn Stream<Item = Result<v1::SaveSnapshotResponse, Status>> + Send>>;

#[tonic::async_trait]
impl SnapshotService for SnapshotServiceHandler {
    type SaveSnapshotStream = SnapshotStream;

    async fn set_recovery_key(
        &self,
        request: Request<v1::SetRecoveryKeyRequest>,
    ) -> Result<Response<v1::SetRecoveryKeyResponse>, Status> {
        let (r, cluster) = (request.get_ref(), &self.operator.kms.cluster);
        let parameters = vec![("fingerprint", hex::encode(fingerprint(&r.public_key)))];
        let set = |call| async move {
            cluster.set_recovery_key(call, &r.public_key, r.authority_sha256.as_deref()).await?;
            Ok(v1::SetRecoveryKeyResponse {})
        };
        self.operator.serve(&request, parameters, set).await
    }

    async fn get_recovery_key(
        &self,
        request: Request<v1::GetRecoveryKeyRequest>,
    ) -> Result<Response<v1::GetRecoveryKeyResponse>, Status> {
        let get = |call| async move {
            let found = self.operator.kms.cluster.recovery_key(&call);
            let recovery_key = found.map(|(key, authority_replaced)| v1::RecoveryKey {
                fingerprint: hex::encode(fingerprint(&key.public_key)),
                set_at: Some(keyward_api::date(key.set)),
                authority_sha256: hex::encode(fingerprint(&key.authority)),
                authority_replaced,
            });
            Ok(v1::GetRecoveryKeyResponse { recovery_key })
        };
        self.operator.serve(&request, Vec::new(), get).await
    }

    async fn remove_recovery_key(
        &self,
        request: Request<v1::RemoveRecoveryKeyRequest>,
    ) -> Result<Response<v1::RemoveRecoveryKeyResponse>, Status> {
        let (r, cluster) = (request.get_ref(), &self.operator.kms.cluster);
        let remove = |call| async move {
            cluster.remove_recovery_key(call, &r.fingerprint).await?;
            Ok(v1::RemoveRecoveryKeyResponse {})
        };
        self.operator.serve(&request, vec![("fingerprint", r.fingerprint.clone())], remove).await
    }

    async fn save_snapshot(
        &self,
        request: Request<v1::SaveSnapshotRequest>,
    ) -> Result<Response<SnapshotStream>, Status> {
        let witness = crate::secrets::SnapshotWitness::new(&self.operator.kms);
        let prepare = |call| async move {
            let job = self.operator.kms.cluster.begin_snapshot(call).await?;
            Ok((job, create_spool(&self.spools).await?))
        };
        // The audit record is written before the first byte is sent.
        let prepared = self.operator.serve(&request, Vec::new(), prepare).await?;
        Ok(prepared.map(|(job, file)| witness.watch(spool(job, file, &self.spools.directory))))
    }

    async fn record_backup(
        &self,
        request: Request<v1::RecordBackupRequest>,
    ) -> Result<Response<v1::RecordBackupResponse>, Status> {
        let r = request.get_ref();
        let stored = keyward_service::StoredBackup {
            taken: Timestamp(r.taken_ms),
            location: r.location.clone(),
            bytes: r.bytes,
            has_recovery_key: r.has_recovery_key,
            has_audit: r.has_audit,
        };
        let record = |call| async move {
            let stored = self.operator.kms.cluster.record_backup(call, stored).await?;
            let witnessed_ms = Some(self.operator.kms.node().witnessed_time().0);
            Ok(v1::RecordBackupResponse { stored_ms: stored.0, witnessed_ms })
        };
        self.operator.serve(&request, vec![("location", r.location.clone())], record).await
    }

    async fn check_last_backup(
        &self,
        request: Request<v1::CheckLastBackupRequest>,
    ) -> Result<Response<v1::CheckLastBackupResponse>, Status> {
        let stored = Timestamp(request.get_ref().stored_ms);
        let part = position("Position", request.get_ref().position).ok();
        let check = |call| async move {
            let since = self.operator.kms.cluster.check_last_backup(call, stored, part).await?;
            Ok(v1::CheckLastBackupResponse {
                has_returned: since != keyward_service::SinceBackup::Continued,
                began_history: since == keyward_service::SinceBackup::BeganHistory,
            })
        };
        self.operator.serve(&request, vec![("storedMs", stored.0.to_string())], check).await
    }

    async fn get_last_backup(
        &self,
        request: Request<v1::GetLastBackupRequest>,
    ) -> Result<Response<v1::GetLastBackupResponse>, Status> {
        let read = |call| async move {
            let last = self.operator.kms.cluster.last_backup(&call).map(|last| v1::BackupRecord {
                taken_ms: last.taken.0,
                stored_ms: last.stored.0,
                by: last.by.to_string(),
                location: last.location.clone(),
                bytes: last.bytes,
                has_recovery_key: last.has_recovery_key,
                audit_copied_ms: last.audit_copied.map(|time| time.0),
            });
            Ok(v1::GetLastBackupResponse { last })
        };
        self.operator.serve(&request, Vec::new(), read).await
    }

    async fn read_changes(
        &self,
        request: Request<v1::ReadChangesRequest>,
    ) -> Result<Response<v1::ReadChangesResponse>, Status> {
        let (after, kms) = (request.get_ref().after, &self.operator.kms);
        let read = |call| async move {
            let (after, is_stopping) = (position("After", after)?, || kms.is_stopping());
            let (part, needs_snapshot) =
                match kms.cluster.read_changes(call, after, &is_stopping).await? {
                    Changes::Part(part) => (part, false),
                    Changes::Nothing => (Vec::new(), false),
                    Changes::NeedsSnapshot => (Vec::new(), true),
                };
            Ok(v1::ReadChangesResponse { part, needs_snapshot })
        };
        self.operator.serve(&request, shown(after), read).await
    }

    async fn confirm_backup(
        &self,
        request: Request<v1::ConfirmBackupRequest>,
    ) -> Result<Response<v1::ConfirmBackupResponse>, Status> {
        let stored = request.get_ref().position;
        let confirm = |call| async move {
            self.operator.kms.cluster.confirm_backup(call, position("Position", stored)?).await?;
            Ok(v1::ConfirmBackupResponse {})
        };
        self.operator.serve(&request, shown(stored), confirm).await
    }

    async fn record_retention(
        &self,
        request: Request<v1::RecordRetentionRequest>,
    ) -> Result<Response<v1::RecordRetentionResponse>, Status> {
        let (r, cluster) = (request.get_ref(), &self.operator.kms.cluster);
        let record = |call| async move {
            cluster.record_retention(call, &r.store, (Timestamp(r.oldest_ms), r.kept_ms)).await?;
            Ok(v1::RecordRetentionResponse {})
        };
        self.operator.serve(&request, vec![("store", r.store.clone())], record).await
    }

    async fn report_store(
        &self,
        request: Request<v1::ReportStoreRequest>,
    ) -> Result<Response<v1::ReportStoreResponse>, Status> {
        let (r, cluster) = (request.get_ref(), &self.operator.kms.cluster);
        let report = |call| async move {
            let histories = r.histories.iter().map(stored_history).collect::<Result<_, _>>()?;
            let compared = cluster.report_store(call, &r.store, histories).await?;
            Ok(v1::ReportStoreResponse {
                has_lost_backups: compared.has_lost_backups,
                unmerged_snapshots: compared.unmerged,
                has_noted_history: compared.has_noted_history,
                began_history: compared.began_history,
            })
        };
        self.operator.serve(&request, vec![("store", r.store.clone())], report).await
    }

    async fn adopt_store(
        &self,
        request: Request<v1::AdoptStoreRequest>,
    ) -> Result<Response<v1::AdoptStoreResponse>, Status> {
        let (r, cluster) = (request.get_ref(), &self.operator.kms.cluster);
        let adopt = |call| async move {
            cluster.adopt_store(call, &r.store).await?;
            Ok(v1::AdoptStoreResponse {})
        };
        self.operator.serve(&request, vec![("store", r.store.clone())], adopt).await
    }

    async fn sign_audit_heads(
        &self,
        request: Request<v1::SignAuditHeadsRequest>,
    ) -> Result<Response<v1::SignAuditHeadsResponse>, Status> {
        let sign = |call| async move {
            let part = self.operator.kms.cluster.sign_audit_heads(call).await?;
            Ok(v1::SignAuditHeadsResponse { part })
        };
        self.operator.serve(&request, Vec::new(), sign).await
    }

    async fn set_backup_rule(
        &self,
        request: Request<v1::SetBackupRuleRequest>,
    ) -> Result<Response<v1::SetBackupRuleResponse>, Status> {
        let (r, cluster) = (request.get_ref(), &self.operator.kms.cluster);
        let set = |call| async move {
            cluster.set_backup_rule(call, r.enabled, &r.reason).await?;
            Ok(v1::SetBackupRuleResponse {})
        };
        let parameters = vec![("enabled", r.enabled.to_string()), ("reason", r.reason.clone())];
        self.operator.serve(&request, parameters, set).await
    }

    async fn get_backup_status(
        &self,
        request: Request<v1::GetBackupStatusRequest>,
    ) -> Result<Response<v1::GetBackupStatusResponse>, Status> {
        let read = |call| async move {
            let (state, blocked) = self.operator.kms.cluster.backup_status(call).await?;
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
        };
        self.operator.serve(&request, Vec::new(), read).await
    }

    async fn test_key_materials(
        &self,
        request: Request<v1::TestKeyMaterialsRequest>,
    ) -> Result<Response<v1::TestKeyMaterialsResponse>, Status> {
        let (r, cluster) = (request.get_ref(), &self.operator.kms.cluster);
        let test = |call| async move {
            let page = cluster.test_key_materials(call, r.marker.as_deref()).await?;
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
        };
        self.operator.serve(&request, Vec::new(), test).await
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

fn shown(given: Option<v1::JournalPosition>) -> Vec<(&'static str, String)> {
    given.iter().map(|it| ("change", it.number.to_string())).collect()
}
