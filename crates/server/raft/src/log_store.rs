//! The Raft log. One task writes it to disk, with one sync for each group of writes. An entry is
//! acknowledged only after that sync. The latest entries are in memory as well.
//!
//! The log also informs the [`LeaseManager`] of three events, before another node can know of them:
//!
//! * This node has won an election: it appends its own first entry of a term.
//! * This node has lost leadership: it saves a vote for another node.
//! * The membership has changed: a membership entry is appended.
//!
//! `docs/decisions/0006-serving-leases.md` has the rules that comments here refer to.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::types::NodeEnv;
use keyward_env::sabotage::{Bug, on};
use keyward_model::{KeyId, NodeId};
use keyward_state::{Batch, DiskCounter, Store, Table, codec};
use openraft::entry::RaftEntry;
use openraft::impls::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::addresses::AddressChange;
use crate::exclusion::Exclusion;
use crate::lease::LeaseManager;
use crate::recover::Recovery;
use crate::state_machine::Position;
use crate::types::{LeaderId, LogEntry, LogId, Membership, StoredMembership, TypeConfig, Vote};
use crate::wire;

// Row keys in `Table::LogMeta`.

/// Key of the saved vote.
pub(crate) const LAST_VOTE: &[u8] = b"vote";
/// Key of the id of the last purged log entry.
pub(crate) const PURGED: &[u8] = b"purged";
/// Key of the number of deleted KMS keys that this node has purged from its disks.
const PURGED_DELETIONS: &[u8] = b"purged_of_keys";
/// Key of the counter that every write to the log raises (`disk.rs`).
const COUNTER: &[u8] = b"counter";
/// Key of the disk counters of all nodes that this node knows.
const KNOWN_COUNTERS: &[u8] = b"known_counters";
/// Key of the reason why this node is excluded.
pub(crate) const EXCLUSION: &[u8] = b"condemned";
/// Key of a recovery (`recover.rs`) that the replicated state may not contain yet.
pub(crate) const RECOVERY: &[u8] = b"recovery";
/// Key of the new addresses that an operator set and that the membership may not contain yet.
pub(crate) const ADDRESS_CHANGES: &[u8] = b"moved";
/// Key of the id of the node that this log belongs to.
pub(crate) const IDENTITY: &[u8] = b"identity";

/// The most writes that wait for the writer task. openraft sends few at a time.
const WRITES_WAITING_MAX: usize = 1024;
/// The most writes that one sync covers.
const GROUP_MAX: usize = 256;

/// The most entries in memory. While a node is down, the log grows, because openraft does not purge
/// entries that the node still needs. With this limit it only grows on disk.
const ENTRIES_IN_MEMORY_MAX: usize = 20_000;

/// The size of an append, unless one entry is larger. Heartbeats wait behind it, at 1 Mbit/s for half a second.
const APPEND_BYTES_MAX: usize = 64 * 1024;

/// Keeps the first entries that fit into `bytes`, and at least one.
fn limit_bytes<E: NodeEnv>(
    entries: impl Iterator<Item = LogEntry<E>>,
    bytes: usize,
) -> Vec<LogEntry<E>> {
    let mut total = 0;
    let fits = |entry: &LogEntry<E>| {
        let is_first = total == 0;
        total += wire::encode(entry).len();
        is_first || total <= bytes || on(Bug::UnlimitedAppends)
    };
    entries.take_while(fits).collect()
}

/// The part of the log that is in memory.
struct LogCache<E: NodeEnv> {
    /// The latest entries, without a gap up to the last one.
    entries: BTreeMap<u64, LogEntry<E>>,
    /// Whether earlier entries may be only on disk.
    has_shrunk: bool,
    vote: Option<Vote>,
    /// Id of the last purged entry.
    purged: Option<LogId>,
    /// The membership in force, unless the entries in memory contain a later one. It comes from the
    /// last snapshot, the applied state, or an entry that is no longer in memory.
    base: StoredMembership,
    /// The last index that `base` accounts for. Entries up to there do not count: a snapshot may have
    /// replaced them with those of a later leader.
    base_until: Option<u64>,
}

/// Returns the membership in an entry, if it has one.
fn membership_of<E: NodeEnv>(entry: &LogEntry<E>) -> Option<StoredMembership> {
    Some(StoredMembership::new(Some(entry.log_id), entry.get_membership()?))
}

fn index_of(membership: &StoredMembership) -> Option<u64> {
    membership.log_id().as_ref().map(|id| id.index)
}

impl<E: NodeEnv> LogCache<E> {
    /// Drops the oldest entries from memory. It drops only entries that are on disk and applied,
    /// since those are never truncated.
    fn shrink(&mut self, written: u64, applied: u64) {
        while self.entries.len() > ENTRIES_IN_MEMORY_MAX
            && let Some(oldest) = self.entries.first_entry()
            && *oldest.key() <= written.min(applied)
        {
            let membership = membership_of::<E>(&oldest.remove());
            self.has_shrunk = true;
            self.advance_base(membership);
        }
    }

    /// Replaces `base` with the membership of an entry that leaves the memory, unless a snapshot
    /// covers that entry.
    fn advance_base(&mut self, membership: Option<StoredMembership>) {
        if let Some(membership) = membership.filter(|m| index_of(m) > self.base_until) {
            (self.base_until, self.base) = (index_of(&membership), membership);
        }
    }

    /// Replaces `base` with the membership of an installed snapshot.
    fn set_base(&mut self, (last, membership): Position) {
        let until = match on(Bug::ReplacedMembershipKept) {
            true => index_of(&membership),
            false => last.map(|id| id.index),
        };
        if until >= self.base_until {
            (self.base_until, self.base) = (until, membership);
        }
    }

    /// Returns the last membership, committed or not.
    fn effective(&self) -> Membership {
        let last = self.entries.values().rev().find_map(membership_of::<E>);
        let last = last.filter(|last| index_of(last) > self.base_until);
        last.as_ref().unwrap_or(&self.base).membership().clone()
    }
}

/// Notifies the caller of a write when the write has finished.
enum Completion<E: NodeEnv> {
    Append(IOFlushed<TypeConfig<E>>),
    Write(oneshot::Sender<io::Result<()>>),
}

/// A write that waits for the writer.
struct LogWrite<E: NodeEnv> {
    batch: Batch,
    /// Index of the last entry in the batch.
    last: Option<u64>,
    done: Completion<E>,
}

/// The log of one node.
pub struct LogStore<E: NodeEnv> {
    me: NodeId,
    env: E,
    leases: Arc<LeaseManager>,
    cache: Arc<Mutex<LogCache<E>>>,
    store: Arc<dyn Store>,
    /// Index of the last entry on disk.
    written: Arc<AtomicU64>,
    purged_deletions: Arc<AtomicU64>,
    /// The synced counter of this disk (`disk.rs`).
    counter: Arc<AtomicU64>,
    writer: mpsc::Sender<LogWrite<E>>,
}

impl<E: NodeEnv> Clone for LogStore<E> {
    fn clone(&self) -> Self {
        Self {
            me: self.me,
            env: self.env.clone(),
            leases: Arc::clone(&self.leases),
            cache: Arc::clone(&self.cache),
            store: Arc::clone(&self.store),
            written: Arc::clone(&self.written),
            purged_deletions: Arc::clone(&self.purged_deletions),
            counter: Arc::clone(&self.counter),
            writer: self.writer.clone(),
        }
    }
}

pub(crate) fn log_key(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

fn corrupt(what: &str, error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("the log store is damaged, {what}: {error}"))
}

impl<E: NodeEnv> LogStore<E> {
    /// Reads the log in `store` and starts its writer. `applied` is the position of the state
    /// machine.
    ///
    /// The writer raises the disk's counter (`disk.rs`) only while the disk is `verified`.
    /// Otherwise the counter of a stale disk would in time reach the value that other nodes
    /// remember, and the disk would pass the check after the next start.
    pub(crate) fn open(
        me: NodeId,
        env: E,
        store: Arc<dyn Store>,
        leases: Arc<LeaseManager>,
        applied: Position,
        verified: Arc<AtomicBool>,
    ) -> io::Result<Self> {
        let read = |key: &[u8]| store.get(Table::LogMeta, key);
        let vote = match read(LAST_VOTE)? {
            Some(bytes) => Some(wire::decode(&bytes).map_err(|e| corrupt("vote", e))?),
            None => None,
        };
        let purged = match read(PURGED)? {
            Some(bytes) => Some(wire::decode(&bytes).map_err(|e| corrupt("purged", e))?),
            None => None,
        };
        let counter = match read(COUNTER)? {
            Some(bytes) => codec::decode(&bytes).map_err(|e| corrupt("counter", e))?,
            None => 0,
        };
        let counter = Arc::new(AtomicU64::new(counter));
        let purged_deletions = match read(PURGED_DELETIONS)? {
            Some(bytes) => codec::decode(&bytes).map_err(|e| corrupt("purged deletions", e))?,
            None => 0,
        };
        let mut entries = BTreeMap::new();
        let mut expected: Option<u64> = purged.as_ref().map(|id: &LogId| id.index + 1);
        store.scan(Table::Log, &mut |_, bytes| {
            let entry: LogEntry<E> = wire::decode(bytes).map_err(|e| corrupt("an entry", e))?;
            let index = entry.log_id.index;
            // Rows up to the purged entry can remain after a purge that was not synced.
            if purged.as_ref().is_some_and(|id: &LogId| index <= id.index) {
                return Ok(());
            }
            if expected.is_some_and(|expected| expected != index) {
                return Err(corrupt("entries", format!("a gap before index {index}")));
            }
            expected = Some(index + 1);
            entries.insert(index, entry);
            Ok(())
        })?;
        let (base_until, base) = (applied.0.map(|id| id.index), applied.1);
        let cache = LogCache { entries, has_shrunk: false, vote, purged, base, base_until };
        let cache = Arc::new(Mutex::new(cache));
        let (writer, writes) = mpsc::channel(WRITES_WAITING_MAX);
        let written = Arc::new(AtomicU64::new(expected.map_or(0, |next| next.saturating_sub(1))));
        let progress = WriterProgress {
            written: Arc::clone(&written),
            counter: Arc::clone(&counter),
            verified,
        };
        env.spawn(write_in_groups(env.clone(), Arc::clone(&store), writes, progress));
        let purged_deletions = Arc::new(AtomicU64::new(purged_deletions));
        let log =
            Self { me, env, leases, cache, store, written, purged_deletions, counter, writer };
        log.publish_membership();
        Ok(log)
    }

    /// Sets the membership of an installed snapshot. It counts unless the log has one after the
    /// snapshot's end.
    pub(crate) fn set_base_membership(&self, snapshot: Position) {
        self.cache.lock().set_base(snapshot);
        self.publish_membership();
    }

    /// Passes the membership in force to the [`LeaseManager`].
    fn publish_membership(&self) {
        let cache = self.cache.lock();
        self.leases.on_membership(cache.effective());
    }

    /// Returns the index of the last purged entry.
    pub(crate) fn purged_index(&self) -> Option<u64> {
        self.cache.lock().purged.map(|id| id.index)
    }

    /// Returns the id of the last entry.
    pub(crate) fn last_id(&self) -> Option<LogId> {
        let cache = self.cache.lock();
        cache.entries.last_key_value().map(|(_, entry)| entry.log_id).or(cache.purged)
    }

    /// Returns whether this log has the entry `id`, or has purged the entry at its index.
    pub(crate) fn contains(&self, id: LogId) -> bool {
        let cache = self.cache.lock();
        cache.purged.is_some_and(|purged| id.index <= purged.index)
            || cache.entries.get(&id.index).is_some_and(|entry| entry.log_id == id)
    }

    /// Returns `limit` bytes of entries after index `after`, or the oldest ones in memory. The request
    /// is one that the author of the last entry could have sent, since its log began with this one.
    pub(crate) fn entries_after(
        &self,
        after: u64,
        limit: usize,
    ) -> Option<AppendEntriesRequest<TypeConfig<E>>> {
        let cache = self.cache.lock();
        let author = cache.entries.last_key_value()?.1.log_id.leader_id;
        let mut entries = cache.entries.range(after..).map(|(_, entry)| entry).peekable();
        let first = entries.peek()?.log_id.index;
        let previous = match cache.purged {
            Some(purged) if after < first && purged.index + 1 == first => purged,
            _ => entries.next()?.log_id,
        };
        Some(AppendEntriesRequest {
            vote: Vote::new_committed(author.term, author.node_id),
            prev_log_id: Some(previous),
            entries: limit_bytes::<E>(entries.cloned(), limit),
            leader_commit: None,
        })
    }

    /// Returns the leader or candidate of the last vote that is on disk.
    pub(crate) fn saved_vote(&self) -> Option<LeaderId> {
        self.cache.lock().vote.map(|vote| *vote.leader_id())
    }

    /// Returns this disk's synced counter. Right after the start it has the value that was on disk.
    pub(crate) fn counter(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.counter)
    }

    /// Saves the counters of all nodes. Like every write it raises this disk's counter.
    pub(crate) async fn save_counters(
        &self,
        known: &BTreeMap<NodeId, DiskCounter>,
    ) -> io::Result<()> {
        let mut batch = Batch::default();
        batch.put(Table::LogMeta, KNOWN_COUNTERS, codec::encode(known));
        self.write_synced(batch).await
    }

    /// Saves that this node is excluded, and why.
    pub(crate) async fn save_exclusion(&self, exclusion: &Exclusion) -> io::Result<()> {
        let mut batch = Batch::default();
        batch.put(Table::LogMeta, EXCLUSION, codec::encode(&exclusion.to_string()));
        self.write_synced(batch).await
    }

    /// Removes the addresses that an operator set, because the membership contains them now.
    pub(crate) async fn clear_address_changes(&self) -> io::Result<()> {
        let mut batch = Batch::default();
        batch.delete(Table::LogMeta, ADDRESS_CHANGES);
        self.write_synced(batch).await
    }

    /// Returns the number of deleted KMS keys that this node has purged from its disks.
    pub(crate) fn purged_deletions(&self) -> u64 {
        self.purged_deletions.load(Ordering::SeqCst)
    }

    /// Saves the number of deleted KMS keys that this node has purged from its disks.
    pub(crate) async fn save_purged_deletions(&self, number: u64) -> io::Result<()> {
        let mut batch = Batch::default();
        batch.put(Table::LogMeta, PURGED_DELETIONS, codec::encode(&number));
        self.write_synced(batch).await?;
        self.purged_deletions.store(number, Ordering::SeqCst);
        Ok(())
    }

    /// Removes the sealed material of deleted keys and deleted imports from the entries that `state`
    /// includes, and purges the old bytes from disk. Entries keep their ids and their effect. So a
    /// node that applies them later reaches the same state.
    pub(crate) async fn scrub(
        &self,
        deleted: &Arc<BTreeSet<KeyId>>,
        state: Arc<keyward_state::State>,
    ) -> io::Result<()> {
        let store = Arc::clone(&self.store);
        let keys = Arc::clone(deleted);
        let scrubbed: Vec<LogEntry<E>> = self
            .env
            .blocking(move || {
                let mut scrubbed = Vec::new();
                store.scan(Table::Log, &mut |_, bytes| {
                    let mut entry: LogEntry<E> =
                        wire::decode(bytes).map_err(|e| corrupt("an entry", e))?;
                    if entry.log_id.index <= state.applied
                        && let EntryPayload::Normal(proposal) = &mut entry.payload
                        && let command = &mut Arc::make_mut(&mut proposal.0).command
                        && (command.scrub(&|key| keys.contains(key))
                            || command.scrub_import(&state))
                    {
                        scrubbed.push(entry);
                    }
                    Ok(())
                })?;
                io::Result::Ok(scrubbed)
            })
            .await?;
        let mut batch = Batch::default();
        {
            let mut cache = self.cache.lock();
            for entry in scrubbed {
                batch.put(Table::Log, log_key(entry.log_id.index), wire::encode(&entry));
                if let Some(cached) = cache.entries.get_mut(&entry.log_id.index) {
                    *cached = entry;
                }
            }
        }
        self.write_synced(batch).await?;
        let store = Arc::clone(&self.store);
        self.env.blocking(move || store.purge(&[Table::Log])).await
    }

    /// Writes a batch through the writer, and waits for the sync.
    async fn write_synced(&self, batch: Batch) -> io::Result<()> {
        let (done, finished) = oneshot::channel();
        let write = LogWrite { batch, last: None, done: Completion::Write(done) };
        let stopped = || io::Error::other("the log's writer has stopped");
        self.writer.send(write).await.map_err(|_| stopped())?;
        finished.await.map_err(|_| stopped())?
    }
}

/// What this node saved about itself and other nodes when it last ran.
pub(crate) struct NodeRecord {
    /// The disk counters of all nodes.
    pub(crate) counters: BTreeMap<NodeId, DiskCounter>,
    /// Why this node is excluded, if it is.
    pub(crate) exclusion: Option<Exclusion>,
    /// A recovery that the replicated state may not contain yet.
    pub(crate) recovery: Option<Recovery>,
    /// The new addresses that an operator set.
    pub(crate) address_changes: Vec<AddressChange>,
}

/// Reads the [`NodeRecord`].
pub(crate) fn read_node_record(store: &dyn Store) -> io::Result<NodeRecord> {
    let counters = match store.get(Table::LogMeta, KNOWN_COUNTERS)? {
        Some(bytes) => codec::decode(&bytes).map_err(|e| corrupt("known counters", e))?,
        None => BTreeMap::new(),
    };
    let exclusion = match store.get(Table::LogMeta, EXCLUSION)? {
        Some(bytes) => {
            let text = codec::decode(&bytes).map_err(|e| corrupt("exclusion", e))?;
            Some(Exclusion::from_stored(text))
        }
        None => None,
    };
    let recovery = match store.get(Table::LogMeta, RECOVERY)? {
        Some(bytes) => Some(codec::decode(&bytes).map_err(|e| corrupt("recovery", e))?),
        None => None,
    };
    let address_changes = match store.get(Table::LogMeta, ADDRESS_CHANGES)? {
        Some(bytes) => codec::decode(&bytes).map_err(|e| corrupt("address changes", e))?,
        None => Vec::new(),
    };
    Ok(NodeRecord { counters, exclusion, recovery, address_changes })
}

/// What the writer task shares with the [`LogStore`].
struct WriterProgress {
    written: Arc<AtomicU64>,
    counter: Arc<AtomicU64>,
    /// Whether the disk is verified. Only then do writes raise its counter.
    verified: Arc<AtomicBool>,
}

/// Writes batches in order, with one sync for each group, and notifies the callers after the sync.
/// Each group raises the counter of a verified disk.
async fn write_in_groups<E: NodeEnv>(
    env: E,
    store: Arc<dyn Store>,
    mut writes: mpsc::Receiver<LogWrite<E>>,
    progress: WriterProgress,
) {
    while let Some(first) = writes.recv().await {
        let mut batch = first.batch;
        let mut last = first.last;
        let mut waiting = vec![first.done];
        while waiting.len() < GROUP_MAX
            && let Ok(next) = writes.try_recv()
        {
            batch.changes.extend(next.batch.changes);
            last = next.last.or(last);
            waiting.push(next.done);
        }
        let verified = progress.verified.load(Ordering::SeqCst) || on(Bug::UnverifiedDiskCounts);
        let counter = progress.counter.load(Ordering::SeqCst) + u64::from(verified);
        batch.put(Table::LogMeta, COUNTER, codec::encode(&counter));
        let target = Arc::clone(&store);
        let result =
            env.blocking(move || target.write(batch, !on(Bug::AcknowledgedUnsynced))).await;
        if result.is_ok() {
            progress.counter.store(counter, Ordering::SeqCst);
            if let Some(last) = last {
                progress.written.store(last, Ordering::SeqCst);
            }
        }
        for done in waiting {
            let result = match &result {
                Ok(()) => Ok(()),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            };
            match done {
                Completion::Append(callback) => callback.io_completed(result),
                Completion::Write(caller) => drop(caller.send(result)),
            }
        }
    }
}

impl<E: NodeEnv> RaftLogReader<TypeConfig<E>> for LogStore<E> {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<LogEntry<E>>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        if start >= end {
            return Ok(Vec::new());
        }
        let (in_memory, first, purged): (Vec<_>, u64, Option<u64>) = {
            let cache = self.cache.lock();
            let latest = cache.entries.range(start..end).map(|(_, entry)| entry.clone()).collect();
            let first =
                cache.entries.keys().next().copied().filter(|_| cache.has_shrunk).unwrap_or(0);
            (latest, first, cache.purged.map(|id| id.index))
        };
        let from = start.max(purged.map_or(0, |index| index + 1));
        if from >= first.min(end) {
            return Ok(in_memory);
        }
        // Older entries are only on disk. The leader needs them only for a node that was down for
        // long.
        let store = Arc::clone(&self.store);
        let mut entries = self
            .env
            .blocking(move || {
                let mut entries = Vec::new();
                for index in from..first.min(end) {
                    let Some(bytes) = store.get(Table::Log, &log_key(index))? else {
                        return Err(corrupt("entries", format!("index {index} is missing")));
                    };
                    entries.push(wire::decode(&bytes).map_err(|e| corrupt("an entry", e))?);
                }
                Ok(entries)
            })
            .await?;
        entries.extend(in_memory);
        Ok(entries)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<LogEntry<E>>> {
        let entries = self.try_get_log_entries(start..end).await?;
        Ok(if entries.len() > 1 {
            limit_bytes::<E>(entries.into_iter(), APPEND_BYTES_MAX)
        } else {
            entries
        })
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.cache.lock().vote)
    }
}

impl<E: NodeEnv> RaftLogStorage<TypeConfig<E>> for LogStore<E> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig<E>>> {
        let cache = self.cache.lock();
        let last = cache.entries.values().next_back().map(|entry| entry.log_id);
        Ok(LogState { last_purged_log_id: cache.purged, last_log_id: last.or(cache.purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        // Inform the `LeaseManager` before the vote can be sent: a leader that votes for another
        // node must stop serving first.
        self.leases.on_vote(*vote.leader_id(), self.env.boot_now());
        let mut batch = Batch::default();
        batch.put(Table::LogMeta, LAST_VOTE, wire::encode(vote));
        self.write_synced(batch).await?;
        self.cache.lock().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig<E>>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry<E>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut batch = Batch::default();
        let mut changes_membership = false;
        let last = {
            let mut cache = self.cache.lock();
            for entry in entries {
                self.detect_election_win(&cache, &entry);
                changes_membership |= entry.get_membership().is_some();
                batch.put(Table::Log, log_key(entry.log_id.index), wire::encode(&entry));
                cache.entries.insert(entry.log_id.index, entry);
            }
            let written = self.written.load(Ordering::SeqCst);
            cache.shrink(written, self.leases.cell().applied());
            cache.entries.keys().next_back().copied()
        };
        if changes_membership {
            self.publish_membership();
        }
        let write = LogWrite { batch, last, done: Completion::Append(callback) };
        self.writer.send(write).await.map_err(|_| io::Error::other("the log's writer has stopped"))
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let from = last_log_id.map_or(0, |id| id.index + 1);
        drop(self.cache.lock().entries.split_off(&from));
        self.written.fetch_min(from.saturating_sub(1), Ordering::SeqCst);
        self.publish_membership();
        let mut batch = Batch::default();
        batch.changes.push(keyward_state::Change::DeleteRange(
            Table::Log,
            log_key(from).to_vec(),
            log_key(u64::MAX).to_vec(),
        ));
        self.write_synced(batch).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        {
            let mut cache = self.cache.lock();
            let kept = cache.entries.split_off(&(log_id.index + 1));
            let removed = std::mem::replace(&mut cache.entries, kept);
            cache.advance_base(removed.values().rev().find_map(membership_of::<E>));
            cache.purged = Some(log_id);
        }
        let mut batch = Batch::default();
        batch.put(Table::LogMeta, PURGED, wire::encode(&log_id));
        batch.changes.push(keyward_state::Change::DeleteRange(
            Table::Log,
            log_key(0).to_vec(),
            log_key(log_id.index + 1).to_vec(),
        ));
        self.write_synced(batch).await
    }
}

impl<E: NodeEnv> LogStore<E> {
    /// Informs the [`LeaseManager`] if `entry` is this node's own first entry of a term, which
    /// means that this node has won the election. The author of the entry before it is the last
    /// leader (rule 6).
    ///
    /// An entry of this node's own is not always new. This node may have lost it in a restart,
    /// because the write was not synced or the disk was wiped, and a later leader sends it back.
    /// Then the saved vote names that later leader, and this node has not won an election.
    fn detect_election_win(&self, cache: &LogCache<E>, entry: &LogEntry<E>) {
        let leader = entry.log_id.leader_id;
        if leader.node_id != self.me || cache.vote.is_none_or(|vote| *vote.leader_id() != leader) {
            return;
        }
        let before = cache.entries.values().next_back().map(|last| last.log_id).or(cache.purged);
        if before.is_some_and(|before| before.leader_id == leader) {
            return;
        }
        let author = before.map(|before| before.leader_id.node_id);
        self.leases.on_elected(leader, entry.log_id.index, author, self.env.boot_now());
    }
}

#[cfg(test)]
mod tests {
    use keyward_env::RealEnv;
    use openraft::impls::BasicNode;

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(LeaderId { term, node_id: 1 }, index)
    }

    fn voters(nodes: &[NodeId]) -> Membership {
        let nodes: BTreeMap<NodeId, BasicNode> =
            nodes.iter().map(|node| (*node, BasicNode::default())).collect();
        Membership::new(vec![nodes.keys().copied().collect()], nodes).expect("a membership")
    }

    fn cache() -> LogCache<RealEnv> {
        let base = StoredMembership::new(Some(id(1, 1)), voters(&[1, 2, 3]));
        let (entries, base_until) = (BTreeMap::new(), Some(1));
        LogCache { entries, has_shrunk: false, vote: None, purged: None, base, base_until }
    }

    #[test]
    fn uncommitted_membership_does_not_outlive_a_snapshot_that_replaces_it() {
        for is_purged_first in [false, true] {
            let mut cache = cache();
            let snapshot = (Some(id(2, 9)), cache.base.clone());
            let removal = RaftEntry::new_membership(id(1, 5), voters(&[1, 3]));
            let purged = membership_of::<RealEnv>(&removal);
            if is_purged_first {
                cache.advance_base(purged.clone());
            } else {
                cache.entries.insert(5, removal);
            }
            cache.set_base(snapshot);
            assert_eq!(cache.effective(), voters(&[1, 2, 3]));
            cache.entries.clear();
            cache.advance_base(purged);
            assert_eq!(cache.effective(), voters(&[1, 2, 3]));
        }
    }

    #[test]
    fn membership_older_than_a_snapshot_does_not_return() {
        let mut cache = cache();
        cache.entries.insert(5, RaftEntry::new_membership(id(1, 5), voters(&[1, 2, 3, 4])));
        assert_eq!(cache.effective(), voters(&[1, 2, 3, 4]));
        // A snapshot of entry 9 is installed. The entries that it covers are purged later.
        let of_snapshot = StoredMembership::new(Some(id(2, 8)), voters(&[1, 2, 4, 5]));
        cache.set_base((Some(id(2, 9)), of_snapshot));
        assert_eq!(cache.effective(), voters(&[1, 2, 4, 5]));
        let purged = std::mem::take(&mut cache.entries);
        cache.advance_base(purged.values().rev().find_map(membership_of::<RealEnv>));
        assert_eq!(cache.effective(), voters(&[1, 2, 4, 5]));
        cache.entries.insert(10, RaftEntry::new_membership(id(2, 10), voters(&[1, 2, 4])));
        assert_eq!(
            cache.effective(),
            voters(&[1, 2, 4]),
            "a later membership counts, committed or not"
        );
    }
}
