//! Where the rows of each table are in a database.
//!
//! Each table of Keyward 0.1.0 has a column family. Later tables share that of `meta`, under a
//! prefix. RocksDB opens no database with a column family that the binary does not name, so a new
//! one would lock an earlier binary out before the upgrade is finalized, and with a misleading error
//! afterwards.

use std::borrow::Cow;
use std::io;

use keyward_state::{Batch, Change, RegionVersion, RowVisitor, Table};
use rocksdb::{DBRawIterator, ReadOptions};

use super::other;

/// Begins the prefix of a later table. The keys of `meta` itself are ASCII.
const SHARED: u8 = 0xff;

/// Returns the table whose column family has the rows of `table`.
pub(super) fn host(table: Table) -> Table {
    if table.since() == RegionVersion::OLDEST { table } else { Table::Meta }
}

/// Returns the tables that have a column family.
pub(super) fn hosts(tables: &[Table]) -> impl Iterator<Item = Table> {
    tables.iter().copied().filter(|table| host(*table) == *table)
}

/// Returns the key of a row in its column family.
pub(super) fn key(table: Table, key: &[u8]) -> Cow<'_, [u8]> {
    match host(table) == table {
        true => Cow::Borrowed(key),
        false => Cow::Owned([&[SHARED], table.name().as_bytes(), &[0], key].concat()),
    }
}

/// Returns the batch with the column families and keys of the database.
pub(super) fn batch(mut batch: Batch) -> Batch {
    for change in &mut batch.changes {
        let (table, first, second) = match change {
            Change::Put(table, key, _) | Change::Delete(table, key) => (table, key, None),
            Change::DeleteRange(table, from, to) => (table, from, Some(to)),
        };
        if host(*table) != *table {
            for row in [first].into_iter().chain(second) {
                *row = key(*table, row).into_owned();
            }
            *table = host(*table);
        }
    }
    batch
}

/// Returns the options for reading many rows once, which would only push others out of the cache.
pub(super) fn uncached() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options
}

/// Calls `visit` with the rows of a table. `rows` iterates over its column family.
pub(super) fn scan(
    table: Table,
    mut rows: DBRawIterator<'_>,
    visit: RowVisitor<'_>,
) -> io::Result<()> {
    let prefix = key(table, &[]);
    rows.seek(&prefix);
    while let Some((key, value)) = rows.item() {
        match key.strip_prefix(&*prefix) {
            Some([SHARED, ..]) if table == Table::Meta => break,
            Some(key) => visit(key, value)?,
            None => break,
        }
        rows.next();
    }
    rows.status().map_err(other)
}

#[cfg(test)]
mod tests {
    use keyward_state::Store;

    use super::*;
    use crate::rocks::RocksStore;

    #[test]
    fn a_binary_without_a_later_table_opens_its_database_and_loses_no_row() {
        static EARLIER: [Table; 2] = [Table::Meta, Table::Keys];
        static LATER: [Table; 3] = [Table::Meta, Table::Keys, Table::CertificateFamilies];
        let directory = tempfile::tempdir().unwrap();
        let mut batch = Batch::default();
        for (table, key) in [(Table::Meta, "a"), (LATER[2], "a"), (LATER[2], "b"), (LATER[2], "c")]
        {
            batch.put(table, key, table.name().into());
        }
        batch.changes.push(Change::DeleteRange(LATER[2], "b".into(), "c".into()));
        RocksStore::open(directory.path(), &LATER).unwrap().write(batch, true).unwrap();
        drop(RocksStore::open(directory.path(), &EARLIER).unwrap());

        let store = RocksStore::open(directory.path(), &LATER).unwrap();
        store.purge(&LATER).unwrap();
        for (table, expected) in [(Table::Meta, "a"), (LATER[2], "ac")] {
            let mut keys = Vec::new();
            let visit = &mut |key: &[u8], _: &[u8]| {
                keys.extend_from_slice(key);
                Ok(())
            };
            store.scan(table, visit).unwrap();
            store.read_snapshot(&mut |rows| rows.scan(table, visit)).unwrap();
            assert_eq!(keys, expected.repeat(2).as_bytes());
            assert_eq!(store.get(table, b"a").unwrap(), Some(table.name().into()));
        }
    }
}
