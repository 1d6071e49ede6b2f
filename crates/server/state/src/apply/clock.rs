//! Moves the date and the stamp that [`crate::cluster::clock`] describes.

use std::sync::Arc;

use keyward_model::{RegionVersion, Timestamp};

use crate::backups::journal::Journal;
use crate::backups::reports::BackupRecord;
use crate::cluster::clock::{Clock, TimeCommand};
use crate::command::Command;
use crate::command::envelope::Envelope;
use crate::identities::break_glass::Openers;
use crate::identities::session::Session;
use crate::outcome::{DONE, Outcome, VoidCause};
use crate::state::State;
use crate::tx::Tx;

impl Tx<'_, State> {
    /// Takes the time of a command. Only [`TimeCommand::Return`] can lower the date.
    pub(super) fn take_time(&mut self, envelope: &Envelope) {
        let (before, date) = (self.state.date(), envelope.time);
        if date < before && matches!(envelope.command, Command::Time(TimeCommand::Return)) {
            let mut clock = Clock::clone(&self.state.clock);
            let jumped = clock.close_gaps(before.0.saturating_sub(date.0));
            clock.returned = Some(date);
            self.cluster().put_clock(clock);
            // A session from the time of the jump must not last too long, or begin again.
            self.end_sessions(|it| {
                it.issued > date
                    || (jumped.is_some_and(|at| it.issued >= at) && it.expires <= before)
            });
        }
        if date > self.state.date() {
            let stamp = self.state.stamp_at(date);
            self.cluster().put_times(date, stamp);
        }
    }

    pub(crate) fn run_time_command(&mut self, command: TimeCommand) -> Outcome {
        match command {
            TimeCommand::Gap(ms) | TimeCommand::Lead(ms) => {
                let mut clock = Clock::clone(&self.state.clock);
                if command == TimeCommand::Lead(ms) {
                    clock.forget_gaps();
                }
                clock.add_gap(ms, self.date());
                if self.state.version() < RegionVersion::RETIREMENT {
                    clock.earlier.clear();
                }
                self.cluster().put_clock(clock);
            }
            TimeCommand::Return => {
                self.end_requests();
                self.correct_timers();
                // A rule that has expired, or was added ahead of time, must not begin again.
                self.cluster().clear_fault_rules(None)?;
            }
        }
        DONE
    }

    fn end_sessions(&mut self, matches: impl Fn(&Session) -> bool) {
        let home = self.state.region_id();
        let sessions = self.state.access_keys().values().filter(|key| {
            key.session.as_deref().is_some_and(&matches)
                && key.replication.as_ref().is_none_or(|it| it.home_id == home && !it.deleted)
        });
        for key in sessions.cloned().collect::<Vec<_>>() {
            self.identities().end_access_key(&key);
        }
    }

    /// Ends approval requests, unused invitations and break-glass consents after Region time was
    /// set back. Their age is then unknown, so they could stay valid for too long.
    fn end_requests(&mut self) {
        self.identities().end_approvals(VoidCause::TimeReturned);
        self.cluster().remove_invitations(|one| one.used_by_address.is_none());
        for (account, seal) in Arc::clone(self.state.break_glass()).iter() {
            let mut seal = seal.clone();
            if let Openers::Keepers(keepers) = &mut seal.openers {
                keepers.consents.clear();
                self.identities().put_break_glass((*account, seal));
            }
        }
    }

    /// Keeps dates in the future from hiding an old backup, or from postponing a rotation.
    fn correct_timers(&mut self) {
        let now = self.date();
        let wall = Timestamp(now.0 - self.state.clock_offset_ms);
        if let Some(last) = self.state.last_backup().clone() {
            let (taken, audit_copied) = (last.taken.min(wall), None);
            self.backups().put_last_backup(BackupRecord {
                taken,
                audit_copied,
                ..BackupRecord::clone(&last)
            });
        }
        let mut journal = Journal::clone(self.state.journal());
        journal.confirmed = journal.confirmed.min(Some(now));
        for backlog in [&mut journal.changes, &mut journal.materials] {
            backlog.since = backlog.since.min(now);
        }
        self.backups().put_journal(journal);
        let late = self.state.keys().filter(|key| {
            key.rotation.enabled && key.rotation.next > now.plus_days(key.rotation.period_days)
        });
        for (key, days) in late.map(|key| (key.id, key.rotation.period_days)).collect::<Vec<_>>() {
            // This fails for a key that cannot rotate here and now, such as a replica.
            drop(self.keys().enable_rotation(key, days));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::State;
    use crate::store::Batch;

    #[test]
    fn dates_return_and_stamps_keep_their_order() {
        let (mut state, mut batch) = (State::default(), Batch::default());
        let mut take = |time, command| {
            let (time, command) = (Timestamp(time), Command::Time(command));
            let envelope = Envelope::new([0; 16], time, command);
            let now = state.time;
            Tx::new(&mut state, &mut batch, now).take_time(&envelope);
            (state.date().0, state.time.0)
        };
        let other = TimeCommand::Gap(0);
        assert_eq!([take(1000, other), take(100, other)], [(1000, 1000); 2]);
        assert_eq!(take(100, TimeCommand::Return), (100, 1000));
        let later = [101, 501, 50, 2000].map(|time| take(time, other));
        assert_eq!(later, [(101, 1001), (501, 1201), (501, 1201), (2000, 2000)]);
        assert_eq!(state.clock.returned, None);
    }
}
