//! Finds what was deleted or revoked after the backup. The sources are data directories of lost
//! nodes and later snapshots, which `--tombstones` names.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use keyward_env::{Env, RealEnv};
use keyward_model::{KeyId, KeyMaterialId, KeyState, Timestamp};
use keyward_raft::read_stopped_stores;
use keyward_snapshot::{RowControl, SnapshotError};
use keyward_state::{
    Batch, Command, Envelope, Key, MaterialDeletion, MemStore, RegionSummary, State, Store, Table,
    Tombstone, apply, codec,
};

use super::content::open;
use super::offline_hsm::OfflineHsm;
use super::restore_error::RestoreError;

/// The deletions that the sources show.
#[derive(Debug, Default)]
pub struct LaterDeletions {
    /// Deleted keys, with their tombstones.
    pub deleted: BTreeMap<KeyId, Tombstone>,
    /// Keys that a lost node's log deletes, in entries that the node had not applied. So these
    /// deletions may not have been acknowledged. A replica can be created and deleted again: the
    /// value is the number of the key's last deletion that the node had applied, or 0.
    pub in_log: BTreeMap<KeyId, u64>,
    /// Keys that are pending deletion in one of the sources.
    pub pending_deletion: BTreeSet<KeyId>,
    /// The time of the last deletion of each imported material.
    pub materials: BTreeMap<KeyMaterialId, Timestamp>,
    /// The states of the sources, which show their revocations. A node's state is here before and
    /// after the entries that it had not applied, because these may not have been committed.
    pub states: Vec<State>,
}

/// Whether a source's table is needed for its state.
fn is_loaded(table: Table) -> bool {
    !matches!(table, Table::Tokens | Table::UsageHistory)
}

fn decode_row<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    codec::decode(bytes).map_err(io::Error::other)
}

impl LaterDeletions {
    /// Reads the sources, which are data directories of lost nodes and later snapshots. All must
    /// belong to the Region `region_id`.
    pub async fn read(
        offline_hsm: &OfflineHsm,
        sources: &[PathBuf],
        region_id: [u8; 16],
    ) -> Result<Self, RestoreError> {
        let mut later = Self::default();
        for source in sources {
            later = if source.is_dir() {
                let directory = source.clone();
                RealEnv.blocking(move || later.read_directory(&directory, region_id)).await?
            } else {
                later.read_snapshot(offline_hsm, source, region_id).await?
            };
        }
        Ok(later)
    }

    fn read_directory(
        mut self,
        directory: &Path,
        region_id: [u8; 16],
    ) -> Result<Self, RestoreError> {
        // The source is the data directory, or the directory that contains it.
        let inner = directory.join("data");
        let directory = if inner.join("state").is_dir() { inner } else { directory.to_owned() };
        let source_error = |why: String| {
            let path = directory.display().to_string();
            RestoreError::DeletionSource { path, why }
        };
        let read = read_stopped_stores::<RealEnv>(&directory, &mut |rows, in_log| {
            let found = RegionSummary::read(rows)?.map(|summary| summary.region.region_id);
            if found != Some(region_id) {
                return Err(io::Error::other("it belongs to another Region"));
            }
            let mut all = Batch::default();
            for table in Table::STATE.into_iter().filter(|table| is_loaded(*table)) {
                rows.scan(table, &mut |key, bytes| self.add_row(&mut all, table, key, bytes))?;
            }
            self.add_states(all, in_log)?;
            for envelope in in_log {
                if let Command::DeleteImportedMaterial { material, .. } = envelope.command {
                    self.add_material(material, envelope.time);
                }
                let Command::DeleteKey { key, .. } = &envelope.command else { continue };
                let applied = match rows.get(Table::Tombstones, key.bytes())? {
                    Some(bytes) => decode_row::<Tombstone>(&bytes)?.number,
                    None => 0,
                };
                let last = self.in_log.entry(*key).or_default();
                *last = applied.max(*last);
            }
            Ok(())
        });
        read.map_err(|error| {
            source_error(format!(
                "{error} (expected: the data directory of a lost node that is stopped, or a later \
                 snapshot)"
            ))
        })?;
        Ok(self)
    }

    async fn read_snapshot(
        mut self,
        offline_hsm: &OfflineHsm,
        path: &Path,
        region_id: [u8; 16],
    ) -> Result<Self, RestoreError> {
        let reader = open(path, "reading tombstones")?;
        if reader.header().region_id()? != region_id {
            let path = path.display().to_string();
            return Err(RestoreError::DeletionSource {
                path,
                why: "it belongs to another Region".into(),
            });
        }
        let key = offline_hsm.recovery_key.as_ref();
        if let Some(key) = key.filter(|key| key.is_named_by(reader.header())) {
            key.unlock(path, &offline_hsm.hsm).await.map_err(|error| {
                let path = path.display().to_string();
                RestoreError::DeletionSource { path, why: keyward_model::describe(&error) }
            })?;
        }
        let opener = offline_hsm.opener(reader.header()).await?;
        let read = move || {
            let mut all = Batch::default();
            reader.rows::<SnapshotError>(opener, &mut |table, key, bytes| {
                if is_loaded(table) {
                    self.add_row(&mut all, table, key, bytes)?;
                }
                Ok(if table == Table::Tokens { RowControl::Stop } else { RowControl::Continue })
            })?;
            self.add_states(all, &[]).map_err(SnapshotError::Io)?;
            Ok(self)
        };
        RealEnv.blocking(read).await
    }

    /// Notes what a row says about deletions, and adds it to the rows of its source.
    fn add_row(
        &mut self,
        all: &mut Batch,
        table: Table,
        key: &[u8],
        bytes: &[u8],
    ) -> io::Result<()> {
        match table {
            Table::Tombstones => self.add_tombstone(decode_row(bytes)?),
            Table::Keys => self.add_key(&decode_row(bytes)?),
            Table::MaterialDeletions => {
                let deletion: MaterialDeletion = decode_row(bytes)?;
                self.add_material(deletion.material, deletion.deleted);
            }
            _ => {}
        }
        all.put(table, key, bytes.to_vec());
        Ok(())
    }

    fn add_states(&mut self, rows: Batch, in_log: &[Envelope]) -> io::Result<()> {
        let store = MemStore::default();
        store.write(rows, true)?;
        let mut state = State::load(&store)?;
        if !in_log.is_empty() {
            self.states.push(state.clone());
        }
        for envelope in in_log {
            // A rejected command has changed nothing, as on the node.
            drop(apply(&mut state, &mut Batch::default(), envelope));
        }
        self.states.push(state);
        Ok(())
    }

    fn add_tombstone(&mut self, tombstone: Tombstone) {
        // A replica can be deleted several times. Several sources can know of it.
        let known = self.deleted.get(&tombstone.key);
        if known.is_none_or(|known| known.number < tombstone.number) {
            self.deleted.insert(tombstone.key, tombstone);
        }
    }

    fn add_key(&mut self, key: &Key) {
        if key.state == KeyState::PendingDeletion {
            self.pending_deletion.insert(key.id);
        }
    }

    fn add_material(&mut self, material: KeyMaterialId, deleted: Timestamp) {
        let last = self.materials.entry(material).or_insert(deleted);
        *last = deleted.max(*last);
    }

    /// Forgets deletions that the backup already contains. A replica that was created again and
    /// then deleted again counts as deleted later. `backup` is the state without keys: with them,
    /// it would hide the tombstones of replicas that were created again.
    pub fn remove_known(&mut self, backup: &State) {
        // What an earlier state lacks was not revoked, but created since.
        self.states.retain(|state| state.time >= backup.time);
        self.deleted.retain(|key, later| {
            backup.tombstone(key).is_none_or(|known| known.number < later.number)
        });
        // The backup's deletion is the one in the log, unless the node had applied it already.
        self.in_log.retain(|key, applied| {
            backup.tombstone(key).is_none_or(|known| known.number <= *applied)
        });
    }

    /// Returns whether a key was deleted after the backup.
    pub fn contains(&self, key: &KeyId) -> bool {
        self.deleted.contains_key(key) || self.in_log.contains_key(key)
    }

    /// Returns the deleted keys, except those that are to be restored.
    pub fn keys_except(&self, resurrected: &[KeyId]) -> BTreeSet<KeyId> {
        let all = self.deleted.keys().chain(self.in_log.keys());
        all.filter(|key| !resurrected.contains(key)).copied().collect()
    }

    /// Returns the tombstones of deleted keys. If only a log shows a deletion, the tombstone is
    /// built from the backup.
    pub fn tombstones(&self, keys: &BTreeSet<KeyId>, backup: &State) -> Vec<Tombstone> {
        let build = |id: &KeyId| {
            let key = backup.key(id)?;
            Some(Tombstone {
                key: *id,
                account: key.account,
                due: key.deletion_date.unwrap_or(backup.time),
                deleted: backup.time,
                number: 0,
                materials: Vec::new(),
            })
        };
        keys.iter().filter_map(|id| self.deleted.get(id).cloned().or_else(|| build(id))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tombstone(key: KeyId, number: u64) -> Tombstone {
        Tombstone {
            key,
            account: "111122223333".parse().unwrap(),
            due: Timestamp(0),
            deleted: Timestamp(0),
            number,
            materials: Vec::new(),
        }
    }

    #[test]
    fn a_deletion_in_a_log_is_forgotten_if_the_backup_contains_it() {
        let [known, later, deleted_again] =
            [1, 2, 3].map(|byte| KeyId::from_parts(true, [byte; 16]));
        let store = MemStore::default();
        let mut batch = Batch::default();
        for row in [tombstone(known, 1), tombstone(deleted_again, 2)] {
            batch.put(Table::Tombstones, *row.key.bytes(), codec::encode(&row));
        }
        store.write(batch, true).unwrap();
        let backup = State::load(&store).unwrap();
        // The node had applied the first deletion of the last key, and not the second one.
        let in_log = BTreeMap::from([(known, 0), (later, 0), (deleted_again, 2)]);
        let mut deletions = LaterDeletions { in_log, ..LaterDeletions::default() };
        deletions.remove_known(&backup);
        assert!(!deletions.contains(&known));
        assert_eq!(deletions.keys_except(&[]), BTreeSet::from([later, deleted_again]));
    }
}
