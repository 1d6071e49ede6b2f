//! What must hold for each change, and what the rows of a state must have in common.
//!
//! Each change is checked as it is made. The simulator and `snapshot verify` also compare all rows. A start
//! and a restore do not, because a contradiction must not keep anybody from the other keys.

use std::fmt::Display;

use keyward_model::{RegionVersion, Timestamp};

use crate::codec;
use crate::state::State;
use crate::store::{Change, Table};
use crate::tables::{Budget, Declaration, Link, Restore};
use crate::tx::Tx;

/// The state before a change, as far as its checks need it.
pub(crate) struct Start {
    rows: usize,
    stamp: Timestamp,
    version: RegionVersion,
    memory: u64,
}

impl Tx<'_, State> {
    pub(crate) fn start(&self) -> Start {
        let (stamp, version) = (self.state.time, self.state.version());
        Start {
            rows: self.batch.changes.len(),
            stamp,
            version,
            memory: self.state.footprint.total(),
        }
    }

    /// Checks an invariant, and panics in debug builds. A release build only reports a violation,
    /// since a panic would stop every node, and again at each restart.
    fn ensure(&mut self, holds: bool, invariant: &'static str) {
        debug_assert!(holds, "an invariant is broken: {invariant}");
        if !holds {
            self.batch.whole().broken_invariants.push(invariant);
        }
    }

    fn has_written(&self, start: &Start, matches: impl Fn(&Declaration) -> bool) -> bool {
        self.batch.changes[start.rows..].iter().any(|change| {
            let (Change::Put(table, key, _)
            | Change::Delete(table, key)
            | Change::DeleteRange(table, key, _)) = change;
            matches(table.declaration_of(key))
        })
    }

    /// Checks what holds for every command.
    pub(crate) fn check_command(&mut self, start: &Start) {
        let version = self.state.version();
        self.ensure(self.state.time >= start.stamp, "the stamp never goes back");
        self.ensure(version >= start.version, "the Region version never goes back");
        let has_later_schema = self.batch.changes[start.rows..].iter().any(|change| {
            matches!(change, Change::Put(table, _, row) if *table != Table::Tokens && codec::version_of(row) > version)
        });
        self.ensure(
            !has_later_schema && !self.has_written(start, |it| it.since > version),
            "the nodes of the Region's version can read each row",
        );
        self.ensure(
            self.state.footprint.total() == start.memory
                || self.has_written(start, |it| it.budget == Budget::Counts),
            "only the tables that declare it count against a budget",
        );
    }

    pub(crate) fn check_rejection(&mut self, start: &Start) {
        self.ensure(self.batch.changes.len() == start.rows, "a rejected command changes no row");
    }

    pub(crate) fn check_merge(&mut self, start: &Start) {
        let holds = !self.has_written(start, |it| it.link == Link::Ignores);
        self.ensure(holds, "a link changes only the tables that declare it");
    }

    pub(crate) fn check_restore(&mut self, start: &Start) {
        let holds = !self.has_written(start, |it| it.restore == Restore::Keeps);
        self.ensure(holds, "a restore changes only the tables that declare it");
    }
}

#[derive(Default)]
pub(crate) struct Found(pub(crate) Vec<String>);

impl Found {
    pub(crate) fn unless(&mut self, holds: bool, kind: &str, name: impl Display, fault: &str) {
        if !holds {
            self.0.push(format!("{kind} {name} {fault}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Batch;

    type Check = fn(&mut Tx<'_, State>, &Start);

    /// Returns whether the check objects to a row of this table and schema.
    fn objects(check: Check, table: Table, schema: u8) -> bool {
        std::panic::catch_unwind(|| {
            let (state, batch) = (&mut State::default(), &mut Batch::default());
            let mut tx = Tx::new(state, batch, Timestamp(0));
            let start = tx.start();
            tx.batch.whole().put(table, [0], vec![schema]);
            check(&mut tx, &start);
            assert!(tx.batch.broken_invariants.is_empty());
        })
        .is_err()
    }

    #[test]
    fn a_row_that_the_nodes_of_the_version_cannot_read_is_noticed() {
        let check: Check = |tx, start| tx.check_command(start);
        assert!(!objects(check, Table::Keys, 3) && !objects(check, Table::Tokens, 200));
        assert!(objects(check, Table::Keys, 4) && objects(check, Table::Receipts, 3));
    }

    #[test]
    fn a_restore_and_a_link_write_the_tables_that_declare_it() {
        let checks: [Check; 2] =
            [|tx, start| tx.check_restore(start), |tx, start| tx.check_merge(start)];
        for check in checks {
            assert!(!objects(check, Table::Keys, 3) && objects(check, Table::Quotas, 3));
        }
    }

    #[test]
    fn a_rejected_command_that_has_written_is_noticed() {
        assert!(objects(|tx, start| tx.check_rejection(start), Table::Keys, 3));
    }
}
