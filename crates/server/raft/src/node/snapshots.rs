//! Receives Raft snapshots: first the chunks in order, then the request to install them.

use openraft::raft::SnapshotResponse;
use openraft::type_config::alias::SnapshotMetaOf;

use super::*;
use crate::types::{LogId, StoredMembership, Vote};

/// How often a request checks whether the installation has finished.
const INSTALL_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The sender of a snapshot, and the number that it chose for this transfer.
type TransferId = (NodeId, u64);

/// A snapshot that is being received.
pub(super) struct IncomingSnapshot {
    transfer: TransferId,
    /// The number of the next chunk.
    next: u64,
    install: Box<dyn Install>,
}

/// The installation of the last received snapshot. The sender may request it again, since a
/// response can get lost.
pub(super) struct InstallingSnapshot<E: NodeEnv> {
    transfer: TransferId,
    outcome: Arc<InstallOutcome<E>>,
}

type InstallOutcome<E> = OnceLock<Result<SnapshotResponse<TypeConfig<E>>, String>>;

impl<E: NodeEnv> Node<E> {
    pub(super) async fn receive_chunk(
        &self,
        transfer: TransferId,
        number: u64,
        file: String,
        offset: u64,
        bytes: Vec<u8>,
    ) -> io::Result<()> {
        // A transfer begins with its first chunk. One that lost a chunk, or began before a restart,
        // cannot continue.
        let mut incoming = match self.take_incoming(transfer, number) {
            Some(install) => install,
            None if number == 0 => self.state_store.begin_install()?,
            None => return Err(io::Error::other("chunks of this snapshot transfer are missing")),
        };
        let (incoming, written) = self
            .env
            .blocking(move || {
                let written = incoming.write(&file, offset, &bytes);
                (incoming, written)
            })
            .await;
        *self.incoming.lock() =
            Some(IncomingSnapshot { transfer, next: number + 1, install: incoming });
        written
    }

    /// Takes the snapshot that is being received, if it belongs to `transfer` and `next` is the
    /// number of its next chunk. Any other snapshot that is being received is discarded.
    fn take_incoming(&self, transfer: TransferId, next: u64) -> Option<Box<dyn Install>> {
        let mut slot = self.incoming.lock();
        match slot.take() {
            Some(incoming) if (incoming.transfer, incoming.next) == (transfer, next) => {
                Some(incoming.install)
            }
            _ => None,
        }
    }

    /// Installs a received snapshot once, however often that is requested. Every request returns
    /// the outcome.
    pub(super) async fn install(
        self: &Arc<Self>,
        transfer: TransferId,
        chunks: u64,
        vote: Vote,
        last: (Option<LogId>, StoredMembership),
    ) -> Result<SnapshotResponse<TypeConfig<E>>, String> {
        let outcome = self
            .outcome_of(transfer)
            .or_else(|| self.start_install(transfer, chunks, vote, last))
            .ok_or("no such snapshot transfer")?;
        loop {
            if let Some(outcome) = outcome.get() {
                return outcome.clone();
            }
            self.env.sleep(INSTALL_POLL_INTERVAL).await;
        }
    }

    fn outcome_of(&self, transfer: TransferId) -> Option<Arc<InstallOutcome<E>>> {
        let installing = self.installing.lock();
        let same = installing.as_ref().filter(|installing| installing.transfer == transfer)?;
        Some(Arc::clone(&same.outcome))
    }

    fn start_install(
        self: &Arc<Self>,
        transfer: TransferId,
        chunks: u64,
        vote: Vote,
        (last_log_id, last_membership): (Option<LogId>, StoredMembership),
    ) -> Option<Arc<InstallOutcome<E>>> {
        let install = self.take_incoming(transfer, chunks)?;
        let outcome = Arc::new(InstallOutcome::<E>::new());
        let installing = InstallingSnapshot { transfer, outcome: Arc::clone(&outcome) };
        *self.installing.lock() = Some(installing);
        let snapshot = openraft::Snapshot {
            meta: SnapshotMetaOf::<TypeConfig<E>> { last_log_id, last_membership },
            snapshot: SnapshotData::Received(Arc::new(Mutex::new(Some(install)))),
        };
        let result = Arc::clone(&outcome);
        // The installation runs in its own task, so that it survives a lost connection to the
        // sender.
        self.spawn(|node| async move {
            let installed = node.raft.install_full_snapshot(vote, snapshot).await;
            // Only this task sets the result.
            let _ = result.set(installed.map_err(|error| error.to_string()));
        });
        Some(outcome)
    }
}
