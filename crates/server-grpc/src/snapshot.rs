//! `keyward.v1.SnapshotService`. The node writes a snapshot to an unlinked file as fast as the disk
//! allows, and sends it from there, so that a slow client does not delay the snapshot.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;

use futures_util::{Stream, stream};
use keyward_authority::fingerprint;
use keyward_env::{Env, RealEnv};
use keyward_model::{ErrorCode, KmsError};
use keyward_proto::v1;
use keyward_proto::v1::snapshot_service_server::SnapshotService;
use keyward_service::{SnapshotJob, snapshot_error};
use tokio::sync::{oneshot, watch};
use tonic::{Request, Response, Status};

use crate::errors::status;
use crate::operator::OperatorServiceHandler;

/// A file in the data directory. Its modification time is when this node last sent a complete
/// snapshot.
pub const LAST_BACKUP_FILE: &str = "last-backup";
/// The most bytes in one message.
const PIECE_BYTES_MAX: u64 = 256 * 1024;

/// Operator calls about backups.
pub(crate) struct SnapshotServiceHandler {
    pub(crate) operator: Arc<OperatorServiceHandler>,
    /// The directory for the unlinked file.
    pub(crate) spool: PathBuf,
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
            Ok((job, create_spool(&self.spool).await?))
        };
        // The audit record is written before the first byte is sent.
        let prepared = self.operator.serve(&request, Vec::new(), prepare).await?;
        Ok(prepared.map(|(job, file)| witness.watch(spool(job, file, &self.spool))))
    }

    async fn record_backup(
        &self,
        request: Request<v1::RecordBackupRequest>,
    ) -> Result<Response<v1::RecordBackupResponse>, Status> {
        let r = request.get_ref();
        let stored = keyward_service::StoredBackup {
            taken: keyward_model::Timestamp(r.taken_ms),
            location: r.location.clone(),
            bytes: r.bytes,
            has_recovery_key: r.has_recovery_key,
            has_audit: r.has_audit,
        };
        let record = |call| async move {
            let stored = self.operator.kms.cluster.record_backup(call, stored).await?;
            Ok(v1::RecordBackupResponse { stored_ms: stored.0 })
        };
        self.operator.serve(&request, vec![("location", r.location.clone())], record).await
    }

    async fn check_last_backup(
        &self,
        request: Request<v1::CheckLastBackupRequest>,
    ) -> Result<Response<v1::CheckLastBackupResponse>, Status> {
        let stored = keyward_model::Timestamp(request.get_ref().stored_ms);
        let check = |call| async move {
            let since = self.operator.kms.cluster.check_last_backup(call, stored).await?;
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

async fn create_spool(directory: &Path) -> Result<File, KmsError> {
    let path = directory.to_owned();
    RealEnv.blocking(move || unlinked_file(&path)).await.map_err(|error| {
        KmsError::new(
            ErrorCode::KMSInternalException,
            format!(
                "cannot write a snapshot to this node's data directory: {error}; try another node"
            ),
        )
    })
}

/// Begins to write a snapshot to a file, and returns a stream that sends the file while it grows.
fn spool(snapshotting: SnapshotJob<RealEnv>, file: File, directory: &Path) -> SnapshotStream {
    let file = Arc::new(file);
    let (length, written) = watch::channel(0);
    let (done, ended) = oneshot::channel();
    let spool = SpoolWriter { file: Arc::clone(&file), length };
    RealEnv.spawn(async move {
        let result = snapshotting.write(spool).await;
        drop(done.send(result.map(drop).map_err(|error| snapshot_error(&error))));
    });
    let last_backup = directory.join(LAST_BACKUP_FILE);
    let reader = SpoolReader { file, sent: 0, written, ended: Some(ended), last_backup };
    Box::pin(stream::unfold(reader, SpoolReader::next))
}

/// Creates a file and unlinks it. The file system frees its space when it is closed.
fn unlinked_file(directory: &Path) -> io::Result<File> {
    let path = directory.join(".snapshot");
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut options = File::options();
    let file = options.read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

/// Writes the file, and announces its length after each write.
struct SpoolWriter {
    file: Arc<File>,
    length: watch::Sender<u64>,
}

impl Write for SpoolWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = (&*self.file).write(bytes)?;
        self.length.send_modify(|length| *length += written as u64);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the file and makes messages of it.
struct SpoolReader {
    file: Arc<File>,
    sent: u64,
    written: watch::Receiver<u64>,
    /// The result of the writer. None once it was received.
    ended: Option<oneshot::Receiver<Result<(), KmsError>>>,
    last_backup: PathBuf,
}

impl SpoolReader {
    async fn next(mut self) -> Option<(Result<v1::SaveSnapshotResponse, Status>, Self)> {
        loop {
            let length = *self.written.borrow_and_update();
            if self.sent < length {
                let piece = self.read_piece((length - self.sent).min(PIECE_BYTES_MAX)).await;
                return Some((piece.map(|piece| v1::SaveSnapshotResponse { piece }), self));
            }
            if self.written.changed().await.is_ok() {
                continue;
            }
            // The writer has ended. It may have written more since the length was read.
            if self.sent < *self.written.borrow() {
                continue;
            }
            let ended = self.ended.take()?;
            let stopping =
                || KmsError::new(ErrorCode::KMSInternalException, "the node is stopping");
            match ended.await.unwrap_or_else(|_| Err(stopping())) {
                Ok(()) => {
                    let path = self.last_backup.clone();
                    let written = RealEnv.blocking(move || std::fs::write(path, "")).await;
                    if let Err(error) = written {
                        tracing::warn!(%error, "failed to record the time of this backup for the metrics");
                    }
                    return None;
                }
                Err(error) => return Some((Err(status(error)), self)),
            }
        }
    }

    async fn read_piece(&mut self, bytes: u64) -> Result<Vec<u8>, Status> {
        let (file, offset) = (Arc::clone(&self.file), self.sent);
        // A piece is 256 KiB at most.
        let mut piece = vec![0; bytes as usize];
        let read = RealEnv.blocking(move || file.read_exact_at(&mut piece, offset).map(|()| piece));
        let piece = read.await.map_err(|error| {
            status(KmsError::new(
                ErrorCode::KMSInternalException,
                format!("failed to read the snapshot back from this node's disk: {error}"),
            ))
        })?;
        self.sent += bytes;
        Ok(piece)
    }
}
