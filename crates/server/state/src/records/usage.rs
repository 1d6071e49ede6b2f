//! The stored totals of usage.
//!
//! Nodes send the calls that they have counted as [`UsageBatch`]es. The totals of the last hours are
//! in memory, where batches add to them, and each series has a row in [`Table::RecentUsage`]. Older
//! totals are only in [`Table::UsageHistory`], with many series in a row. That table also has the
//! lifetimes of keys that are pending deletion or deleted. The key of each row there begins with an
//! hour, and the row expires with that hour.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use keyward_model::AccountId;
use keyward_usage::{Counts, Hour, KeyLifetime, Series};
use rpds::RedBlackTreeMapSync;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::losses::Losses;
use crate::codec;
use crate::records::RecordsPart;
use crate::store::{StoreSnapshot, Table};
use crate::tables::{Declaration, Schema, encoded, meta_row, table};

/// Follows the hour in the key of a history row with totals of calls.
const CALLS: u8 = b'c';
/// Follows the hour in the key of a history row with a [`KeyLifetime`].
const LIFETIME: u8 = b'k';

/// Calls that a node has counted. The node sends a batch until it is acknowledged, and only then the
/// next one. Serialized by position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageBatch {
    /// Random for each start of a node.
    pub sender: [u8; 8],
    /// Increases with each batch of the sender.
    pub number: u64,
    /// The calls since the previous batch.
    pub calls: Vec<(Hour, Series, Counts)>,
}

/// The totals that are in memory.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RecentUsage {
    pub(crate) totals: RedBlackTreeMapSync<(Hour, AccountId), RedBlackTreeMapSync<Series, Counts>>,
    pub(crate) progress: Arc<UsageProgress>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct UsageProgress {
    /// The number of the last batch of each recent sender. The latest sender comes first.
    pub(crate) senders: VecDeque<([u8; 8], u64)>,
    /// The number of history rows with totals that were ever written.
    pub(crate) history_rows: u64,
    #[serde(with = "codec::Since::<6>")]
    pub(crate) losses: Losses,
}

fn history_row(hour: Hour, kind: u8, id: &[u8]) -> Vec<u8> {
    [&hour.0.to_be_bytes()[..], &[kind], id].concat()
}

/// The other kind of row in [`Table::UsageHistory`]: the lifetime of a key that ends in an hour.
pub(super) struct LifetimeRows;

impl Schema for LifetimeRows {
    type Part = RecordsPart;
    type Key = (Hour, Vec<u8>);
    type Row = KeyLifetime;
    const KEY_BYTES: fn(&Self::Key) -> Vec<u8> = |(hour, key)| history_row(*hour, LIFETIME, key);
    const DECLARATION: Declaration = UsageHistoryTable::DECLARATION.of_kind::<Self>("lifetime");
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    codec::decode(bytes).map_err(|error| io::Error::other(format!("stored usage: {error}")))
}

meta_row! {
    UsageRow: "usage" in records::RecordsPart, since OLDEST, backup Later;
    (UsageProgress) = |part, row| part.usage.progress = Arc::new(row)
}

table! {
    /// Totals of calls in the last hours.
    RecentUsageTable: RecentUsage = 25, "recent_usage" in records::RecordsPart, since OLDEST,
    backup Later, restore Keeps, link Ignores, budget Ignores;
    row Counts, key (Hour, Series) as encoded;
    load |part, rows| part.usage.load_totals(rows);
}

table! {
    /// Older totals of calls, and lifetimes of keys. They are never loaded into memory.
    UsageHistoryTable: UsageHistory = 26, "usage_history" in records::RecordsPart, since OLDEST,
    backup WithOthers, restore Changes, link Changes, budget Ignores;
    row Vec<(Series, Counts)> as "calls", key (Hour, u64) as |(hour, number)| history_row(*hour, CALLS, &number.to_be_bytes());
}

impl RecentUsage {
    fn load_totals(&mut self, rows: &dyn StoreSnapshot) -> io::Result<()> {
        rows.scan(Table::RecentUsage, &mut |key, counts| {
            let (hour, series) = decode(key)?;
            self.add(hour, series, decode(counts)?);
            Ok(())
        })
    }

    /// Adds to the total of a series, and returns the new total.
    pub(crate) fn add(&mut self, hour: Hour, series: Series, mut counts: Counts) -> Counts {
        let slot = (hour, series.account);
        let mut totals = self.totals.get(&slot).cloned().unwrap_or_default();
        counts += totals.get(&series).copied().unwrap_or_default();
        totals.insert_mut(series, counts);
        self.totals.insert_mut(slot, totals);
        counts
    }
}

/// An entry of the stored totals.
pub(crate) enum Entry {
    Calls(Hour, Series, Counts),
    Lifetime(KeyLifetime),
}

pub(crate) fn check_time(goes_on: &dyn Fn() -> bool) -> io::Result<()> {
    if goes_on() { Ok(()) } else { Err(io::ErrorKind::TimedOut.into()) }
}

/// Visits the calls in `hours`, and all stored lifetimes.
pub(crate) fn scan(
    rows: &dyn StoreSnapshot,
    hours: &Range<Hour>,
    goes_on: &dyn Fn() -> bool,
    visit: &mut dyn FnMut(Entry),
) -> io::Result<()> {
    rows.scan(Table::RecentUsage, &mut |key, counts| {
        check_time(goes_on)?;
        let (hour, series) = decode(key)?;
        if hours.contains(&hour) {
            visit(Entry::Calls(hour, series, decode(counts)?));
        }
        Ok(())
    })?;
    rows.scan(Table::UsageHistory, &mut |key, value| {
        check_time(goes_on)?;
        match key.split_first_chunk().map(|(hour, rest)| (Hour(u32::from_be_bytes(*hour)), rest)) {
            Some((_, [LIFETIME, ..])) => visit(Entry::Lifetime(decode(value)?)),
            Some((hour, [CALLS, ..])) if hours.contains(&hour) => {
                for (series, counts) in decode::<Vec<_>>(value)? {
                    visit(Entry::Calls(hour, series, counts));
                }
            }
            _ => {}
        }
        Ok(())
    })
}

impl RecordsPart {
    /// Visits the totals of calls in `hours`, in no particular order. Blocks and fails like
    /// `usage_report`.
    pub fn visit_calls(
        rows: &dyn StoreSnapshot,
        hours: &Range<Hour>,
        goes_on: &dyn Fn() -> bool,
        visit: &mut dyn FnMut(Hour, Series, Counts),
    ) -> io::Result<()> {
        scan(rows, hours, goes_on, &mut |entry| {
            if let Entry::Calls(hour, series, counts) = entry {
                visit(hour, series, counts);
            }
        })
    }
}
