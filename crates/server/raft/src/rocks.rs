//! A [`Store`] on RocksDB. Each store has one database, with the column families that
//! `rocks/layout.rs` describes. Checkpoints are hard links.
//!
//! A store's directory contains:
//!
//! * `CURRENT-DB`: a file with the name of the subdirectory that has the database (`db-<n>`). To
//!   install a checkpoint, the store replaces this file, which is one atomic step.
//! * `checkpoint/`: the latest checkpoint. It is removed at the next start.
//!
//! `rocks/repair.rs` removes what a power cut left of unsynced writes.

use std::fs;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use arc_swap::ArcSwap;
use keyward_state::{Batch, Change, Checkpoint, Install, RowVisitor, SnapshotReader, Store, Table};
use parking_lot::{Mutex, RwLock};
use rocksdb::{
    BlockBasedOptions, BottommostLevelCompaction, Cache, ColumnFamily, ColumnFamilyDescriptor,
    CompactOptions, DB, DBRecoveryMode, DEFAULT_COLUMN_FAMILY_NAME, ErrorKind, FlushOptions,
    Options, ReadOptions, ReadTier, WriteBatch, WriteOptions,
};

mod checksum;
mod layout;
#[cfg(test)]
mod power_cut_tests;
mod records;
mod repair;
mod snapshot;
mod sync_mark;

pub(crate) use snapshot::read_closed_store;
use sync_mark::{SyncMark, WRITES};

/// The file that names the database's subdirectory.
const CURRENT: &str = "CURRENT-DB";
/// Suffix of the name in `CURRENT-DB` until the new database is completely created.
const INCOMPLETE: &str = " being made";
const CHECKPOINT: &str = "checkpoint";
/// Prefix of the subdirectories for received snapshots.
const INCOMING: &str = "incoming-";

/// A store on disk.
#[derive(Clone)]
pub struct RocksStore {
    shared: Arc<RocksShared>,
}

struct RocksShared {
    directory: PathBuf,
    tables: &'static [Table],
    db: ArcSwap<DB>,
    /// Locked while a batch is written.
    written: Mutex<Written>,
    /// Locked while a checkpoint is made or installed, or tables are purged.
    maintenance: Mutex<()>,
    /// Locked for reading while a snapshot of the database is read. RocksDB keeps rows that are
    /// deleted meanwhile, so a purge waits for the reader: it locks this for writing.
    snapshot_readers: RwLock<()>,
    /// The number of snapshots whose transfer has begun. Each gets its own subdirectory.
    incoming: AtomicU64,
}

fn other(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(error.to_string())
}

/// Syncs a directory, which makes a rename in it durable.
fn sync_directory(directory: &Path) -> io::Result<()> {
    fs::File::open(directory)?.sync_all()
}

fn options() -> Options {
    // By default, each table has a cache of 32 MiB. Writes fill them, since they read the old rows.
    static CACHE: LazyLock<Cache> = LazyLock::new(|| Cache::new_lru_cache(16 * 1024 * 1024));
    let (mut options, mut files) = (Options::default(), BlockBasedOptions::default());
    files.set_block_cache(&CACHE);
    options.set_block_based_table_factory(&files);
    options.create_missing_column_families(true);
    // A node's data is small: sealed tokens and metadata. Small buffers keep an idle node small.
    options.set_write_buffer_size(4 * 1024 * 1024);
    options.set_arena_block_size(32 * 1024);
    options.set_stats_dump_period_sec(0);
    options.set_db_write_buffer_size(16 * 1024 * 1024);
    options.set_max_write_buffer_number(2);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(1024 * 1024);
    options.set_max_open_files(256);
    options.set_max_background_jobs(2);
    options.set_max_total_wal_size(16 * 1024 * 1024);
    // `repair.rs` has removed the damage of a power cut. Any other damage is an error.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    // All tables are flushed together, and a missing write-ahead log is an error. Otherwise a
    // manifest that lost its end could restore old versions of some tables beside newer ones.
    options.set_atomic_flush(true);
    options.set_track_and_verify_wals_in_manifest(true);
    // Recycled files could keep deleted tokens.
    options.set_recycle_log_file_num(0);
    options.set_paranoid_checks(true);
    options
}

/// Returns the error for a database that has lost data which was on disk.
fn damaged(path: &Path, what: &str) -> io::Error {
    other(format!("database {}: {what}", path.display()))
}

/// Returns whether a store has the Raft log. It syncs every write. The other store, the state, gets
/// its unsynced writes back from the log.
fn has_log(tables: &[Table]) -> bool {
    tables.contains(&Table::Log)
}

/// What a database says about its own rows.
struct Totals {
    checksum: u64,
    writes: u64,
    /// Whether the rows have that checksum.
    rows_match: bool,
}

impl Totals {
    /// Reads every row once. That also reveals damage now, and not at a later compaction.
    fn read<'a>(db: &DB, families: impl Iterator<Item = &'a str>) -> Result<Self, rocksdb::Error> {
        let families: Vec<_> = families.filter(|it| *it != DEFAULT_COLUMN_FAMILY_NAME).collect();
        let found = checksum::of_families(db, &families)?;
        let checksum = number(db, checksum::KEY)?;
        Ok(Self { checksum, writes: number(db, WRITES)?, rows_match: checksum == found })
    }

    /// Checks that the rows are those after one of the writes, and not before the `synced` ones.
    fn check(&self, synced: u64) -> Result<(), String> {
        if !self.rows_match {
            return Err(
                "rows are missing or older than others: its manifest or a write-ahead log \
                        has lost its end. Have the node join again under a new id (`keyward \
                        cluster invite`)"
                    .to_owned(),
            );
        }
        check_writes(self.writes, synced)
    }
}

fn check_writes(writes: u64, synced: u64) -> Result<(), String> {
    match synced.saturating_sub(writes) {
        0 => Ok(()),
        lost => Err(format!(
            "it lacks the last {lost} of {synced} writes that were synced. A power cut does not \
             cause that: check the disk"
        )),
    }
}

/// Reads a number from the default column family. A missing row is zero.
fn number(db: &DB, key: &[u8]) -> Result<u64, rocksdb::Error> {
    Ok(db.get(key)?.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes))
}

/// What has been written to a database.
struct Written {
    /// The checksum of all rows (`checksum.rs`).
    checksum: u64,
    writes: u64,
    synced: SyncMark,
}

/// Opens a database and verifies its rows. It creates only a `new` database: if files of an
/// existing one are missing, or one of its `synced` writes, the database is damaged.
fn open_db(path: &Path, tables: &[Table], new: bool, synced: u64) -> io::Result<(DB, Written)> {
    let names = || layout::hosts(tables).map(|table| table.name());
    let families = names().map(|name| ColumnFamilyDescriptor::new(name, options()));
    let mut options = options();
    options.create_if_missing(new);
    let failed = |e: rocksdb::Error| damaged(path, e.as_ref());
    let db = DB::open_cf_descriptors(&options, path, families).map_err(failed)?;
    let totals = Totals::read(&db, names()).map_err(failed)?;
    totals.check(synced).map_err(|what| damaged(path, &what))?;
    // Opening has moved the write-ahead logs into synced table files.
    let Totals { checksum, writes, .. } = totals;
    Ok((db, Written { checksum, writes, synced: SyncMark::create(path, writes)? }))
}

impl RocksShared {
    /// Moves all rows into table files. RocksDB then deletes the write-ahead log.
    fn flush(&self, db: &DB) -> io::Result<()> {
        let families = layout::hosts(self.tables)
            .map(|table| family(db, table))
            .chain(db.cf_handle(DEFAULT_COLUMN_FAMILY_NAME).map(Ok))
            .collect::<io::Result<Vec<_>>>()?;
        db.flush_cfs_opt(&families, &FlushOptions::default()).map_err(other)
    }

    /// Flushes, and notes that the writes so far are on disk. The caller must hold `maintenance`.
    fn flush_and_mark(&self, db: &DB) -> io::Result<()> {
        let writes = self.written.lock().writes;
        self.flush(db)?;
        let mut written = self.written.lock();
        written.synced.raise(writes);
        written.synced.sync()
    }
}

impl RocksStore {
    /// Opens the store in `directory`, or creates it.
    pub fn open(directory: &Path, tables: &'static [Table]) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let current = read_current(directory)?;
        let (db, written) = match current.strip_suffix(INCOMPLETE) {
            // Nothing in an incomplete database was ever acknowledged.
            Some(name) => {
                remove_leftovers(directory, "")?;
                let opened = open_db(&directory.join(name), tables, true, 0)?;
                set_current(directory, name)?;
                // The directories above may be new as well. This process cannot have created one
                // that it may not read.
                for above in fs::canonicalize(directory)?.ancestors().skip(1) {
                    drop(sync_directory(above));
                }
                opened
            }
            None => {
                let path = directory.join(&current);
                let lock = repair::lock(&path)?;
                remove_leftovers(directory, &current)?;
                let synced = repair::repair(&path, has_log(tables))?;
                drop(lock);
                open_db(&path, tables, false, synced)?
            }
        };
        let shared = RocksShared {
            directory: directory.to_owned(),
            tables,
            db: ArcSwap::from_pointee(db),
            written: Mutex::new(written),
            maintenance: Mutex::new(()),
            snapshot_readers: RwLock::new(()),
            incoming: AtomicU64::new(0),
        };
        Ok(Self { shared: Arc::new(shared) })
    }
}

/// Returns the name in `CURRENT-DB`. In a new directory it creates the file. If there is a
/// database, a missing or damaged file is an error. Otherwise the database would be removed as a
/// leftover.
fn read_current(directory: &Path) -> io::Result<String> {
    let path = directory.join(CURRENT);
    let invalid = |what: &str| {
        io::Error::other(format!(
            "{} {what}. It names the subdirectory with the database (db-<number>) in one line: \
             restore the file, or have the node join again under a new id (`keyward cluster \
             invite`)",
            path.display()
        ))
    };
    let name = match fs::read(&path) {
        Ok(bytes) => String::from_utf8(bytes).unwrap_or_default().trim().to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let databases = fs::read_dir(directory)?.flatten();
            if databases.map(|e| e.file_name()).any(|n| n.to_string_lossy().starts_with("db-")) {
                return Err(invalid("is missing"));
            }
            let name = format!("db-1{INCOMPLETE}");
            set_current(directory, &name)?;
            return Ok(name);
        }
        Err(error) => return Err(error),
    };
    let known = name.trim_suffix(INCOMPLETE);
    let number = known.strip_prefix("db-").and_then(|number| number.parse::<u64>().ok());
    if number.is_none() || (known == name && !directory.join(known).is_dir()) {
        return Err(invalid("is damaged, or names a directory that does not exist"));
    }
    Ok(name)
}

fn set_current(directory: &Path, name: &str) -> io::Result<()> {
    let temporary = directory.join("CURRENT-DB.new");
    let mut file = fs::File::create(&temporary)?;
    writeln!(file, "{name}")?;
    file.sync_all()?;
    fs::rename(&temporary, directory.join(CURRENT))?;
    sync_directory(directory)
}

/// Removes databases and received snapshots that a crash left behind.
fn remove_leftovers(directory: &Path, current: &str) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let leftover = name.starts_with(INCOMING)
            || name == CHECKPOINT
            || name == "checkpoint.new"
            || (name.starts_with("db-") && name != current);
        if leftover {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

fn family(db: &DB, table: Table) -> io::Result<&ColumnFamily> {
    db.cf_handle(layout::host(table).name())
        .ok_or_else(|| io::Error::other(format!("table {} is not in this store", table.name())))
}

impl Store for RocksStore {
    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let db = self.shared.db.load();
        db.get_cf(family(&db, table)?, layout::key(table, key)).map_err(other)
    }

    fn get_cached(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let mut in_memory = ReadOptions::default();
        in_memory.set_read_tier(ReadTier::BlockCache);
        let db = self.shared.db.load();
        match db.get_cf_opt(family(&db, table)?, layout::key(table, key), &in_memory) {
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(None),
            read => read.map_err(other),
        }
    }

    fn scan(&self, table: Table, visit: RowVisitor<'_>) -> io::Result<()> {
        let db = self.shared.db.load_full();
        let family = family(&db, table)?;
        layout::scan(table, db.raw_iterator_cf_opt(family, layout::uncached()), visit)
    }

    fn read_snapshot(&self, read: SnapshotReader<'_>) -> io::Result<()> {
        let _no_purge = self.shared.snapshot_readers.read();
        let db = self.shared.db.load_full();
        read(&snapshot::RocksSnapshot::of(&db))
    }

    fn write(&self, batch: Batch, sync: bool) -> io::Result<()> {
        let batch = layout::batch(batch);
        let mut written = self.shared.written.lock();
        let db = self.shared.db.load();
        let mut rows = WriteBatch::default();
        for change in &batch.changes {
            match change {
                Change::Put(table, key, value) => rows.put_cf(family(&db, *table)?, key, value),
                Change::Delete(table, key) => rows.delete_cf(family(&db, *table)?, key),
                Change::DeleteRange(table, from, to) => {
                    rows.delete_range_cf(family(&db, *table)?, from, to);
                }
            }
        }
        let after = checksum::after(&db, written.checksum, &batch)?;
        let writes = written.writes + 1;
        rows.put(checksum::KEY, after.to_le_bytes());
        rows.put(WRITES, writes.to_le_bytes());
        let is_log = has_log(self.shared.tables);
        let mut options = WriteOptions::default();
        options.set_sync(is_log);
        db.write_opt(rows, &options).map_err(other)?;
        (written.checksum, written.writes) = (after, writes);
        // The state is seldom synced. With a flush, no part of its write-ahead log is ever needed.
        if sync && !is_log {
            self.shared.flush(&db)?;
        }
        if sync || is_log {
            written.synced.raise(writes);
        }
        Ok(())
    }

    fn checkpoint(&self) -> io::Result<Arc<dyn Checkpoint>> {
        let _one_at_a_time = self.shared.maintenance.lock();
        let directory = &self.shared.directory;
        let (incomplete, target) = (directory.join("checkpoint.new"), directory.join(CHECKPOINT));
        let db = self.shared.db.load_full();
        if incomplete.exists() {
            fs::remove_dir_all(&incomplete)?;
        }
        // The log is purged up to the checkpoint.
        self.shared.flush_and_mark(&db)?;
        rocksdb::checkpoint::Checkpoint::new(&db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(&incomplete))
            .map_err(other)?;
        if target.exists() {
            fs::remove_dir_all(&target)?;
        }
        fs::rename(&incomplete, &target)?;
        sync_directory(directory)?;
        Ok(Arc::new(RocksCheckpoint::open(&target)?))
    }

    fn purge(&self, tables: &[Table]) -> io::Result<()> {
        let _no_readers = self.shared.snapshot_readers.write();
        let _one_at_a_time = self.shared.maintenance.lock();
        let db = self.shared.db.load_full();
        self.shared.flush_and_mark(&db)?;
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        options.set_exclusive_manual_compaction(true);
        let background_errors =
            || db.property_int_value("rocksdb.background-errors").map_err(other);
        let errors_before = background_errors()?;
        for table in tables {
            let none: Option<&[u8]> = None;
            db.compact_range_cf_opt(family(&db, *table)?, none, none, &options);
        }
        // A compaction returns no errors, but counts them.
        if background_errors()? > errors_before {
            return Err(io::Error::other(format!(
                "failed to compact the database in {}: is the disk full?",
                self.shared.directory.display()
            )));
        }
        Ok(())
    }

    fn begin_install(&self) -> io::Result<Box<dyn Install>> {
        // The previous snapshot may still be installing, so each gets its own directory.
        let number = self.shared.incoming.fetch_add(1, Ordering::Relaxed);
        let directory = self.shared.directory.join(format!("{INCOMING}{number}"));
        fs::create_dir(&directory)?;
        Ok(Box::new(RocksInstall { shared: Arc::clone(&self.shared), directory, committed: false }))
    }
}

/// A checkpoint. Its files stay open, so their content can be read even after the next checkpoint
/// has replaced the directory.
struct RocksCheckpoint {
    /// The name, the length and the handle of each file.
    files: Vec<(String, u64, Mutex<fs::File>)>,
}

impl RocksCheckpoint {
    fn open(directory: &Path) -> io::Result<Self> {
        let mut files = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let file = fs::File::open(entry.path())?;
            files.push((name, file.metadata()?.len(), Mutex::new(file)));
        }
        files.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(Self { files })
    }
}

impl Checkpoint for RocksCheckpoint {
    fn files(&self) -> Vec<(String, u64)> {
        self.files.iter().map(|(name, len, _)| (name.clone(), *len)).collect()
    }

    fn read(&self, file: &str, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let (_, _, handle) = self
            .files
            .iter()
            .find(|(name, _, _)| name == file)
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, file.to_owned()))?;
        let mut handle = handle.lock();
        handle.seek(io::SeekFrom::Start(offset))?;
        let mut bytes = Vec::new();
        Read::by_ref(&mut *handle).take(len as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

/// A checkpoint that is being received from another node.
struct RocksInstall {
    shared: Arc<RocksShared>,
    directory: PathBuf,
    /// Whether the directory has become the database. Otherwise it is removed when this is dropped.
    committed: bool,
}

impl Drop for RocksInstall {
    fn drop(&mut self) {
        if !self.committed
            && let Err(error) = fs::remove_dir_all(&self.directory)
        {
            tracing::warn!(
                directory = %self.directory.display(),
                %error,
                "failed to remove a received snapshot"
            );
        }
    }
}

impl Install for RocksInstall {
    fn write(&mut self, file: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        // Accept only file names like RocksDB's: a peer must not write outside the directory.
        let is_valid = !file.is_empty()
            && file.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
            && !file.starts_with('.');
        if !is_valid {
            return Err(io::Error::other(format!("invalid name of a checkpoint file: {file:?}")));
        }
        let mut target =
            fs::OpenOptions::new().create(true).append(true).open(self.directory.join(file))?;
        if target.metadata()?.len() != offset {
            return Err(io::Error::other("chunks of a checkpoint arrived out of order"));
        }
        target.write_all(bytes)
    }

    fn commit(mut self: Box<Self>) -> io::Result<()> {
        let _one_at_a_time = self.shared.maintenance.lock();
        let directory = &self.shared.directory;
        for entry in fs::read_dir(&self.directory)? {
            fs::File::open(entry?.path())?.sync_all()?;
        }
        sync_directory(&self.directory)?;
        let old = fs::read_to_string(directory.join(CURRENT))?.trim().to_owned();
        let number: u64 = old.strip_prefix("db-").and_then(|n| n.parse().ok()).unwrap_or(1);
        let name = format!("db-{}", number + 1);
        fs::rename(&self.directory, directory.join(&name))?;
        self.committed = true;
        sync_directory(directory)?;
        // No repair: damage in these files is not from a power cut.
        let (db, written) = open_db(&directory.join(&name), self.shared.tables, false, 0)?;
        set_current(directory, &name)?;
        let mut current = self.shared.written.lock();
        self.shared.db.store(Arc::new(db));
        *current = written;
        drop(current);
        // Readers of the old database have its files open, so the directory can be removed.
        fs::remove_dir_all(directory.join(old))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, value: &str) -> Batch {
        let mut batch = Batch::default();
        batch.put(Table::Keys, key, value.as_bytes().to_vec());
        batch
    }

    #[test]
    fn rows_survive_reopening_and_a_checkpoint_replaces_another_store() {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::open(&directory.path().join("a"), &Table::STATE).unwrap();
        store.write(put("k", "1"), true).unwrap();
        drop(store);
        let store = RocksStore::open(&directory.path().join("a"), &Table::STATE).unwrap();
        assert_eq!(store.get(Table::Keys, b"k").unwrap(), Some(b"1".to_vec()));

        let checkpoint = store.checkpoint().unwrap();
        store.write(put("k", "2"), false).unwrap();
        let target = RocksStore::open(&directory.path().join("b"), &Table::STATE).unwrap();
        target.write(put("old", "x"), true).unwrap();
        let mut install = target.begin_install().unwrap();
        for (file, len) in checkpoint.files() {
            let mut offset = 0;
            while offset < len {
                let chunk = checkpoint.read(&file, offset, 1000).unwrap();
                install.write(&file, offset, &chunk).unwrap();
                offset += chunk.len() as u64;
            }
        }
        assert!(install.write("../escape", 0, b"x").is_err());
        install.commit().unwrap();
        assert_eq!(target.get(Table::Keys, b"k").unwrap(), Some(b"1".to_vec()));
        assert_eq!(target.get(Table::Keys, b"old").unwrap(), None);
        drop(target);
        let target = RocksStore::open(&directory.path().join("b"), &Table::STATE).unwrap();
        assert_eq!(target.get(Table::Keys, b"k").unwrap(), Some(b"1".to_vec()));
    }

    #[test]
    fn get_cached_returns_rows_that_are_in_memory() {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::open(directory.path(), &Table::STATE).unwrap();
        store.write(put("k", "1"), false).unwrap();
        let one = || Some(b"1".to_vec());
        assert_eq!(store.get_cached(Table::Keys, b"k").unwrap(), one(), "not flushed yet");
        assert_eq!(store.get_cached(Table::Keys, b"another").unwrap(), None);
        store.purge(&[Table::Keys]).unwrap();
        drop(store);
        let store = RocksStore::open(directory.path(), &Table::STATE).unwrap();
        assert_eq!(store.get_cached(Table::Keys, b"k").unwrap(), None, "only in a file");
        assert_eq!(store.get(Table::Keys, b"k").unwrap(), one());
        assert_eq!(store.get_cached(Table::Keys, b"k").unwrap(), one(), "cached by the read");
    }

    #[test]
    fn abandoned_checkpoint_is_removed_and_does_not_disturb_another() {
        let directory = tempfile::tempdir().unwrap();
        let source = RocksStore::open(&directory.path().join("a"), &Table::STATE).unwrap();
        source.write(put("k", "1"), true).unwrap();
        let checkpoint = source.checkpoint().unwrap();
        let target_directory = directory.path().join("b");
        let target = RocksStore::open(&target_directory, &Table::STATE).unwrap();
        let receive = || {
            let mut install = target.begin_install().unwrap();
            for (file, len) in checkpoint.files() {
                let bytes = checkpoint.read(&file, 0, usize::try_from(len).unwrap()).unwrap();
                install.write(&file, 0, &bytes).unwrap();
            }
            install
        };
        let received = || {
            let entries = fs::read_dir(&target_directory).unwrap();
            let names = entries.map(|entry| entry.unwrap().file_name());
            names.filter(|name| name.to_string_lossy().starts_with(INCOMING)).count()
        };
        let (first, second) = (receive(), receive());
        assert_eq!(received(), 2);
        drop(second);
        assert_eq!(received(), 1);
        first.commit().unwrap();
        assert_eq!(received(), 0);
        assert_eq!(target.get(Table::Keys, b"k").unwrap(), Some(b"1".to_vec()));
    }
}
