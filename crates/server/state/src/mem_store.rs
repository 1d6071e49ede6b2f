//! An in-memory store for simulation and tests. Like a disk, it loses unsynced writes in a crash.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::codec;
use crate::store::{
    Batch, Change, Checkpoint, Install, RowVisitor, SnapshotReader, Store, StoreSnapshot, Table,
};

type Rows = BTreeMap<(TableNumber, Vec<u8>), Vec<u8>>;
type Row = ((TableNumber, Vec<u8>), Vec<u8>);
type TableNumber = u8;

#[derive(Clone, Default)]
struct Disk {
    /// The rows that readers see.
    visible: Rows,
    /// The rows that survive a crash.
    durable: Rows,
    /// Written but unsynced batches, in order.
    unsynced: Vec<Batch>,
    /// Overwritten and deleted values. The files contain them until they are purged.
    leftovers: Vec<(TableNumber, Vec<u8>)>,
    /// Set by a crash: tasks of the old process that are still being dropped must not write.
    crashed: bool,
    faults: StoreFaults,
    /// Set when a sync fails. As in RocksDB, the store then rejects writes until it is opened
    /// again.
    failed: bool,
    syncs: u64,
    installs: u64,
    /// The last checkpoint. It keeps the files as they were, as hard links do.
    checkpoint: Arc<Vec<u8>>,
    /// Checkpoints of other stores that are being received, by number.
    incoming: BTreeMap<u64, Vec<u8>>,
    installs_begun: u64,
}

/// Faults of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreFaults {
    /// The disk is full: every write fails.
    pub full: bool,
    /// Syncs fail. A power cut may lose the data that they should have covered.
    pub failing_syncs: bool,
    /// A row's checksum does not match. Every read fails, and opening the store fails.
    pub corrupt: bool,
}

/// An in-memory store. Clones share the content.
#[derive(Clone, Default)]
pub struct MemStore {
    disk: Arc<Mutex<Disk>>,
}

const fn table_number(table: Table) -> TableNumber {
    table.0
}

/// Applies a batch to the rows. Returns the overwritten and deleted values.
fn apply(rows: &mut Rows, batch: &Batch) -> Vec<(TableNumber, Vec<u8>)> {
    let mut left = Vec::new();
    for change in &batch.changes {
        match change {
            Change::Put(table, key, value) => {
                let table = table_number(*table);
                let old = rows.insert((table, key.clone()), value.clone());
                left.extend(old.map(|old| (table, old)));
            }
            Change::Delete(table, key) => {
                let table = table_number(*table);
                left.extend(rows.remove(&(table, key.clone())).map(|old| (table, old)));
            }
            Change::DeleteRange(table, from, to) => {
                let table = table_number(*table);
                let deleted: Vec<_> = rows
                    .range((table, from.clone())..(table, to.clone()))
                    .map(|(key, _)| key.clone())
                    .collect();
                for key in deleted {
                    left.extend(rows.remove(&key).map(|old| (table, old)));
                }
            }
        }
    }
    left
}

impl MemStore {
    /// Returns the disk after a power cut: all synced batches, and the first `kept` unsynced ones.
    /// This store, which crashed, rejects every call from now on.
    #[must_use]
    pub fn crash(&self, kept: usize) -> Self {
        let mut disk = self.disk.lock();
        disk.crashed = true;
        let mut durable = disk.durable.clone();
        for batch in disk.unsynced.iter().take(kept) {
            apply(&mut durable, batch);
        }
        let next = Disk {
            visible: durable.clone(),
            durable,
            leftovers: disk.leftovers.clone(),
            faults: disk.faults,
            installs: disk.installs,
            ..Disk::default()
        };
        Self { disk: Arc::new(Mutex::new(next)) }
    }

    /// Returns a copy of the disk, as if its files were copied now.
    #[must_use]
    pub fn copied(&self) -> Self {
        let disk = self.disk.lock();
        let copy = Disk {
            durable: disk.visible.clone(),
            unsynced: Vec::new(),
            faults: StoreFaults::default(),
            failed: false,
            // A node removes its checkpoints when it starts, so the copy needs none.
            checkpoint: Arc::default(),
            incoming: BTreeMap::new(),
            ..disk.clone()
        };
        Self { disk: Arc::new(Mutex::new(copy)) }
    }

    /// Whether the files contain these bytes: in a row, in an overwritten or deleted value that was
    /// not purged, in a checkpoint, or in the received part of one.
    #[must_use]
    pub fn holds(&self, bytes: &[u8]) -> bool {
        let disk = self.disk.lock();
        let within = |value: &[u8]| value.windows(bytes.len()).any(|window| window == bytes);
        disk.visible.values().chain(disk.durable.values()).any(|value| within(value))
            || disk.leftovers.iter().any(|(_, value)| within(value))
            || within(&disk.checkpoint)
            || disk.incoming.values().any(|received| within(received))
            || disk.unsynced.iter().flat_map(|batch| &batch.changes).any(|change| match change {
                Change::Put(_, _, value) => within(value),
                Change::Delete(..) | Change::DeleteRange(..) => false,
            })
    }

    /// Sets the faults of the disk, or clears them. A store whose sync has failed keeps rejecting
    /// writes.
    pub fn set_faults(&self, faults: StoreFaults) {
        self.disk.lock().faults = faults;
    }

    /// Whether the store rejects writes, because of a present fault or an earlier one.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        let disk = self.disk.lock();
        disk.failed || disk.faults != StoreFaults::default()
    }

    /// Performs the checks of a start: reads a table and writes.
    ///
    /// # Errors
    /// The disk has a fault.
    pub fn check(&self) -> io::Result<()> {
        self.scan(Table::Meta, &mut |_, _| Ok(()))?;
        self.write(Batch::default(), true)
    }

    /// Returns the number of batches that a crash would lose now.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        self.disk.lock().unsynced.len()
    }

    /// Returns the number of syncs.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.disk.lock().syncs
    }

    /// Returns the number of installed checkpoints since the disk was created.
    #[must_use]
    pub fn installs(&self) -> u64 {
        self.disk.lock().installs
    }

    /// Calls `work` with the disk, unless this store crashed or the disk is corrupt.
    fn with_disk<T>(&self, work: impl FnOnce(&mut Disk) -> io::Result<T>) -> io::Result<T> {
        let mut disk = self.disk.lock();
        if disk.crashed {
            return Err(io::Error::other("this store belongs to a crashed process"));
        }
        if disk.faults.corrupt {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the checksum of a block does not match",
            ));
        }
        work(&mut disk)
    }

    fn with_writable_disk<T>(
        &self,
        work: impl FnOnce(&mut Disk) -> io::Result<T>,
    ) -> io::Result<T> {
        self.with_disk(|disk| match (disk.failed, disk.faults.full) {
            (true, _) => {
                Err(io::Error::other("an earlier sync of this store failed: open it again"))
            }
            (_, true) => Err(io::ErrorKind::StorageFull.into()),
            _ => work(disk),
        })
    }
}

impl Store for MemStore {
    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.with_disk(|disk| Ok(disk.visible.get(&(table_number(table), key.to_vec())).cloned()))
    }

    fn scan(&self, table: Table, visit: RowVisitor<'_>) -> io::Result<()> {
        let table = table_number(table);
        self.with_disk(|disk| {
            for ((_, key), value) in
                disk.visible.range((table, vec![])..).take_while(|((t, _), _)| *t == table)
            {
                visit(key, value)?;
            }
            Ok(())
        })
    }

    fn read_snapshot(&self, read: SnapshotReader<'_>) -> io::Result<()> {
        let rows = self.with_disk(|disk| Ok(disk.visible.clone()))?;
        read(&MemSnapshot(rows))
    }

    fn write(&self, batch: Batch, sync: bool) -> io::Result<()> {
        self.with_writable_disk(|disk| {
            // Tests look for leftovers only in tables that hold sealed material.
            let left = apply(&mut disk.visible, &batch).into_iter().filter(|(table, _)| {
                [Table::Tokens, Table::Log].iter().any(|kept| table_number(*kept) == *table)
            });
            disk.leftovers.extend(left);
            disk.unsynced.push(batch);
            if sync {
                if disk.faults.failing_syncs {
                    disk.failed = true;
                    return Err(io::Error::other("the disk failed to sync"));
                }
                disk.syncs += 1;
                for batch in std::mem::take(&mut disk.unsynced) {
                    apply(&mut disk.durable, &batch);
                }
            }
            Ok(())
        })
    }

    fn checkpoint(&self) -> io::Result<Arc<dyn Checkpoint>> {
        self.write(Batch::default(), true)?;
        self.with_disk(|disk| {
            let rows = disk.visible.iter().collect::<Vec<_>>();
            disk.checkpoint = Arc::new(codec::encode(&(rows, &disk.leftovers)));
            let bytes = Arc::clone(&disk.checkpoint);
            Ok(Arc::new(MemCheckpoint { bytes }) as Arc<dyn Checkpoint>)
        })
    }

    fn purge(&self, tables: &[Table]) -> io::Result<()> {
        self.write(Batch::default(), true)?;
        self.with_disk(|disk| {
            disk.leftovers
                .retain(|(left, _)| tables.iter().all(|table| table_number(*table) != *left));
            Ok(())
        })
    }

    fn begin_install(&self) -> io::Result<Box<dyn Install>> {
        let mut disk = self.disk.lock();
        disk.installs_begun += 1;
        let number = disk.installs_begun;
        disk.incoming.insert(number, Vec::new());
        Ok(Box::new(MemInstall { store: self.clone(), number }))
    }
}

struct MemSnapshot(Rows);

impl StoreSnapshot for MemSnapshot {
    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.get(&(table_number(table), key.to_vec())).cloned())
    }

    fn scan(&self, table: Table, visit: RowVisitor<'_>) -> io::Result<()> {
        let table = table_number(table);
        let rows = self.0.range((table, vec![])..).take_while(|((t, _), _)| *t == table);
        for ((_, key), value) in rows {
            visit(key, value)?;
        }
        Ok(())
    }
}

struct MemCheckpoint {
    bytes: Arc<Vec<u8>>,
}

impl Checkpoint for MemCheckpoint {
    fn files(&self) -> Vec<(String, u64)> {
        vec![("rows".to_owned(), self.bytes.len() as u64)]
    }

    fn read(&self, _file: &str, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(self.bytes.len());
        let end = start.saturating_add(len).min(self.bytes.len());
        Ok(self.bytes[start..end].to_vec())
    }
}

struct MemInstall {
    store: MemStore,
    number: u64,
}

impl Drop for MemInstall {
    fn drop(&mut self) {
        self.store.disk.lock().incoming.remove(&self.number);
    }
}

impl Install for MemInstall {
    fn write(&mut self, _file: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.store.with_writable_disk(|disk| {
            let received = disk.incoming.entry(self.number).or_default();
            if offset != received.len() as u64 {
                return Err(io::Error::other("pieces of a checkpoint arrived out of order"));
            }
            received.extend_from_slice(bytes);
            Ok(())
        })
    }

    fn commit(self: Box<Self>) -> io::Result<()> {
        self.store.with_writable_disk(|disk| {
            let received = disk.incoming.remove(&self.number).unwrap_or_default();
            let (rows, leftovers): (Vec<Row>, Vec<(TableNumber, Vec<u8>)>) =
                codec::decode(&received).map_err(io::Error::other)?;
            if disk.faults.failing_syncs {
                disk.failed = true;
                return Err(io::Error::other("the disk failed to sync"));
            }
            disk.visible = rows.into_iter().collect();
            disk.durable = disk.visible.clone();
            disk.unsynced.clear();
            disk.leftovers = leftovers;
            disk.installs += 1;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str) -> Batch {
        let mut batch = Batch::default();
        batch.put(Table::Keys, key.as_bytes(), b"v".to_vec());
        batch
    }

    #[test]
    fn a_crash_loses_unsynced_batches_only() {
        let store = MemStore::default();
        store.write(put("a"), false).unwrap();
        store.write(put("b"), true).unwrap();
        store.write(put("c"), false).unwrap();
        store.write(put("d"), false).unwrap();
        let after = store.crash(1);
        let has = |key: &str| after.get(Table::Keys, key.as_bytes()).unwrap().is_some();
        assert_eq!([has("a"), has("b"), has("c"), has("d")], [true, true, true, false]);
        assert!(store.write(put("e"), true).is_err(), "the crashed process must not write");
    }

    #[test]
    fn a_full_disk_and_a_disk_after_a_failed_sync_reject_writes() {
        let store = MemStore::default();
        store.write(put("a"), true).unwrap();
        store.set_faults(StoreFaults { full: true, ..StoreFaults::default() });
        assert_eq!(store.write(put("b"), true).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert!(store.get(Table::Keys, b"a").unwrap().is_some(), "rows can still be read");
        store.set_faults(StoreFaults { failing_syncs: true, ..StoreFaults::default() });
        store.write(put("c"), false).unwrap();
        store.write(put("d"), true).unwrap_err();
        store.set_faults(StoreFaults::default());
        store.write(put("e"), true).unwrap_err();
        let killed = store.crash(usize::MAX);
        let has = |store: &MemStore, key: &str| store.get(Table::Keys, key.as_bytes()).unwrap();
        assert!(has(&killed, "d").is_some(), "the operating system still has it");
        killed.check().unwrap();
        store.set_faults(StoreFaults { corrupt: true, ..StoreFaults::default() });
        let corrupt = store.crash(0);
        corrupt.check().unwrap_err();
        corrupt.set_faults(StoreFaults::default());
        assert!(has(&corrupt, "d").is_none(), "a power cut loses unsynced data");
    }

    #[test]
    fn files_contain_deleted_values_until_they_are_purged() {
        let store = MemStore::default();
        let mut batch = Batch::default();
        batch.put(Table::Tokens, b"key".as_slice(), b"a sealed token".to_vec());
        store.write(batch, true).unwrap();
        let earlier = store.copied();
        let mut batch = Batch::default();
        batch.delete(Table::Tokens, b"key".as_slice());
        store.write(batch, true).unwrap();
        assert!(store.holds(b"sealed") && !store.holds(b"opened"));
        let store = store.crash(0);
        assert!(store.holds(b"sealed"));
        store.purge(&[Table::Keys]).unwrap();
        assert!(store.holds(b"sealed"), "another table's files");
        store.purge(&[Table::Tokens]).unwrap();
        assert!(!store.holds(b"sealed") && earlier.holds(b"sealed"));
    }
}
