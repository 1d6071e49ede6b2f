//! The content of a snapshot: read once from start to end, decrypted and checked.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;
use std::sync::Arc;

use keyward_env::{Env, RealEnv};
use keyward_hsm::{FileOpener, Hsm, Sealed, SealedToken};
use keyward_model::{KeyId, KeyMaterialId};
use keyward_raft::{StatePosition, state_position};
use keyward_snapshot::{Header, ReadOutcome, Reader, RowControl, SnapshotError, Trailer};
use keyward_state::{Batch, MemStore, State, Store, Table};
use keyward_terminal::progress;
use tokio::runtime::Handle;

use super::offline_hsm::{OfflineHsm, path_string};
use super::restore_error::{RestoreError, io_error};

/// A reader that reports how many bytes were read.
pub struct ProgressReader<R> {
    inner: R,
    bytes: u64,
    report: Box<dyn FnMut(u64) + Send>,
}

impl<R: Read> Read for ProgressReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.bytes += read as u64;
        (self.report)(self.bytes);
        Ok(read)
    }
}

pub type FileReader = Reader<ProgressReader<BufReader<File>>>;

/// Opens a snapshot and reads its header. The progress bar shows `activity`.
pub fn open(path: &Path, activity: &'static str) -> Result<FileReader, RestoreError> {
    open_with(path, activity, Reader::open)
}

/// [`Reader::open`], or [`Reader::open_with_gaps`].
pub type Open = fn(ProgressReader<BufReader<File>>) -> Result<FileReader, SnapshotError>;

pub fn open_with(
    path: &Path,
    activity: &'static str,
    open: Open,
) -> Result<FileReader, RestoreError> {
    let file = File::open(path).map_err(io_error("read", path))?;
    let length = file.metadata().map_err(io_error("read", path))?.len();
    let report = Box::new(progress(Some(length), activity));
    let inner = BufReader::with_capacity(256 * 1024, file);
    open(ProgressReader { inner, bytes: 0, report }).map_err(|error| RestoreError::Io {
        what: path.display().to_string(),
        why: keyward_model::describe(&error),
    })
}

/// Opens a snapshot whose header was read before. The header authenticates all rows.
pub fn reopen(
    path: &Path,
    header: &Header,
    activity: &'static str,
) -> Result<FileReader, RestoreError> {
    let reader = open(path, activity)?;
    if reader.header() != header {
        let why = "the file was replaced while it was read".to_owned();
        return Err(RestoreError::Io { what: path_string(path), why });
    }
    Ok(reader)
}

fn rows_error(error: std::io::Error) -> SnapshotError {
    SnapshotError::Rows(error.to_string())
}

/// The content of a snapshot. Each sealed token was unsealed once, to check it.
pub struct SnapshotContent {
    pub state: State,
    pub position: StatePosition,
    pub token_count: u64,
    pub trailer: Trailer,
}

/// Loads the rows of a snapshot as they are read, and checks its tokens.
struct Loader {
    hsm: Arc<Hsm>,
    /// Runs the asynchronous calls that open domain keys.
    runtime: Handle,
}

/// The KMS keys whose tokens were not read yet, by key material.
type ExpectedTokens = BTreeMap<KeyMaterialId, KeyId>;

impl Loader {
    /// Reads the snapshot to its end. Blocks.
    fn read(
        &self,
        reader: FileReader,
        opener: FileOpener,
    ) -> Result<SnapshotContent, RestoreError> {
        let header = reader.header().clone();
        let (mut rows, mut loaded, mut token_count) = (Batch::default(), None, 0);
        let read = reader.rows::<RestoreError>(opener, &mut |table, key, value| {
            match table {
                Table::UsageHistory => {}
                Table::Tokens => {
                    if loaded.is_none() {
                        loaded = Some(self.load(std::mem::take(&mut rows))?);
                    }
                    self.check_token(loaded.as_mut().map(|(.., expected)| expected), key, value)?;
                    token_count += 1;
                }
                _ => rows.put(table, key, value.to_vec()),
            }
            Ok(RowControl::Continue)
        })?;
        let ReadOutcome::Complete(trailer) = read else {
            return Err(SnapshotError::Rows("the rows were not read to the end".into()).into());
        };
        let (state, position, expected) = match loaded {
            Some(loaded) => loaded,
            // The snapshot has no tokens.
            None => self.load(rows)?,
        };
        if let Some((material, key)) = expected.first_key_value() {
            let what = format!("the sealed token of material {material} of key {key} is missing");
            return Err(SnapshotError::Rows(what).into());
        }
        let content = SnapshotContent { state, position, token_count, trailer };
        content.check(&header, &self.hsm)?;
        Ok(content)
    }

    /// Loads the state from all rows except tokens, and opens its domain keys, which the tokens need.
    fn load(&self, rows: Batch) -> Result<(State, StatePosition, ExpectedTokens), RestoreError> {
        let store = MemStore::default();
        store.write(rows, false).map_err(SnapshotError::Io)?;
        let state = State::load(&store).map_err(rows_error)?;
        let position = state_position(&store).map_err(rows_error)?;
        self.runtime.block_on(OfflineHsm::open_domain_keys(&self.hsm, &state))?;
        let expected = state.keys().flat_map(|key| {
            let present = key.materials.iter().filter(|material| key.has_token(&material.id));
            present.map(|material| (material.id, key.id))
        });
        let expected = expected.collect();
        Ok((state, position, expected))
    }

    fn check_token(
        &self,
        expected: Option<&mut ExpectedTokens>,
        row_key: &[u8],
        value: &[u8],
    ) -> Result<(), SnapshotError> {
        let material = <[u8; 32]>::try_from(row_key).map(KeyMaterialId::new);
        let material = material
            .map_err(|_| SnapshotError::Rows("a token has an invalid material id".into()))?;
        let key = expected.and_then(|expected| expected.remove(&material)).ok_or_else(|| {
            SnapshotError::Rows(format!(
                "there is a token of material {material}, but no key with this material"
            ))
        })?;
        let token = SealedToken::from_bytes(value.to_vec());
        self.hsm.check(Sealed::Material(key, material), &token).map_err(|error| {
            SnapshotError::Rows(format!(
                "the sealed token of key {key} cannot be unsealed: {error}"
            ))
        })
    }
}

impl SnapshotContent {
    /// Reads and checks a snapshot. The caller checks the signature.
    pub async fn read(
        mut reader: FileReader,
        offline_hsm: &OfflineHsm,
    ) -> Result<Self, RestoreError> {
        let opener = offline_hsm.opener(&mut reader).await?;
        let loader = Loader { hsm: Arc::clone(&offline_hsm.hsm), runtime: Handle::current() };
        RealEnv.blocking(move || loader.read(reader, opener)).await
    }

    /// Checks the content against the header, and for contradictions.
    fn check(&self, header: &Header, hsm: &Hsm) -> Result<(), SnapshotError> {
        let state = &self.state;
        let invalid = |what: String| Err(SnapshotError::Rows(what));
        let Some(facts) = &state.region else { return invalid("they belong to no Region".into()) };
        let in_header = (header.region.as_str(), header.region_id()?, header.applied, header.keys);
        let in_rows = (
            facts.region.as_str(),
            facts.region_id,
            self.position.applied,
            state.key_count() as u64,
        );
        if in_header != in_rows {
            return invalid(
                "the header names another Region, another log index or another number of keys"
                    .into(),
            );
        }
        for store in state.key_stores() {
            let id = store.id;
            if let Err(error) = hsm.open_store_credential(id, &store.credential) {
                return invalid(format!(
                    "the credential of custom key store {id} cannot be unsealed: {error}"
                ));
            }
        }
        if let Some(key) = state.resurrected_key() {
            return invalid(format!("key {key} exists although it has a tombstone"));
        }
        if let Some(key) = state.region_key() {
            hsm.check(Sealed::TransferKey, &key.private_key)
                .map_err(|it| SnapshotError::Hsm(it.into()))?;
        }
        keyward_service::open_authority(hsm, facts)
            .map(drop)
            .or_else(|error| invalid(format!("the Region's authority cannot be opened: {error}")))
    }
}
