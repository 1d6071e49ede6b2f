//! Gives a backup job the changes since its last snapshot or part, sealed and signed.

use std::time::Duration;

use keyward_model::KmsError;
use keyward_raft::NodeEnv;
use keyward_raft::{POSITION_ROW, StatePosition};
use keyward_snapshot::{Header, JournalRange, PART_BYTES_MAX, SnapshotError, Writer};
use keyward_state::{
    Command, Journal, JournalPosition, RegionSummary, Reply, State, StoreSnapshot, Table,
};

use super::Cluster;
use super::sealing::{Sealing, audit_heads};
use super::snapshot::snapshot_error;
use crate::access::call::OperatorCall;

/// The longest wait for a change.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// For how long changes are collected while no call waits for them, so that a store gets few objects.
const COLLECT: Duration = Duration::from_millis(500);
/// The most bytes of rows in a part.
const ROW_BYTES_MAX: usize = 2 << 20;

/// What follows a position in the journal.
#[derive(Debug)]
pub enum Changes {
    /// There are no further changes yet.
    Nothing,
    /// A [`keyward_snapshot::Part`].
    Part(Vec<u8>),
    /// Only a new snapshot can continue the backup.
    NeedsSnapshot,
}

impl<E: NodeEnv> Cluster<E> {
    /// Returns the changes after a position. Without any, it waits a while, or until `is_stopping`.
    pub async fn read_changes(
        &self,
        call: OperatorCall,
        after: JournalPosition,
        is_stopping: &(dyn Fn() -> bool + Sync),
    ) -> Result<Changes, KmsError> {
        self.catch_up_with(&call, after).await?;
        let (node, wait) = (&self.host.node, WAIT_MAX.min(self.host.remaining(call.deadline) / 2));
        // A node that drains must not make the job call in a tight loop.
        let soon = self.host.boot_now() + COLLECT;
        let must_end = || is_stopping() && self.host.boot_now() >= soon || !node.still_serving();
        node.wait_for(wait, |state| state.journal().head() != after || must_end()).await;
        if node.state().journal().head() == after {
            return Ok(Changes::Nothing);
        }
        let is_urgent =
            |state: &State| state.journal().awaited.max(state.journal().base) > after.number;
        node.wait_for(COLLECT.min(wait / 2), is_urgent).await;
        let sealing = self.prepare_sealing(&node.state()).await?;
        let written =
            node.read_consistent(move |rows, at| Ok(write_changes(rows, at, after, sealing)));
        written.await.map_err(SnapshotError::Io).flatten().map_err(|error| snapshot_error(&error))
    }

    /// Returns once this node has every change up to a position that another node may have shown.
    pub(super) async fn catch_up_with(
        &self,
        call: &OperatorCall,
        position: JournalPosition,
    ) -> Result<(), KmsError> {
        if self.host.node.state().journal().changes.total < position.number {
            self.host.change(call.deadline, Command::ChangeNothing { reply: Reply::Done }).await?;
            self.host.admit(call.deadline).await?;
        }
        Ok(())
    }

    /// Returns a part without rows, whose header has the heads of the members' audit chains.
    pub async fn sign_audit_heads(&self, call: OperatorCall) -> Result<Vec<u8>, KmsError> {
        let (sealing, audit_heads) =
            (self.prepare_sealing(&call.state).await?, audit_heads(&call.state));
        let write = move |rows: &dyn StoreSnapshot, at: &StatePosition| {
            let summary = sealing.check(RegionSummary::read_with_journal(rows)?)?;
            let header = Header { audit_heads, ..sealing.header(&summary, at)? };
            let writer = Writer::begin_part(Vec::new(), &header, sealing.sealer)?;
            sealing.signer.finish(writer).map(|(bytes, _)| bytes)
        };
        let written = self.host.node.read_consistent(move |rows, at| Ok(write(rows, at))).await;
        written.map_err(SnapshotError::Io).flatten().map_err(|error| snapshot_error(&error))
    }
}

fn write_changes(
    rows: &dyn StoreSnapshot,
    position: &StatePosition,
    after: JournalPosition,
    sealing: Sealing,
) -> Result<Changes, SnapshotError> {
    let Some(mut changed) = Journal::changes_after(rows, after, ROW_BYTES_MAX)? else {
        return Ok(Changes::NeedsSnapshot);
    };
    changed.rows.insert((Table::Meta, POSITION_ROW.to_vec()), rows.get(Table::Meta, POSITION_ROW)?);
    let summary = sealing.check(RegionSummary::read_with_journal(rows)?)?;
    let mut header = sealing.header(&summary, position)?;
    header.journal = Some(JournalRange { after: after.number, marks: changed.marks });
    if summary.journal.domain_keys_changed > after.number {
        header.recovery = sealing.recovery(&summary)?;
    }
    let (mut writer, mut current) =
        (Writer::begin_part(Vec::new(), &header, sealing.sealer)?, None);
    for ((table, key), value) in changed.rows {
        if current.replace(table) != Some(table) {
            writer.table(table)?;
        }
        writer.row(&key, &value.unwrap_or_default())?;
    }
    let (bytes, _) = sealing.signer.finish(writer)?;
    Ok(if bytes.len() > PART_BYTES_MAX { Changes::NeedsSnapshot } else { Changes::Part(bytes) })
}
