//! The objects of a store. Any other object is foreign, and is never read or deleted.
//!
//! ```text
//! manifest.json                       (only read)
//! manifests/00000000000000000007-1a2b3c4d.json
//! snapshots/eu-west-1-20261102T120000.120Z-1a2b3c4d.snapshot
//! labels/SNAPSHOT.HISTORY-APPLIED-NUMBER-MARK-RANK-STRETCH
//! changes/HISTORY/00000000000000000042-40-20261102T120003.250Z-MARK-HASH.part
//! audit/node-1/audit-00000000000000000001.jsonl.gz
//! audit-labels/node-1/FIRST-LAST-SINCE-UNTIL-BYTES
//! audit-recent/node-1/FIRST-LAST-SINCE-UNTIL-HASH.jsonl.gz
//! ```

use std::collections::BTreeMap;
use std::fmt;

use keyward_audit::SegmentCopy;
use keyward_backup_file::Header;
use keyward_model::{NodeId, Region};
use keyward_terminal::Failure;
use time::format_description::StaticFormatDescription;
use time::macros::format_description;
use time::{OffsetDateTime, PlainDateTime};

use crate::manifest::Manifest;
use crate::store::{Object, Store};

pub const SNAPSHOTS: &str = "snapshots";
pub const AUDIT: &str = "audit";
const TIME: StaticFormatDescription =
    format_description!("[year][month][day]T[hour][minute][second].[subsecond digits:3]Z");
/// The digits of the Region's id in the name of a snapshot.
const ID_DIGITS: usize = 8;

/// Formats milliseconds since 1970 for the name of an object.
pub fn time_in_name(ms: i64) -> Result<String, Failure> {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000);
    time.map_err(Failure::from_error)?.format(TIME).map_err(Failure::from_error)
}

pub fn parse_time_in_name(text: &str) -> Option<i64> {
    let time = PlainDateTime::parse(text, TIME).ok()?.assume_utc();
    Some(time.unix_timestamp() * 1000 + i64::from(time.millisecond()))
}

/// A snapshot in a store.
#[derive(Clone)]
pub struct StoredSnapshot {
    pub object: Object,
    /// The time in its name.
    pub taken_ms: i64,
    id: String,
}

impl StoredSnapshot {
    pub fn object_name(header: &Header) -> Result<String, Failure> {
        let region = header.region().map_err(Failure::from_error)?;
        let taken = time_in_name(header.taken_ms)?;
        Ok(format!("{SNAPSHOTS}/{region}-{taken}-{:.ID_DIGITS$}.snapshot", header.region_id))
    }

    pub fn parse(object: Object) -> Option<Self> {
        let name = object.name.strip_prefix(SNAPSHOTS)?.strip_prefix('/')?;
        let (rest, id) = name.strip_suffix(".snapshot")?.rsplit_once('-')?;
        let (region, taken) = rest.rsplit_once('-')?;
        region.parse::<Region>().ok()?;
        let taken_ms = parse_time_in_name(taken)?;
        let id = (id.len() == ID_DIGITS && hex::decode(id).is_ok()).then(|| id.to_owned())?;
        Some(Self { object, taken_ms, id })
    }

    /// Returns the name without the folder.
    pub fn name(&self) -> &str {
        &self.object.name[SNAPSHOTS.len() + 1..]
    }

    /// Fails if the file has another snapshot than its name says, such as an older one.
    pub fn check_name(&self, header: &Header) -> Result<(), Failure> {
        match Self::object_name(header)? {
            name if name == self.object.name => Ok(()),
            name => Err(Failure::new(format!("it was renamed: its content is that of {name}"))),
        }
    }

    pub fn is_of(&self, region_id: &str) -> bool {
        region_id.starts_with(&self.id)
    }
}

/// Returns the snapshots, by the times in their names. Their true order is that of the catalog.
pub async fn snapshots(store: &Store) -> Result<Vec<StoredSnapshot>, Failure> {
    let listed = store.list(SNAPSHOTS).await?.into_iter();
    let mut snapshots: Vec<_> = listed.filter_map(StoredSnapshot::parse).collect();
    snapshots.sort_by_cached_key(|snapshot| (snapshot.taken_ms, snapshot.object.name.clone()));
    Ok(snapshots)
}

/// One chain of records: `node-2`. If the node's records do not continue it, `node-2.2` begins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TrailName {
    pub node: NodeId,
    pub part: u32,
}

impl fmt::Display for TrailName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.part {
            1 => write!(f, "node-{}", self.node),
            part => write!(f, "node-{}.{part}", self.node),
        }
    }
}

impl TrailName {
    pub fn parse(text: &str) -> Option<Self> {
        let numbers = text.strip_prefix("node-")?;
        let (node, part) = numbers.split_once('.').unwrap_or((numbers, "1"));
        let name = Self { node: node.parse().ok()?, part: part.parse().ok()? };
        (name.to_string() == text).then_some(name)
    }

    pub fn folder(self) -> String {
        format!("{AUDIT}/{self}")
    }
}

/// The files of each trail, by their first record.
pub type Trails = BTreeMap<TrailName, BTreeMap<u64, Object>>;

/// Returns the trails that have files, and those that the manifest names.
pub async fn trails(store: &Store, manifest: Option<&Manifest>) -> Result<Trails, Failure> {
    let named = manifest.into_iter().flat_map(|manifest| manifest.trails.keys());
    let mut trails: Trails =
        named.filter_map(|name| Some((TrailName::parse(name)?, BTreeMap::new()))).collect();
    scan_trails(store, AUDIT, |trail, file, object| {
        if let Some(first) = SegmentCopy::first_in_name(file) {
            trails.entry(trail).or_default().insert(first, object.clone());
        }
    })
    .await?;
    Ok(trails)
}

/// Visits the objects in a folder that has a subfolder for each trail. `visit` also gets an object's last name.
pub async fn scan_trails(
    store: &Store,
    folder: &str,
    mut visit: impl FnMut(TrailName, &str, &Object),
) -> Result<(), Failure> {
    let visit = &mut |object: Object| {
        if let Some((trail, file)) = object.name[folder.len() + 1..].split_once('/')
            && let Some(trail) = TrailName::parse(trail)
        {
            visit(trail, file, &object);
        }
    };
    store.scan(folder, visit).await
}

/// Returns the newest trail of a node.
pub fn newest_trail(trails: &Trails, node: NodeId) -> Option<TrailName> {
    trails.keys().copied().rfind(|name| name.node == node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_names_in_backup_stores() {
        let taken = OffsetDateTime::UNIX_EPOCH.format(TIME).unwrap();
        let snapshot = format!("{SNAPSHOTS}/eu-west-1-{taken}-{}.snapshot", "a".repeat(ID_DIGITS));
        crate::fuzz::fuzz(&[snapshot.as_str(), "node-2.3", "node-1"], |bytes| {
            let name = String::from_utf8_lossy(bytes).into_owned();
            let trail =
                TrailName::parse(&name).map(|trail| assert!(trail.folder().ends_with(&name)));
            let object =
                Object { name: name.clone(), bytes: 0, modified: keyward_model::Timestamp(0) };
            let snapshot = StoredSnapshot::parse(object).map(|snapshot| {
                assert_eq!(format!("{SNAPSHOTS}/{}", snapshot.name()), name);
                assert!(!snapshot.name().contains('/'));
            });
            trail.or(snapshot).is_some()
        });
    }
}
