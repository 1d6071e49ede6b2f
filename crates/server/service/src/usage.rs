//! Usage (`docs/govern/usage.md`). Each node counts its calls in memory, and adds them to the
//! replicated totals every minute. So no call writes a Raft entry.

mod series;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_model::{AccountId, ErrorCode, KmsError, NodeId};
use keyward_raft::Member;
use keyward_raft::NodeEnv;
use keyward_state::{Command, UsageBatch};
use keyward_usage::{Counts, Gap, GapKind, Grouping, Hour, Query, Report, Series};
use parking_lot::Mutex;

use crate::compute::queues::Turn;
use crate::errors::{internal_error, not_initialized};
use crate::host::Host;
use crate::messages::{AppRequest, AppResponse};
use crate::searches::{Searcher, Searches, took_too_long};

/// The number of maps, each with its own lock.
const SHARDS: usize = 64;
/// The most series of one account and hour in a shard. All shards together have room for more than
/// [`keyward_usage::SERIES_PER_HOUR_MAX`].
const SERIES_PER_SHARD_MAX: usize = 256;
/// The most series in one command, which is then about 100 KB large.
const SERIES_PER_COMMAND: usize = 1000;
/// How often a flush checks whether the node has committed its first head.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

type Shard = BTreeMap<(Hour, AccountId), BTreeMap<Series, Counts>>;

/// The calls of this node that are not in the replicated totals yet.
pub(crate) struct UsageCounters {
    shards: [Mutex<Shard>; SHARDS],
    outbox: tokio::sync::Mutex<Outbox>,
}

#[derive(Default)]
struct Outbox {
    sender: [u8; 8],
    last_number: u64,
    /// The batches that are not acknowledged yet.
    batches: VecDeque<UsageBatch>,
}

impl Default for UsageCounters {
    fn default() -> Self {
        Self { shards: std::array::from_fn(|_| Mutex::default()), outbox: Default::default() }
    }
}

impl UsageCounters {
    fn add(&self, hour: Hour, series: Series, counts: Counts) {
        let principal = series.principal.as_ref().map_or("", |arn| arn.as_str());
        // Key ids are random, so one byte is enough to spread keys over the shards.
        let key = series.key.map_or(0, |(id, _)| id.bytes()[15]);
        let hash = crc32fast::hash(principal.as_bytes()) ^ u32::from(key);
        let mut shard = self.shards[hash as usize % SHARDS].lock();
        let totals = shard.entry((hour, series.account)).or_default();
        let has_room = totals.len() < SERIES_PER_SHARD_MAX || totals.contains_key(&series);
        *totals.entry(if has_room { series } else { series.without_details() }).or_default() +=
            counts;
    }

    fn take(&self) -> Vec<(Hour, Series, Counts)> {
        let all = self.shards.iter().flat_map(|shard| std::mem::take(&mut *shard.lock()));
        all.flat_map(|((hour, _), totals)| {
            totals.into_iter().map(move |(series, counts)| (hour, series, counts))
        })
        .collect()
    }
}

/// The usage that one node counts and reports.
pub struct Usage<E: NodeEnv> {
    host: Arc<Host<E>>,
    searches: Arc<Searches<E>>,
    counters: UsageCounters,
}

impl<E: NodeEnv> Usage<E> {
    pub(crate) fn new(host: &Arc<Host<E>>, searches: &Arc<Searches<E>>) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            searches: Arc::clone(searches),
            counters: UsageCounters::default(),
        })
    }

    /// Adds the calls that this node has counted to the replicated totals.
    pub(crate) async fn flush_usage(&self, deadline: Duration) -> Result<(), KmsError> {
        let outbox = self
            .host
            .env()
            .timeout(self.host.remaining(deadline), self.counters.outbox.lock())
            .await;
        let mut outbox = outbox.ok_or_else(|| {
            KmsError::new(
                ErrorCode::DependencyTimeoutException,
                "earlier totals of usage are still being sent",
            )
        })?;
        // Without a leader, new calls stay in the shards, whose size is limited.
        self.send_usage(&mut outbox, deadline).await?;
        self.host.audit.unreported.begin_sending();
        for calls in self.counters.take().chunks(SERIES_PER_COMMAND) {
            if outbox.last_number == 0 {
                self.host.entropy.fill(&mut outbox.sender);
            }
            outbox.last_number += 1;
            let batch = UsageBatch {
                sender: outbox.sender,
                number: outbox.last_number,
                calls: calls.to_vec(),
            };
            outbox.batches.push_back(batch);
        }
        self.send_usage(&mut outbox, deadline).await?;
        self.host.audit.unreported.end_sending();
        Ok(())
    }

    /// Like [`Self::flush_usage`]. It also waits until the Region knows what this node's previous
    /// run has lost.
    pub(crate) async fn flush_for_report(&self, deadline: Duration) -> Result<(), KmsError> {
        self.flush_usage(deadline).await?;
        while self.host.audit.unreported.is_starting.load(Ordering::Acquire) {
            if self.host.boot_now() >= deadline {
                let why = "this node is still reading its audit trail";
                return Err(KmsError::new(ErrorCode::DependencyTimeoutException, why));
            }
            self.host.env().sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the periods among `hours` for which the totals may lack calls.
    #[must_use]
    pub fn gaps(&self, hours: &Range<Hour>) -> Vec<Gap> {
        let state = self.host.node.state();
        let message = "crashes before the upgrade to Region version 6 were not noted. Each lost the \
                       calls of up to a minute";
        let unnoted =
            Gap::new(GapKind::Unknown, None, message).during(None, state.losses_noted_since());
        let gaps = state.losses().map(|loss| loss.gap()).chain([unnoted]);
        gaps.filter(|gap| gap.overlaps(Some(hours.start.time()), Some(hours.end.time()))).collect()
    }

    async fn send_usage(&self, outbox: &mut Outbox, deadline: Duration) -> Result<(), KmsError> {
        while let Some(batch) = outbox.batches.front() {
            self.host.change(deadline, Command::RecordUsage(batch.clone())).await?;
            outbox.batches.pop_front();
        }
        Ok(())
    }

    /// Asks every node to flush its calls. Returns the nodes that did not do so within `timeout`.
    pub(crate) async fn flush_usage_of_all_nodes(&self, timeout: Duration) -> Vec<NodeId> {
        let flush = |Member { node, address, .. }| async move {
            let is_flushed = match node == self.host.node.id() {
                true => self.flush_for_report(self.host.boot_now() + timeout).await.is_ok(),
                false => matches!(
                    self.host.call_peer(node, &address, &AppRequest::FlushUsage, timeout).await,
                    Ok(AppResponse::UsageFlushed(true))
                ),
            };
            (!is_flushed).then_some(node)
        };
        let missing =
            futures_util::future::join_all(self.host.node.members().into_iter().map(flush));
        missing.await.into_iter().flatten().collect()
    }

    /// Returns the query for all accounts in the current month.
    pub fn usage_query(&self, by: Grouping) -> Result<Query, KmsError> {
        let state = self.host.node.state();
        let region = state.region.as_ref().ok_or_else(not_initialized)?.region.clone();
        let now = Hour::of(self.host.node.region_now().max(state.date()));
        let hours = now.month().start..now.next();
        Ok(Query {
            region,
            hours,
            by,
            account: None,
            key: None,
            reached_keys: None,
            principal: None,
            after: String::new(),
        })
    }

    /// Computes a report from this node's copy of the totals. It checks no permission.
    pub async fn usage_report(&self, query: Query, timeout: Duration) -> Result<Report, KmsError> {
        let turns =
            self.searches.thread_for(Searcher::Operator, self.host.boot_now() + timeout).await?;
        self.read_report(turns, query, || true).await
    }

    /// Like [`Self::usage_report`], for a call. It stops at the call's deadline.
    pub(crate) async fn report_for(
        &self,
        searcher: Searcher,
        query: Query,
        deadline: Duration,
    ) -> Result<Report, KmsError> {
        let (turns, env) =
            (self.searches.thread_for(searcher, deadline).await?, self.host.env().clone());
        self.read_report(turns, query, move || env.boot_now() < deadline).await
    }

    async fn read_report(
        &self,
        turns: [Turn; 2],
        query: Query,
        goes_on: impl Fn() -> bool + Send + 'static,
    ) -> Result<Report, KmsError> {
        let state = self.host.node.state();
        let report = self.host.node.read_consistent(move |rows, _| {
            let _turns = turns;
            state.usage_report(rows, query, &goes_on)
        });
        report.await.map_err(|error| read_error(&error))
    }

    /// Adds each total in `hours` to `sum`. It checks no permission, and stops at the deadline.
    pub(crate) async fn sum_calls<T: Send + 'static>(
        &self,
        (searcher, deadline): (Searcher, Duration),
        hours: Range<Hour>,
        mut sum: T,
        add: fn(&mut T, Hour, Series, Counts),
    ) -> Result<T, KmsError> {
        let (turns, env) =
            (self.searches.thread_for(searcher, deadline).await?, self.host.env().clone());
        let sum = self.host.node.read_consistent(move |rows, _| {
            let (_turns, goes_on) = (turns, || env.boot_now() < deadline);
            keyward_state::RecordsPart::visit_calls(
                rows,
                &hours,
                &goes_on,
                &mut |hour, series, counts| {
                    add(&mut sum, hour, series, counts);
                },
            )?;
            Ok(sum)
        });
        sum.await.map_err(|error| read_error(&error))
    }
}

fn read_error(error: &std::io::Error) -> KmsError {
    match error.kind() {
        std::io::ErrorKind::TimedOut => took_too_long(),
        _ => internal_error("failed to read the totals of usage", error),
    }
}
