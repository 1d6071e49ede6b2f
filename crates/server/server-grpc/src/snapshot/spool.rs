//! A node writes a snapshot to an unlinked file as fast as the disk allows, and sends it from there, so
//! that a slow client does not delay the snapshot. If the disk is nearly full, the file is in memory.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use futures_util::stream;
use keyward_env::{Env, RealEnv};
use keyward_model::{ErrorCode, KmsError};
use keyward_proto::v1;
use keyward_service::{SnapshotJob, snapshot_error};
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, memfd_create, statvfs};
use tokio::sync::{oneshot, watch};
use tonic::Status;

use super::{LAST_BACKUP_FILE, SnapshotStream};
use crate::errors::status;

/// The most bytes in one message.
const PIECE_BYTES_MAX: u64 = 256 * 1024;
/// With less free space, a snapshot could take the rest from the databases, or fail.
const DISK_BYTES_MIN: u64 = 256 << 20;

/// Where a node keeps the snapshots that it sends.
pub(crate) struct Spools {
    pub(super) directory: PathBuf,
    /// The snapshot that is spooled in memory. There is at most one, however many clients are slow.
    in_memory: Mutex<Weak<File>>,
}

impl Spools {
    pub(crate) fn new(directory: PathBuf) -> Arc<Self> {
        Arc::new(Self { directory, in_memory: Mutex::default() })
    }

    fn create(&self) -> io::Result<Arc<File>> {
        let (disk, mut in_memory) = (statvfs(&self.directory)?, self.in_memory.lock());
        if disk.f_bavail.saturating_mul(disk.f_frsize) >= DISK_BYTES_MIN
            || in_memory.strong_count() > 0
        {
            return unlinked_file(&self.directory).map(Arc::new);
        }
        let file = Arc::new(File::from(memfd_create("snapshot", MemfdFlags::CLOEXEC)?));
        *in_memory = Arc::downgrade(&file);
        Ok(file)
    }
}

pub(super) async fn create_spool(spools: &Arc<Spools>) -> Result<Arc<File>, KmsError> {
    let spools = Arc::clone(spools);
    RealEnv.blocking(move || spools.create()).await.map_err(|error| {
        KmsError::new(
            ErrorCode::KMSInternalException,
            format!(
                "cannot write a snapshot to this node's data directory: {error}; try another node"
            ),
        )
    })
}

/// Begins to write a snapshot to a file, and returns a stream that sends the file while it grows.
pub(super) fn spool(
    snapshotting: SnapshotJob<RealEnv>,
    file: Arc<File>,
    directory: &Path,
) -> SnapshotStream {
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
