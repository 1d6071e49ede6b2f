//! Restoring a Region from a backup: initializing the stores of its first node, and reading the
//! stores of former nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use crate::types::NodeEnv;
use keyward_model::NodeId;
use keyward_state::{Batch, Envelope, Store, StoreSnapshot, Table, codec};
use openraft::impls::{BasicNode, EntryPayload};

use crate::log_store::{IDENTITY, LAST_VOTE, PURGED};
use crate::node::Node;
use crate::rocks::read_closed_store;
use crate::state_machine::{APPLIED, Position};
use crate::types::{LogEntry, Membership, StoredMembership, Vote};
use crate::wire;

/// The position in the log to which the rows of a state belong, and the membership at that
/// position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatePosition {
    /// Index of the last applied entry.
    pub applied: u64,
    /// The members and their addresses.
    pub members: BTreeMap<NodeId, String>,
}

fn decode_position(bytes: Option<Vec<u8>>) -> io::Result<Position> {
    match bytes {
        Some(bytes) => wire::decode(&bytes).map_err(io::Error::other),
        None => Ok((None, StoredMembership::default())),
    }
}

fn position_of(position: &Position) -> StatePosition {
    let nodes = position.1.membership().nodes();
    StatePosition {
        applied: position.0.map_or(0, |id| id.index),
        members: nodes.map(|(id, node)| (*id, node.addr.clone())).collect(),
    }
}

/// Returns the position of a state store.
///
/// # Errors
/// Fails if the row with the position cannot be read.
pub fn state_position(state: &dyn Store) -> io::Result<StatePosition> {
    decode_position(state.get(Table::Meta, APPLIED)?).map(|position| position_of(&position))
}

/// Makes `node`, at `address`, the only voter of a Region whose state is already in `state`. The
/// log is empty, and begins after the last entry that the state has applied. Each store gets one
/// synced write.
///
/// # Errors
/// Fails if a store cannot be written, or if the state has no position.
pub fn initialize_restored(
    log: &dyn Store,
    state: &dyn Store,
    node: NodeId,
    address: &str,
) -> io::Result<()> {
    let (applied, _) = decode_position(state.get(Table::Meta, APPLIED)?)?;
    let applied = applied.ok_or_else(|| io::Error::other("the state has no position in a log"))?;
    let nodes = BTreeMap::from([(node, BasicNode::new(address))]);
    let membership =
        Membership::new(vec![BTreeSet::from([node])], nodes).map_err(io::Error::other)?;
    let position: Position = (Some(applied), StoredMembership::new(Some(applied), membership));
    let mut batch = Batch::default();
    batch.put(Table::Meta, APPLIED, wire::encode(&position));
    state.write(batch, true)?;
    let mut batch = Batch::default();
    batch.put(Table::LogMeta, IDENTITY, codec::encode(&node));
    batch.put(Table::LogMeta, PURGED, wire::encode(&applied));
    let term = applied.leader_id.term + 1;
    batch.put(Table::LogMeta, LAST_VOTE, wire::encode(&Vote::new(term, node)));
    log.write(batch, true)
}

/// A function that reads the rows of a stopped node's state. It also gets the commands of later
/// log entries.
pub type StoppedStoreVisitor<'a> =
    &'a mut dyn FnMut(&dyn StoreSnapshot, &[Envelope]) -> io::Result<()>;

/// Reads the stores in the data directory of a stopped node, without changing them. `visit` gets
/// the state's rows, and the commands in the log after that state. The log of one node does not
/// show whether these commands were acknowledged.
///
/// # Errors
/// Fails if a store cannot be read, or if `visit` fails.
pub fn read_stopped_stores<E: NodeEnv>(
    data: &Path,
    visit: StoppedStoreVisitor<'_>,
) -> io::Result<()> {
    let mut applied = 0;
    let state = data.join("state");
    read_closed_store(&state, &[Table::Meta], &mut |rows| {
        applied = position_of(&decode_position(rows.get(Table::Meta, APPLIED)?)?).applied;
        Ok(())
    })?;
    let mut unapplied = Vec::new();
    read_closed_store(&data.join("log"), &Table::LOG, &mut |rows| {
        rows.scan(Table::Log, &mut |_, bytes| {
            let entry: LogEntry<E> = wire::decode(bytes).map_err(io::Error::other)?;
            if entry.log_id.index > applied
                && let EntryPayload::Normal(proposal) = &entry.payload
            {
                unapplied.push(Envelope::clone(&proposal.0));
            }
            Ok(())
        })
    })?;
    read_closed_store(&state, &Table::STATE, &mut |rows| visit(rows, &unapplied))
}

impl<E: NodeEnv> Node<E> {
    /// Reads this node's rows as they are at one moment, on a thread for blocking work. `read` also
    /// gets the rows' position in the log. Deleted keys are not purged from this node's disk before
    /// `read` returns, so `read` must not wait for anything but a local disk.
    ///
    /// # Errors
    /// Fails if the store cannot be read, or if `read` fails.
    pub fn read_consistent<T, F>(
        &self,
        read: F,
    ) -> impl Future<Output = io::Result<T>> + Send + use<T, F, E>
    where
        T: Send + 'static,
        F: FnOnce(&dyn StoreSnapshot, &StatePosition) -> io::Result<T> + Send + 'static,
    {
        let env = self.env().clone();
        let store = self.state_store();
        let blocking = move || {
            let (mut read, mut result) = (Some(read), None);
            store.read_snapshot(&mut |rows| {
                let position = position_of(&decode_position(rows.get(Table::Meta, APPLIED)?)?);
                if let Some(read) = read.take() {
                    result = Some(read(rows, &position)?);
                }
                Ok(())
            })?;
            result.ok_or_else(|| io::Error::other("the store returned no snapshot"))
        };
        async move { env.blocking(blocking).await }
    }
}
