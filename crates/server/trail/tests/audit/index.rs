//! The indexes of segments across restarts.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyward_audit::{Files, Filter, MappedFile, RealFiles, Record, SegmentFile};
use keyward_model::Timestamp;
use keyward_trail::{Trail, TrailConfig};
use ring::hmac;

use crate::common::{config, open, region, runtime, wait_until};

/// Real files, with a list of those that were created.
#[derive(Default)]
struct Watched(parking_lot::Mutex<Vec<PathBuf>>);

impl Files for Watched {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        RealFiles.create_dir(dir)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealFiles.list(dir)
    }
    fn create(&self, path: &Path) -> io::Result<Arc<dyn SegmentFile>> {
        self.0.lock().push(path.to_owned());
        RealFiles.create(path)
    }
    fn open(&self, path: &Path, write: bool) -> io::Result<Arc<dyn SegmentFile>> {
        RealFiles.open(path, write)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealFiles.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        RealFiles.remove(path)
    }
    fn map(&self, path: &Path, bytes: usize) -> io::Result<Arc<dyn MappedFile>> {
        RealFiles.map(path, bytes)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        RealFiles.sync_dir(dir)
    }
}

/// The number of records in each of the two closed segments. A record's time is its sequence number.
const RECORDS: i64 = 3000;

fn start(files: Arc<dyn Files>, dir: &Path, key: u8, compress: bool) -> Trail {
    let (trail, _) = open(&files, TrailConfig { segment_bytes: 4 << 20, compress, ..config(dir) });
    let key = hmac::Key::new(hmac::HMAC_SHA256, &[key]);
    trail.set_index_mac(move |digest| hmac::sign(&key, digest).as_ref().try_into().ok());
    trail
}

async fn write_two_segments(dir: &Path) {
    for first in [1, RECORDS + 1] {
        let trail = start(Arc::new(RealFiles), dir, 1, false);
        for time in first..first + RECORDS {
            let region = region();
            drop(
                trail
                    .append(&Record::service_event("RotateKey", Timestamp(time), &region, &[]))
                    .unwrap(),
            );
        }
        trail.close().await.unwrap();
    }
}

fn index(dir: &Path, first: i64) -> PathBuf {
    dir.join(format!("index-{first:020}.bin"))
}

/// Starts the trail, and searches for the last record. Returns which of the two segments it had to index anew.
async fn indexed_by_a_search(dir: &Path, key: u8) -> [bool; 2] {
    let files = Arc::new(Watched::default());
    let trail = start(Arc::clone(&files) as _, dir, key, false);
    let filter = Filter { since: Some(Timestamp(2 * RECORDS)), ..Filter::default() };
    let page = trail.query(&filter, &|| true).unwrap();
    assert_eq!((page.records.len(), page.damage), (1, Vec::new()));
    trail.close().await.unwrap();
    [1, RECORDS + 1].map(|first| files.0.lock().contains(&index(dir, first)))
}

#[test]
fn an_index_outlasts_a_restart_unless_it_or_its_segment_or_the_key_has_changed() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    runtime().block_on(async {
        write_two_segments(dir).await;
        assert_eq!(indexed_by_a_search(dir, 1).await, [true, true]);
        assert_eq!(indexed_by_a_search(dir, 1).await, [false, false]);

        // If the node believed the first segment's index or its times, the search would skip the second segment.
        let second = index(dir, RECORDS + 1);
        let (other, own) = (std::fs::read(index(dir, 1)).unwrap(), std::fs::read(&second).unwrap());
        let other_times = [&own[..32], &other[32..]].concat();
        for forged in [&other[..], &other_times, &own[..own.len() - 1], &own[..100], &[]] {
            std::fs::write(&second, forged).unwrap();
            assert_eq!(indexed_by_a_search(dir, 1).await, [false, true]);
        }

        let (segment, copy) = (keyward_audit::segment::path(dir, 1), dir.join("copy"));
        std::fs::copy(&segment, &copy).unwrap();
        std::fs::rename(copy, segment).unwrap();
        assert_eq!(indexed_by_a_search(dir, 1).await, [true, false]);
        assert_eq!(indexed_by_a_search(dir, 2).await, [true, true]);
    });
}

#[test]
fn compression_saves_an_index_and_removes_one_without_a_segment() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    runtime().block_on(async {
        write_two_segments(dir).await;
        std::fs::write(index(dir, 7), "left behind").unwrap();
        let trail = start(Arc::new(RealFiles), dir, 1, true);
        let saved = || {
            [1, 7, RECORDS + 1]
                .map(|first| index(dir, first).metadata().is_ok_and(|it| it.len() > 0))
        };
        wait_until("the indexes", || saved() == [true, false, true]).await;
        trail.close().await.unwrap();
        assert_eq!(indexed_by_a_search(dir, 1).await, [false, false]);
    });
}
