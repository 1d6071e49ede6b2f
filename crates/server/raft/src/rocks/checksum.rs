//! A checksum of all rows of a database. The database contains it, and every batch updates it.
//!
//! RocksDB opens a database whose manifest has lost its end without an error. Some rows are then
//! older than others, and the checksum does not match.
//!
//! The checksum is the sum of the rows' SHA-256 hashes, truncated to 64 bits, so the order of the
//! rows does not matter. It detects accidents, not forgery.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use keyward_state::{Batch, Change, Table};
use ring::digest::{Context, SHA256};
use rocksdb::{DB, IteratorMode};

use super::{family, layout, other};

/// Key of the checksum, in the database's default column family.
pub(super) const KEY: &[u8] = b"sum";

/// Returns the number that one row adds to the checksum.
pub(super) fn of_row(family: &str, key: &[u8], value: &[u8]) -> u64 {
    let mut context = Context::new(&SHA256);
    for part in [family.as_bytes(), key] {
        context.update(&(part.len() as u64).to_le_bytes());
        context.update(part);
    }
    context.update(value);
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&context.finish().as_ref()[..8]);
    u64::from_le_bytes(bytes)
}

/// Reads all rows of these column families, and returns their checksum. A start waits for this, and
/// most rows are keys or their tokens. So two threads take the families in turn.
pub(super) fn of_families(db: &DB, names: &[&str]) -> Result<u64, rocksdb::Error> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut sum = 0_u64;
        while let Some(name) = names.get(next.fetch_add(1, Ordering::Relaxed)) {
            let Some(family) = db.cf_handle(name) else { continue };
            let mut rows = db.raw_iterator_cf_opt(family, layout::uncached());
            rows.seek_to_first();
            while let Some((key, value)) = rows.item() {
                sum = sum.wrapping_add(of_row(name, key, value));
                rows.next();
            }
            rows.status()?;
        }
        Ok(sum)
    };
    std::thread::scope(|scope| {
        // If no thread can be started, this one reads everything.
        let helper = std::thread::Builder::new().spawn_scoped(scope, work).ok();
        let own: Result<u64, rocksdb::Error> = work();
        let helped = helper.map_or(Ok(0), |helper| {
            helper.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        Ok(own?.wrapping_add(helped?))
    })
}

/// Returns the checksum after `batch`, given the checksum `before` it.
pub(super) fn after(db: &DB, before: u64, batch: &Batch) -> io::Result<u64> {
    let mut sum = before;
    // The rows that this batch has already changed, and what each adds to the checksum now.
    let mut changed: BTreeMap<(Table, Vec<u8>), Option<u64>> = BTreeMap::new();
    let mut replace = |sum: &mut u64, table: Table, key: &[u8], new: Option<u64>| {
        let old = match changed.get(&(table, key.to_vec())) {
            Some(known) => *known,
            None => {
                let value = db.get_pinned_cf(family(db, table)?, key).map_err(other)?;
                value.map(|value| of_row(table.name(), key, &value))
            }
        };
        *sum = sum.wrapping_sub(old.unwrap_or(0)).wrapping_add(new.unwrap_or(0));
        changed.insert((table, key.to_vec()), new);
        io::Result::Ok(())
    };
    for change in &batch.changes {
        match change {
            Change::Put(table, key, value) => {
                replace(&mut sum, *table, key, Some(of_row(table.name(), key, value)))?;
            }
            Change::Delete(table, key) => replace(&mut sum, *table, key, None)?,
            Change::DeleteRange(table, from, to) => {
                let mode = IteratorMode::From(from, rocksdb::Direction::Forward);
                for row in db.iterator_cf(family(db, *table)?, mode) {
                    let (key, _) = row.map_err(other)?;
                    if key.as_ref() >= to.as_slice() {
                        break;
                    }
                    replace(&mut sum, *table, &key, None)?;
                }
                // The range can also contain rows that only this batch has written.
                let put = batch.changes.iter().filter_map(|change| match change {
                    Change::Put(at, key, _) if at == table && key >= from && key < to => Some(key),
                    _ => None,
                });
                for key in put {
                    replace(&mut sum, *table, key, None)?;
                }
            }
        }
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use keyward_state::{MemStore, Store};
    use proptest::prelude::*;

    use crate::rocks::{RocksStore, open_db};

    use super::*;

    const TABLES: [Table; 2] = Table::LOG;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        (0_u8..6).prop_map(|key| vec![key])
    }

    fn change() -> impl Strategy<Value = Change> {
        let table = || proptest::sample::select(TABLES.to_vec());
        prop_oneof![
            4 => (table(), key(), any::<u16>())
                .prop_map(|(table, key, value)| Change::Put(table, key, value.to_le_bytes().to_vec())),
            2 => (table(), key()).prop_map(|(table, key)| Change::Delete(table, key)),
            1 => (table(), key(), key()).prop_map(|(table, from, to)| Change::DeleteRange(
                table,
                from.clone().min(to.clone()),
                from.max(to)
            )),
        ]
    }

    fn rows(store: &dyn Store) -> Vec<(Table, Vec<u8>, Vec<u8>)> {
        let mut rows = Vec::new();
        for table in TABLES {
            let visit = &mut |key: &[u8], value: &[u8]| {
                rows.push((table, key.to_vec(), value.to_vec()));
                Ok(())
            };
            store.scan(table, visit).expect("read");
        }
        rows
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]

        /// After any batches, including those that change the same row twice, the checksum matches
        /// the rows: the store opens again. The in-memory store has the same rows.
        #[test]
        fn checksum_follows_every_batch(
            batches in proptest::collection::vec(proptest::collection::vec(change(), 1..8), 1..8),
        ) {
            let directory = tempfile::tempdir().expect("a directory");
            let memory = MemStore::default();
            let store = RocksStore::open(directory.path(), &Table::LOG).expect("made");
            for changes in batches {
                memory.write(Batch { changes: changes.clone(), ..Batch::default() }, false).expect("written");
                store.write(Batch { changes, ..Batch::default() }, false).expect("written");
            }
            prop_assert_eq!(rows(&store), rows(&memory));
            drop(store);
            let store = RocksStore::open(directory.path(), &Table::LOG).expect("opened again");
            prop_assert_eq!(rows(&store), rows(&memory));
        }
    }

    #[test]
    fn missing_older_and_moved_rows_are_detected() {
        for damage in ["missing", "older", "moved"] {
            let directory = tempfile::tempdir().expect("a directory");
            let store = RocksStore::open(directory.path(), &Table::LOG).expect("made");
            for value in [b"first", b"other"] {
                let mut batch = Batch::default();
                batch.put(Table::Log, b"key", value.to_vec());
                store.write(batch, true).expect("written");
            }
            drop(store);
            let path = directory.path().join("db-1");
            let (db, _) = open_db(&path, &Table::LOG, false, 0).expect("whole");
            let table = family(&db, Table::Log).expect("a table");
            match damage {
                "older" => db.put_cf(table, b"key", b"first").expect("changed"),
                _ => db.delete_cf(table, b"key").expect("changed"),
            }
            if damage == "moved" {
                let table = family(&db, Table::LogMeta).expect("a table");
                db.put_cf(table, b"key", b"other").expect("changed");
            }
            drop(db);
            let error = RocksStore::open(directory.path(), &Table::LOG).err().expect("rejected");
            assert!(error.to_string().contains("rows are missing or older"), "{damage}: {error}");
        }
    }
}
