//! Records each change in the [journal](crate::backups::journal), and runs the commands about backups.

use std::sync::Arc;

use keyward_model::lineage::HistoryId;
use keyward_model::{ErrorCode, KmsError, RegionVersion, Timestamp};

use crate::backups::journal::{BackupCommand, Journal, JournalEntry};
use crate::cluster::recovery_key::RecoveryKey;
use crate::cluster::rows::RegionFacts;
use crate::command::Command;
use crate::command::envelope::Envelope;
use crate::outcome::{DONE, Outcome, Reply};
use crate::records::authors::AuthoredChange;
use crate::state::State;
use crate::store::{Change, Table};
use crate::tables::Urgency;
use crate::tx::Tx;

/// Some rows can wait longer than the rest of their table.
fn urgency(table: Table, key: &[u8]) -> Urgency {
    match (table, key) {
        // A session, which a restore ends anyway.
        (Table::AccessKeys, [b'A', b'S', b'I', b'A', ..]) => Urgency::WithOthers,
        _ => table.declaration_of(key).urgency,
    }
}

fn written(changes: &[Change]) -> impl Iterator<Item = (Table, &Vec<u8>, Urgency)> + Clone {
    changes.iter().map(|change| match change {
        Change::Put(table, key, _) | Change::Delete(table, key) => {
            (*table, key, urgency(*table, key))
        }
        // Only totals of usage are removed in ranges.
        Change::DeleteRange(table, key, _) => (*table, key, Urgency::Later),
    })
}

/// What the journal must know of the state before a change.
pub(crate) struct Before {
    rows: usize,
    history: Option<HistoryId>,
    facts: Option<Arc<RegionFacts>>,
    recovery_key: Option<Arc<RecoveryKey>>,
}

impl Tx<'_, State> {
    pub(crate) fn before_change(&self) -> Before {
        Before {
            rows: self.batch.changes.len(),
            history: self.state.history,
            facts: self.state.region.clone(),
            recovery_key: self.state.recovery_key.clone(),
        }
    }

    /// Returns whether more has changed since `before` than usage, sessions and the like.
    pub(crate) fn has_urgent_change(&self, before: &Before) -> bool {
        written(&self.batch.changes[before.rows..]).any(|row| row.2 == Urgency::AtOnce)
    }

    /// Adds an entry, if a backup needs what has changed since `before`. `id` is random.
    pub(crate) fn record_change(
        &mut self,
        before: &Before,
        (id, writer): ([u8; 16], u64),
        author: Option<AuthoredChange>,
    ) {
        let scrubbed: Vec<_> =
            self.batch.whole().scrubbed.drain(..).map(|id| id.bytes().to_vec()).collect();
        let facts = self.state.region.clone();
        let Some(facts) = facts.filter(|it| it.version >= RegionVersion::JOURNAL) else { return };
        let number = self.state.journal().changes.total + 1;
        if !self.has_urgent_change(before) && self.state.journal().awaited != number {
            return;
        }
        let mut journal = Journal::clone(self.state.journal());
        let id = u128::from_be_bytes(id);
        journal.mark = journal.mark.rotate_left(1) ^ (id >> 64) as u64 ^ id as u64;
        if facts.version >= RegionVersion::STORE_RECORDS {
            self.backups().note_stretch(journal.mark, writer);
            journal.stamp = journal.stamp.max(self.now);
        }
        let written = written(&self.batch.changes[before.rows..]);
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
        journal.changes.add(self.date());
        journal.counts = (self.state.key_count() as u64, self.state.tombstones().size() as u64);
        // Only a snapshot has the change that begins a base, so nobody asks for its rows.
        let written = written.chain(scrubbed.iter().map(|id| (Table::Tokens, id, Urgency::AtOnce)));
        let rows = written.filter(|row| row.2 != Urgency::Later && journal.base != number);
        let rows = rows.map(|(table, key, _)| (table.name().to_owned(), key.clone())).collect();
        let (mark, materials) = (journal.mark, journal.materials.total);
        let author = author.filter(|_| facts.version >= RegionVersion::RETIREMENT);
        let entry = JournalEntry { mark, made: self.date(), materials, rows, author };
        self.backups().put_journal_entry(number, &entry);
        self.backups().put_journal(journal);
    }

    /// Counts the materials that an upgraded Region has got since its last backup.
    fn count_earlier_materials(&self, journal: &mut Journal) {
        let taken = self.state.last_backup().as_ref().map(|last| last.taken);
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

    pub(super) fn run_backup_command(&mut self, command: &BackupCommand) -> Outcome {
        self.state.version().require(RegionVersion::JOURNAL, "continuous backup")?;
        match command {
            BackupCommand::SetRule(true) if self.state.recovery_key.is_none() => {
                return Err(KmsError::new(
                    ErrorCode::KMSInvalidStateException,
                    "the backup rule needs a recovery key: see `keyward recovery-key --help`",
                ));
            }
            BackupCommand::SetRule(is_required) => self.backups().set_backup_rule(*is_required),
            BackupCommand::Probe => drop(self.backups().await_this_change()),
            // Under the rule, a backup that opens only with the nodes' roots is none.
            BackupCommand::Confirm(_)
                if self.state.journal().is_required && self.state.recovery_key.is_none() => {}
            BackupCommand::Confirm(confirmation) => self.backups().confirm(confirmation),
            BackupCommand::SuspendKey { key, call } => {
                self.retries().suspend_key(*key, call.as_ref())
            }
            BackupCommand::ResumeKey(call) => self.retries().resume_key(call),
            BackupCommand::RecordRetention(store, kept) => {
                self.backups().record_retention(store, *kept)
            }
            BackupCommand::RecordStore { record, passed, rank } => {
                self.backups().record_store(record, passed);
                self.backups().raise_rank(*rank);
            }
            BackupCommand::ForgetStore(store) => self.backups().forget_store(store),
        }
        DONE
    }

    pub(super) fn note_author(
        &mut self,
        envelope: &Envelope,
        outcome: &Outcome,
    ) -> Option<AuthoredChange> {
        let (author, command) = (envelope.author.as_ref()?, &envelope.command);
        if matches!(outcome, Err(_) | Ok(Reply::Overtaken(())))
            || self.state.version() < RegionVersion::JOURNAL
        {
            return None;
        }
        let change = AuthoredChange {
            number: self.state.last_authored() + 1,
            made: Timestamp(self.date().0.saturating_sub(self.state.clock_offset_ms)),
            author: Arc::clone(author),
            new_key: command.new_key(),
            is_announced: command.is_preliminary()
                || matches!(command, Command::ChangeNothing { .. }),
        };
        self.records().put_authored(change.clone());
        Some(change)
    }
}
