//! Changes of the [stored totals of usage](crate::records::usage).

use std::sync::Arc;

use keyward_model::Timestamp;
use keyward_usage::{Hour, KeyLifetime, SERIES_PER_HOUR_MAX};

use super::usage::UsageBatch;
use crate::outcome::{DONE, Outcome};
use crate::records::RecordsPart;
use crate::records::usage::{LifetimeRows, RecentUsageTable, UsageHistoryTable, UsageRow};
use crate::tx::Tx;

/// The number of senders whose repeated batches are recognized.
const SENDERS_MAX: usize = 64;

impl Tx<'_, RecordsPart> {
    /// Adds a batch to the totals, unless it was added before.
    pub(crate) fn record_usage(&mut self, batch: &UsageBatch) -> Outcome {
        let (now, usage) = (Hour::of(self.date()), &mut self.state.usage);
        let senders = &mut Arc::make_mut(&mut usage.progress).senders;
        if senders.iter().any(|(sender, last)| *sender == batch.sender && *last >= batch.number) {
            return DONE;
        }
        senders.retain(|(sender, _)| *sender != batch.sender);
        senders.push_front((batch.sender, batch.number));
        senders.truncate(SENDERS_MAX);
        for (hour, series, counts) in &batch.calls {
            // The sender's clock may be ahead.
            let hour = now.min(*hour);
            let has_room = usage.totals.get(&(hour, series.account)).is_none_or(|totals| {
                totals.size() < SERIES_PER_HOUR_MAX || totals.contains_key(series)
            });
            let series = if has_room { series.clone() } else { series.without_details() };
            let total = usage.add(hour, series.clone(), *counts);
            self.batch.put_at::<RecentUsageTable>(&(hour, series), &total);
        }
        self.archive_usage(now);
        self.batch.put::<UsageRow>(&self.state.usage.progress);
        DONE
    }

    /// Moves the totals from before the previous hour to the history, and removes expired history.
    fn archive_usage(&mut self, now: Hour) {
        let usage = &mut self.state.usage;
        let before = usage.totals.clone();
        for (&(hour, account), totals) in
            before.iter().take_while(|((hour, _), _)| hour.next() < now)
        {
            // A late batch adds another row for the same hour.
            Arc::make_mut(&mut usage.progress).history_rows += 1;
            let row = totals.iter().map(|(series, counts)| (series.clone(), *counts)).collect();
            self.batch.put_at::<UsageHistoryTable>(&(hour, usage.progress.history_rows), &row);
            for series in totals.keys() {
                self.batch.delete::<RecentUsageTable>(&(hour, series.clone()));
            }
            usage.totals.remove_mut(&(hour, account));
        }
        if usage.totals.size() < before.size() {
            let witnessed = Hour::of(self.state.clock.witnessed(self.date()));
            let oldest = witnessed.oldest_retained().0.to_be_bytes().to_vec();
            self.batch.delete_range::<UsageHistoryTable>(vec![0], oldest);
        }
    }

    /// Moves the lifetime of a key from one deletion date to another. `key` names the key's row.
    pub(crate) fn move_lifetime(
        &mut self,
        key: &[u8],
        before: Option<Timestamp>,
        after: Option<Timestamp>,
        lifetime: &KeyLifetime,
    ) {
        let row = |date| (Hour::of(date), key.to_vec());
        if let Some(date) = before {
            self.batch.delete::<LifetimeRows>(&row(date));
        }
        if let Some(date) = after {
            self.batch.put_at::<LifetimeRows>(&row(date), lifetime);
        }
    }
}

#[cfg(test)]
mod tests {
    use keyward_api::Operation;
    use keyward_model::{AccountId, KeyId};
    use keyward_usage::prices::RequestKind;
    use keyward_usage::{Counts, Grouping, Query, Series};

    use super::*;
    use crate::mem_store::MemStore;
    use crate::state::State;
    use crate::store::{Batch, Store};

    /// Restarts, and applies a batch with a call on each of `keys` keys. Returns the number of all
    /// stored calls, and of those without details.
    fn record(
        store: &MemStore,
        (sender, number): (u8, u64),
        day: u32,
        today: u32,
        keys: u128,
    ) -> (u64, u64) {
        let [then, now] = [day, today].map(|day| Timestamp(0).plus_days(day));
        let series = |key: u128| Series {
            account: AccountId::NONE,
            key: Some((KeyId::from_random(key.to_be_bytes()), AccountId::NONE)),
            operation: Operation::Encrypt,
            kind: RequestKind::Standard,
            cache: None,
            principal: "arn:aws:iam::111122223333:user/app".parse().ok(),
        };
        let calls = (0..keys).map(|key| (Hour::of(then), series(key), Counts::one(None))).collect();
        let (mut state, mut batch) = (State::load(store).unwrap(), Batch::default());
        let mut tx = Tx::<RecordsPart>::new(&mut state, &mut batch, now);
        tx.record_usage(&UsageBatch { sender: [sender; 8], number, calls }).unwrap();
        store.write(batch, true).unwrap();
        assert!(State::load(store).unwrap() == state);
        let query = Query {
            region: "eu-west-1".parse().unwrap(),
            hours: Hour(0)..Hour::of(now).next(),
            by: Grouping::Account,
            account: None,
            key: None,
            reached_keys: None,
            principal: None,
            after: String::new(),
        };
        let mut found = (0, 0);
        let read = store.read_snapshot(&mut |rows| {
            let report = state.usage_report(rows, query.clone(), &|| true)?;
            if report.total.calls > 0 {
                let late = state.usage_report(rows, query.clone(), &|| false);
                assert_eq!(late.unwrap_err().kind(), std::io::ErrorKind::TimedOut);
            }
            found = (report.total.calls, report.calls_without_details);
            Ok(())
        });
        read.map(|()| found).unwrap()
    }

    #[test]
    fn each_batch_counts_once_and_for_thirteen_months() {
        let store = MemStore::default();
        for (batch, day, today, total, case) in [
            ((1, 1), 0, 0, 1, "the first"),
            ((2, 1), 0, 0, 2, "another sender"),
            ((1, 1), 0, 0, 2, "repeated"),
            ((1, 2), 40, 40, 3, "archives January"),
            ((1, 1), 0, 40, 3, "repeated after a later batch"),
            ((2, 2), 0, 40, 4, "late"),
            ((2, 3), 9999, 40, 5, "from a clock that is ahead"),
            ((1, 3), 423, 423, 6, "on the last day of next February"),
            ((1, 4), 424, 424, 4, "January has expired"),
        ] {
            assert_eq!(record(&store, batch, day, today, 1), (total, 0), "{case}");
        }
    }

    #[test]
    fn the_totals_of_every_operation_load_and_are_archived() {
        let calls = Operation::ALL.iter().map(|&operation| {
            let (account, kind) = (AccountId::NONE, RequestKind::Standard);
            let series =
                Series { account, key: None, operation, kind, cache: None, principal: None };
            (Hour(0), series, Counts::one(None))
        });
        let (store, mut state, mut batch) =
            (MemStore::default(), State::default(), Batch::default());
        let mut tx = Tx::<RecordsPart>::new(&mut state, &mut batch, Timestamp(0));
        tx.record_usage(&UsageBatch { sender: [9; 8], number: 1, calls: calls.collect() }).unwrap();
        store.write(batch, true).unwrap();
        let all = Operation::ALL.len() as u64;
        assert_eq!(record(&store, (1, 1), 0, 0, 0).0, all);
        assert_eq!(record(&store, (1, 2), 1, 1, 0).0, all);
    }

    #[test]
    fn calls_beyond_the_limit_on_series_still_count() {
        assert_eq!(record(&MemStore::default(), (1, 1), 0, 0, 10_007), (10_007, 7));
    }
}
