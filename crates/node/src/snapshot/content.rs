//! The content of a snapshot: read once from start to end, decrypted, checked, and written to a
//! store.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;
use std::sync::Arc;

use keyward_console::progress;
use keyward_hsm::{FileOpener, Hsm, SealedToken};
use keyward_model::{KeyId, KeyMaterialId};
use keyward_raft::{StatePosition, state_position};
use keyward_snapshot::{Header, ReadOutcome, Reader, RowControl, SnapshotError, Trailer};
use keyward_state::{Batch, MemStore, State, Store, Table};
use tokio::runtime::Handle;

use super::offline_hsm::OfflineHsm;
use super::restore_error::{RestoreError, io_error};

/// The number of rows in a batch.
const BATCH_ROWS: usize = 2000;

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
    let file = File::open(path).map_err(io_error("read", path))?;
    let length = file.metadata().map_err(io_error("read", path))?.len();
    let report = Box::new(progress(Some(length), activity));
    let inner = BufReader::with_capacity(256 * 1024, file);
    Reader::open(ProgressReader { inner, bytes: 0, report }).map_err(|error| RestoreError::Io {
        what: path.display().to_string(),
        why: keyward_model::describe(&error),
    })
}

/// The rows of a snapshot that come before its keys, for example domain keys and tombstones.
pub struct Preamble {
    /// The Region's state, without keys.
    pub state: State,
    pub position: StatePosition,
}

/// Reads a snapshot up to its keys.
pub fn read_preamble(reader: FileReader, opener: FileOpener) -> Result<Preamble, RestoreError> {
    let store = MemStore::default();
    let mut batch = Batch::default();
    let read = reader.rows::<RestoreError>(opener, &mut |table, key, value| {
        if matches!(table, Table::Keys | Table::Tokens) {
            return Ok(RowControl::Stop);
        }
        batch.put(table, key, value.to_vec());
        Ok(RowControl::Continue)
    });
    read?;
    store.write(batch, true).map_err(SnapshotError::Io)?;
    let state = State::load(&store).map_err(rows_error)?;
    let position = state_position(&store).map_err(rows_error)?;
    Ok(Preamble { state, position })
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

/// Writes the rows of a snapshot to a store as they are read.
pub struct Importer<'a> {
    pub hsm: &'a Arc<Hsm>,
    pub store: &'a dyn Store,
    /// Whether the sealed tokens are written to the store. They are checked in any case.
    pub keep_tokens: bool,
    /// Deleted keys, whose tokens are not written.
    pub deleted: &'a BTreeSet<KeyId>,
    /// Runs the asynchronous calls that open domain keys.
    pub runtime: Handle,
}

/// The KMS keys whose tokens were not read yet, by key material.
type ExpectedTokens = BTreeMap<KeyMaterialId, KeyId>;

impl Importer<'_> {
    /// Reads the snapshot to its end. Blocks.
    pub fn import(
        &self,
        reader: FileReader,
        opener: FileOpener,
    ) -> Result<SnapshotContent, RestoreError> {
        let header = reader.header().clone();
        let mut batch = Batch::default();
        let mut loaded: Option<(State, ExpectedTokens)> = None;
        let mut token_count = 0;
        let read = reader.rows::<RestoreError>(opener, &mut |table, key, value| {
            if batch.changes.len() >= BATCH_ROWS || (table == Table::Tokens && loaded.is_none()) {
                self.put(std::mem::take(&mut batch), false)?;
            }
            if table != Table::Tokens {
                batch.put(table, key, value.to_vec());
                return Ok(RowControl::Continue);
            }
            if loaded.is_none() {
                loaded = Some(self.load()?);
            }
            let expected = loaded.iter_mut().map(|(_, expected)| expected).next();
            let owner = self.check_token(expected, key, value)?;
            token_count += 1;
            if self.keep_tokens && !self.deleted.contains(&owner) {
                batch.put(table, key, value.to_vec());
            }
            Ok(RowControl::Continue)
        })?;
        let ReadOutcome::Complete(trailer) = read else {
            return Err(SnapshotError::Rows("the rows were not read to the end".into()).into());
        };
        self.put(batch, true)?;
        let (state, expected) = match loaded {
            Some(loaded) => loaded,
            // The snapshot has no tokens.
            None => self.load()?,
        };
        if let Some((material, key)) = expected.first_key_value() {
            let what = format!("the sealed token of material {material} of key {key} is missing");
            return Err(SnapshotError::Rows(what).into());
        }
        let position = state_position(self.store).map_err(rows_error)?;
        let content = SnapshotContent { state, position, token_count, trailer };
        content.check(&header, self.hsm)?;
        Ok(content)
    }

    fn put(&self, batch: Batch, sync: bool) -> Result<(), SnapshotError> {
        Ok(self.store.write(batch, sync)?)
    }

    /// Loads the state and opens its domain keys, which the tokens need. All rows except tokens are
    /// in the store.
    fn load(&self) -> Result<(State, ExpectedTokens), RestoreError> {
        let state = State::load(self.store).map_err(rows_error)?;
        self.runtime.block_on(OfflineHsm::open_domain_keys(self.hsm, &state))?;
        let expected = state.keys().flat_map(|key| {
            let present = key.materials.iter().filter(|material| key.has_token(&material.id));
            present.map(|material| (material.id, key.id))
        });
        let expected = expected.collect();
        Ok((state, expected))
    }

    fn check_token(
        &self,
        expected: Option<&mut ExpectedTokens>,
        row_key: &[u8],
        value: &[u8],
    ) -> Result<KeyId, SnapshotError> {
        let material = <[u8; 32]>::try_from(row_key).map(KeyMaterialId::new);
        let material = material
            .map_err(|_| SnapshotError::Rows("a token has an invalid material id".into()))?;
        let key = expected.and_then(|expected| expected.remove(&material)).ok_or_else(|| {
            SnapshotError::Rows(format!(
                "there is a token of material {material}, but no key with this material"
            ))
        })?;
        let token = SealedToken::from_bytes(value.to_vec());
        self.hsm.verify_token(key, material, &token).map_err(|error| {
            SnapshotError::Rows(format!(
                "the sealed token of key {key} cannot be unsealed: {error}"
            ))
        })?;
        Ok(key)
    }
}

impl SnapshotContent {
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
            let (id, label) = (store.id, keyward_state::store_credential_label(store.id));
            if let Err(error) = hsm.open_secret(&store.credential, &label) {
                return invalid(format!(
                    "the credential of custom key store {id} cannot be unsealed: {error}"
                ));
            }
        }
        if let Some(key) = state.resurrected_key() {
            return invalid(format!("key {key} exists although it has a tombstone"));
        }
        if let Some(key) = &state.region_key {
            hsm.verify_transfer_key(&key.private_key)?;
        }
        keyward_service::open_authority(hsm, facts)
            .map(drop)
            .or_else(|error| invalid(format!("the Region's authority cannot be opened: {error}")))
    }
}
