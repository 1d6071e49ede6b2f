//! Helpers of this crate's tests: a runtime, a sample record, and the whole trail as a list.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keyward_api::Operation;
use keyward_audit::{
    Actor, Damage, Files, Filter, ReadError, Record, TrailEntry, UserIdentity, Value, read,
};
use keyward_env::{Env, RealEnv};
use keyward_model::{Region, Timestamp};
use keyward_trail::{AppendFuture, AuditError, Trail, TrailConfig, TrailRecovery};
use tokio::runtime::Runtime;

pub const DIR: &str = "/audit";

pub fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

pub fn region() -> Region {
    "eu-west-1".parse().unwrap()
}

pub fn config(dir: &Path) -> TrailConfig {
    TrailConfig { segment_bytes: 4096, ..TrailConfig::new(dir.to_owned(), 1, region()) }
}

pub fn open(files: &Arc<dyn Files>, config: TrailConfig) -> (Trail, TrailRecovery) {
    Trail::open(&RealEnv, Arc::clone(files), config).unwrap()
}

/// Appends a record with `text` as its key id. Waits while the ring is full.
pub fn append(trail: &Trail, text: &str) -> Result<AppendFuture, AuditError> {
    loop {
        match append_now(trail, text) {
            Err(AuditError::Busy { .. }) => std::thread::park_timeout(Duration::from_micros(200)),
            other => return other,
        }
    }
}

/// Appends a record with `text` as its key id. Returns an error if the ring is full.
pub fn append_now(trail: &Trail, text: &str) -> Result<AppendFuture, AuditError> {
    let region = region();
    let arn = "arn:aws:iam::111122223333:user/alice".parse().unwrap();
    let actor = Actor::new(&arn, &[1]);
    trail.append(&Record {
        parameters: Some(&[("keyId", Value::Str(text))]),
        in_full: true,
        ..Record::call(
            Operation::Encrypt,
            Timestamp(RealEnv.wall_now_ms()),
            &region,
            UserIdentity::Principal(&actor),
        )
    })
}

/// Returns the key id in a record.
pub fn key_of(entry: &TrailEntry) -> String {
    let value: serde_json::Value = serde_json::from_str(&entry.line).unwrap();
    assert_eq!(value["additionalEventData"]["keyward"]["sequence"], entry.sequence);
    value["requestParameters"]["keyId"].as_str().unwrap_or_default().to_owned()
}

pub fn read_all(files: &Arc<dyn Files>, dir: &Path) -> (Vec<TrailEntry>, Vec<Damage>) {
    let (mut entries, mut damaged) = (Vec::new(), Vec::new());
    for item in read(Arc::clone(files), dir, Filter::default()).unwrap() {
        match item {
            Ok(entry) => entries.push(entry),
            Err(ReadError::Damaged(damage)) => damaged.push(damage),
            Err(error) => panic!("{error}"),
        }
    }
    (entries, damaged)
}

/// Returns the key ids in all records. Checks that no record is damaged, missing or duplicated.
pub fn checked_keys(files: &Arc<dyn Files>, dir: &Path) -> Vec<String> {
    let (entries, damaged) = read_all(files, dir);
    assert_eq!(damaged, []);
    for (index, entry) in entries.iter().enumerate() {
        assert_eq!(entry.sequence, entries[0].sequence + index as u64);
    }
    entries.iter().map(key_of).collect()
}

pub fn segment_path(dir: &Path, first: u64) -> PathBuf {
    dir.join(format!("audit-{first:020}.jsonl"))
}

/// Waits for a condition, for at most 10 s.
pub async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let bound = RealEnv.boot_now() + Duration::from_secs(60);
    while !condition() {
        assert!(RealEnv.boot_now() < bound, "{what} did not come");
        RealEnv.sleep(Duration::from_millis(2)).await;
    }
}

/// Waits until the trail is failing or healthy, for at most 10 s.
pub async fn health(trail: &Trail, good: bool) {
    let mut watch = trail.watch();
    let changed = async { watch.wait_for(|health| health.is_healthy() == good).await.is_ok() };
    let changed = RealEnv.timeout(Duration::from_secs(10), changed).await;
    assert_eq!(changed, Some(true), "the trail's health did not become {good}");
}
