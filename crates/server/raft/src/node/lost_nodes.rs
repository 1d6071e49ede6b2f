//! Both sides of a recovery or a restore. The Region that continues tells its former nodes that
//! they are lost. A former node suspends, so that it serves no stale state, unless it belongs to a
//! running majority. Then the Region exists twice, each side has acknowledged changes that the
//! other one lacks, and an operator must choose one.

use super::disk_verification::PEER_TIMEOUT;
use super::*;

/// How often the leader tells the lost nodes that they are lost.
const REJECT_INTERVAL: Duration = Duration::from_secs(2);
/// How long a node that has lost its leader looks for a running majority before it suspends. It
/// serves nothing meanwhile, so this can be much longer than an election.
const LEADERLESS_MAX: Duration = Duration::from_secs(30);

impl<E: NodeEnv> Node<E> {
    /// Returns why the Region rejects `node`, if the Region was recovered without it. A recovery
    /// counts even before the replicated state contains it: the lost nodes may still run, and would
    /// overwrite what has changed since the recovery.
    pub(super) fn lost_node_error(&self, node: NodeId) -> Option<String> {
        let is_lost = self.recovery.as_ref().is_some_and(|own| own.lost.contains_key(&node));
        (is_lost || self.visible.load().lost.contains_key(&node))
            .then(|| Exclusion::Suspended(node).to_string())
    }

    /// Returns whether this node was recovered as a single member, and its replicated state does
    /// not contain the recovery yet.
    #[must_use]
    pub fn is_recovering(&self) -> bool {
        let Some(recovery) = &self.recovery else { return false };
        if !self.is_recovery_recorded.load(Ordering::Relaxed) && recovery.is_in(&self.state()) {
            self.is_recovery_recorded.store(true, Ordering::Relaxed);
        }
        !self.is_recovery_recorded.load(Ordering::Relaxed)
    }

    /// Writes a recovery to the replicated state, and tells the lost nodes as soon as they can be
    /// reached.
    pub(super) async fn reject_lost_nodes(self: Arc<Self>) {
        while !self.is_stopped() {
            if let Some(recovery) = self.recovery.as_ref().filter(|_| self.is_recovering())
                && self.leads()
            {
                let Recovery { history, lost } = recovery.clone();
                let command = Command::Recover { history, lost };
                // The command has the id of the recovery. So it takes effect only once, even if it
                // is proposed again.
                let envelope = Envelope::new(history, Timestamp(0), command);
                let timeout = Duration::from_millis(self.config.timers.lease_ttl_ms);
                if self.propose(envelope, timeout).await.is_ok() {
                    self.is_recovery_recorded.store(true, Ordering::Relaxed);
                }
            }
            if self.leads() {
                let lost = Arc::clone(&self.visible.load().lost);
                for (node, address) in lost.iter() {
                    let Some(reason) = self.lost_node_error(*node) else { continue };
                    let target = BasicNode::new(address.clone());
                    let request = PeerRequest::RejectLostNode { reason };
                    drop(self.call_peer(*node, &target, &request, PEER_TIMEOUT).await);
                    let status = PeerRequest::Status;
                    if let Some(PeerResponse::Status(status)) =
                        self.call_peer(*node, &target, &status, PEER_TIMEOUT).await
                        && status.node == *node
                        && status.lease_ms > 0
                    {
                        self.note_serving_lost_node(*node);
                    }
                }
            }
            self.env.sleep(REJECT_INTERVAL).await;
        }
    }

    /// Handles the message that the Region was recovered or restored on node `from`, and without
    /// this node.
    pub(super) fn handle_given_up(&self, from: NodeId) -> Result<(), String> {
        let is_member = self.has_member(from);
        if !is_member && !self.is_restored_copy(from) {
            return Err(format!("node {from} is not a member here"));
        }
        if self.has_leader() || self.contested.load(Ordering::Relaxed) {
            self.contest(from);
            return Err("this node belongs to a running majority".to_owned());
        }
        // A node that has just started still asks the others, including `from`, whether it may take
        // part.
        if is_member && !self.disks.is_verified() {
            return Err("this node has just started".to_owned());
        }
        *self.given_up_by.lock() = Some(from);
        Ok(())
    }

    /// Returns whether `from` belongs to a restored copy of the Region. The evidence: `from` has a
    /// node certificate of this Region's authority, but this node's state does not know `from`.
    fn is_restored_copy(&self, from: NodeId) -> bool {
        let state = self.visible.load();
        let known = state.counters.contains_key(&from)
            || state.lost.contains_key(&from)
            || state.roots_of(from).next().is_some()
            || state.invitations.values().any(|invitation| invitation.node == from);
        !known && state.region.is_some()
    }

    /// Suspends this node after it was given up, unless it or another voter belongs to a running
    /// majority. A node that has had no leader since its start does not wait for one: lost nodes
    /// that return together would elect it.
    pub(super) async fn suspend_if_given_up(self: Arc<Self>) {
        let mut leader_seen = None;
        while !self.is_stopped() && !self.contested.load(Ordering::Relaxed) {
            if self.has_leader() {
                leader_seen = Some(self.env.boot_now());
            }
            let given_up_by = *self.given_up_by.lock();
            if let Some(from) = given_up_by {
                if on(Bug::CopyExcludesOriginal) {
                    return self.exclude(Exclusion::Rejected("it was given up".to_owned())).await;
                }
                let voters = self.leases.voters().into_iter().flatten().collect();
                let verdicts = self.request_disk_verdicts(&voters).await;
                if self.has_leader() || verdicts.values().any(DiskVerdict::continues_region) {
                    return self.contest(from);
                }
                if leader_seen.is_none_or(|seen| self.env.boot_now() >= seen + LEADERLESS_MAX) {
                    return self.exclude(Exclusion::Suspended(self.id())).await;
                }
            }
            self.env.sleep(POLL_INTERVAL_MAX).await;
        }
    }

    /// Notes that the Region exists twice. This node no longer suspends before its next start.
    fn contest(&self, from: NodeId) {
        self.contested.store(true, Ordering::Relaxed);
        if self.rejected_exclusions.fetch_add(1, Ordering::Relaxed) > 0 {
            return;
        }
        let (origin, removal) = if self.has_member(from) {
            (
                "recovered as a single member (`keyward cluster recover`)",
                format!(" and remove it (`keyward cluster remove {from}`)"),
            )
        } else {
            ("restored from a backup (`keyward snapshot restore`)", String::new())
        };
        tracing::error!(
            survivor = from,
            "the Region exists twice: node {from} was {origin}, and this node belongs to a running \
             majority. Keep one of the two. To keep this majority, stop node {from}{removal}. To \
             keep node {from}, stop all nodes of this majority, and keep them stopped"
        );
    }

    /// Notes that the Region exists twice, on the side that was recovered or restored.
    fn note_serving_lost_node(&self, node: NodeId) {
        if self.rejected_exclusions.fetch_add(1, Ordering::Relaxed) == 0 {
            tracing::error!(
                node,
                "the Region exists twice: this one was recovered or restored without node {node}, \
                 which still serves. Keep one of the two, and stop all nodes of the other"
            );
        }
    }

    /// Returns how often this node has found that the Region exists twice: a recovered or restored
    /// node said that this one is lost, and this one continued, or the reverse.
    #[must_use]
    pub fn rejected_exclusions(&self) -> u64 {
        self.rejected_exclusions.load(Ordering::Relaxed)
    }
}
