//! Tests of a running trail: many callers, restarts, rolls, full and failing disks, retention.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keyward_api::Operation;
use keyward_audit::testing::FaultyFiles;
use keyward_audit::{Files, RealFiles, Record, UserIdentity, Value};
use keyward_env::{Env, RealEnv};
use keyward_model::Timestamp;
use keyward_trail::{AuditError, Health, Retention, SyncMode, TrailConfig};

use crate::common::{
    DIR, append, checked_keys, config, health, open, read_all, region, runtime, segment_path,
    wait_until,
};

fn faulty() -> (FaultyFiles, Arc<dyn Files>) {
    let disk = FaultyFiles::new();
    (disk.clone(), Arc::new(disk))
}

#[test]
fn records_of_many_threads_are_complete_and_in_sequence() {
    const THREADS: usize = 64;
    const EACH: usize = 1000;
    let dir = tempfile::tempdir().unwrap();
    let files: Arc<dyn Files> = Arc::new(RealFiles);
    let runtime = runtime();
    let _inside = runtime.enter();
    // Small segments, so that the trail rolls dozens of times.
    let config = TrailConfig { segment_bytes: 1 << 20, ..config(dir.path()) };
    let (trail, _) = open(&files, config);
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            let trail = &trail;
            scope.spawn(move || {
                let mut last = 0;
                for n in 0..EACH {
                    let future = append(trail, &format!("{thread}/{n}")).unwrap();
                    assert!(future.sequence() > last, "numbers rise for one caller");
                    last = future.sequence();
                    future.wait().unwrap();
                }
            });
        }
    });
    runtime.block_on(trail.close()).unwrap();
    let mut keys = checked_keys(&files, dir.path());
    assert_eq!(keys.len(), THREADS * EACH);
    keys.sort_unstable();
    keys.dedup();
    assert_eq!(keys.len(), THREADS * EACH);
}

#[test]
fn a_record_is_readable_once_its_future_is_ready() {
    let (_, files) = faulty();
    runtime().block_on(async {
        let (trail, _) = open(&files, config(Path::new(DIR)));
        for n in 0..50 {
            append(&trail, &n.to_string()).unwrap().await.unwrap();
            assert_eq!(checked_keys(&files, Path::new(DIR)).len(), n + 1);
        }
    });
}

#[test]
fn sequence_numbers_continue_after_a_restart_and_empty_segments_are_replaced() {
    let (disk, files) = faulty();
    let dir = Path::new(DIR);
    runtime().block_on(async {
        for start in 0..4u64 {
            let (trail, recovery) = open(&files, config(dir));
            assert_eq!(recovery.next_sequence, 1 + 2 * start);
            assert_eq!((recovery.truncated, recovery.damaged), (None, vec![]));
            append(&trail, "a").unwrap().await.unwrap();
            append(&trail, "b").unwrap().await.unwrap();
            trail.close().await.unwrap();
            // A run without any record.
            open(&files, config(dir)).0.close().await.unwrap();
        }
    });
    assert_eq!(checked_keys(&files, dir), ["a", "b"].repeat(4));
    let expected: Vec<_> = [1, 3, 5, 7, 9].map(|first| segment_path(dir, first)).into();
    assert_eq!(disk.names(), expected);
}

#[test]
fn files_are_writable_by_the_owner_and_readable_by_the_group() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("audit");
    let files: Arc<dyn Files> = Arc::new(RealFiles);
    runtime().block_on(async {
        let (trail, _) = open(&files, config(&dir));
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&dir) & !0o750, 0);
        let path = segment_path(&dir, 1);
        assert_eq!(mode(&path) & !0o640, 0);
        append(&trail, "a").unwrap().await.unwrap();
        let metadata = std::fs::metadata(&path).unwrap();
        assert!(metadata.blocks() * 512 >= 4096, "the space is allocated immediately");
        assert!(
            !std::fs::read(&path).unwrap().contains(&0),
            "programs that follow the file read records only"
        );
        trail.close().await.unwrap();
        let text = std::fs::read(&path).unwrap();
        assert!(!text.contains(&0), "unused space is freed");
        assert_eq!(text.iter().filter(|byte| **byte == b'\n').count(), 2);
    });
}

#[test]
fn a_removed_segment_is_written_again() {
    let (_, files) = faulty();
    let dir = Path::new(DIR);
    runtime().block_on(async {
        let (trail, _) = open(&files, config(dir));
        append(&trail, "a").unwrap().await.unwrap();
        append(&trail, "b").unwrap().await.unwrap();
        files.remove(&segment_path(dir, 1)).unwrap();
        append(&trail, "c").unwrap().await.unwrap();
        wait_until("the segment", || files.open(&segment_path(dir, 1), false).is_ok()).await;
        wait_until("its record", || checked_keys(&files, dir) == ["a", "b", "c", ""]).await;
        // The segment is removed again. The trail notices this when it rolls or is closed.
        files.remove(&segment_path(dir, 1)).unwrap();
        for _ in 0..20 {
            append(&trail, "d").unwrap().await.unwrap();
        }
        let segments = || {
            let names = files.list(dir).unwrap().into_iter();
            names.filter(|name| name.ends_with("jsonl")).collect::<Vec<_>>()
        };
        wait_until("another segment", || segments().len() >= 2).await;
        // Only the current segment can be written again. So the trail must not roll any more.
        let written =
            || crate::common::read_all(&files, dir).0.last().map(|last| last.sequence + 1);
        wait_until("all records", || written() == Some(trail.next_sequence())).await;
        files.remove(&dir.join(segments().iter().max().unwrap())).unwrap();
        trail.close().await.unwrap();
    });
    let keys = checked_keys(&files, dir);
    assert_eq!(keys.iter().filter(|key| !key.is_empty()).count(), 23, "{keys:?}");
}

#[test]
fn records_are_synced_automatically() {
    let (disk, files) = faulty();
    runtime().block_on(async {
        let (trail, _) = open(&files, config(Path::new(DIR)));
        let before = disk.syncs();
        append(&trail, "a").unwrap().await.unwrap();
        wait_until("a sync", || disk.syncs() > before).await;
        let after = disk.crash(|_| 0);
        assert_eq!(checked_keys(&(Arc::new(after) as _), Path::new(DIR)), ["a"]);
    });
}

#[test]
fn with_sync_always_a_record_is_on_disk_once_its_future_is_ready() {
    let (disk, files) = faulty();
    let dir = Path::new(DIR);
    runtime().block_on(async {
        let (trail, _) = open(&files, TrailConfig { sync: SyncMode::Always, ..config(dir) });
        for n in 0..30 {
            append(&trail, &n.to_string()).unwrap().await.unwrap();
            let after: Arc<dyn Files> = Arc::new(disk.crash(|_| 0));
            assert_eq!(checked_keys(&after, dir).len(), n + 1);
        }
    });
}

/// Makes the trail fail, then removes the fault. Checks that all acknowledged records exist
/// afterwards, once and in order, and that rejected ones do not.
fn fail_and_recover(
    sync: SyncMode,
    segment_bytes: u64,
    inject_fault: fn(&FaultyFiles),
    remove_fault: fn(&FaultyFiles),
) -> (FaultyFiles, AuditError) {
    let (disk, files) = faulty();
    let dir = Path::new(DIR);
    let reason = runtime().block_on(async {
        let (trail, _) = open(&files, TrailConfig { sync, segment_bytes, ..config(dir) });
        let mut acknowledged = Vec::new();
        for n in 0..5 {
            append(&trail, &format!("before {n}")).unwrap().await.unwrap();
            acknowledged.push(format!("before {n}"));
        }
        inject_fault(&disk);
        // Until the trail fails, records are accepted or rejected. Records whose future returned an
        // error may be written later.
        let mut doubtful = Vec::new();
        for n in 0.. {
            assert!(n < 10_000, "the trail does not fail");
            let key = format!("broken {n}");
            let Ok(future) = append(&trail, &key) else { break };
            match future.await {
                Ok(()) => acknowledged.push(key),
                Err(_) => doubtful.push(key),
            }
            RealEnv.sleep(Duration::from_millis(1)).await;
        }
        health(&trail, false).await;
        let Health::Failing { since, reason } = trail.health() else {
            panic!("the trail is not failing")
        };
        assert!((RealEnv.wall_now_ms() - since.0).abs() < 60_000);
        assert!(trail.check().unwrap_err().is_failure());
        assert!(append(&trail, "rejected").is_err());
        // The trail retries, and still fails.
        RealEnv.sleep(Duration::from_millis(600)).await;
        assert!(append(&trail, "rejected").is_err());
        remove_fault(&disk);
        health(&trail, true).await;
        trail.check().unwrap();
        append(&trail, "after").unwrap().await.unwrap();
        acknowledged.push("after".to_owned());
        // A power failure now loses none of the records from before the recovery.
        let crashed: Arc<dyn Files> = Arc::new(disk.crash(|_| 0));
        let survived = checked_keys(&crashed, dir);
        for key in acknowledged.iter().filter(|key| *key != "after") {
            assert!(survived.contains(key), "{key} was lost");
        }
        trail.close().await.unwrap();
        let keys = checked_keys(&files, dir);
        // Rewritten records are in one file only, and no file has a partial record.
        let texts: Vec<_> = disk.names().iter().map(|path| disk.content(path).unwrap()).collect();
        assert!(texts.iter().all(|text| text.ends_with(b"\n")));
        let lines = texts.iter().flatten().filter(|byte| **byte == b'\n').count();
        assert_eq!(lines, texts.len() + keys.len(), "headers and records");
        let certain: Vec<_> = keys.iter().filter(|key| !doubtful.contains(key)).collect();
        assert_eq!(certain, acknowledged.iter().collect::<Vec<_>>());
        reason
    });
    (disk, reason)
}

#[test]
fn the_trail_fails_on_a_full_disk_and_recovers() {
    let (_, reason) = fail_and_recover(
        SyncMode::Soon,
        8192,
        |disk| disk.set_faults(|faults| faults.space_bytes = Some(20_000)),
        |disk| disk.set_faults(|faults| faults.space_bytes = None),
    );
    assert!(matches!(reason, AuditError::DiskFull { .. }), "{reason}");
    assert!(reason.to_string().contains("free some"), "{reason}");
}

#[test]
fn a_full_disk_is_detected_at_the_roll_and_damages_no_record() {
    let (disk, _) = fail_and_recover(
        SyncMode::Always,
        8192,
        |disk| disk.set_faults(|faults| faults.space_bytes = Some(8192)),
        |disk| disk.set_faults(|faults| faults.space_bytes = None),
    );
    let first = disk.content(&segment_path(Path::new(DIR), 1)).unwrap();
    assert!(first.len() > 7000, "the first segment was filled before: {}", first.len());
}

#[test]
fn a_torn_write_leaves_no_partial_record() {
    for torn in [0, 1, 100, 300] {
        let faults = [0, 1, 100, 300].iter().position(|one| *one == torn).unwrap();
        const INJECT: [fn(&FaultyFiles); 4] = [
            |disk| disk.set_faults(|faults| faults.torn_writes = Some(0)),
            |disk| disk.set_faults(|faults| faults.torn_writes = Some(1)),
            |disk| disk.set_faults(|faults| faults.torn_writes = Some(100)),
            |disk| disk.set_faults(|faults| faults.torn_writes = Some(300)),
        ];
        let remove_fault: fn(&FaultyFiles) =
            |disk| disk.set_faults(|faults| faults.torn_writes = None);
        let (_, reason) = fail_and_recover(SyncMode::Soon, 1 << 20, INJECT[faults], remove_fault);
        assert!(matches!(reason, AuditError::File { .. }), "{reason}");
    }
}

#[test]
fn after_a_failed_sync_its_records_are_written_again() {
    for sync in [SyncMode::Soon, SyncMode::Always] {
        let (_, reason) = fail_and_recover(
            sync,
            1 << 20,
            |disk| disk.set_faults(|faults| faults.failing_syncs = true),
            |disk| disk.set_faults(|faults| faults.failing_syncs = false),
        );
        assert!(reason.to_string().contains("sync"), "{reason}");
    }
}

#[test]
fn the_trail_recovers_when_its_directory_is_available_again() {
    fail_and_recover(
        SyncMode::Always,
        1 << 20,
        |disk| disk.set_faults(|faults| faults.unavailable = true),
        |disk| disk.set_faults(|faults| faults.unavailable = false),
    );
}

#[test]
fn a_trail_that_cannot_be_written_does_not_open() {
    let (disk, files) = faulty();
    disk.set_faults(|faults| faults.space_bytes = Some(100));
    runtime().block_on(async {
        let opened =
            keyward_trail::Trail::open(&RealEnv, Arc::clone(&files), config(Path::new(DIR)));
        assert!(matches!(opened.err(), Some(AuditError::DiskFull { .. })));
        assert_eq!(disk.names(), Vec::<std::path::PathBuf>::new(), "no incomplete file is left");
    });
}

#[test]
fn old_segments_are_removed_after_the_removal_is_committed() {
    let (disk, files) = faulty();
    let dir = Path::new(DIR);
    runtime().block_on(async {
        let retention = Retention { bytes: Some(20_000) };
        let (trail, _) = open(&files, TrailConfig { retention, ..config(dir) });
        for n in 0..100 {
            append(&trail, &n.to_string()).unwrap().await.unwrap();
        }
        wait_until("a planned removal", || trail.checkpoint().keep_from > 0).await;
        assert!(disk.content(&segment_path(dir, 1)).is_some());
        trail.allow_removal(trail.checkpoint().keep_from);
        wait_until("a removal", || disk.content(&segment_path(dir, 1)).is_none()).await;
        trail.close().await.unwrap();
    });
    let (entries, damaged) = read_all(&files, dir);
    assert_eq!(damaged, []);
    assert!(entries[0].sequence > 1);
    let removal = entries.iter().find(|entry| entry.line.contains("RemoveAuditSegments")).unwrap();
    let value: serde_json::Value = serde_json::from_str(&removal.line).unwrap();
    assert_eq!(value["eventType"], "AwsServiceEvent");
    assert_eq!(value["serviceEventDetails"]["firstSequence"], 1);
    let last = value["serviceEventDetails"]["lastSequence"].as_u64().unwrap();
    assert!(last < entries[0].sequence);
}

#[test]
fn nothing_is_removed_by_default() {
    let (disk, files) = faulty();
    runtime().block_on(async {
        let (trail, _) = open(&files, config(Path::new(DIR)));
        for n in 0..100 {
            append(&trail, &n.to_string()).unwrap().await.unwrap();
        }
        trail.close().await.unwrap();
    });
    assert!(disk.names().len() > 10);
    assert_eq!(checked_keys(&files, Path::new(DIR)).len(), 100);
}

#[test]
fn closing_the_trail_writes_all_accepted_records() {
    let (_, files) = faulty();
    runtime().block_on(async {
        let (trail, _) = open(&files, config(Path::new(DIR)));
        let futures: Vec<_> = (0..20).map(|n| append(&trail, &n.to_string()).unwrap()).collect();
        trail.close().await.unwrap();
        for future in futures {
            future.await.unwrap();
        }
    });
    assert_eq!(checked_keys(&files, Path::new(DIR)).len(), 20);
}

#[test]
fn only_records_above_the_size_limit_are_rejected() {
    let (_, files) = faulty();
    let region = region();
    runtime().block_on(async {
        let (trail, _) = open(&files, config(Path::new(DIR)));
        let append = |policy: &str| {
            trail.append(&Record {
                parameters: Some(&[("policy", Value::Str(policy))]),
                ..Record::call(Operation::CreateKey, Timestamp(0), &region, UserIdentity::Unknown)
            })
        };
        // The largest request, with the bytes that grow most when they are escaped.
        append(&"\u{1}".repeat(256 * 1024)).unwrap().await.unwrap();
        let rejected = append(&"\u{1}".repeat(400 * 1024)).err();
        assert!(matches!(rejected, Some(AuditError::TooLarge { .. })));
        append("small").unwrap().await.unwrap();
        trail.close().await.unwrap();
    });
    let (entries, damaged) = read_all(&files, Path::new(DIR));
    assert_eq!((entries.len(), damaged), (2, vec![]));
}
