//! Writes the [journal](super::journal), and applies the backup rule.

use std::sync::Arc;

use keyward_model::lineage::JournalPosition;
use keyward_model::{KeyId, KeyMaterialId, RegionVersion, Timestamp};

use super::journal::{Confirmation, ENTRIES_KEPT, Journal, JournalEntry, WaitingMaterial};
use crate::backups::BackupsPart;
use crate::backups::journal::{JournalTable, WaitingMaterialsTable};
use crate::tx::Tx;

/// The length of [`Journal::restored`].
const RESTORED_MAX: usize = 256;

impl Tx<'_, BackupsPart> {
    /// Makes the running command a change that jobs store without delay. Returns its number.
    pub(crate) fn await_this_change(&mut self) -> u64 {
        let journal = Arc::make_mut(&mut self.state.journal);
        journal.awaited = journal.changes.total + 1;
        journal.awaited
    }

    pub(crate) fn set_backup_rule(&mut self, is_required: bool) {
        self.await_this_change();
        Arc::make_mut(&mut self.state.journal).is_required = is_required;
        if !is_required {
            self.release_materials(u64::MAX);
        }
    }

    pub(crate) fn confirm(&mut self, &Confirmation { changes, materials, next }: &Confirmation) {
        let mut journal = Journal::clone(&self.state.journal);
        if changes <= journal.changes.stored || changes < journal.base {
            return;
        }
        for (backlog, stored) in
            [(&mut journal.changes, changes), (&mut journal.materials, materials)]
        {
            (backlog.stored, backlog.since) = (stored, backlog.since.max(next).min(self.date()));
        }
        journal.confirmed = Some(self.date());
        self.put_journal(journal);
        self.release_materials(changes);
    }

    fn release_materials(&mut self, stored: u64) {
        for row in self.state.waiting.clone().values().filter(|row| row.change <= stored) {
            self.batch.delete::<WaitingMaterialsTable>(&(row.key, row.material));
            self.state.waiting.remove_mut(&(row.key, row.material));
        }
    }

    /// Begins the journal of a restored Region. All that it has so far comes from a backup.
    pub(crate) fn restore_journal(&mut self, is_required: bool) {
        if self.state.version() >= RegionVersion::JOURNAL {
            let Journal { changes, materials, .. } = *self.state.journal;
            let next = Timestamp(0);
            self.confirm(&Confirmation {
                changes: changes.total,
                materials: materials.total,
                next,
            });
            self.set_backup_rule(is_required);
        }
    }

    /// Notes that the Region has all of these states. `record_change` writes the row.
    pub(crate) fn note_restored(&mut self, positions: impl Iterator<Item = JournalPosition>) {
        if self.state.version() >= RegionVersion::JOURNAL {
            let restored = &mut Arc::make_mut(&mut self.state.journal).restored;
            // A state from before the journal has no position.
            for position in positions.filter(|it| it.number > 0) {
                restored.retain(|known| *known != position);
                restored.push(position);
            }
            restored.drain(..restored.len().saturating_sub(RESTORED_MAX));
        }
    }

    pub(crate) fn put_journal_entry(&mut self, number: u64, entry: &JournalEntry) {
        self.batch.put_at::<JournalTable>(&number, entry);
        if number > ENTRIES_KEPT {
            self.batch.delete::<JournalTable>(&(number - ENTRIES_KEPT));
        }
    }

    /// Counts a new material. If the backup rule is on, the material must wait for a backup.
    pub(crate) fn note_new_material(&mut self, key: KeyId, material: KeyMaterialId) {
        // `record_change` writes this row.
        let now = self.date();
        Arc::make_mut(&mut self.state.journal).materials.add(now);
        self.await_backup_of(key, material);
    }

    /// If the backup rule is on, makes a material wait until a job has stored the running command.
    pub(crate) fn await_backup_of(&mut self, key: KeyId, material: KeyMaterialId) {
        if self.state.journal.is_required {
            let change = self.await_this_change();
            self.put_waiting(WaitingMaterial { key, material, change });
        }
    }
}

impl BackupsPart {
    /// Turns the backup rule on in a source of a restore, if it was on in `then`.
    pub(crate) fn keep_backup_rule(&mut self, then: &Self) {
        Arc::make_mut(&mut self.journal).is_required |= then.journal.is_required;
    }
}
