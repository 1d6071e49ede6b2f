//! Writes the [journal](crate::journal), and applies the backup rule.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_model::limits::RETRY_WINDOW_MS;
use keyward_model::{ErrorCode, KeyId, KeyState, KmsError, Timestamp};

use super::{DONE, Tx};
use crate::codec;
use crate::command::Outcome;
use crate::journal::{
    BackupCommand, Confirmation, ENTRIES_KEPT, Journal, JournalEntry, JournalPosition,
    WaitingMaterial,
};
use crate::multi_region::HistoryId;
use crate::receipt::{CallId, Receipt, Subject};
use crate::recovery_key::RecoveryKey;
use crate::rows::{Key, RegionFacts};
use crate::state::{
    META_CLOCK, META_COUNTERS, META_JOURNAL, META_KEY_USES_SINCE, META_LAST_BACKUP, META_RETENTIONS,
};
use crate::store::{Change, Table};
use crate::tables::Urgency;
use crate::usage::META_USAGE;
use crate::version::RegionVersion;

/// The length of [`Journal::restored`].
const RESTORED_MAX: usize = 32;

/// Some rows can wait longer than the rest of their table.
fn urgency(table: Table, key: &[u8]) -> Urgency {
    match (table, key) {
        (Table::Meta, META_JOURNAL | META_USAGE | META_LAST_BACKUP | META_RETENTIONS | META_CLOCK) => {
            Urgency::Later
        }
        (Table::Meta, META_COUNTERS | META_KEY_USES_SINCE)
        // A session, which a restore ends anyway.
        | (Table::AccessKeys, [b'A', b'S', b'I', b'A', ..]) => Urgency::WithOthers,
        _ => table.urgency(),
    }
}

/// What the journal must know of the state before a change.
pub(super) struct Before {
    rows: usize,
    history: Option<HistoryId>,
    facts: Option<Arc<RegionFacts>>,
    recovery_key: Option<Arc<RecoveryKey>>,
}

fn waiting_row(row: &WaitingMaterial) -> Vec<u8> {
    codec::row_key(&(row.key, row.material))
}

impl Tx<'_> {
    pub(super) fn before_change(&self) -> Before {
        Before {
            rows: self.batch.changes.len(),
            history: self.state.history,
            facts: self.state.region.clone(),
            recovery_key: self.state.recovery_key.clone(),
        }
    }

    /// Adds an entry, if a backup needs what has changed since `before`. `id` is random.
    pub(super) fn record_change(
        &mut self,
        before: &Before,
        id: [u8; 16],
        author: Option<crate::AuthoredChange>,
    ) {
        let scrubbed: Vec<_> =
            self.batch.scrubbed.drain(..).map(|id| id.bytes().to_vec()).collect();
        let facts = self.state.region.as_ref();
        let Some(facts) = facts.filter(|it| it.version >= RegionVersion::JOURNAL) else { return };
        let written = self.batch.changes[before.rows..].iter().map(|change| match change {
            Change::Put(table, key, _) | Change::Delete(table, key) => {
                (*table, key, urgency(*table, key))
            }
            // Only totals of usage are removed in ranges.
            Change::DeleteRange(table, key, _) => (*table, key, Urgency::Later),
        });
        let number = self.state.journal.changes.total + 1;
        let is_urgent = written.clone().any(|(.., urgency)| urgency == Urgency::AtOnce);
        if !is_urgent && self.state.journal.awaited != number {
            return;
        }
        let mut journal = Journal::clone(&self.state.journal);
        if number == 1 {
            self.count_earlier_materials(&mut journal);
        }
        let former = before.facts.as_deref();
        if before.history != self.state.history
            || before.recovery_key != self.state.recovery_key
            || former.map(|it| (it.version, &it.ca_certificate))
                != Some((facts.version, &facts.ca_certificate))
        {
            journal.base = number;
        }
        if former.map(|it| it.active_domain_key) != Some(facts.active_domain_key)
            || written.clone().any(|(table, ..)| table == Table::DomainKeys)
        {
            journal.domain_keys_changed = number;
        }
        let id = u128::from_be_bytes(id);
        journal.mark = journal.mark.rotate_left(1) ^ (id >> 64) as u64 ^ id as u64;
        journal.changes.add(self.date());
        journal.counts = (self.state.key_count() as u64, self.state.tombstones.size() as u64);
        // Only a snapshot has the change that begins a base, so nobody asks for its rows.
        let written = written.chain(scrubbed.iter().map(|id| (Table::Tokens, id, Urgency::AtOnce)));
        let rows = written.filter(|row| row.2 != Urgency::Later && journal.base != number);
        let rows = rows.map(|(table, key, _)| (table.name().to_owned(), key.clone())).collect();
        let (mark, materials) = (journal.mark, journal.materials.total);
        let author = author.filter(|_| facts.version >= RegionVersion::RETIREMENT);
        let entry = JournalEntry { mark, made: self.date(), materials, rows, author };
        self.batch.put(Table::Journal, number.to_be_bytes(), codec::encode(&entry));
        if number > ENTRIES_KEPT {
            self.batch.delete(Table::Journal, (number - ENTRIES_KEPT).to_be_bytes());
        }
        self.put_journal(journal);
    }

    /// Counts the materials that an upgraded Region has got since its last backup.
    fn count_earlier_materials(&self, journal: &mut Journal) {
        let taken = self.state.last_backup.as_ref().map(|last| last.taken);
        for key in self.state.keys() {
            for material in key.materials.iter().filter(|it| key.has_token(&it.id)) {
                let imported = key.imports.get(&material.id).and_then(|it| it.imported);
                let arrived = imported.unwrap_or(material.introduced).max(key.created);
                if Some(arrived) > taken {
                    journal.materials.add(arrived);
                }
            }
        }
    }

    /// Counts the materials that a key gains, in whatever way, and lets them wait under the rule.
    pub(super) fn note_new_materials(&mut self, before: Option<&Key>, key: &Key) {
        if self.state.version() < RegionVersion::JOURNAL
            || before
                .is_some_and(|it| (&it.materials, &it.imports) == (&key.materials, &key.imports))
        {
            return;
        }
        let held = |key: &Key| -> BTreeSet<_> {
            key.materials.iter().map(|it| it.id).filter(|id| key.has_token(id)).collect()
        };
        for &material in held(key).difference(&before.map(held).unwrap_or_default()) {
            // `record_change` writes this row.
            let now = self.date();
            Arc::make_mut(&mut self.state.journal).materials.add(now);
            if self.state.journal.is_required {
                let change = self.await_this_change();
                self.put_waiting(WaitingMaterial { key: key.id, material, change });
            }
        }
    }

    /// Makes the running command a change that jobs store without delay. Returns its number.
    fn await_this_change(&mut self) -> u64 {
        let journal = Arc::make_mut(&mut self.state.journal);
        journal.awaited = journal.changes.total + 1;
        journal.awaited
    }

    pub(super) fn run_backup_command(&mut self, command: &BackupCommand) -> Outcome {
        self.state.version().require(RegionVersion::JOURNAL, "continuous backup")?;
        match command {
            BackupCommand::SetRule(true) if self.state.recovery_key.is_none() => {
                return Err(KmsError::new(
                    ErrorCode::KMSInvalidStateException,
                    "the backup rule needs a recovery key: see `keyward recovery-key --help`",
                ));
            }
            BackupCommand::SetRule(is_required) => self.set_backup_rule(*is_required),
            BackupCommand::Probe => drop(self.await_this_change()),
            // Under the rule, a backup that opens only with the nodes' roots is none.
            BackupCommand::Confirm(_)
                if self.state.journal.is_required && self.state.recovery_key.is_none() => {}
            BackupCommand::Confirm(confirmation) => self.confirm(confirmation),
            BackupCommand::SuspendKey { key, call } => self.suspend_key(*key, call.as_ref()),
            BackupCommand::ResumeKey(call) => self.resume_key(call),
            BackupCommand::RecordRetention(store, kept) => self.record_retention(store, *kept),
        }
        DONE
    }

    fn set_backup_rule(&mut self, is_required: bool) {
        self.await_this_change();
        Arc::make_mut(&mut self.state.journal).is_required = is_required;
        if !is_required {
            self.release_materials(u64::MAX);
        }
    }

    fn confirm(&mut self, &Confirmation { changes, materials, next }: &Confirmation) {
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
            self.batch.delete(Table::WaitingMaterials, waiting_row(row));
            self.state.waiting.remove_mut(&(row.key, row.material));
        }
    }

    /// Begins the journal of a restored Region. All that it has so far comes from a backup.
    pub(super) fn restore_journal(&mut self, is_required: bool) {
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

    /// Notes that a restore has brought back all of these states. `record_change` writes the row.
    pub(super) fn note_restored(&mut self, positions: impl Iterator<Item = JournalPosition>) {
        if self.state.version() >= RegionVersion::JOURNAL {
            let restored = &mut Arc::make_mut(&mut self.state.journal).restored;
            for position in positions {
                restored.retain(|known| *known != position);
                restored.push(position);
            }
            restored.drain(..restored.len().saturating_sub(RESTORED_MAX));
        }
    }

    fn suspend_key(&mut self, id: KeyId, call: Option<&CallId>) {
        if let Some(key) = self.state.key(&id)
            && key.state == KeyState::Enabled
            && self.state.awaits_backup(id, &key.current_material().id)
        {
            self.put_key(Key { state: KeyState::Disabled, ..Key::clone(key) });
            if let Some(call) = call {
                self.switch_receipt(call, KeyState::Disabled);
            }
        }
    }

    fn resume_key(&mut self, call: &CallId) {
        if let Some(id) = self.switch_receipt(call, KeyState::Enabled)
            && let Some(key) = self.state.key(&id).filter(|key| key.state == KeyState::Disabled)
        {
            self.put_key(Key { state: KeyState::Enabled, ..Key::clone(key) });
        }
    }

    /// Keeps a retry of CreateKey from enabling a key whose state somebody has set since.
    pub(super) fn end_suspension(&mut self, key: &Key) {
        let is_recent = self.date().0 - key.created.0 <= RETRY_WINDOW_MS;
        if key.state != KeyState::Disabled || !is_recent || self.state.journal.awaited == 0 {
            return;
        }
        let creation = self.state.receipts.of_payer(key.account).find(|call| {
            let subject = self.state.receipt(call, self.date()).map(|receipt| &receipt.subject);
            matches!(subject, Some(Subject::Key(created)) if created.id == key.id)
        });
        if let Some(call) = creation {
            self.switch_receipt(&call, KeyState::Enabled);
        }
    }

    /// Changes the state of the key in a receipt of CreateKey. Returns the key, if it had another.
    fn switch_receipt(&mut self, call: &CallId, state: KeyState) -> Option<KeyId> {
        let receipt = Arc::clone(self.state.receipt(call, self.date())?);
        let Subject::Key(key) = &receipt.subject else { return None };
        let subject = Subject::Key(Arc::new(Key { state, ..Key::clone(key) }));
        self.put_receipt(Receipt { subject, ..Receipt::clone(&receipt) });
        (key.state != state).then_some(key.id)
    }

    pub(crate) fn put_journal(&mut self, journal: Journal) {
        self.batch.put(Table::Meta, META_JOURNAL, codec::encode(&journal));
        self.state.journal = Arc::new(journal);
    }

    pub(crate) fn put_waiting(&mut self, row: WaitingMaterial) {
        self.batch.put(Table::WaitingMaterials, waiting_row(&row), codec::encode(&row));
        self.state.waiting.insert_mut((row.key, row.material), row);
    }
}
