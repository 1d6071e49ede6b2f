//! What is left of a Region besides the backup: other snapshots, and the stores of its nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use keyward_model::lineage::{JournalPosition, Place};
use keyward_model::{CustomKeyStoreId, KeyId, KeyMaterialId, Timestamp};
use keyward_sealed::SealedToken;

use super::RestorePlan;
use super::timeline::{continues, sort};
use crate::apply::apply;
use crate::backups::journal::JournalEntry;
use crate::codec;
use crate::command::envelope::Envelope;
use crate::keys::rows::Tombstone;
use crate::mem_store::MemStore;
use crate::state::State;
use crate::store::{Batch, Change, Store, StoreSnapshot, Table};

/// Collects the rows of a [`RestoreSource`].
#[derive(Default)]
pub struct SourceRows {
    rows: Batch,
    tokens: BTreeMap<KeyMaterialId, SealedToken>,
    /// The positions in its journal. A snapshot has only its last one.
    passed: BTreeSet<JournalPosition>,
}

/// A snapshot, or the stores of a stopped node, from any history of the Region.
pub struct RestoreSource {
    pub(super) applied: State,
    /// The state after the log entries that the node had not applied. They may have been
    /// acknowledged, or never committed.
    pub(super) with_log: Option<State>,
    tokens: BTreeMap<KeyMaterialId, SealedToken>,
    /// The positions in its journal. A snapshot has only its last one.
    passed: BTreeSet<JournalPosition>,
}

/// A sealed secret of a source. A restore takes it only if it opens.
#[derive(Clone, Copy)]
pub enum SourceSecret<'a> {
    /// A material of a key.
    Material(KeyId, KeyMaterialId, &'a SealedToken),
    /// The credential of a custom key store.
    Credential(CustomKeyStoreId, &'a SealedToken),
}

impl SourceRows {
    /// Adds a row of a state store.
    pub fn add(&mut self, table: Table, key: &[u8], value: &[u8]) {
        match (table, <[u8; 32]>::try_from(key)) {
            (Table::Tokens, Ok(id)) => {
                self.tokens.insert(KeyMaterialId::new(id), SealedToken::from_bytes(value.to_vec()));
            }
            (Table::Journal, _) => {
                let entry = codec::decode::<JournalEntry>(value).ok();
                if let Some((number, entry)) = key.try_into().ok().zip(entry) {
                    let number = u64::from_be_bytes(number);
                    self.passed.insert(JournalPosition { number, mark: entry.mark });
                }
            }
            _ if !table.is_in_memory() => {}
            _ => self.rows.put(table, key, value.to_vec()),
        }
    }

    /// Loads the rows. `unapplied` are the commands that follow them in the node's log.
    ///
    /// # Errors
    /// A row cannot be decoded.
    pub fn finish(mut self, unapplied: &[Envelope]) -> io::Result<RestoreSource> {
        let store = MemStore::default();
        store.write(std::mem::take(&mut self.rows), false)?;
        let applied = State::load(&store)?;
        let mut state = applied.clone();
        self.passed.insert(state.journal().head());
        for envelope in unapplied {
            let mut batch = Batch::default();
            // A rejected command has changed nothing, as on the node.
            drop(apply(&mut state, &mut batch, envelope));
            self.passed.insert(state.journal().head());
            for change in batch.changes {
                if let Change::Put(Table::Tokens, key, value) = change {
                    self.add(Table::Tokens, &key, &value);
                }
            }
        }
        let with_log = (!unapplied.is_empty()).then_some(state);
        Ok(RestoreSource { applied, with_log, tokens: self.tokens, passed: self.passed })
    }
}

impl RestoreSource {
    /// Reads a node's state store. `unapplied` are the commands that follow it in the node's log.
    ///
    /// # Errors
    /// A row cannot be read or decoded.
    pub fn read(store: &dyn StoreSnapshot, unapplied: &[Envelope]) -> io::Result<Self> {
        let mut rows = SourceRows::default();
        let is_needed =
            |it: &Table| it.is_in_memory() || matches!(*it, Table::Tokens | Table::Journal);
        for table in Table::STATE.into_iter().filter(is_needed) {
            store.scan(table, &mut |key, value| {
                rows.add(table, key, value);
                Ok(())
            })?;
        }
        rows.finish(unapplied)
    }

    /// Returns the last state that the source shows.
    #[must_use]
    pub fn state(&self) -> &State {
        self.with_log.as_ref().unwrap_or(&self.applied)
    }

    /// Returns the states before and after the log.
    pub fn states(&self) -> impl Iterator<Item = &State> {
        std::iter::once(&self.applied).chain(&self.with_log)
    }

    /// Returns whether the source is the state at a place, or has followed from it.
    #[must_use]
    pub fn has_passed(&self, place: &Place) -> bool {
        self.state().has_passed(place) || self.passed.contains(&place.position)
    }

    /// Returns the deletions that `backup` lacks. One that only the log has gets the number zero.
    fn deletions<'a>(&'a self, backup: &'a State) -> impl Iterator<Item = Tombstone> + 'a {
        let state = self.state();
        let is_news = move |key: &KeyId| match (backup.key(key), backup.generation_of(key)) {
            (None, _) => !backup.tombstones().contains_key(key),
            // The backup may have a replica that was created after this deletion.
            (Some(_), Some(generation)) => state.deleted_generation_of(key) >= generation,
            (Some(_), None) => true,
        };
        state.tombstones().values().filter(move |row| is_news(&row.key)).map(|row| {
            let is_applied = self.applied.tombstones().get(&row.key) == Some(row);
            Tombstone { number: if is_applied { row.number } else { 0 }, ..Tombstone::clone(row) }
        })
    }
}

impl RestorePlan {
    /// Returns the part of a plan that follows from the sources. Keys in `resurrect` are restored
    /// although a source has deleted them. `opens` unseals a secret, to check it.
    pub fn from_sources(
        backup: &State,
        sources: &[RestoreSource],
        resurrect: &[KeyId],
        opens: &dyn Fn(SourceSecret<'_>) -> bool,
    ) -> Self {
        let mut deleted: BTreeMap<KeyId, Tombstone> = BTreeMap::new();
        for row in sources.iter().flat_map(|source| source.deletions(backup)) {
            let is_first = deleted.get(&row.key).is_none_or(|known| known.number < row.number);
            if is_first && !resurrect.contains(&row.key) {
                deleted.insert(row.key, row);
            }
        }
        let later: Vec<State> = sources.iter().flat_map(RestoreSource::states).cloned().collect();
        let imports = backup.keys().flat_map(|key| key.imports.iter().map(|it| (key.id, it)));
        let deleted_materials = imports.filter_map(|(key, (material, import))| {
            (last_deletion(&later, material)? >= import.imported?).then_some((key, *material))
        });
        let deleted_materials: BTreeSet<_> = deleted_materials.collect();
        let mut plan = Self { later, ..Self::default() };
        let backup_has = |key: KeyId, material: KeyMaterialId| {
            let own = backup.key(&key).filter(|_| !deleted.contains_key(&key));
            own.is_some_and(|own| own.material(&material).is_some() && own.has_token(&material))
                && !deleted_materials.contains(&(key, material))
        };
        for source in sources {
            for key in source.states().flat_map(|it| it.keys()) {
                for material in key.materials.iter().map(|material| material.id) {
                    if !backup_has(key.id, material)
                        && !plan.tokens.contains_key(&(key.id, material))
                        && let Some(token) = source.tokens.get(&material)
                        && opens(SourceSecret::Material(key.id, material, token))
                    {
                        plan.tokens.insert((key.id, material), token.clone());
                    }
                }
            }
        }
        let mut states: Vec<&State> = sources.iter().map(RestoreSource::state).collect();
        sort(&mut states);
        for store in states.into_iter().flat_map(|it| it.key_stores()) {
            if backup.key_store(&store.id).is_none()
                && opens(SourceSecret::Credential(store.id, &store.credential))
            {
                plan.key_stores.insert(store.id, Arc::clone(store));
            }
        }
        plan.deleted = deleted.into_values().collect();
        plan.deleted_materials = deleted_materials.into_iter().collect();
        plan
    }
}

/// Returns whether one of the sources has deleted a key that `backup` has not.
#[must_use]
pub fn is_deleted_later(backup: &State, sources: &[RestoreSource], key: &KeyId) -> bool {
    backup.tombstone(key).is_none()
        && sources.iter().any(|source| source.state().tombstones().contains_key(key))
}

/// Returns when one of the states last deleted an imported material.
pub(super) fn last_deletion<'a>(
    states: impl IntoIterator<Item = &'a State>,
    material: &KeyMaterialId,
) -> Option<Timestamp> {
    let rows = states.into_iter().filter_map(|state| state.last_material_deletions().get(material));
    rows.map(|deletion| deletion.deleted).max()
}

impl State {
    /// Returns whether this state has followed from `other`, or has merged it.
    #[must_use]
    pub fn succeeds(&self, other: &Self) -> bool {
        continues(self, other) || other.place().is_some_and(|place| self.includes(&place))
    }

    /// Returns the keys that this state has deleted, and that `other` still has.
    pub fn deleted_of<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = KeyId> + 'a {
        let deleted = self.tombstones().keys().filter(|key| self.key(key).is_none());
        deleted.filter(|key| other.key(key).is_some()).copied()
    }

    /// Returns the generation of a multi-Region key that this Region has.
    pub(super) fn generation_of(&self, key: &KeyId) -> Option<u64> {
        Some(self.multi_region(key)?.replication.as_ref()?.generation)
    }

    /// Returns the last generation of a multi-Region key that this Region has deleted, or zero.
    pub(super) fn deleted_generation_of(&self, key: &KeyId) -> u64 {
        let row = self.multi_region(key).zip(self.region.as_ref());
        row.map_or(0, |(row, facts)| row.deleted_generation(&facts.region))
    }
}
