//! The archiver, which removes and compresses old segments. Segments are removed whole, the oldest
//! first. Before the first file is removed, the node has committed the removal. A record alone would
//! not be enough, because anyone who can remove files can also append a record.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use keyward_audit::{Record, Value, segment};
use keyward_env::Env;

use crate::config::Retention;
use crate::error::AuditError;
use crate::index::{compress_indexed, update_files};
use crate::trail::{TrailInner, run_blocking};

/// Name of the event that records a removal.
pub const REMOVAL_EVENT: &str = "RemoveAuditSegments";

/// Time between checks for old segments. A check also follows each new segment.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// A removal that is recorded, and waits for its commit.
#[derive(Clone, Copy)]
pub(crate) struct PendingRemoval {
    /// The sequence number of the removal's record.
    pub(crate) record: u64,
    /// The oldest record that stays.
    pub(crate) keep_from: u64,
}

/// The segments to remove, which are the oldest ones.
#[derive(Debug, PartialEq, Eq)]
struct Removal {
    /// The first sequence number of each segment. It identifies the segment.
    firsts: Vec<u64>,
    /// The sequence number of the last record in these segments.
    last: u64,
    /// Total size of these segments.
    bytes: u64,
}

/// The properties of a segment that decide on its removal.
#[derive(Clone, Debug)]
struct SegmentInfo {
    first: u64,
    bytes: u64,
}

/// Decides which segments to remove. This is a pure function. It never removes the last segment.
/// Records before `released` may go, whatever the retention.
fn plan_removal(
    segments: &[SegmentInfo],
    (retention, released): (Retention, u64),
) -> Option<Removal> {
    let total: u64 = segments.iter().map(|segment| segment.bytes).sum();
    let mut bytes = 0;
    let mut firsts = Vec::new();
    let mut last = 0;
    for pair in segments.windows(2) {
        let too_large = retention.bytes.is_some_and(|max| total - bytes > max);
        if !too_large && pair[1].first > released {
            break;
        }
        firsts.push(pair[0].first);
        bytes += pair[0].bytes;
        last = pair[1].first - 1;
    }
    (!firsts.is_empty()).then_some(Removal { firsts, last, bytes })
}

/// The archiver task.
pub(crate) async fn run_archiver<E: Env>(env: E, inner: Arc<TrailInner>) {
    while !inner.is_closed() {
        if !inner.config.compress && inner.removable() == Default::default() {
            inner.archive.notified().await;
            continue;
        }
        match run_blocking(&env, &inner, archive).await {
            Ok(true) => continue,
            Ok(false) => {}
            // No data is lost. The next attempt is when a new segment is started, or in an hour.
            Err(error) => tracing::warn!(%error, "cannot remove or compress old audit segments"),
        }
        env.timeout(CHECK_INTERVAL, inner.archive.notified()).await;
    }
}

/// Does the next step. Returns true if another one may be due.
fn archive(inner: &Arc<TrailInner>) -> Result<bool, AuditError> {
    let (dir, current) = (&inner.config.dir, inner.current_segment());
    let names = inner.files.list(dir).map_err(AuditError::file("list", dir.clone()))?;
    update_files(inner, &names);
    let firsts = segment::first_sequences(&names).into_iter().filter(|first| *first <= current);
    let pending = *inner.removal.lock();
    match pending {
        Some(removal) if removal.keep_from <= inner.kept_from() => {
            remove(inner, firsts.filter(|first| *first < removal.keep_from))?;
            inner.indexes.lock().retain(|(first, _), _| *first >= removal.keep_from);
            *inner.removal.lock() = None;
            return Ok(true);
        }
        None if inner.removable() != Default::default() => {
            let segments: Result<Vec<_>, _> =
                firsts.map(|first| inspect_segment(inner, first)).collect();
            if let Some(removal) = plan_removal(&segments?, inner.removable()) {
                return record_removal(inner, &removal).map(|()| true);
            }
        }
        _ => {}
    }
    let oldest = names.iter().filter_map(|name| segment::first_in_name(name)).min();
    let Some(first) = oldest.filter(|first| inner.config.compress && *first < current) else {
        return Ok(false);
    };
    let next = segment::first_sequences(&names).into_iter().find(|next| *next > first);
    compress_indexed(inner, first, next.unwrap_or(current))
        .map_err(AuditError::file("compress", segment::path(dir, first)))?;
    Ok(true)
}

fn record_removal(inner: &Arc<TrailInner>, removal: &Removal) -> Result<(), AuditError> {
    let int = |number: u64| Value::Int(i64::try_from(number).unwrap_or(i64::MAX));
    let details = [
        ("firstSequence", int(removal.firsts[0])),
        ("lastSequence", int(removal.last)),
        ("segments", int(removal.firsts.len() as u64)),
        ("bytes", int(removal.bytes)),
    ];
    let region = &inner.config.region;
    let record = Record::service_event(REMOVAL_EVENT, inner.now(), region, &details);
    let record = inner.append(&record)?.sequence();
    *inner.removal.lock() = Some(PendingRemoval { record, keep_from: removal.last + 1 });
    Ok(())
}

fn remove(inner: &TrailInner, firsts: impl Iterator<Item = u64>) -> Result<(), AuditError> {
    let dir = &inner.config.dir;
    for first in firsts {
        for path in [segment::compressed_path(dir, first), segment::path(dir, first)] {
            match inner.files.remove(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(AuditError::file("remove", path)(error));
                }
                _ => {}
            }
        }
    }
    inner.files.sync_dir(dir).map_err(AuditError::file("sync", dir.clone()))
}

fn inspect_segment(inner: &TrailInner, first: u64) -> Result<SegmentInfo, AuditError> {
    let path = segment::path(&inner.config.dir, first);
    let read = || -> io::Result<SegmentInfo> {
        let (_, file) = segment::open(&*inner.files, &inner.config.dir, first)?;
        Ok(SegmentInfo { first, bytes: file.length()? })
    };
    read().map_err(AuditError::file("read", path.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan_removal(segments: &[SegmentInfo], retention: Retention) -> Option<Removal> {
        super::plan_removal(segments, (retention, 0))
    }

    #[test]
    fn only_a_segment_whose_records_are_all_released_is_removed() {
        let last = |released| super::plan_removal(&segments(), (Retention::default(), released));
        assert_eq!(
            [10, 11, 20, 99].map(|it| last(it).map(|it| it.last)),
            [None, Some(10), Some(10), Some(30)]
        );
    }

    fn segments() -> Vec<SegmentInfo> {
        (0..4u8).map(|n| SegmentInfo { first: 1 + 10 * u64::from(n), bytes: 100 }).collect()
    }

    #[test]
    fn nothing_is_removed_by_default() {
        assert_eq!(plan_removal(&segments(), Retention::default()), None);
    }

    #[test]
    fn the_oldest_segments_are_removed_until_the_rest_fits() {
        let retention = |bytes| Retention { bytes: Some(bytes) };
        assert_eq!(plan_removal(&segments(), retention(400)), None);
        let removal = plan_removal(&segments(), retention(250)).unwrap();
        assert_eq!(removal, Removal { firsts: vec![1, 11], last: 20, bytes: 200 });
        assert_eq!(plan_removal(&segments(), retention(0)).unwrap().firsts, [1, 11, 21]);
        assert_eq!(plan_removal(&segments()[..1], retention(0)), None);
    }
}
