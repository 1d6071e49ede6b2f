//! Tests of the repair, on real files. `tests/clients/test_power_cuts.py` cuts whole nodes.

use std::ops::Range;

use tempfile::TempDir;

use super::*;

static STATE: [Table; 2] = [Table::Meta, Table::Keys];
const PAGE: usize = 4096;

/// The files of a database, by name.
type Files = std::collections::BTreeMap<String, Vec<u8>>;

fn write(store: &RocksStore, key: u8, bytes: usize) {
    let mut batch = Batch::default();
    batch.put(store.shared.tables[0], [key], vec![key; bytes]);
    store.write(batch, false).unwrap();
}

fn files(directory: &Path) -> Files {
    let entries = fs::read_dir(directory.join("db-1")).unwrap().map(Result::unwrap);
    let named = entries.map(|entry| (entry.file_name().into_string().unwrap(), entry.path()));
    named.filter_map(|(name, path)| Some((name, fs::read(path).ok()?))).collect()
}

fn newest(files: &Files, part: &str) -> String {
    files.keys().rfind(|name| name.contains(part)).unwrap().clone()
}

/// Returns the files after each of the writes with these sizes, and before the first.
fn history(tables: &'static [Table], sizes: &[usize]) -> Vec<Files> {
    let directory = TempDir::new().unwrap();
    let store = RocksStore::open(directory.path(), tables).unwrap();
    let mut history = vec![files(directory.path())];
    for (key, bytes) in (0..).zip(sizes) {
        write(&store, key, *bytes);
        history.push(files(directory.path()));
    }
    history
}

/// Opens a store with these files, and returns how many writes it has. Checks that reading the
/// closed store has the same result.
fn open(tables: &'static [Table], content: &Files) -> Result<usize, String> {
    let directory = TempDir::new().unwrap();
    fs::create_dir(directory.path().join("db-1")).unwrap();
    fs::write(directory.path().join(CURRENT), "db-1\n").unwrap();
    for (name, bytes) in content {
        fs::write(directory.path().join("db-1").join(name), bytes).unwrap();
    }
    let (mut closed, mut opened) = (Vec::new(), Vec::new());
    let read = read_closed_store(directory.path(), tables, &mut |rows| {
        rows.scan(tables[0], &mut |key, _| closed.write_all(key))
    });
    assert!(files(directory.path()) == *content, "reading has changed a file");
    let store = RocksStore::open(directory.path(), tables);
    assert_eq!(read.is_ok(), store.is_ok(), "{read:?}, {:?}", store.as_ref().err());
    let store = store.map_err(|error| {
        assert!(RocksStore::open(directory.path(), tables).is_err(), "a second start skips it");
        error.to_string()
    })?;
    store.scan(tables[0], &mut |key, _| opened.write_all(key)).unwrap();
    assert_eq!(opened, closed);
    assert!(opened.iter().copied().eq((0..).take(opened.len())), "a gap: {opened:?}");
    Ok(opened.len())
}

/// Returns copies of `files` in which `range` of a file is zeros, garbage, or cut off.
fn damage(files: &Files, name: &str, range: Range<usize>) -> [Files; 4] {
    // RocksDB itself never returns from a record that has the kind 5.
    [Some(0), Some(0xa7), Some(5), None].map(|filler| {
        let mut files = files.clone();
        let bytes = files.get_mut(name).unwrap();
        let end = range.end.min(bytes.len());
        match filler {
            Some(filler) => bytes[range.start..end].fill(filler),
            None => bytes.truncate(range.start),
        }
        files
    })
}

fn with_mark(mut files: Files, mark: &[u8]) -> Files {
    files.insert("SYNCED".to_owned(), mark.to_vec());
    files
}

#[test]
fn the_state_keeps_the_writes_before_a_damaged_page() {
    let history = history(&STATE, &[3000, 3000, 40_000, 100, 100]);
    let (last, log) = (&history[5], newest(&history[0], ".log"));
    for start in [0, PAGE, history[2][&log].len(), 8 * PAGE, 11 * PAGE] {
        let before = history.iter().rposition(|files| files[&log].len() <= start).unwrap();
        for files in damage(last, &log, start..start + PAGE) {
            assert_eq!(open(&STATE, &files), Ok(before), "at {start}");
        }
    }
}

#[test]
fn the_state_drops_a_write_ahead_log_that_follows_a_gap() {
    let directory = TempDir::new().unwrap();
    let store = RocksStore::open(directory.path(), &STATE).unwrap();
    write(&store, 0, 100);
    let one = files(directory.path());
    write(&store, 1, 100);
    // The files while a flush begins: a second write-ahead log, and the old manifest.
    let mut both = files(directory.path());
    store.purge(&[]).unwrap();
    write(&store, 2, 100);
    let after = files(directory.path());
    let (old, new) = (newest(&one, ".log"), newest(&after, ".log"));
    both.insert(new.clone(), after[&new].clone());
    assert_eq!(open(&STATE, &both), Ok(3));
    for files in damage(&both, &old, one[&old].len()..PAGE) {
        assert_eq!(open(&STATE, &files), Ok(1));
    }
}

#[test]
fn the_log_loses_only_the_write_that_was_not_synced() {
    let history = history(&Table::LOG, &[3000, 100, 40_000]);
    let (synced, log) = (&history[2], newest(&history[0], ".log"));
    let marks = [&synced["SYNCED"][..], &[0xa7; 12], &[]];
    for (start, mark) in [synced[&log].len(), PAGE, 9 * PAGE].into_iter().zip(marks) {
        for files in damage(&history[3], &log, start..start + PAGE) {
            assert_eq!(open(&Table::LOG, &with_mark(files, mark)), Ok(2), "at {start}");
        }
    }
    // Garbage with intact batches, which are not later ones.
    let mut files = synced.clone();
    files.insert(log.clone(), [&synced[&log][..], &[0; 100], &synced[&log]].concat());
    assert_eq!(open(&Table::LOG, &files), Ok(2));
}

#[test]
fn damage_to_a_synced_write_of_the_log_is_reported() {
    let history = history(&Table::LOG, &[3000, 3000, 3000]);
    let (last, log) = (&history[3], newest(&history[0], ".log"));
    for start in history[..3].iter().map(|files| files[&log].len()) {
        for files in damage(last, &log, start..start + 100) {
            let error = open(&Table::LOG, &files).unwrap_err();
            assert!(error.contains("db-1") && error.contains("synced"), "{error}");
        }
    }
    // Without the mark, as after a power cut or an earlier version, a later write proves the sync.
    for files in damage(last, &log, PAGE..PAGE + 100).into_iter().take(3) {
        let error = open(&Table::LOG, &with_mark(files, &[])).unwrap_err();
        assert!(error.contains(&format!("{log} is damaged after byte")), "{error}");
    }
}

#[test]
fn the_end_of_a_manifest_may_be_damaged_only_until_it_is_synced() {
    for tables in [&STATE, &Table::LOG] {
        let directory = TempDir::new().unwrap();
        let store = RocksStore::open(directory.path(), tables).unwrap();
        write(&store, 0, 100);
        let before = files(directory.path());
        store.purge(&[]).unwrap();
        let (after, manifest) = (files(directory.path()), newest(&before, "MANIFEST"));
        // Until the manifest is synced, RocksDB deletes no file.
        let mut during = after.clone();
        during.extend(before.clone().into_iter().filter(|(name, _)| *name != manifest));
        let start = before[&manifest].len();
        for start in [start, start.midpoint(after[&manifest].len())] {
            for files in damage(&during, &manifest, start..start + 20) {
                assert_eq!(open(tables, &files), Ok(1), "at {start}");
            }
        }
        for files in damage(&after, &manifest, start..start + 20) {
            assert!(open(tables, &files).unwrap_err().contains("db-1"));
        }
    }
}

#[test]
fn damage_to_a_synced_manifest_is_reported_without_a_mark() {
    let directory = TempDir::new().unwrap();
    let store = RocksStore::open(directory.path(), &STATE).unwrap();
    write(&store, 0, 100);
    let before = files(directory.path());
    store.purge(&[]).unwrap();
    write(&store, 1, 100);
    // An earlier version leaves no mark, and RocksDB's own flushes do not raise it.
    let (after, manifest) = (with_mark(files(directory.path()), &[]), newest(&before, "MANIFEST"));
    let start = before[&manifest].len() + 10;
    for files in damage(&after, &manifest, start..start + 4) {
        let error = open(&STATE, &files).unwrap_err();
        assert!(error.contains(&format!("{manifest} is damaged after byte")), "{error}");
    }
}

#[test]
fn a_damaged_checkpoint_is_not_installed() {
    let directories = [(); 2].map(|()| TempDir::new().unwrap());
    let [source, target] =
        directories.each_ref().map(|one| RocksStore::open(one.path(), &STATE).unwrap());
    write(&source, 0, 100);
    write(&target, 1, 1);
    let before = files(directories[0].path());
    let manifest = newest(&before, "MANIFEST");
    let (checkpoint, mut install) = (source.checkpoint().unwrap(), target.begin_install().unwrap());
    for (name, length) in checkpoint.files() {
        let mut bytes = checkpoint.read(&name, 0, usize::try_from(length).unwrap()).unwrap();
        if name == manifest {
            bytes[before[&manifest].len() + 10] ^= 1;
        }
        install.write(&name, 0, &bytes).unwrap();
    }
    assert!(install.commit().is_err());
    assert_eq!(target.get(STATE[0], &[1]).unwrap(), Some(vec![1]));
}
