//! The small key-value store under the log and the state: RocksDB in production (`crates/server/raft`),
//! memory in simulation and tests.

use std::io;
use std::sync::Arc;

pub use crate::tables::Table;

/// One change in a [`Batch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets a row.
    Put(Table, Vec<u8>, Vec<u8>),
    /// Removes a row.
    Delete(Table, Vec<u8>),
    /// Removes the rows from the first key up to, but not including, the second key.
    DeleteRange(Table, Vec<u8>, Vec<u8>),
}

/// Changes that become visible and durable together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The changes in order: a later change of the same row wins.
    pub changes: Vec<Change>,
    /// The materials whose tokens the log no longer had. The journal names them, as on the nodes that wrote them.
    pub scrubbed: Vec<keyward_model::KeyMaterialId>,
    /// The invariants that the changes have broken. The node reports them, and writes the batch anyway.
    pub broken_invariants: Vec<&'static str>,
}

impl Batch {
    /// Sets a row.
    pub fn put(&mut self, table: Table, key: impl Into<Vec<u8>>, value: Vec<u8>) {
        self.changes.push(Change::Put(table, key.into(), value));
    }

    /// Removes a row.
    pub fn delete(&mut self, table: Table, key: impl Into<Vec<u8>>) {
        self.changes.push(Change::Delete(table, key.into()));
    }
}

/// An immutable copy of a state store that can be read in pieces.
pub trait Checkpoint: Send + Sync + 'static {
    /// Returns the files: name and length in bytes.
    fn files(&self) -> Vec<(String, u64)>;

    /// Reads up to `len` bytes of a file from `offset`. Returns fewer bytes at the end of the file.
    fn read(&self, file: &str, offset: u64, len: usize) -> io::Result<Vec<u8>>;
}

/// Receives a checkpoint. The present state does not change before `commit`.
pub trait Install: Send + 'static {
    /// Writes a piece of a file. The pieces of a file must arrive in order.
    fn write(&mut self, file: &str, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Replaces the present state with the received one, durably.
    fn commit(self: Box<Self>) -> io::Result<()>;
}

/// Called with the key and the value of each row.
pub type RowVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> io::Result<()>;

/// An immutable snapshot of a store's rows.
pub trait StoreSnapshot {
    /// Reads a row.
    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Reads a row if it is in memory. Returns `None` if the row is not in memory or does not
    /// exist.
    fn get_cached(&self, _: Table, _: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }

    /// Calls `visit` with all rows of a table in key order.
    fn scan(&self, table: Table, visit: RowVisitor<'_>) -> io::Result<()>;
}

/// Called with a snapshot of a store.
pub type SnapshotReader<'a> = &'a mut dyn FnMut(&dyn StoreSnapshot) -> io::Result<()>;

/// A key-value store with atomic batches. Calls may block on a disk: keep them off async threads.
pub trait Store: Send + Sync + 'static {
    /// Reads a row.
    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Reads a row if it is in memory. Returns `None` if the row is not in memory or does not
    /// exist.
    fn get_cached(&self, _: Table, _: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }

    /// Calls `visit` with all rows of a table in key order.
    fn scan(&self, table: Table, visit: RowVisitor<'_>) -> io::Result<()>;

    /// Calls `read` with a snapshot of all tables. A purge waits until `read` returns. So `read`
    /// must copy what it needs, and must not wait for anything.
    fn read_snapshot(&self, read: SnapshotReader<'_>) -> io::Result<()>;

    /// Writes a batch. With `sync`, this batch and all earlier ones survive a power cut once the
    /// call has returned.
    fn write(&self, batch: Batch, sync: bool) -> io::Result<()>;

    /// Creates a checkpoint of the present content, durably. Drops the previous checkpoint.
    fn checkpoint(&self) -> io::Result<Arc<dyn Checkpoint>>;

    /// Removes deleted and overwritten values of these tables from the disk. When this returns, no
    /// file of the store contains them. Earlier checkpoints still do, so the caller must replace
    /// them.
    fn purge(&self, tables: &[Table]) -> io::Result<()>;

    /// Begins to receive a checkpoint.
    fn begin_install(&self) -> io::Result<Box<dyn Install>>;
}

/// The rows as they are at each read.
impl StoreSnapshot for &dyn Store {
    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Store::get(*self, table, key)
    }

    fn scan(&self, table: Table, visit: RowVisitor<'_>) -> io::Result<()> {
        Store::scan(*self, table, visit)
    }
}
