//! Verifies this node's disk after each start, before the node takes part in consensus (`disk.rs`).
//! Excludes nodes whose disk is stale, and nodes whose Region was recovered without them
//! (`recover.rs`).

use super::*;

/// Pause between two rounds in which this node asks the other voters about its disk.
const VERIFY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a voter may take to respond. Each round waits for all voters, since only one of them
/// may know the latest counter of this disk.
const PEER_TIMEOUT: Duration = Duration::from_millis(300);
/// How often a node without a leader asks whether it was removed.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often the counter is raised when nothing else is written.
const COUNTER_INTERVAL: Duration = Duration::from_secs(1);
/// How often the leader writes every node's counter to the replicated state.
const RECORD_INTERVAL: Duration = Duration::from_secs(60);

impl<E: Env> Node<E> {
    /// Asks the other voters about this node's disk, until this node may vote and start elections.
    /// Then it continues with [`Self::detect_removal`].
    ///
    /// The voters are those of the last membership in this node's log or state. A node that is not
    /// one of them normally asks nobody, and waits until a leader accepts its disk. If it has no
    /// leader, it asks too: the other nodes may have made it a voter, and need its vote to elect a
    /// leader.
    pub(super) async fn verify_disk(self: Arc<Self>) {
        let may_start_election = || {
            self.disks.may_vote(self.leases.cell().applied())
                && self.disks.may_elect(self.log.last_id())
        };
        while !self.is_stopped() && !may_start_election() {
            let voters = self.leases.voters();
            let all: BTreeSet<NodeId> = voters.iter().flatten().copied().collect();
            if all.contains(&self.id()) || (!all.is_empty() && !self.has_leader()) {
                let verdicts = self.request_disk_verdicts(&all).await;
                if verdicts.values().any(|verdict| verdict.contested) {
                    self.contested.store(true, Ordering::Relaxed);
                }
                self.disks.decide(&voters, &verdicts);
                if let Some(reason) = self.disks.exclusion() {
                    self.exclude(&reason).await;
                    return;
                }
            }
            self.env.sleep(VERIFY_INTERVAL).await;
        }
        self.detect_removal().await;
    }

    /// Detects that this node was removed while it was running, and excludes it. The members send
    /// nothing to a removed node. So this node asks the voters whenever it has no leader.
    async fn detect_removal(&self) {
        while !self.is_stopped() {
            self.env.sleep(REMOVAL_CHECK_INTERVAL).await;
            if self.has_leader() || self.disks.exclusion().is_some() {
                continue;
            }
            let voters = self.leases.voters().into_iter().flatten().collect();
            let verdicts = self.request_disk_verdicts(&voters).await;
            // Ignore nodes with a shorter log than this node's. They may not know yet that this
            // node is a member.
            let last_log = self.log.last_id();
            let mut counted = verdicts
                .values()
                .filter(|verdict| !verdict.is_lost && verdict.last_log >= last_log);
            if let Some(reason) = counted.find_map(|verdict| verdict.rejection.as_deref()) {
                self.exclude(reason).await;
                return;
            }
        }
    }

    /// Asks the other nodes among `voters` about this node's disk.
    async fn request_disk_verdicts(
        &self,
        voters: &BTreeSet<NodeId>,
    ) -> BTreeMap<NodeId, DiskVerdict> {
        let mut others = self.members();
        others.retain(|member| member.node != self.id() && voters.contains(&member.node));
        let requests = others.iter().map(|member| self.request_disk_verdict(member));
        let verdicts = futures_util::future::join_all(requests).await;
        let verdicts = others.iter().zip(verdicts);
        verdicts.filter_map(|(member, verdict)| Some((member.node, verdict?))).collect()
    }

    async fn request_disk_verdict(&self, member: &Member) -> Option<DiskVerdict> {
        let node = BasicNode::new(member.address.clone());
        let request = PeerRequest::CheckDisk { disk: self.disks.counter_at_start() };
        match self.call_peer(member.node, &node, &request, PEER_TIMEOUT).await {
            Some(PeerResponse::DiskVerdict(verdict)) => Some(verdict),
            _ => None,
        }
    }

    /// Excludes this node from consensus. The exclusion survives a restart.
    pub(super) async fn exclude(&self, reason: &str) {
        tracing::error!(reason, "this node is excluded from its Region");
        self.disks.exclude(reason);
        self.leases.disable();
        if let Err(error) = self.log.save_exclusion(reason).await {
            tracing::error!(%error, "failed to persist this node's exclusion");
        }
    }

    /// Raises the disk's counter once a second, and as leader writes every node's counter to the
    /// replicated state once a minute.
    pub(super) async fn maintain_disk_counters(self: Arc<Self>) {
        let mut last_recorded = self.env.boot_now();
        while !self.is_stopped() {
            let recorded = Arc::clone(&self.visible.load().counters);
            self.disks.record_counters(recorded.iter().map(|(node, disk)| (*node, *disk)));
            if self.is_member()
                && let Err(error) = self.log.save_counters(&self.disks.known_counters()).await
            {
                tracing::error!(%error, "failed to raise the disk's counter");
            }
            let now = self.env.boot_now();
            if now >= last_recorded + RECORD_INTERVAL && self.leads() {
                last_recorded = now;
                let counters = self.disks.known_counters();
                let command = Command::RecordDiskCounters { counters };
                let mut id = [0; 16];
                self.env.entropy().fill(&mut id);
                let envelope = Envelope { id, time: Timestamp(0), command, call: None };
                let timeout = Duration::from_millis(self.config.timers.lease_ttl_ms);
                if let Err(error) = self.propose(envelope, timeout).await {
                    tracing::debug!(%error, "failed to record disk counters; retrying in a minute");
                }
            }
            self.env.sleep(COUNTER_INTERVAL).await;
        }
    }

    /// Returns why the Region rejects `node`, if the Region was recovered without it. A recovery
    /// counts even before the replicated state contains it: the lost nodes may still run, and would
    /// overwrite what has changed since the recovery.
    pub(super) fn lost_node_error(&self, node: NodeId) -> Option<String> {
        let is_lost = self.recovery.as_ref().is_some_and(|own| own.lost.contains_key(&node));
        (is_lost || self.visible.load().lost.contains_key(&node)).then(|| {
            format!(
                "node {node} was given up when the Region was recovered without it (`keyward \
                 cluster recover`, or `keyward snapshot restore`): its data is from before the \
                 recovery. Empty its data directory, and have it join under a new id (`keyward \
                 cluster invite`)"
            )
        })
    }

    /// Handles the message that the Region was recovered on node `from` and without this node. This
    /// node excludes itself, unless it belongs to a running majority. In that case the Region
    /// exists twice, and each side has acknowledged changes that the other one lacks. So an
    /// operator must choose one.
    pub(super) async fn exclude_as_lost(&self, from: NodeId, reason: &str) -> Result<(), String> {
        let is_member = self.has_member(from);
        if !is_member && !self.is_superseded_by(from) {
            return Err(format!("node {from} is not a member here"));
        }
        if self.has_leader() || self.contested.load(Ordering::Relaxed) {
            self.rejected_exclusions.fetch_add(1, Ordering::Relaxed);
            if !self.contested.swap(true, Ordering::Relaxed) {
                tracing::error!(
                    survivor = from,
                    "the Region exists twice: node {from} was recovered as a single member \
                     (`keyward cluster recover`), and this node belongs to a running majority. \
                     Keep one of the two. To keep this majority, stop node {from} and remove it \
                     (`keyward cluster remove {from}`). To keep node {from}, stop all other nodes: \
                     they are rejected when they start again"
                );
            }
            return Err("this node belongs to a running majority".to_owned());
        }
        // A node that has just started still asks the others, including `from`, whether it may take
        // part.
        if is_member && !self.disks.is_verified() {
            return Err("this node has just started".to_owned());
        }
        self.exclude(reason).await;
        Ok(())
    }

    /// Returns how often this node has rejected the request of a recovered node to exclude itself.
    #[must_use]
    pub fn rejected_exclusions(&self) -> u64 {
        self.rejected_exclusions.load(Ordering::Relaxed)
    }

    /// Returns whether `from` belongs to a restored copy of the Region that replaces this node's.
    /// The evidence: `from` has a node certificate of this Region's authority, but this node's
    /// state does not know `from`. Always false while this node has a leader, because an operator
    /// may have restored an old backup only to inspect it.
    pub(super) fn is_superseded_by(&self, from: NodeId) -> bool {
        let state = self.visible.load();
        let known = state.counters.contains_key(&from)
            || state.lost.contains_key(&from)
            || state.roots_of(from).next().is_some()
            || state.invitations.values().any(|invitation| invitation.node == from);
        !known && state.region.is_some() && !self.has_leader()
    }

    /// Returns whether this node was recovered as a single member, and its replicated state does
    /// not contain the recovery yet.
    #[must_use]
    pub fn is_recovering(&self) -> bool {
        let history = self.state().history;
        self.recovery.as_ref().is_some_and(|recovery| history != Some(recovery.history))
    }

    /// Writes a recovery to the replicated state, and excludes the lost nodes as soon as they can
    /// be reached.
    pub(super) async fn reject_lost_nodes(self: Arc<Self>) {
        let mut is_recorded = self.recovery.is_none();
        while !self.is_stopped() {
            if let Some(recovery) = self.recovery.as_ref().filter(|_| !is_recorded)
                && self.leads()
            {
                let Recovery { history, lost } = recovery.clone();
                let command = Command::Recover { history, lost };
                // The command has the id of the recovery. So it takes effect only once, even if it
                // is proposed again.
                let envelope = Envelope { id: history, time: Timestamp(0), command, call: None };
                let timeout = Duration::from_millis(self.config.timers.lease_ttl_ms);
                is_recorded = self.propose(envelope, timeout).await.is_ok();
            }
            if self.leads() {
                let lost = Arc::clone(&self.visible.load().lost);
                for (node, address) in lost.iter() {
                    let Some(reason) = self.lost_node_error(*node) else { continue };
                    let target = BasicNode::new(address.clone());
                    let request = PeerRequest::RejectLostNode { reason };
                    drop(self.call_peer(*node, &target, &request, PEER_TIMEOUT).await);
                }
            }
            self.env.sleep(COUNTER_INTERVAL * 2).await;
        }
    }

    pub(super) fn note_leader_contact(&self) {
        let now = u64::try_from(self.env.boot_now().as_nanos()).unwrap_or(u64::MAX);
        self.leader_contact_ns.store(now, Ordering::Relaxed);
    }

    /// Returns whether this node leads, or has heard from a leader within one leader lease.
    pub(super) fn has_leader(&self) -> bool {
        let last_contact = Duration::from_nanos(self.leader_contact_ns.load(Ordering::Relaxed));
        let expires = last_contact + Duration::from_millis(self.config.timers.election_ms_max);
        self.leases.serving_term().is_some()
            || (!last_contact.is_zero() && self.env.boot_now() < expires)
    }
}
