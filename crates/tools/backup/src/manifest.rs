//! The manifest of a store.

use std::collections::{BTreeMap, BTreeSet};

use keyward_audit::CommittedHeads;
use keyward_backup_file::Header;
use keyward_terminal::Failure;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::store::Store;

/// The only manifest of a store that a release before 0.20.0 has written.
const EARLIER: &str = "manifest.json";
/// This folder gets a numbered object for each change.
const NUMBERED: &str = "manifests";
/// How many numbered manifests stay, for those who have just listed them.
const NUMBERED_KEPT: usize = 8;
const MANIFEST_BYTES_MAX: u64 = 64 << 20;
const FORMAT: u32 = 1;

/// The metadata that a store keeps besides its backup files.
#[derive(Clone, Serialize, Deserialize)]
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
    /// The last snapshots before returns to older state, as noted before Region version 18. Only a person deletes these objects.
    #[serde(default)]
    pub kept: BTreeSet<String>,
    /// The last snapshot that a recovery key opens. Retention keeps it.
    #[serde(default)]
    pub recoverable: Option<String>,
    /// The last snapshots of the histories whose final changes the Region lacked at the last run.
    #[serde(default)]
    pub unmerged: Vec<String>,
}

/// A snapshot, and when the Region recorded that it is stored.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RecordedSnapshot {
    pub name: String,
    pub stored_ms: i64,
}

/// The records that the copy of an audit trail must contain.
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
            unmerged: Vec::new(),
        }
    }

    pub async fn read(store: &Store) -> Result<Option<Self>, Failure> {
        let earlier = Self::read_object(store, EARLIER).await;
        let Some((_, name)) = numbered(store).await?.pop() else { return earlier };
        let Some(mut manifest) = Self::read_object(store, &name).await? else { return earlier };
        if let Ok(Some(earlier)) = earlier {
            manifest.take_over(earlier);
        }
        Ok(Some(manifest))
    }

    /// Adds what the job of an earlier release has noted, if it has run last.
    fn take_over(&mut self, earlier: Self) {
        let recorded = |it: &Self| it.recorded.as_ref().map(|last| last.stored_ms);
        if earlier.region_id != self.region_id || recorded(&earlier) <= recorded(self) {
            return;
        }
        for (name, mut record) in earlier.trails {
            record.heads.first =
                self.trails.get(&name).map_or(0, |it| it.heads.first).max(record.heads.first);
            self.trails.insert(name, record);
        }
        self.authorities.extend(earlier.authorities);
        self.kept.extend(earlier.kept);
        self.recoverable = earlier.recoverable.or(self.recoverable.take());
        self.recorded = earlier.recorded;
    }

    async fn read_object(store: &Store, name: &str) -> Result<Option<Self>, Failure> {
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
        let (earlier, hash) = (numbered(store).await?, hex::encode(digest(&SHA256, &json)));
        let end = format!("-{hash:.8}.json");
        if earlier.last().is_some_and(|(_, name)| name.ends_with(&end)) {
            return Ok(());
        }
        let number = earlier.last().map_or(1, |(last, _)| last.saturating_add(1));
        add_once(store, &format!("{NUMBERED}/{number:020}{end}"), &json).await?;
        for (_, name) in &earlier[..earlier.len().saturating_sub(NUMBERED_KEPT)] {
            // A store may forbid deleting an object.
            if store.delete(name).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

/// Stores an object, unless another job has just done so.
pub async fn add_once(store: &Store, name: &str, bytes: &[u8]) -> Result<(), Failure> {
    match store.add(name, bytes).await {
        Err(_) if store.has(name).await.unwrap_or(false) => Ok(()),
        added => added,
    }
}

/// Returns the numbers and names of the numbered manifests, oldest first.
async fn numbered(store: &Store) -> Result<Vec<(u64, String)>, Failure> {
    let listed = store.list(NUMBERED).await?.into_iter().filter_map(|object| {
        let (number, _) =
            object.name[NUMBERED.len() + 1..].strip_suffix(".json")?.split_once('-')?;
        Some((number.parse().ok()?, object.name))
    });
    let mut listed: Vec<_> = listed.collect();
    listed.sort();
    Ok(listed)
}
