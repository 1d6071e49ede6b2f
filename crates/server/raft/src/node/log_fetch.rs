//! Fetches a longer log from another voter while there is no leader.
//!
//! A node that has started without a leader elects only the longest log (`disk.rs`). That log's node
//! may be unable to open connections, so the others fetch its entries over theirs. To Raft, these
//! entries are a delayed append of the leader that wrote the last of them.
//! `docs/decisions/0009-detecting-stale-disks.md` says why that is safe.

use super::*;
use crate::types::LogId;

/// Pause between two rounds in which a node without a leader asks the other voters.
const FETCH_INTERVAL: Duration = Duration::from_millis(250);
/// How long a voter may take to respond.
const FETCH_TIMEOUT: Duration = Duration::from_millis(500);
/// The size of a response, unless one entry is larger.
const BYTES_MAX: usize = 32 * 1024;

impl<E: NodeEnv> Node<E> {
    /// Asks the other voters for longer logs whenever this node has no leader.
    pub(super) async fn fetch_longer_logs(self: Arc<Self>) {
        while !self.is_stopped() && !on(Bug::LogNotFetched) && !on(Bug::ShorterLogElected) {
            if self.has_working_leader() {
                *self.had_leader_at.lock() = Some(self.env.boot_now());
            }
            if self.may_fetch() {
                for member in self.members() {
                    if member.voter && member.node != self.id() {
                        self.fetch_log_of(&member).await;
                    }
                }
            }
            self.env.sleep(FETCH_INTERVAL).await;
        }
    }

    fn may_fetch(&self) -> bool {
        self.disks.is_verified() && !self.has_leader()
    }

    /// Appends entries of `member`'s log, until it offers no more or they do not fit.
    async fn fetch_log_of(&self, member: &Member) -> Option<()> {
        let node = BasicNode::new(member.address.clone());
        // Applied entries are committed, so every longer log has them too.
        let mut after = self.leases.cell().applied();
        loop {
            let request = PeerRequest::FetchLog { after, last_log: self.log.last_id() };
            let response = self.call_peer(member.node, &node, &request, FETCH_TIMEOUT).await?;
            let PeerResponse::Log((), rpc) = response else { return None };
            let last =
                rpc.entries.last().map(|entry| entry.log_id).filter(|id| id.index > after)?;
            // An append with this node's own vote would make it the leader of its former term.
            if rpc.vote.leader_id().node_id == self.id() || !self.may_fetch() {
                return None;
            }
            // Each append delays elections like a heartbeat, so it must make the log longer.
            if !self.log.contains(last) {
                rpc.prev_log_id.filter(|previous| self.log.contains(*previous))?;
                let appended = self.raft.append_entries(rpc).await.ok()?;
                (appended == Ok(Some(last))).then_some(())?;
                tracing::info!(from = member.node, index = last.index, "fetched log entries");
            }
            after = last.index;
        }
    }

    /// Handles the request of a node whose log ends at `last_log`.
    pub(super) fn offer_log(&self, after: u64, last_log: Option<LogId>) -> PeerResponse<E> {
        let offers = self.log.last_id() > last_log && self.is_election_overdue();
        match offers.then(|| self.log.entries_after(after, BYTES_MAX)).flatten() {
            Some(rpc) => PeerResponse::Log((), rpc),
            None => PeerResponse::Failed("this node offers no entries".to_owned()),
        }
    }

    /// Returns whether this node has had no leader since its start, or for longer than an election
    /// takes. Entries that it offered earlier would delay the election after a leader's crash.
    fn is_election_overdue(&self) -> bool {
        let election = 2 * Duration::from_millis(self.config.timers.election_ms_max);
        let had_leader_at = *self.had_leader_at.lock();
        let is_over = |at| self.env.boot_now() > at + election && !on(Bug::LogOfferedOnlyAtStart);
        had_leader_at.is_none_or(is_over) && !self.has_working_leader()
    }
}
