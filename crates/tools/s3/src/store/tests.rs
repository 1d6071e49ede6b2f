use std::collections::BTreeSet;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use proptest::prelude::*;
use tempfile::TempDir;

use super::*;
use crate::format::{CHUNK, Codec, DataKey, Manifest, random_id};

struct Fixture {
    store: Arc<Store>,
    bucket: Bucket,
    codec: Codec,
    directory: TempDir,
}

fn object(contents: Vec<Content>) -> Object {
    let (attributes, manifest) = (Attributes::default(), Manifest::Plain(None));
    let (etag, envelope, upload) = ("the-etag".into(), None, None);
    Object { etag, modified: 0, attributes, envelope, contents, manifest, upload }
}

fn is_damaged<T>(result: StoreResult<T>) -> bool {
    matches!(result, Err(StoreError::Damaged(_)))
}

impl Fixture {
    fn new(is_encrypted: bool) -> Self {
        let directory = TempDir::new().unwrap();
        let store = Store::open(directory.path()).unwrap();
        let bucket = Bucket { name: "bucket".into(), id: random_id(), ..Bucket::default() };
        store.create_bucket(&bucket).unwrap();
        let key = is_encrypted.then(|| DataKey::new(vec![7; 32].into()));
        Self { store, bucket, codec: Codec { path: "bucket/key".into(), key }, directory }
    }

    fn file(&self, number: u16, data: &[u8]) -> NewFile {
        let mut writer = self.store.create_file(&self.codec, number, data.len() as u64).unwrap();
        data.chunks(50_000).for_each(|piece| writer.write(piece).unwrap());
        writer.finish().unwrap()
    }

    fn put(&self, key: &str, data: &[u8]) -> StoreResult<PathBuf> {
        let file = self.file(0, data);
        let (path, object) =
            (self.store.path(&file.content.file), object(vec![file.content.clone()]));
        self.store.put_object(&self.bucket, key, &object, file, |_| Ok(())).map(|()| path)
    }

    fn upload(&self, parts: &[(u16, &[u8])]) -> Upload {
        let upload = Upload { id: random_id(), key: "key".into(), ..Upload::default() };
        self.store.create_upload(&self.bucket, &upload).unwrap();
        for (number, data) in parts {
            let file = self.file(*number, data);
            let (content, manifest) = (file.content.clone(), Manifest::Plain(None));
            let part = Part { etag: String::new(), modified: 0, content, manifest };
            self.store.put_part(&self.bucket, &upload, &part, file).unwrap();
        }
        upload
    }

    fn complete(&self, upload: &Upload, count: usize) {
        let assemble = |parts: &[Part]| Ok(object(contents(parts[..count].to_vec())));
        self.store.complete_upload(&self.bucket, upload, assemble, |_| Ok(())).unwrap();
    }

    fn reader(&self, range: Range<u64>) -> StoreResult<Reader> {
        let (object, pin) = self.store.object(&self.bucket, "key")?.unwrap();
        Reader::new(pin, self.codec.clone(), &object.contents, range)
    }

    fn files(&self) -> usize {
        let directories = fs::read_dir(&self.store.objects).unwrap();
        directories.map(|entry| fs::read_dir(entry.unwrap().path()).unwrap().count()).sum()
    }
}

fn read(mut reader: Reader) -> StoreResult<Vec<u8>> {
    let mut all = Vec::new();
    while !reader.is_finished() {
        all.extend_from_slice(&reader.read()?);
    }
    Ok(all)
}

#[test]
fn every_range_returns_its_bytes() {
    let data: Vec<u8> = (0..12 * CHUNK + 2).map(|at| (at % 251) as u8).collect();
    let (first, rest) = data.split_at(CHUNK as usize);
    let (second, third) = rest.split_at(9 * CHUNK as usize + 1);
    for is_encrypted in [false, true] {
        let fixture = Fixture::new(is_encrypted);
        fixture.complete(&fixture.upload(&[(1, first), (2, second), (5, third), (6, b"")]), 4);
        let near_boundary =
            (0..=12_u64, 0..4_u64).prop_map(|(chunk, at)| (chunk * CHUNK + at).saturating_sub(1));
        let offset = prop_oneof![near_boundary, 0..12 * CHUNK];
        proptest!(|(a in offset.clone(), b in offset)| {
            let (start, end) = (a.min(b), a.max(b));
            prop_assert!(read(fixture.reader(start..end)?)? == data[start as usize..end as usize]);
        });
    }
}

#[test]
fn every_truncation_and_flipped_bit_is_detected() {
    for is_encrypted in [false, true] {
        let fixture = Fixture::new(is_encrypted);
        let path = fixture.put("key", b"some secret content").unwrap();
        let stored = fs::read(&path).unwrap();
        assert_eq!(stored.starts_with(b"some secret"), !is_encrypted);
        let read_as = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            fixture.reader(0..4).and_then(read)
        };
        for at in 0..stored.len() {
            assert!(is_damaged(read_as(&stored[..at])));
            for bit in 0..8 {
                let mut changed = stored.clone();
                changed[at] ^= 1 << bit;
                assert!(is_damaged(read_as(&changed)));
            }
        }
        assert!(is_damaged(read_as(&[&stored[..], &[0]].concat())));
        assert_eq!(read_as(&stored).unwrap(), b"some");
    }
}

#[test]
fn swapped_chunks_and_missing_files_are_detected() {
    for is_encrypted in [false, true] {
        let fixture = Fixture::new(is_encrypted);
        let path = fixture.put("key", &vec![0; 3 * CHUNK as usize]).unwrap();
        let mut stored = fs::read(&path).unwrap();
        stored.rotate_left((CHUNK + fixture.codec.overhead()) as usize);
        fs::write(&path, stored).unwrap();
        assert!(is_damaged(fixture.reader(0..1).and_then(read)));
        fs::remove_file(path).unwrap();
        assert!(is_damaged(fixture.reader(0..1)));
    }
}

#[test]
fn a_reader_survives_an_overwrite_and_a_deletion() {
    let fixture = Fixture::new(true);
    fixture.complete(&fixture.upload(&[(1, b"ol"), (2, b"d")]), 2);
    let (first, second) = (fixture.reader(0..3).unwrap(), fixture.reader(0..3).unwrap());
    fixture.put("key", b"new").unwrap();
    let third = fixture.reader(0..3).unwrap();
    fixture.store.delete_objects(&fixture.bucket, &["key".into()], |_| Ok(())).unwrap();
    assert_eq!(
        [first, second, third].map(|reader| read(reader).unwrap()),
        [b"old", b"old", b"new"]
    );
    assert_eq!((fixture.files(), fixture.store.pins.lock().len()), (0, 0));
}

#[test]
fn unused_parts_and_short_files_are_removed() {
    let fixture = Fixture::new(false);
    fixture.complete(&fixture.upload(&[(1, b"old"), (1, b"new"), (2, b"unlisted")]), 1);
    fixture.store.abort_upload(&fixture.bucket, &fixture.upload(&[(1, b"aborted")])).unwrap();
    assert!(fixture.store.create_file(&fixture.codec, 0, 1).unwrap().finish().is_err());
    assert_eq!(fixture.files(), 1);
    assert_eq!(fixture.reader(0..3).and_then(read).unwrap(), b"new");
}

#[test]
fn a_write_cannot_reach_a_new_bucket_with_the_same_name() {
    let fixture = Fixture::new(false);
    fixture.upload(&[(1, b"part")]);
    fixture.store.delete_bucket(&fixture.bucket).unwrap();
    fixture.store.create_bucket(&Bucket { id: random_id(), ..fixture.bucket.clone() }).unwrap();
    assert!(matches!(fixture.put("key", b"data"), Err(StoreError::Rejected(_))));
    assert_eq!(fixture.files(), 0);
}

#[test]
fn a_start_removes_only_orphans_and_needs_the_lock_and_the_index() {
    let mut fixture = Fixture::new(false);
    let object = fixture.put("key", b"data").unwrap();
    fixture.upload(&[(1, b"part")]);
    let (orphan, directory) = (fixture.store.path(&random_id()), fixture.directory.path());
    fs::write(&orphan, b"orphan").unwrap();
    assert!(Store::open(directory).err().unwrap().to_string().contains("locked"));
    drop(fixture.store);
    fixture.store = Store::open(directory).unwrap();
    assert_eq!((fixture.files(), orphan.exists()), (2, false));
    drop(fixture.store);
    fs::remove_file(directory.join(INDEX_FILE)).unwrap();
    assert!(is_damaged(Store::open(directory)) && object.exists());
}

#[test]
fn an_index_from_an_older_backup_removes_files_only_on_request() {
    let mut fixture = Fixture::new(false);
    let directory = fixture.directory.path().to_owned();
    drop(fixture.store);
    let backup = fs::read(directory.join(INDEX_FILE)).unwrap();
    fixture.store = Store::open(&directory).unwrap();
    let object = fixture.put("key", b"data").unwrap();
    drop(fixture.store);
    fs::write(directory.join(INDEX_FILE), backup).unwrap();
    for _ in 0..3 {
        let error = Store::open(&directory).err().unwrap().to_string();
        assert!(error.contains("lacks the last 2 changes") && object.exists(), "{error}");
    }
    // An earlier version raises only the first number.
    let commits = File::options().write(true).open(directory.join(index::COMMITS_FILE)).unwrap();
    commits.write_all_at(&1_000_000_u64.to_be_bytes(), 0).unwrap();
    let error = Store::open(&directory).err().unwrap().to_string();
    assert!(error.contains("lacks the last 999"), "{error}");
    fs::remove_file(directory.join(index::COMMITS_FILE)).unwrap();
    assert!(Store::open(&directory).is_ok() && !object.exists());
}

#[test]
fn a_changed_index_is_detected_by_reads_and_at_the_start() {
    let fixture = Fixture::new(false);
    let object = fixture.put("key", b"data").unwrap();
    // An I/O error closes the database, and so empties its cache.
    assert!(fixture.store.index.write::<()>(|_| Err(StoreError::Full)).is_err());
    let path = fixture.directory.path().join(INDEX_FILE);
    let (stored, file) =
        (fs::read(&path).unwrap(), File::options().write(true).open(path).unwrap());
    for (at, _) in (0..).zip(stored.windows(8)).filter(|(_, bytes)| bytes == b"the-etag") {
        file.write_all_at(b"T", at).unwrap();
    }
    assert!(fixture.store.get::<Bucket>("bucket").unwrap().is_some());
    assert!(is_damaged(fixture.reader(0..4)));
    drop(fixture.store);
    assert!(is_damaged(Store::open(fixture.directory.path())) && object.exists());
}

#[test]
fn pages_add_up_to_the_whole_listing() {
    let fixture = Fixture::new(false);
    let keys = ["/", "a", "a/", "a//b", "a/a", "a/b/a", "a/b/b", "a/é", "aa", "b/a", "é/a", "éé"];
    for key in keys {
        fixture.put(key, b"").unwrap();
    }
    let text = "[ab/é]{0,2}";
    proptest!(|(prefix in text, delimiter in text, after in text, limit in 1..4_usize)| {
        let group = |rest: &str| match delimiter.as_str() {
            "" => format!("{prefix}{rest}"),
            _ => prefix.clone() + rest.split_inclusive(&delimiter).next().unwrap_or(""),
        };
        let names = keys.iter().filter_map(|key| key.strip_prefix(&prefix)).map(group);
        let expected: BTreeSet<_> = names.filter(|name| *name > after).collect();
        let (mut listing, mut found) = (Listing { prefix, delimiter, after, limit }, Vec::new());
        loop {
            let page = fixture.store.list(&fixture.bucket, &listing, |key, _: Object| key.into())?;
            let mut names = [page.items, page.prefixes].concat();
            prop_assert_eq!(names.len(), limit.min(expected.len() - found.len()));
            names.sort();
            found.extend(names);
            let Some(next) = page.next else { break };
            listing.after = next;
        }
        prop_assert_eq!(found, Vec::from_iter(expected));
    });
}
