//! Tests of recovery after crashes and power failures.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use keyward_audit::testing::FaultyFiles;
use keyward_audit::{
    CommittedHeads, DamageKind, Files, Filter, Order, RealFiles, Verification, read,
};
use keyward_env::RealEnv;
use keyward_trail::{AuditError, SyncMode, Trail, TrailConfig, TruncatedRecord};
use proptest::prelude::*;
use tokio::runtime::Runtime;

use crate::common::{
    DIR, append, append_now, checked_keys, config, health, key_of, open, read_all, runtime,
    segment_path,
};

const RECORDS: usize = 5;

/// Returns a segment with a few records, and the offsets at which its lines end.
fn segment(runtime: &Runtime) -> (Vec<u8>, Vec<usize>) {
    let disk = FaultyFiles::new();
    let files: Arc<dyn Files> = Arc::new(disk.clone());
    runtime.block_on(async {
        let (trail, _) = open(&files, config(Path::new(DIR)));
        for n in 0..RECORDS {
            append(&trail, &n.to_string()).unwrap().await.unwrap();
        }
        trail.close().await.unwrap();
    });
    let bytes = disk.content(&segment_path(Path::new(DIR), 1)).unwrap();
    let ends = bytes.iter().enumerate().filter(|(_, byte)| **byte == b'\n');
    let ends = ends.map(|(at, _)| at + 1).collect();
    (bytes, ends)
}

#[test]
fn after_truncation_at_any_byte_complete_records_are_kept() {
    let runtime = runtime();
    let dir = Path::new(DIR);
    let (bytes, ends) = segment(&runtime);
    for cut in 0..=bytes.len() {
        for zeros in [0, 500] {
            let disk = FaultyFiles::new();
            let path = segment_path(dir, 1);
            disk.put(&path, &[&bytes[..cut], &vec![0; zeros]].concat());
            let files: Arc<dyn Files> = Arc::new(disk.clone());
            let whole = ends.iter().filter(|end| **end <= cut).count().saturating_sub(1);
            let recovery = runtime.block_on(async {
                let (trail, recovery) = open(&files, config(dir));
                append(&trail, "next").unwrap().await.unwrap();
                trail.close().await.unwrap();
                recovery
            });
            assert_eq!(recovery.next_sequence, whole as u64 + 1, "cut at {cut}");
            assert_eq!(recovery.damaged, [], "cut at {cut}");
            let last_end = ends.iter().rev().find(|end| **end <= cut).copied().unwrap_or(0);
            let torn = (whole > 0 && cut > last_end).then(|| TruncatedRecord {
                file: path.clone(),
                offset: last_end as u64,
                bytes: (cut - last_end) as u64,
            });
            assert_eq!(recovery.truncated, torn, "cut at {cut}");
            let mut expected: Vec<_> = (0..whole).map(|n| n.to_string()).collect();
            expected.push("next".to_owned());
            assert_eq!(checked_keys(&files, dir), expected, "cut at {cut}");
        }
    }
}

#[test]
fn any_changed_byte_is_reported_and_the_other_records_are_read() {
    let runtime = runtime();
    let dir = Path::new(DIR);
    let (bytes, ends) = segment(&runtime);
    let path = segment_path(dir, 1);
    // The last line break is not changed: without it, the line would be a truncated one.
    for at in 0..bytes.len() - 1 {
        let change = [1, 0x20, bytes[at]][at % 3];
        let disk = FaultyFiles::new();
        let mut changed = bytes.clone();
        changed[at] ^= change;
        disk.put(&path, &changed);
        let (entries, damaged) = read_all(&(Arc::new(disk) as _), dir);
        let hit = ends.iter().filter(|end| **end <= at).count();
        let line_start = if hit == 0 { 0 } else { ends[hit - 1] as u64 };
        assert!(!damaged.is_empty(), "byte {at} was changed without being detected");
        assert!(damaged.iter().all(|damage| damage.file == path));
        assert_eq!(damaged[0].offset, line_start, "byte {at}: {damaged:?}");
        for entry in &entries {
            assert_eq!(key_of(entry), (entry.sequence - 1).to_string());
        }
        // Changing a line break also damages the next line. Any other change damages one line only.
        let missing = RECORDS - entries.len();
        assert!(
            missing <= if bytes[at] == b'\n' { 2 } else { 1 },
            "byte {at}: {missing} are missing"
        );
    }
}

#[test]
fn damage_before_valid_records_is_kept_and_reported_at_start_up() {
    let runtime = runtime();
    let dir = Path::new(DIR);
    let (mut bytes, ends) = segment(&runtime);
    bytes[ends[2] + 150] ^= 1;
    let disk = FaultyFiles::new();
    disk.put(&segment_path(dir, 1), &bytes);
    let files: Arc<dyn Files> = Arc::new(disk.clone());
    let recovery = runtime.block_on(async {
        let (trail, recovery) = open(&files, config(dir));
        trail.close().await.unwrap();
        recovery
    });
    assert_eq!(recovery.next_sequence, RECORDS as u64 + 1);
    assert_eq!(recovery.truncated, None);
    assert_eq!(recovery.damaged.len(), 1);
    assert_eq!(recovery.damaged[0].offset, ends[2] as u64);
    assert_eq!(recovery.damaged[0].kind, DamageKind::Checksum);
    assert_eq!(disk.content(&segment_path(dir, 1)).unwrap(), bytes);
}

#[test]
fn a_segment_with_nothing_readable_is_renamed_and_not_overwritten() {
    let dir = Path::new(DIR);
    let disk = FaultyFiles::new();
    disk.put(&segment_path(dir, 7), b"garbage\nmore garbage\n");
    let files: Arc<dyn Files> = Arc::new(disk.clone());
    let recovery = runtime().block_on(async {
        let (trail, recovery) = open(&files, config(dir));
        append(&trail, "a").unwrap().await.unwrap();
        trail.close().await.unwrap();
        recovery
    });
    assert_eq!(recovery.next_sequence, 7);
    let renamed = recovery.renamed_segment.unwrap();
    assert_eq!(disk.content(&renamed).unwrap(), b"garbage\nmore garbage\n");
    assert_eq!(checked_keys(&files, dir), ["a"]);
}

#[test]
fn missing_records_are_detected_within_and_between_segments() {
    let runtime = runtime();
    let dir = Path::new(DIR);
    let (bytes, ends) = segment(&runtime);
    let disk = FaultyFiles::new();
    let without = [&bytes[..ends[1]], &bytes[ends[2]..ends[4]]].concat();
    disk.put(&segment_path(dir, 1), &without);
    disk.put(&segment_path(dir, 8), &[]);
    let (entries, damaged) = read_all(&(Arc::new(disk) as _), dir);
    assert_eq!(entries.iter().map(|entry| entry.sequence).collect::<Vec<_>>(), [1, 3, 4]);
    let kinds: Vec<_> = damaged.iter().map(|damage| damage.kind).collect();
    assert_eq!(
        kinds,
        [
            DamageKind::Missing { expected: 2, found: 3 },
            DamageKind::Missing { expected: 5, found: 8 }
        ]
    );
}

/// Returns a runtime that only runs the awaited future, so that the writer task never runs before
/// the process is killed.
fn runtime_without_background_tasks() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

#[test]
fn acknowledged_records_that_are_in_no_segment_survive_a_crash() {
    let dir = Path::new(DIR);
    let disk = FaultyFiles::new();
    let files: Arc<dyn Files> = Arc::new(disk.clone());
    let mut expected = Vec::new();
    for run in 0..4 {
        let runtime = runtime_without_background_tasks();
        let opened = runtime.block_on(async {
            let (trail, recovery) = open(&files, config(dir));
            assert_eq!(recovery.from_ring, if run == 0 { 0 } else { 30 });
            assert_eq!(recovery.next_sequence, expected.len() as u64 + 1);
            for n in 0..30 {
                append(&trail, &format!("{run}/{n}")).unwrap().await.unwrap();
                expected.push(format!("{run}/{n}"));
            }
            trail
        });
        drop(runtime);
        drop(opened);
        assert_eq!(checked_keys(&files, dir), expected, "before the next start");
        let newest = Filter { order: Order::NewestFirst, limit: Some(40), ..Filter::default() };
        let newest: Vec<_> = read(Arc::clone(&files), dir, newest)
            .unwrap()
            .map(|entry| key_of(&entry.unwrap()))
            .collect();
        let last: Vec<_> = expected.iter().rev().take(40).cloned().collect();
        assert_eq!(newest, last);
    }
    let (trail, _) = runtime().block_on(async { open(&files, config(dir)) });
    drop(trail);
    assert_eq!(checked_keys(&files, dir), expected, "after the next start");
}

#[test]
fn a_start_rewrites_records_that_a_failed_sync_left_in_memory() {
    let dir = Path::new(DIR);
    let disk = FaultyFiles::new();
    let files: Arc<dyn Files> = Arc::new(disk.clone());
    let dying = runtime_without_background_tasks();
    let opened = dying.block_on(async {
        let (trail, _) = open(&files, config(dir));
        disk.set_faults(|faults| faults.failing_syncs = true);
        for n in 0..RECORDS {
            append(&trail, &n.to_string()).unwrap().await.unwrap();
        }
        health(&trail, false).await;
        trail
    });
    drop(dying);
    drop(opened);
    disk.set_faults(|faults| faults.failing_syncs = false);
    // The next start recovers the records, and then the power fails.
    let started = runtime_without_background_tasks();
    let opened = started.block_on(async { open(&files, config(dir)).0 });
    let files: Arc<dyn Files> = Arc::new(disk.crash(|_| 0));
    drop(started);
    drop(opened);
    let expected: Vec<_> = (0..RECORDS).map(|n| n.to_string()).collect();
    assert_eq!(checked_keys(&files, dir), expected);
}

#[test]
fn an_unreadable_ring_is_an_error_and_not_treated_as_empty() {
    let parent = tempfile::tempdir().unwrap();
    let files: Arc<dyn Files> = Arc::new(RealFiles);
    runtime_without_background_tasks().block_on(async {
        let (trail, _) = open(&files, config(parent.path()));
        append(&trail, "a").unwrap().await.unwrap();
        trail.close().await.unwrap();
        let ring = parent.path().join("audit.ring");
        fs::create_dir(&ring).unwrap();
        let opened = Trail::open(&RealEnv, Arc::clone(&files), config(parent.path()));
        let Some(AuditError::File { path, .. }) = opened.err() else { panic!("it opens") };
        assert_eq!(path, ring);
        let read = read(Arc::clone(&files), parent.path(), Filter::default()).unwrap();
        let items: Vec<_> = read.map(|item| item.map_err(|error| error.to_string())).collect();
        assert_eq!(items.len(), 2, "the record, and what is wrong: {items:?}");
        assert!(items[0].is_ok() && items[1].as_ref().is_err_and(|why| why.contains("audit.ring")));
        fs::remove_dir(&ring).unwrap();
        open(&files, config(parent.path())).0.close().await.unwrap();
    });
}

#[test]
fn appends_wait_while_the_ring_is_full() {
    let files: Arc<dyn Files> = Arc::new(FaultyFiles::new());
    runtime_without_background_tasks().block_on(async {
        let (trail, _) = open(&files, config(Path::new(DIR)));
        let long = "x".repeat(100_000);
        let mut appended = 0;
        while append_now(&trail, &long).is_ok() {
            appended += 1;
        }
        assert!(appended > 15, "{appended}");
        assert!(matches!(append_now(&trail, &long), Err(AuditError::Busy { .. })));
        for _ in 0..40 {
            trail.append_and_wait(&RealEnv, |trail| append_now(trail, &long)).await.unwrap();
        }
        trail.close().await.unwrap();
        assert_eq!(checked_keys(&files, Path::new(DIR)).len(), appended + 40);
    });
}

/// Leaves real files as after a power cut: 5 records are synced, and 15 more are written. `damage`
/// gets the segment and its synced length. Then starts the trail, and appends the record "next".
/// Returns the keys in the trail, and whether the start and a verification report damage.
fn after_power_cut(
    keeps_ring: bool,
    damage: impl Fn(&mut Vec<u8>, usize),
) -> (Vec<String>, [bool; 2]) {
    let parent = tempfile::tempdir().unwrap();
    let (dir, files): (_, Arc<dyn Files>) = (parent.path(), Arc::new(RealFiles));
    let config = TrailConfig { sync: SyncMode::Always, segment_bytes: 1 << 20, ..config(dir) };
    let (segment, mark) = (segment_path(dir, 1), dir.join("audit.synced"));
    let (synced, marked) = runtime_without_background_tasks().block_on(async {
        let (trail, _) = open(&files, config.clone());
        let mut before = None;
        for n in 0..20 {
            if n == RECORDS {
                before = Some((fs::read(&segment).unwrap().len(), fs::read(&mark).unwrap()));
            }
            append(&trail, &n.to_string()).unwrap().await.unwrap();
        }
        before.unwrap()
    });
    let mut bytes = fs::read(&segment).unwrap();
    damage(&mut bytes, synced);
    fs::write(&segment, bytes).unwrap();
    fs::write(&mark, marked).unwrap();
    if !keeps_ring {
        fs::write(dir.join("audit.ring"), [0xa7; 4096]).unwrap();
    }
    let recovery = runtime().block_on(async {
        let (trail, recovery) = open(&files, config);
        append(&trail, "next").unwrap().await.unwrap();
        trail.close().await.unwrap();
        recovery
    });
    assert!(recovery.crashed);
    let verified = Verification::new(&CommittedHeads::default()).run(&*files, dir).unwrap();
    let reported = [!recovery.damaged.is_empty(), !verified.findings.is_empty()];
    (read_all(&files, dir).0.iter().map(key_of).collect(), reported)
}

fn keys_and_next(records: usize) -> Vec<String> {
    (0..records).map(|n| n.to_string()).chain(["next".to_owned()]).collect()
}

#[test]
fn any_damage_after_the_synced_records_leaves_an_intact_trail() {
    let damages: [fn(&mut Vec<u8>, usize); 5] = [
        |bytes, synced| bytes[synced..][..4096].fill(0),
        |bytes, synced| bytes[synced + 100..][..4096].fill(0xa7),
        |bytes, synced| bytes[synced..][..4096].fill(b'\n'),
        |bytes, synced| bytes[synced..].rotate_left(4096),
        |bytes, synced| bytes.truncate(synced + 100),
    ];
    for damage in damages {
        assert_eq!(after_power_cut(false, damage), (keys_and_next(RECORDS), [false; 2]));
        assert_eq!(after_power_cut(true, damage), (keys_and_next(20), [false; 2]));
    }
}

#[test]
fn damage_to_synced_records_is_reported_after_a_power_cut() {
    let damages: [fn(&mut Vec<u8>, usize); 4] = [
        |bytes, synced| bytes[synced - 200..][..100].fill(0),
        |bytes, synced| bytes[synced - 200..].fill(0),
        |bytes, synced| bytes[synced - 200] ^= 1,
        |bytes, synced| bytes.truncate(synced - 200),
    ];
    for damage in damages {
        let (keys, reported) = after_power_cut(false, damage);
        assert_eq!((reported, keys.contains(&"4".to_owned())), ([true; 2], false), "{keys:?}");
    }
    // Records that the ring still has are restored.
    for damage in [damages[0], damages[3]] {
        assert_eq!(after_power_cut(true, damage), (keys_and_next(20), [true, false]));
    }
}

/// One run of a node: the sync mode, the number of records, the fault at the end, and how much of
/// the unsynced data the disk keeps.
#[derive(Clone, Debug)]
struct NodeRun {
    always: bool,
    records: usize,
    fault: u8,
    kept: Vec<usize>,
}

fn run() -> impl Strategy<Value = NodeRun> {
    let kept = prop::collection::vec(prop_oneof![Just(0), Just(usize::MAX), 1..2000usize], 1..12);
    (any::<bool>(), 0..25usize, 0..4u8, kept).prop_map(|(always, records, fault, kept)| NodeRun {
        always,
        records,
        fault,
        kept,
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn power_failures_lose_no_synced_record_and_invent_none(
        runs in prop::collection::vec(run(), 1..5),
    ) {
        let dir = Path::new(DIR);
        let runtime = runtime();
        let mut disk = FaultyFiles::new();
        let mut appended = Vec::new();
        let mut synced: Vec<(u64, String)> = Vec::new();
        for (n, run) in runs.iter().enumerate() {
            let files: Arc<dyn Files> = Arc::new(disk.clone());
            let sync = if run.always { SyncMode::Always } else { SyncMode::Soon };
            let (trail, recovery) = {
                let _inside = runtime.enter();
                open(&files, TrailConfig { sync, ..config(dir) })
            };
            let newest = synced.last().map_or(0, |(sequence, _)| *sequence);
            prop_assert!(recovery.next_sequence > newest);
            runtime.block_on(async {
                for record in 0..run.records {
                    if record + 3 == run.records {
                        disk.set_faults(|faults| match run.fault {
                            1 => faults.failing_syncs = true,
                            2 => faults.torn_writes = Some(200),
                            _ => {}
                        });
                    }
                    let key = format!("run {n} record {record}");
                    appended.push(key.clone());
                    let Ok(future) = append(&trail, &key) else { continue };
                    let sequence = future.sequence();
                    if future.await.is_ok() && run.always {
                        synced.push((sequence, key));
                    }
                }
            });
            let kept = |change: usize| run.kept[change % run.kept.len()];
            // The old trail still uses the old disk. It is dropped after the power failure.
            disk = disk.crash(kept);
        }
        let files: Arc<dyn Files> = Arc::new(disk);
        let (trail, _) = {
            let _inside = runtime.enter();
            open(&files, config(dir))
        };
        runtime.block_on(trail.close()).unwrap();
        let (entries, _) = read_all(&files, dir);
        let found: Vec<_> = entries.iter().map(|entry| (entry.sequence, key_of(entry))).collect();
        for record in &synced {
            prop_assert!(found.contains(record), "{record:?} was synced and is lost");
        }
        for (_, key) in &found {
            prop_assert!(appended.contains(key), "{key} was never appended");
        }
        let mut numbers: Vec<_> = found.iter().map(|(sequence, _)| *sequence).collect();
        let in_order = numbers.is_sorted();
        numbers.dedup();
        prop_assert!(in_order && numbers.len() == found.len(), "{numbers:?}");
    }
}
