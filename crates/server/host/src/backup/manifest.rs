//! The manifest of a store.

use std::collections::{BTreeMap, BTreeSet};

use keyward_audit::CommittedHeads;
use keyward_object_store::Store;
use keyward_snapshot::Header;
use keyward_terminal::Failure;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::lineage::Remembered;
use super::redating::Redated;

/// The jobs of earlier releases read only this object, so it is replaced wherever that is allowed.
const MANIFEST: &str = "manifest.json";
/// In other stores, this folder gets a numbered object for each change.
const NUMBERED: &str = "manifests";
/// This empty object says that the folder is in use.
const IS_NUMBERED: &str = "manifests/in-use";
/// How many numbered manifests stay, for those who have just listed them.
const NUMBERED_KEPT: usize = 8;
const MANIFEST_BYTES_MAX: u64 = 64 << 20;
const FORMAT: u32 = 1;

/// What a store knows beyond its files.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Manifest {
    format: u32,
    pub region: String,
    pub region_id: String,
    /// The certificates of the authorities that the Region has had, DER in hexadecimal.
    pub authorities: BTreeSet<String>,
    /// By the name of the trail.
    pub trails: BTreeMap<String, TrailRecord>,
    /// The last snapshot that the Region has recorded.
    #[serde(default)]
    pub recorded: Option<RecordedSnapshot>,
    /// The last snapshot before each return to older state. Only a person deletes these objects.
    #[serde(default)]
    pub kept: BTreeSet<String>,
    /// The last snapshot that a recovery key opens. Retention keeps it.
    #[serde(default)]
    pub recoverable: Option<String>,
    #[serde(default)]
    pub redated: Redated,
    #[serde(default)]
    pub lineage: Remembered,
    /// The snapshots of the ends that the Region lacked at the last run.
    #[serde(default)]
    pub unmerged: Vec<String>,
}

/// A snapshot, and when the Region recorded that it is stored.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RecordedSnapshot {
    pub name: String,
    pub stored_ms: i64,
}

/// What the copy of a trail must have.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct TrailRecord {
    /// The oldest record that retention has kept, and the committed heads of the copied records.
    pub heads: CommittedHeads,
    /// The newest record that the node is known to have committed.
    pub committed: u64,
    /// The response of SignAuditHeads that covers the copied records, hexadecimal.
    #[serde(default)]
    pub signed: Option<String>,
}

impl Manifest {
    pub fn new(header: &Header) -> Self {
        Self {
            format: FORMAT,
            region: header.region.clone(),
            region_id: header.region_id.clone(),
            authorities: BTreeSet::new(),
            trails: BTreeMap::new(),
            recorded: None,
            kept: BTreeSet::new(),
            recoverable: None,
            redated: Redated::default(),
            lineage: Remembered::default(),
            unmerged: Vec::new(),
        }
    }

    pub async fn read(store: &Store) -> Result<Option<Self>, Failure> {
        let last = numbered(store).await?.and_then(|mut all| all.pop());
        let name = last.as_ref().map_or(MANIFEST, |(_, name)| name);
        let Some(json) = store.read(name, MANIFEST_BYTES_MAX).await? else { return Ok(None) };
        let url = store.url(name);
        match serde_json::from_slice::<Self>(&json) {
            Ok(manifest) if manifest.format == FORMAT => Ok(Some(manifest)),
            Ok(_) => Err(Failure::new(format!("a later version of Keyward has written {url}"))
                .next("use that version")),
            Err(_) => Err(Failure::new(format!("{url} is damaged, or is not Keyward's")).next(
                "give the backups a directory or prefix of their own. If they have one, move the \
                 file away: the next backup writes a new one",
            )),
        }
    }

    pub async fn write(&self, store: &Store) -> Result<(), Failure> {
        let json = serde_json::to_vec(self).map_err(Failure::from_error)?;
        let earlier = match numbered(store).await? {
            Some(earlier) => earlier,
            None if store.replace(MANIFEST, &json).await? => return Ok(()),
            None => store.add(IS_NUMBERED, b"").await.map(|()| Vec::new())?,
        };
        let number = earlier.last().map_or(1, |(last, _)| last.saturating_add(1));
        let hash = hex::encode(digest(&SHA256, &json));
        store.add(&format!("{NUMBERED}/{number:020}-{hash:.8}.json"), &json).await?;
        for (_, name) in &earlier[..earlier.len().saturating_sub(NUMBERED_KEPT)] {
            // Such a store also forbids deleting an object until it is old enough.
            if store.delete(name).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

/// Returns the numbers and names of the numbered manifests, oldest first. `None` if the store has none.
async fn numbered(store: &Store) -> Result<Option<Vec<(u64, String)>>, Failure> {
    if !store.has(IS_NUMBERED).await? {
        return Ok(None);
    }
    let listed = store.list(NUMBERED).await?.into_iter().filter_map(|object| {
        let (number, _) =
            object.name[NUMBERED.len() + 1..].strip_suffix(".json")?.split_once('-')?;
        Some((number.parse().ok()?, object.name))
    });
    let mut listed: Vec<_> = listed.collect();
    listed.sort();
    Ok(Some(listed))
}
