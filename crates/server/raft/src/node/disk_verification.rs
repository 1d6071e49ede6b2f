//! Verifies this node's disk after each start, before the node takes part in consensus (`disk.rs`).
//! Excludes this node if its disk is stale, or if it was removed.

use super::*;

/// Pause between two rounds in which this node asks the other voters about its disk.
const VERIFY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a voter may take to respond. Each round waits for all voters, since only one of them
/// may know the latest counter of this disk.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_millis(300);
/// How often a node without a leader asks whether it was removed.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often the counter is raised when nothing else is written.
const COUNTER_INTERVAL: Duration = Duration::from_secs(1);
/// How often the leader writes every node's counter to the replicated state.
const RECORD_INTERVAL: Duration = Duration::from_secs(60);

impl<E: NodeEnv> Node<E> {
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
                if let Some(exclusion) = self.disks.exclusion() {
                    self.exclude(exclusion).await;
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
            if let Some(reason) = counted.find_map(|verdict| verdict.rejection.clone()) {
                self.exclude(Exclusion::Rejected(reason)).await;
                return;
            }
        }
    }

    /// Asks the other nodes among `voters` about this node's disk.
    pub(super) async fn request_disk_verdicts(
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
    pub(super) async fn exclude(&self, exclusion: Exclusion) {
        tracing::error!(reason = exclusion.to_string(), "this node is excluded from its Region");
        self.disks.exclude(exclusion.clone());
        self.leases.disable();
        // The first reason stays, so a suspension never replaces a rejection.
        let exclusion = self.disks.exclusion().unwrap_or(exclusion);
        if let Err(error) = self.log.save_exclusion(&exclusion).await {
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
                let envelope = Envelope::new(id, Timestamp(0), command);
                let timeout = Duration::from_millis(self.config.timers.lease_ttl_ms);
                if let Err(error) = self.propose(envelope, timeout).await {
                    tracing::debug!(%error, "failed to record disk counters; retrying in a minute");
                }
            }
            self.env.sleep(COUNTER_INTERVAL).await;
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

    /// Like [`Self::has_leader`], unless this node leads and has lost its majority. Such a leader
    /// may be unable to accept a disk, so no node must wait for it.
    pub(super) fn has_working_leader(&self) -> bool {
        self.has_leader()
            && (!self.leases.has_lost_majority(self.env.boot_now())
                || on(Bug::IsolatedLeaderCounts))
    }
}
