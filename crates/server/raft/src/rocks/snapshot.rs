//! Snapshots of a RocksDB database, and read-only access to the database of a stopped node.

use std::io;
use std::path::Path;

use keyward_state::{RowVisitor, StoreSnapshot, Table};
use rocksdb::{DB, Options, Snapshot};

use super::repair::{Survey, read_only};
use super::{
    CURRENT, WRITES, check_writes, damaged, family, has_log, layout, number, other, read_current,
};

/// A snapshot of a database.
pub(super) struct RocksSnapshot<'a> {
    db: &'a DB,
    rows: Snapshot<'a>,
    /// Whether an earlier version may have written the database. A table that it lacks is empty.
    may_lack_tables: bool,
}

impl<'a> RocksSnapshot<'a> {
    pub(super) fn of(db: &'a DB) -> Self {
        Self { db, rows: db.snapshot(), may_lack_tables: false }
    }
}

impl StoreSnapshot for RocksSnapshot<'_> {
    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.rows.get_cf(family(self.db, table)?, layout::key(table, key)).map_err(other)
    }

    fn scan(&self, table: Table, visit: RowVisitor<'_>) -> io::Result<()> {
        let family = match family(self.db, table) {
            Err(_) if self.may_lack_tables => return Ok(()),
            family => family?,
        };
        layout::scan(table, self.rows.raw_iterator_cf_opt(family, layout::uncached()), visit)
    }
}

/// Reads a store that no process has open. This changes nothing on the disk, which may be all that
/// is left of a lost Region. After a power cut, it reads a repaired copy in the temporary directory.
pub(crate) fn read_closed_store(
    directory: &Path,
    tables: &[Table],
    visit: &mut dyn FnMut(&dyn StoreSnapshot) -> io::Result<()>,
) -> io::Result<()> {
    if !directory.join(CURRENT).is_file() {
        return Err(io::Error::new(
            io::ErrorKind::NotFound,
            format!("{} has no database", directory.display()),
        ));
    }
    let current = read_current(directory)?;
    let path = directory.join(&current);
    let failed = |e: rocksdb::Error| damaged(&path, e.as_ref());
    let mut survey = Survey::of(&path, has_log(tables))?;
    let copy =
        (!survey.is_clean()).then(|| survey.try_repair(&std::env::temp_dir())).transpose()?;
    let readable = copy.as_ref().map_or(&path, |copy| &copy.path);
    // An earlier version may have written the database, without the tables that were added since.
    let existing = DB::list_cf(&Options::default(), readable).map_err(failed)?;
    let names = tables.iter().map(|table| table.name());
    let names = names.filter(|name| existing.iter().any(|other| other == name));
    let db = DB::open_cf_for_read_only(&read_only(), readable, names, false).map_err(failed)?;
    let writes = number(&db, WRITES).map_err(failed)?;
    check_writes(writes, survey.synced).map_err(|what| damaged(&path, &what))?;
    visit(&RocksSnapshot { may_lack_tables: true, ..RocksSnapshot::of(&db) })
}

#[cfg(test)]
mod tests {
    use keyward_state::{Batch, Store};

    use super::*;
    use crate::rocks::RocksStore;

    fn row(store: &dyn Store, key: &str, value: &str) {
        let mut batch = Batch::default();
        batch.put(Table::Tokens, key, value.as_bytes().to_vec());
        store.write(batch, true).unwrap();
    }

    fn rows(snapshot: &dyn StoreSnapshot) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut rows = Vec::new();
        snapshot
            .scan(Table::Tokens, &mut |key, value| {
                rows.push((key.to_vec(), value.to_vec()));
                Ok(())
            })
            .unwrap();
        rows
    }

    #[test]
    fn snapshot_does_not_change_while_it_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::open(directory.path(), &Table::STATE).unwrap();
        row(&store, "a", "1");
        store
            .read_snapshot(&mut |snapshot| {
                row(&store, "a", "2");
                row(&store, "b", "3");
                assert_eq!(rows(snapshot), [(b"a".to_vec(), b"1".to_vec())]);
                assert_eq!(snapshot.get(Table::Tokens, b"b")?, None);
                Ok(())
            })
            .unwrap();
        let mut later = 0;
        store
            .read_snapshot(&mut |snapshot| {
                later = rows(snapshot).len();
                Ok(())
            })
            .unwrap();
        assert_eq!(later, 2);
    }

    #[test]
    fn closed_store_of_an_earlier_version_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let earlier = RocksStore::open(directory.path(), &[Table::Meta, Table::Tokens]).unwrap();
        row(&earlier, "a", "1");
        drop(earlier);
        let mut found = Vec::new();
        read_closed_store(directory.path(), &Table::STATE, &mut |snapshot| {
            found = rows(snapshot);
            Ok(())
        })
        .unwrap();
        assert_eq!(found, [(b"a".to_vec(), b"1".to_vec())]);
    }

    #[test]
    fn closed_store_is_read_or_rejected_wherever_its_manifest_ends() {
        static TABLES: [Table; 2] = [Table::Meta, Table::Tokens];
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::open(directory.path(), &TABLES).unwrap();
        row(&store, "a", "1");
        store.purge(&TABLES).unwrap();
        drop(store);
        let files = std::fs::read_dir(directory.path().join("db-1")).unwrap();
        let mut paths = files.map(|file| file.unwrap().path());
        let manifest = paths.find(|path| path.to_string_lossy().contains("MANIFEST-")).unwrap();
        let whole = std::fs::read(&manifest).unwrap();
        let mut read = Ok(());
        for end in (0..whole.len()).step_by(7).chain([whole.len()]) {
            std::fs::write(&manifest, &whole[..end]).unwrap();
            read = read_closed_store(directory.path(), &TABLES, &mut |_| Ok(()));
            assert!(read.as_ref().err().is_none_or(|error| error.to_string().contains("db-1")));
        }
        read.unwrap();
    }

    #[test]
    fn closed_store_is_read_without_changing_it() {
        let directory = tempfile::tempdir().unwrap();
        let read = |visit: &mut dyn FnMut(&dyn StoreSnapshot)| {
            read_closed_store(directory.path(), &Table::STATE, &mut |snapshot| {
                visit(snapshot);
                Ok(())
            })
        };
        let error = read(&mut |_| ()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0, "it creates nothing");
        let store = RocksStore::open(directory.path(), &Table::STATE).unwrap();
        row(&store, "a", "1");
        drop(store);
        read(&mut |snapshot| assert_eq!(rows(snapshot).len(), 1)).unwrap();
        let store = RocksStore::open(directory.path(), &Table::STATE).unwrap();
        assert_eq!(store.get(Table::Tokens, b"a").unwrap(), Some(b"1".to_vec()));
    }
}
