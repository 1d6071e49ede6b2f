//! Reads the sources of a restore: data directories of lost nodes, and other snapshots.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use keyward_env::{Env, RealEnv};
use keyward_hsm::{Hsm, Sealed};
use keyward_model::NodeId;
use keyward_raft::{POSITION_ROW, read_stopped_stores, state_position};
use keyward_snapshot::{Reader, RowControl, SnapshotError};
use keyward_state::{
    Batch, MemStore, Place, RegionSummary, RestoreSource, SourceRows, SourceSecret, State, Store,
    Table,
};

use super::RestoreArgs;
use crate::snapshot::content::{Open, open_with};
use crate::snapshot::offline_hsm::{OfflineHsm, path_string};
use crate::snapshot::restore_error::RestoreError;

const OTHER_REGION: &str = "it belongs to another Region";

/// Where a source was read.
pub enum Origin {
    Directory(PathBuf),
    Snapshot {
        taken_ms: i64,
    },
    /// A backup that lacks parts, and so does not have all changes up to its time.
    Incomplete,
}

/// A state of the Region besides the backup.
pub struct Source {
    pub content: RestoreSource,
    pub origin: Origin,
    /// The members at the time of a snapshot, with their addresses.
    pub members: BTreeMap<NodeId, String>,
}

/// The sources, in the order of the command line, and then those from a store.
#[derive(Default)]
pub struct Sources {
    pub all: Vec<Source>,
}

fn unusable(path: &Path, why: impl Into<String>) -> RestoreError {
    RestoreError::Source { path: path_string(path), why: why.into() }
}

/// Returns the data directory that a source names: the source itself, or `data` in it.
#[must_use]
pub fn data_directory(source: &Path) -> PathBuf {
    let inner = source.join("data");
    if inner.join("state").is_dir() { inner } else { source.to_owned() }
}

impl Source {
    /// Reads a data directory or a snapshot of the Region `region_id`, and opens as many of its domain
    /// keys as possible.
    pub async fn read(
        offline_hsm: &OfflineHsm,
        (path, has_gaps): (&Path, bool),
        region_id: [u8; 16],
    ) -> Result<Self, RestoreError> {
        let source = if path.is_dir() {
            let directory = data_directory(path);
            RealEnv.blocking(move || read_directory(directory, Some(region_id))).await?
        } else {
            read_snapshot(offline_hsm, (path, has_gaps), region_id).await?
        };
        if source.state().is_rehearsal() {
            return Err(unusable(path, "it is from a rehearsal, whose changes were only tests"));
        }
        for key in source.content.states().flat_map(|state| state.domain_keys.values()) {
            // The plan lists what stays sealed. Another source may still open this key.
            drop(offline_hsm.hsm.open_domain_key(&key.sealed).await);
        }
        Ok(source)
    }

    /// Returns its last state.
    pub fn state(&self) -> &State {
        self.content.state()
    }
}

impl Sources {
    /// Reads the sources that the command has chosen.
    pub async fn read(
        offline_hsm: &OfflineHsm,
        args: &RestoreArgs,
        region_id: [u8; 16],
    ) -> Result<Self, RestoreError> {
        let mut all = Vec::new();
        let with_gaps = args.later.with_gaps.as_ref().map(|(path, _)| path);
        for path in args.tombstones.iter().chain(&args.later.newest).chain(with_gaps) {
            all.push(Source::read(offline_hsm, (path, Some(path) == with_gaps), region_id).await?);
        }
        Ok(Self { all })
    }

    /// Returns the last state of each source.
    pub fn states(&self) -> impl Iterator<Item = &State> {
        self.all.iter().map(Source::state)
    }

    /// Returns the last state of each source, together with its origin.
    pub fn with_origins(&self) -> impl Iterator<Item = (&State, &Origin)> {
        self.all.iter().map(|source| (source.state(), &source.origin))
    }

    /// Returns whether a source has all changes up to a place.
    pub fn have_passed(&self, place: &Place) -> bool {
        let mut whole = self.all.iter().filter(|it| !matches!(it.origin, Origin::Incomplete));
        whole.any(|source| source.content.has_passed(place))
    }

    pub fn into_contents(self) -> Vec<RestoreSource> {
        self.all.into_iter().map(|source| source.content).collect()
    }
}

/// Returns whether a secret of a source can be unsealed.
pub fn opens(hsm: &Hsm, secret: SourceSecret<'_>) -> bool {
    match secret {
        SourceSecret::Material(key, material, token) => {
            hsm.check(Sealed::Material(key, material), token).is_ok()
        }
        SourceSecret::Credential(store, token) => hsm.open_store_credential(store, token).is_ok(),
    }
}

/// Reads the data directory of a stopped node. If `region_id` is given, the directory must belong
/// to that Region.
pub fn read_directory(
    directory: PathBuf,
    region_id: Option<[u8; 16]>,
) -> Result<Source, RestoreError> {
    let mut source = None;
    let read = read_stopped_stores::<RealEnv>(&directory, &mut |rows, unapplied| {
        let found = RegionSummary::read(rows)?.map(|summary| summary.region.region_id);
        if region_id.is_some() && found != region_id {
            return Err(io::Error::other(OTHER_REGION));
        }
        source = Some(RestoreSource::read(rows, unapplied)?);
        Ok(())
    });
    match read.and_then(|()| source.ok_or_else(|| io::Error::other("it has no state"))) {
        Ok(content) => {
            Ok(Source { content, origin: Origin::Directory(directory), members: BTreeMap::new() })
        }
        Err(error) => {
            let expected = "the data directory of a lost node that is stopped, or a later snapshot";
            Err(unusable(&directory, format!("{error} (expected: {expected})")))
        }
    }
}

async fn read_snapshot(
    offline_hsm: &OfflineHsm,
    (path, has_gaps): (&Path, bool),
    region_id: [u8; 16],
) -> Result<Source, RestoreError> {
    let open: Open = if has_gaps { Reader::open_with_gaps } else { Reader::open };
    let mut reader = open_with(path, "reading a source", open)?;
    if reader.header().region_id()? != region_id {
        return Err(unusable(path, OTHER_REGION));
    }
    let about_path = |error: RestoreError| unusable(path, keyward_model::describe(&error));
    let key = offline_hsm.recovery_key.as_ref();
    if let Some(key) = key.filter(|key| key.is_named_by(reader.header())) {
        key.unlock(path, &offline_hsm.hsm).await.map_err(about_path)?;
    }
    let opener = offline_hsm.opener(&mut reader).await.map_err(|error| {
        RestoreError::SealedSource { path: path_string(path), why: error.to_string() }
    })?;
    let taken_ms = reader.header().taken_ms;
    let origin = if has_gaps { Origin::Incomplete } else { Origin::Snapshot { taken_ms } };
    let read = move || -> Result<_, RestoreError> {
        let (mut rows, mut position) = (SourceRows::default(), Batch::default());
        reader.rows::<SnapshotError>(opener, &mut |table, key, value| {
            if (table, key) == (Table::Meta, POSITION_ROW) {
                position.put(table, key, value.to_vec());
            }
            rows.add(table, key, value);
            Ok(RowControl::Continue)
        })?;
        let finish = || -> io::Result<_> {
            let store = MemStore::default();
            store.write(position, false)?;
            Ok(Source {
                content: rows.finish(&[])?,
                origin,
                members: state_position(&store)?.members,
            })
        };
        Ok(finish().map_err(SnapshotError::Io)?)
    };
    RealEnv.blocking(read).await.map_err(about_path)
}
