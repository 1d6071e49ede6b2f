//! The lifetimes of keys in reports of usage.

use std::io;

use keyward_model::Timestamp;
use keyward_usage::prices::ROTATIONS_CHARGED;
use keyward_usage::{KeyLifetime, Query, Report, ReportBuilder};

use super::rows::Key;
use super::rows::key_row;
use crate::keys::KeysPart;
use crate::records::usage::{Entry, check_time, decode, scan};
use crate::store::{StoreSnapshot, Table};
use crate::tx::Tx;

impl Key {
    pub(crate) fn lifetime(&self, ended: Option<Timestamp>) -> KeyLifetime {
        let rotations = self.materials.iter().filter_map(|material| Some(material.rotated?.0));
        let rotations = rotations.take(ROTATIONS_CHARGED).collect();
        KeyLifetime { key: (self.id, self.account), created: self.created, rotations, ended }
    }
}

impl KeysPart {
    /// Computes a report from the rows of this state's store. Blocks on the disk. Fails with
    /// `TimedOut` once `goes_on` returns false.
    pub fn usage_report(
        &self,
        rows: &dyn StoreSnapshot,
        query: Query,
        goes_on: &dyn Fn() -> bool,
    ) -> io::Result<Report> {
        let hours = query.hours.clone();
        let mut report = ReportBuilder::new(query);
        scan(rows, &hours, goes_on, &mut |entry| match entry {
            Entry::Calls(hour, series, counts) => report.add_calls(hour, &series, counts),
            Entry::Lifetime(lifetime) => report.add_key(&lifetime),
        })?;
        rows.scan(Table::Keys, &mut |_, value| {
            check_time(goes_on)?;
            let key: Key = decode(value)?;
            if key.deletion_date.is_none() && !self.is_aws_managed(&key) {
                report.add_key(&key.lifetime(None));
            }
            Ok(())
        })?;
        Ok(report.finish())
    }
}

impl Tx<'_, KeysPart> {
    /// Handles a change of a key's deletion date. Scheduling a deletion ends the charge for the key.
    /// After a cancellation, AWS charges as if the deletion had never been scheduled.
    pub(super) fn update_lifetime(
        &mut self,
        key: &Key,
        before: Option<Timestamp>,
        after: Option<Timestamp>,
    ) {
        if before == after {
            return;
        }
        let lifetime = key.lifetime(Some(self.date()));
        self.records().move_lifetime(&key_row(&key.id), before, after, &lifetime);
    }
}
