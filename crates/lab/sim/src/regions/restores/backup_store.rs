//! A backup store in memory. The shipped catalog orders it, and the shipped reader joins its parts.

use std::error::Error;
use std::sync::Arc;

use keyward_env::OsEntropy;
use keyward_hsm::{ARENA_BYTES_MIN, ArenaConfig, Hsm, HsmConfig, MemoryRoot, RecoverySecret};
use keyward_service::StoredHistory;
use keyward_snapshot::{
    Catalog, Header, Listed, Part, Reader, RowControl, SnapshotError, Standing,
};
use keyward_state::{Batch, MemStore, Store};

const RECOVERY_KEY: [u8; 32] = [7; 32];

pub(super) fn recovery_key() -> RecoverySecret {
    RecoverySecret::from_bytes(&RECOVERY_KEY).expect("a recovery key")
}

/// What all jobs have stored. No object is ever replaced.
#[derive(Default)]
pub(super) struct BackupStore {
    pub snapshots: Vec<(Header, Vec<u8>)>,
    pub parts: Vec<Part>,
    /// Whether the store is just the mount point of a volume that is not mounted.
    pub is_bare: bool,
    /// Whether it throttles every request.
    pub is_down: bool,
    /// The number of the first snapshots that are in an archive. Only their labels can be read.
    pub archived: usize,
    /// How often a job has compared the Region with it, and stored a snapshot.
    pub runs: u64,
    /// Why a job has last failed.
    pub last_failure: String,
}

impl BackupStore {
    /// Returns a catalog in which each object is the index of its snapshot.
    pub fn catalog(&self) -> Catalog<usize> {
        let listed = self.snapshots.iter().enumerate().map(|(object, (header, _))| Listed {
            object,
            taken_ms: header.taken_ms,
            standing: Some(header.standing()),
        });
        let mut catalog = Catalog::new(listed.collect());
        for header in self.parts.iter().map(Part::header) {
            let standing = header.standing();
            catalog.note_change(&standing.history, standing.number(), header.taken_ms);
        }
        catalog
    }

    /// Returns the parts after a snapshot, by their last change.
    fn parts_after(&self, snapshot: usize) -> Vec<&Part> {
        let own = self.snapshots[snapshot].0.standing();
        let follows = |it: Standing| it.history == own.history && it.number() > own.number();
        let mut parts: Vec<_> =
            self.parts.iter().filter(|it| follows(it.header().standing())).collect();
        parts.sort_by_key(|part| part.header().standing().number());
        parts
    }

    /// Returns the last snapshot of each history, and what a job reports of it. The newest comes first.
    pub fn ends(&self) -> Vec<(usize, StoredHistory)> {
        let end = |listed: &Listed<usize>| {
            let last = self.parts_after(listed.object).pop().map(Part::header);
            let history = StoredHistory {
                snapshot: listed.object.to_string(),
                snapshot_number: listed.number(),
                end: last.unwrap_or(&self.snapshots[listed.object].0).standing().place()?,
                former_end: None,
                rank: listed.rank(),
            };
            Some((listed.object, history))
        };
        self.catalog().ends().filter_map(end).collect()
    }

    /// Returns whether the store has the snapshot or the part with this header, and a snapshot of its history.
    pub fn has(&self, header: &Header) -> bool {
        let mut all =
            self.snapshots.iter().map(|it| &it.0).chain(self.parts.iter().map(Part::header));
        all.any(|it| it.position() == header.position())
            && self.snapshots.iter().any(|(snapshot, _)| snapshot.history == header.history)
    }

    /// Returns whether the store has changes of a header's history that come after it.
    pub fn is_ahead_of(&self, header: &Header) -> bool {
        let all = self.snapshots.iter().map(|it| &it.0).chain(self.parts.iter().map(Part::header));
        let own = header.standing();
        all.map(Header::standing).any(|it| it.history == own.history && it.number() > own.number())
    }

    /// Returns the rows of a snapshot after its parts up to a time, and an HSM with none of the Region's
    /// roots in which their domain keys are open.
    pub fn open(
        &self,
        snapshot: usize,
        at_ms: i64,
    ) -> Result<(Arc<Hsm>, MemStore), Box<dyn Error>> {
        let (mut header, mut file) = (self.snapshots[snapshot].0.clone(), Vec::new());
        let mut parts = self.parts_after(snapshot);
        let count =
            parts.iter().rposition(|it| it.header().taken_ms <= at_ms).map_or(0, |at| at + 1);
        parts.truncate(count);
        for part in &parts {
            // A part of another job may have the same changes, or those before this one.
            if header.advance(part).is_ok() {
                part.enclose(&mut file)?;
            }
        }
        // As in a restore, the changes end early if a later snapshot continues them.
        let (catalog, reached) = (self.catalog(), header.standing());
        let is_continued =
            catalog.of_history(&reached.history).iter().any(|it| it.number() > reached.number());
        if !is_continued
            && parts.last().is_some_and(|last| last.header().position() != header.position())
        {
            let numbers = Vec::from_iter(parts.iter().map(|it| it.header().standing().number()));
            return Err(format!(
                "a part is missing, or is from another branch: snapshot {snapshot} reaches change {} \
                 with the parts up to {numbers:?}",
                reached.number()
            )
            .into());
        }
        file.extend(&self.snapshots[snapshot].1);
        // Opening draws no random numbers, so the seed still decides everything.
        let entropy = Arc::new(OsEntropy);
        let root = Arc::new(MemoryRoot::new(b"a new machine", entropy.clone(), true)?);
        let arena = ArenaConfig { bytes: ARENA_BYTES_MIN, grows: false, allow_unlocked: true };
        let hsm = Hsm::new(root, entropy, &HsmConfig { cache_max_entries: 64, arena })?;
        let mut reader = Reader::open(&file[..])?;
        let headers = reader.part_headers().chain([reader.header()]);
        for recovery in headers.filter_map(|header| header.recovery.as_ref()) {
            hsm.open_recovered(&recovery_key(), &recovery.domain_keys()?)?;
        }
        reader.open_parts(&hsm)?;
        let (opener, mut batch) =
            (hsm.open_file_key(&reader.header().file_key()?)?, Batch::default());
        reader.rows::<SnapshotError>(opener, &mut |table, key, value| {
            batch.put(table, key, value.to_vec());
            Ok(RowControl::Continue)
        })?;
        let rows = MemStore::default();
        rows.write(batch, true)?;
        Ok((hsm, rows))
    }
}
