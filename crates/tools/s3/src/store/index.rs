//! Typed rows in redb, each with a CRC, and the recovery from a full disk.

mod file;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use keyward_env::{Entropy, OsEntropy};
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use redb::backends::FileBackend;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::file::IndexFile;
use crate::error::{StoreError, StoreResult};

pub const INDEX_FILE: &str = "index.redb";
/// A copy of the row [`Commits`]. It is written after each commit, so it is never ahead of the index.
/// It is not synced. Earlier versions read and write the first 8 bytes. The number follows again,
/// with a CRC.
pub const COMMITS_FILE: &str = "commits";
/// A file that holds space for the index, so that deletions work on a full disk.
const RESERVE_FILE: &str = "reserve";
const RESERVE_BYTES: usize = 4 << 20;
const CACHE_BYTES: usize = 8 << 20;
const ROWS: TableDefinition<'_, Raw, Raw> = TableDefinition::new("rows");

type Raw = &'static [u8];
pub type Snapshot = Rows<redb::ReadOnlyTable<Raw, Raw>>;
pub type Transaction<'a> = Rows<redb::Table<'a, Raw, Raw>>;

pub trait Row: Serialize + DeserializeOwned {
    /// The first byte of the keys of these rows.
    const KIND: u8;
}

/// The row `commits`: the number of commits of the index.
#[derive(Default, Serialize, Deserialize)]
struct Commits(u64);

impl Row for Commits {
    const KIND: u8 = b'c';
}

pub struct Index {
    directory: PathBuf,
    /// `None` after an I/O error: redb then rejects all work until it is opened again.
    database: RwLock<Option<Database>>,
    /// Writers wait here. In redb's own queue, a writer would panic after the previous one failed.
    writer: Mutex<()>,
    has_reserve: Mutex<bool>,
    commits: File,
}

impl Index {
    /// Creates the index, or verifies all of its pages.
    pub fn open(directory: &Path) -> StoreResult<Self> {
        // A full disk needs this space for the start. The file may be gone already.
        let _ = fs::remove_file(directory.join(RESERVE_FILE));
        let index = Self {
            directory: directory.into(),
            database: RwLock::default(),
            writer: Mutex::default(),
            has_reserve: Mutex::default(),
            commits: File::options()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .open(directory.join(COMMITS_FILE))?,
        };
        if !fs::metadata(directory.join(INDEX_FILE)).is_ok_and(|file| file.len() > 0) {
            create(directory)?;
        }
        *index.database.write() = Some(catch_damage(|| {
            let mut database = open(directory)?;
            database.check_integrity().map_err(failed)?;
            Ok(database)
        })?);
        index.write(|rows| index.check_age(rows))?;
        // Sync the file's length too: it distinguishes the file from that of an earlier version.
        index.commits.sync_all()?;
        match index.require_reserve() {
            Err(error @ StoreError::Full) => tracing::warn!("{error}"),
            result => result?,
        }
        Ok(index)
    }

    /// Rejects an index from an older backup. With it, all newer content files would look unused.
    fn check_age(&self, rows: &Transaction<'_>) -> StoreResult {
        let (mut stored, Commits(commits)) = ([0; 20], rows.get("commits")?.unwrap_or_default());
        // A new file counts as zero, and so does one that a power cut has damaged.
        let length = self.commits.read_at(&mut stored, 0)?;
        let second = checked(&stored[8..]);
        // After an earlier version has run, the first number is the higher one.
        let is_intact = (length == 8 || second.is_some()) && stored.starts_with(&[0; 3]);
        let copy = is_intact.then_some(&stored[..8]).max(second);
        let copy = copy.and_then(<[u8]>::first_chunk).map_or(0, |copy| u64::from_be_bytes(*copy));
        match copy.saturating_sub(commits) {
            0 => Ok(()),
            missing => Err(StoreError::Io(io::Error::other(format!(
                "{INDEX_FILE} lacks the last {missing} changes of this directory: restore the whole \
                 directory from one backup. To give up these changes and delete their objects, \
                 remove the file `{COMMITS_FILE}`"
            )))),
        }
    }

    /// Fails unless the reserve exists or fits on the disk. Every addition of data calls this first.
    pub fn require_reserve(&self) -> StoreResult {
        let mut has_reserve = self.has_reserve.lock();
        if !*has_reserve {
            // Without a margin, the reserve would take back the space that it has just freed.
            require_space(&self.directory, 2 * RESERVE_BYTES as u64)?;
            // A file system cannot compress random bytes.
            let mut block = vec![0; 64 << 10];
            let mut file = File::create(self.directory.join(RESERVE_FILE))?;
            for _ in 0..RESERVE_BYTES / block.len() {
                OsEntropy.fill(&mut block);
                file.write_all(&block)?;
            }
            *has_reserve = true;
        }
        Ok(())
    }

    fn release_reserve(&self) {
        let mut has_reserve = self.has_reserve.lock();
        // The file may be gone already.
        let _ = fs::remove_file(self.directory.join(RESERVE_FILE));
        *has_reserve = false;
    }

    fn with_database<T>(&self, work: impl FnOnce(&Database) -> StoreResult<T>) -> StoreResult<T> {
        let result = catch_damage(|| {
            let mut database = self.database.read();
            if database.is_none() {
                drop(database);
                let mut closed = self.database.write();
                if closed.is_none() {
                    *closed = Some(open(&self.directory)?);
                }
                database = RwLockWriteGuard::downgrade(closed);
            }
            work(database.as_ref().expect("an open database"))
        });
        if is_io_error(&result) {
            self.release_reserve();
            *self.database.write() = None;
        }
        result
    }

    pub fn read<T>(&self, work: impl Fn(&Snapshot) -> StoreResult<T>) -> StoreResult<T> {
        retry(|| {
            self.with_database(|database| {
                work(&Rows(
                    database.begin_read().map_err(failed)?.open_table(ROWS).map_err(failed)?,
                ))
            })
        })
    }

    /// Commits a change durably. After an I/O error, the change may or may not have happened.
    pub fn write<T>(
        &self,
        work: impl FnOnce(&mut Transaction<'_>) -> StoreResult<T>,
    ) -> StoreResult<T> {
        let _writer = self.writer.lock();
        self.with_database(|database| {
            let mut transaction = database.begin_write().map_err(failed)?;
            // Otherwise redb takes a damaged commit for an interrupted one, and silently undoes it.
            transaction.set_two_phase_commit(true);
            let mut rows = Rows(transaction.open_table(ROWS).map_err(failed)?);
            let value = work(&mut rows)?;
            let commits = rows.get::<Commits>("commits")?.unwrap_or_default().0 + 1;
            rows.put("commits", &Commits(commits))?;
            drop(rows);
            transaction.commit().map_err(failed)?;
            // The change has succeeded even if this fails. The next commit writes the copy again.
            let copy = commits.to_be_bytes();
            let _ = self.commits.write_all_at(&[&copy[..], &with_crc(&copy)].concat(), 0);
            Ok(value)
        })
    }

    /// Commits a change that is safe to repeat. On a full disk, it uses the reserve.
    pub fn write_with_reserve<T>(
        &self,
        work: impl Fn(&mut Transaction<'_>) -> StoreResult<T>,
    ) -> StoreResult<T> {
        retry(|| self.write(&work))
    }
}

pub fn require_space(directory: &Path, bytes: u64) -> StoreResult {
    let disk = rustix::fs::statvfs(directory).map_err(io::Error::from)?;
    // Some file systems do not report their size.
    let fits = disk.f_blocks == 0 || disk.f_bavail.saturating_mul(disk.f_frsize) >= bytes;
    if fits { Ok(()) } else { Err(StoreError::Full) }
}

/// Creates an empty index. It gets its name once it is complete and on disk.
fn create(directory: &Path) -> StoreResult {
    let new = directory.join(format!("{INDEX_FILE}.new"));
    let file = File::options().read(true).write(true).create(true).truncate(true).open(&new)?;
    drop(Database::builder().create_with_backend(FileBackend::new(file)).map_err(failed)?);
    File::open(&new)?.sync_all()?;
    fs::rename(new, directory.join(INDEX_FILE))?;
    // The directories may be new as well. This process cannot have created one that it may not read.
    for above in fs::canonicalize(directory)?.ancestors() {
        let _ = File::open(above).and_then(|above| above.sync_all());
    }
    Ok(())
}

fn open(directory: &Path) -> StoreResult<Database> {
    let file = IndexFile::open(directory)?;
    Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(file).map_err(failed)
}

fn with_crc(bytes: &[u8]) -> Vec<u8> {
    [bytes, &crc(&[], bytes)].concat()
}

/// Returns the bytes that were passed to [`with_crc`], if they are intact.
fn checked(stored: &[u8]) -> Option<&[u8]> {
    stored
        .split_last_chunk()
        .filter(|(bytes, sum)| crc(&[], bytes) == **sum)
        .map(|(bytes, _)| bytes)
}

fn is_io_error<T>(result: &StoreResult<T>) -> bool {
    matches!(result, Err(StoreError::Full | StoreError::Io(_)))
}

fn retry<T>(work: impl Fn() -> StoreResult<T>) -> StoreResult<T> {
    let result = work();
    if is_io_error(&result) { work() } else { result }
}

/// redb panics on some damaged pages.
fn catch_damage<T>(work: impl FnOnce() -> StoreResult<T>) -> StoreResult<T> {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err(StoreError::Damaged(format!("{INDEX_FILE} is unreadable"))))
}

fn failed(error: impl Into<redb::Error>) -> StoreError {
    match error.into() {
        redb::Error::Io(error) if error.kind() != io::ErrorKind::InvalidData => error.into(),
        error @ (redb::Error::Corrupted(_) | redb::Error::Io(_)) => {
            StoreError::Damaged(format!("{INDEX_FILE}: {error}"))
        }
        error => StoreError::Io(io::Error::other(format!("{INDEX_FILE}: {error}"))),
    }
}

pub struct Rows<T>(T);

impl<T: ReadableTable<Raw, Raw>> Rows<T> {
    pub fn get<R: Row>(&self, name: &str) -> StoreResult<Option<R>> {
        let key = key::<R>(name.as_bytes());
        let value = self.0.get(&*key).map_err(failed)?;
        value.map(|value| decode(&key, value.value())).transpose()
    }

    /// Returns the rows whose names have a prefix and are not less than `from`, in order.
    pub fn scan<'a, R: Row>(
        &'a self,
        prefix: &str,
        from: &[u8],
    ) -> StoreResult<impl Iterator<Item = StoreResult<(String, R)>> + use<'a, R, T>> {
        let end = key::<R>(&after_prefix(prefix));
        let start = key::<R>(from.max(prefix.as_bytes())).min(end.clone());
        Ok(self.0.range(&*start..&*end).map_err(failed)?.map(|entry| {
            let (key, value) = entry.map_err(failed)?;
            let row = decode(key.value(), value.value())?;
            Ok((String::from_utf8_lossy(&key.value()[1..]).into_owned(), row))
        }))
    }
}

impl Transaction<'_> {
    pub fn put<R: Row>(&mut self, name: &str, row: &R) -> StoreResult {
        let key = key::<R>(name.as_bytes());
        let mut value = serde_json::to_vec(row).expect("plain data");
        value.extend(crc(&key, &value));
        self.0.insert(&*key, &*value).map(drop).map_err(failed)
    }

    pub fn remove<R: Row>(&mut self, name: &str) -> StoreResult {
        self.0.remove(&*key::<R>(name.as_bytes())).map(drop).map_err(failed)
    }
}

/// Returns a bound above all names with a prefix. UTF-8 never contains the byte 0xff.
pub fn after_prefix(prefix: &str) -> Vec<u8> {
    [prefix.as_bytes(), &[0xff]].concat()
}

fn key<R: Row>(name: &[u8]) -> Vec<u8> {
    [&[R::KIND], name].concat()
}

/// redb does not verify its own checksums when it reads a page.
fn crc(key: &[u8], json: &[u8]) -> [u8; 4] {
    let mut crc = crc32fast::Hasher::new();
    crc.update(key);
    crc.update(json);
    crc.finalize().to_be_bytes()
}

fn decode<R: Row>(key: &[u8], value: &[u8]) -> StoreResult<R> {
    let intact = value.split_last_chunk().filter(|(json, stored)| crc(key, json) == **stored);
    intact.and_then(|(json, _)| serde_json::from_slice(json).ok()).ok_or_else(|| {
        StoreError::Damaged(format!("row {} of {INDEX_FILE} is invalid", key.escape_ascii()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::format::{Codec, Content, DataKey, Manifest, Subject};
    use crate::store::{Bucket, Object, Part, Upload};

    /// Returns the row in a text that has the right CRC.
    fn row<R: Row>(json: &[u8]) -> Option<R> {
        decode(b"key", &[json, &crc(b"key", json)].concat()).ok()
    }

    #[test]
    fn fuzz_s3_index_rows() {
        let codec =
            Codec { path: "bucket/key".into(), key: Some(DataKey::new(vec![7; 32].into())) };
        let content = Content { file: "file".into(), number: 1, size: 5 };
        let (contents, manifest) = ([content.clone(), content.clone()], Manifest::Plain(None));
        let object = serde_json::json!({
            "etag": "a", "modified": 1, "attributes": {"headers": {"a": "b"}, "tags": {}},
            "contents": contents, "manifest": codec.seal(Subject::Object(&contents), None),
        });
        let mut huge = object.clone();
        huge["contents"][0]["size"] = u64::MAX.into();
        let samples = [
            serde_json::to_vec(&huge),
            serde_json::to_vec(&object),
            serde_json::to_vec(&Bucket::default()),
            serde_json::to_vec(&Upload::default()),
            serde_json::to_vec(&Part { etag: "a".into(), modified: 1, content, manifest }),
        ];
        let replay = crate::fuzz::Replay::edits(2000);
        crate::fuzz::fuzz_with(replay, &samples.map(Result::unwrap), |bytes| {
            drop((row::<Bucket>(bytes), row::<Upload>(bytes), row::<Part>(bytes)));
            let Some(object) = row::<Object>(bytes) else { return false };
            let (size, subject) = (object.size(), Subject::Object(&object.contents));
            codec.open(subject, &object.manifest).map(|_| assert_eq!(size, 10)).is_ok()
        });
    }
}
