//! Takes a backup of the Region while it serves: the rows of one point in time, sealed and signed
//! (`crates/server/snapshot`).

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_env::Entropy;
use keyward_hsm::Hsm;
use keyward_model::{ErrorCode, KmsError};
use keyward_raft::NodeEnv;
use keyward_raft::{Node, StatePosition};
use keyward_snapshot::{
    AuditPosition, Header, JournalRange, SnapshotError, WriteSummary, Writer, table_order,
};
use keyward_state::{RegionSummary, RegionVersion, State, StoreSnapshot};

use super::Cluster;
use super::sealing::{Sealing, audit_heads};
use crate::access::call::OperatorCall;
use crate::errors::invalid_state;
use crate::messages::{AppRequest, AppResponse};

/// How long a node may take to report the end of its audit trail.
const TRAIL_TIMEOUT: Duration = Duration::from_secs(1);

/// Limits a node to one snapshot at a time, because each reads the whole state.
struct SnapshotGuard(Arc<AtomicBool>);

impl SnapshotGuard {
    fn acquire(in_progress: &Arc<AtomicBool>) -> Result<Self, KmsError> {
        if in_progress.swap(true, Ordering::AcqRel) {
            return Err(invalid_state(
                "this node is taking a snapshot already: wait until it is done, or use another \
                 node"
                    .to_owned(),
            ));
        }
        Ok(Self(Arc::clone(in_progress)))
    }
}

impl Drop for SnapshotGuard {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// A snapshot that is ready to be written. Everything that can be rejected has been checked.
pub struct SnapshotJob<E: NodeEnv> {
    node: Arc<Node<E>>,
    state: Arc<State>,
    audit: Vec<AuditPosition>,
    sealing: Sealing,
    _guard: SnapshotGuard,
}

impl<E: NodeEnv> Cluster<E> {
    /// Prepares a snapshot of this node's state, which includes every change that was acknowledged
    /// before this call.
    ///
    /// # Errors
    /// Fails if the node is already taking a snapshot, or if a key is unavailable.
    pub async fn begin_snapshot(&self, call: OperatorCall) -> Result<SnapshotJob<E>, KmsError> {
        // A store would take an earlier snapshot for one of the history that the recovery has left.
        self.host.until_recovered(call.deadline).await?;
        let state = call.state;
        let guard = SnapshotGuard::acquire(&self.taking_snapshot)?;
        let (sealing, audit) = (self.prepare_sealing(&state).await?, self.audit_ends().await);
        tracing::info!(by = %call.caller.principal, "taking a snapshot");
        Ok(SnapshotJob { node: Arc::clone(&self.host.node), state, audit, sealing, _guard: guard })
    }

    /// Returns the end of each node's audit trail.
    async fn audit_ends(&self) -> Vec<AuditPosition> {
        let requests = self.host.node.members().into_iter().map(|member| async move {
            if member.node == self.host.node.id() {
                return AuditPosition {
                    node: member.node,
                    next_sequence: self.host.audit.next_sequence(),
                };
            }
            let request = AppRequest::TrailEnd;
            let response =
                self.host.call_peer(member.node, &member.address, &request, TRAIL_TIMEOUT).await;
            let next_sequence = match response {
                Ok(AppResponse::TrailEnd(next)) => next,
                _ => None,
            };
            AuditPosition { node: member.node, next_sequence }
        });
        futures_util::future::join_all(requests).await
    }
}

impl<E: NodeEnv> SnapshotJob<E> {
    /// Writes the snapshot. `out` must not wait for a client, because
    /// deleted keys are not purged from this node's files meanwhile.
    ///
    /// # Errors
    /// Fails if `out` or the store fails.
    pub async fn write(
        self,
        out: impl Write + Send + 'static,
    ) -> Result<WriteSummary, SnapshotError> {
        let Self { node, state, audit, sealing, _guard } = self;
        let write = move |rows: &dyn StoreSnapshot, position: &StatePosition| {
            Ok(write_snapshot(rows, position, (&state, audit), sealing, out))
        };
        let reading = node.read_consistent(write);
        drop(node);
        reading.await?
    }
}

/// Writes a snapshot of the rows of a stopped node. `hsm` has the active domain key of their `state`.
///
/// # Errors
/// Fails if the Region's authority does not open, or if `out` or the store fails.
pub fn snapshot_of_stopped_node(
    (rows, position, state): (&dyn StoreSnapshot, &StatePosition, &State),
    (hsm, entropy): (&Arc<Hsm>, &dyn Entropy),
    out: &mut dyn Write,
) -> Result<(), SnapshotError> {
    let sealing = Sealing::of_stopped_node(hsm, state, entropy)
        .map_err(|error| SnapshotError::Rows(error.message.to_string()))?;
    write_snapshot(rows, position, (state, Vec::new()), sealing, out).map(drop)
}

fn write_snapshot(
    rows: &dyn StoreSnapshot,
    position: &StatePosition,
    (state, audit): (&State, Vec<AuditPosition>),
    sealing: Sealing,
    out: impl Write,
) -> Result<WriteSummary, SnapshotError> {
    let summary = sealing.check(RegionSummary::read(rows)?)?;
    let recovery = sealing.recovery(&summary)?;
    let mut header = Header { audit, recovery, ..sealing.header(&summary, position)? };
    if summary.region.version >= RegionVersion::JOURNAL {
        let (head, facts) = (summary.journal.head(), &summary.region);
        header.journal = Some(JournalRange { after: head.number, marks: vec![head.mark] });
        let former = state.former_authorities().get(&facts.region_id).into_iter().flatten();
        let authorities =
            [&facts.ca_certificate].into_iter().chain(former.map(|it| &it.certificate));
        header.authorities = authorities.map(hex::encode).collect();
        header.audit_heads = audit_heads(state);
    }
    let mut writer = Writer::begin(out, &header, sealing.sealer)?;
    for table in table_order().into_iter().filter(|table| table.since() <= summary.region.version) {
        writer.table(table)?;
        let mut write_error = None;
        let scanned = rows.scan(table, &mut |key, value| {
            writer.row(key, value).map_err(|error| {
                write_error = Some(error);
                io::Error::other("stopped")
            })
        });
        match write_error {
            Some(error) => return Err(error),
            None => scanned?,
        }
    }
    sealing.signer.finish(writer).map(|(_, written)| written)
}

/// Converts the error of a snapshot for the operator.
#[must_use]
pub fn snapshot_error(error: &SnapshotError) -> KmsError {
    tracing::error!(%error, "failed to write a snapshot");
    KmsError::new(
        ErrorCode::KMSInternalException,
        format!(
            "failed to write the snapshot: {error}. The file is incomplete and cannot be restored: \
             try another node"
        ),
    )
}
