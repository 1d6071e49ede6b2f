//! The leader's record of allocations: the share of each bucket that each node holds, and the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyward_model::NodeId;
use keyward_quota::{
    BucketId, Ledger, Limit, RATE_TOKEN_LIFETIME, RateCell, Share, WindowUse, divide_share,
};
use keyward_raft::LeaderId;
use keyward_state::DiskCounter;

use crate::messages::quota::Demand;

/// After a node failed to respond, the leader sends it no requests for this long.
const UNRESPONSIVE_FOR: Duration = Duration::from_millis(500);

/// The allocations of one shared bucket.
pub(super) struct SharedBucket {
    /// Identifies the definition of the bucket's limit.
    pub(super) definition: u64,
    /// The rate and burst of the whole Region.
    pub(super) total: Share,
    /// The share of each node.
    pub(super) shares: BTreeMap<NodeId, Share>,
    /// The number of the latest message by which each node's share was reduced.
    pub(super) last_reductions: BTreeMap<NodeId, u64>,
    /// Each node's demand in calls a second, and when the node reported it.
    pub(super) demand: BTreeMap<NodeId, (u64, Duration)>,
    /// The share that no node holds, and the tokens that it has accumulated.
    pub(super) unallocated: RateCell,
}

impl SharedBucket {
    /// Creates a bucket of which no node holds a share. Tokens accumulate from `since` on.
    pub(super) fn new(definition: u64, total: Share, since: Duration) -> Self {
        Self {
            definition,
            total,
            shares: BTreeMap::new(),
            last_reductions: BTreeMap::new(),
            demand: BTreeMap::new(),
            unallocated: RateCell::new(total, 0, since),
        }
    }

    /// Returns the share that no node holds.
    pub(super) fn unallocated_share(&self) -> Share {
        let sum = |part: fn(&Share) -> u64| self.shares.values().map(part).sum::<u64>();
        Share {
            rate: self.total.rate.saturating_sub(sum(|share| share.rate)),
            burst: self.total.burst.saturating_sub(sum(|share| share.burst)),
        }
    }

    /// Sets a node's share. The unallocated share changes accordingly, and loses the tokens that
    /// exceed its new burst.
    pub(super) fn set_share(&mut self, node: NodeId, share: Share, now: Duration) {
        self.shares.insert(node, share);
        self.update_unallocated(0, now);
    }

    /// Records the share that a node reports, unless the leader reduced that share after the node
    /// wrote the report. In that case another node may hold the difference by now.
    pub(super) fn accept_report(
        &mut self,
        node: NodeId,
        demand: &Demand,
        leader: LeaderId,
        now: Duration,
    ) {
        let accepted =
            demand.last_accepted.filter(|(by, _)| *by == leader).map_or(0, |(_, number)| number);
        if self.last_reductions.get(&node).is_none_or(|reduction| accepted >= *reduction) {
            self.set_share(node, demand.share, now);
        }
    }

    /// Removes a node, which holds no share any more. Returns whether it held one.
    pub(super) fn release(&mut self, node: NodeId) -> bool {
        self.last_reductions.remove(&node);
        self.demand.remove(&node);
        self.shares.remove(&node).is_some()
    }

    /// Recomputes the unallocated share, and adds `milli_tokens` to its tokens.
    pub(super) fn update_unallocated(&mut self, milli_tokens: u64, now: Duration) {
        let left = self.unallocated.close(now) + milli_tokens;
        let free = self.unallocated_share();
        self.unallocated = RateCell::new(free, left.min(free.burst * 1000), now);
    }

    /// Returns the share that each node should hold, by demand.
    pub(super) fn target_shares(&self) -> BTreeMap<NodeId, Share> {
        let demand = self
            .shares
            .keys()
            .chain(self.demand.keys())
            .map(|node| (*node, self.demand.get(node).map_or(0, |(rate, _)| *rate)));
        divide_share(self.total, &demand.collect())
    }
}

/// All allocations of a leader in one term.
pub(super) struct TermAllocations {
    pub(super) leader: LeaderId,
    /// When this node began to allocate. From then on, no other leader has granted anything.
    pub(super) started: Duration,
    /// Nodes that have not yet reported the shares that they hold from earlier terms.
    pub(super) unreported: BTreeSet<NodeId>,
    /// When the last of these nodes had reported. `None` before that.
    pub(super) complete: Option<Duration>,
    /// Each node's latest request: the disk counter that identifies the node's start, and the
    /// number of the request.
    pub(super) last_requests: BTreeMap<NodeId, (DiskCounter, u64)>,
    /// The shared buckets.
    pub(super) shared: BTreeMap<BucketId, SharedBucket>,
    /// The prepaid buckets: the number that identifies the definition, the limit, and the ledger of
    /// granted tokens.
    pub(super) ledgers: BTreeMap<BucketId, (u64, Limit, Ledger)>,
    /// Nodes that did not respond, and when.
    pub(super) unresponsive: BTreeMap<NodeId, Duration>,
    /// The number of the leader's latest message.
    pub(super) last_message: u64,
    /// The number of the leader's latest response to each node.
    pub(super) last_responses: BTreeMap<NodeId, u64>,
}

impl TermAllocations {
    /// Creates empty allocations. The nodes in `unreported` may hold shares from earlier terms.
    pub(super) fn new(leader: LeaderId, unreported: BTreeSet<NodeId>, started: Duration) -> Self {
        Self {
            leader,
            started,
            unreported,
            complete: None,
            last_requests: BTreeMap::new(),
            shared: BTreeMap::new(),
            ledgers: BTreeMap::new(),
            unresponsive: BTreeMap::new(),
            last_message: 0,
            last_responses: BTreeMap::new(),
        }
    }

    /// Releases the shares of all nodes that can no longer hold a lease.
    pub(super) fn release_expired(
        &mut self,
        me: NodeId,
        holders: &BTreeSet<NodeId>,
        now: Duration,
    ) {
        self.unreported.retain(|node| holders.contains(node));
        self.check_complete(now);
        for bucket in self.shared.values_mut() {
            let expired = |node: &NodeId| *node != me && !holders.contains(node);
            let expired: Vec<NodeId> = bucket.shares.keys().copied().filter(expired).collect();
            if !expired.is_empty() {
                for node in expired {
                    bucket.release(node);
                }
                bucket.update_unallocated(0, now);
            }
        }
    }

    /// Checks whether every node has reported its shares. Only then is the unallocated share known.
    /// It accumulates tokens from then on.
    pub(super) fn check_complete(&mut self, now: Duration) {
        if self.complete.is_some() || !self.unreported.is_empty() {
            return;
        }
        self.complete = Some(now);
        for bucket in self.shared.values_mut() {
            bucket.unallocated.close(now);
            bucket.update_unallocated(0, now);
        }
    }

    /// Returns from when no node can spend prepaid tokens of a rate that an earlier leader has granted.
    /// A node drops them when it reports its shares, and otherwise they expire.
    pub(super) fn earlier_tokens_end(&self) -> Duration {
        (self.started + RATE_TOKEN_LIFETIME).min(self.complete.unwrap_or(Duration::MAX))
    }

    /// Returns the usage of each limit per minute or per day.
    pub(super) fn window_uses(&self) -> Vec<(BucketId, WindowUse)> {
        let ledgers = self.ledgers.iter();
        ledgers.filter_map(|(id, (.., ledger))| Some((id.clone(), ledger.window_use()?))).collect()
    }

    /// Notes whether a node responded. The leader ignores an unresponsive node for a while.
    pub(super) fn record_response(&mut self, node: NodeId, responded: bool, now: Duration) {
        if responded {
            self.unresponsive.remove(&node);
        } else {
            self.unresponsive.insert(node, now);
        }
    }

    pub(super) fn is_unresponsive(&self, node: NodeId, now: Duration) -> bool {
        self.unresponsive.get(&node).is_some_and(|since| now < *since + UNRESPONSIVE_FOR)
    }

    /// Returns whether the limit's new definition turns a shared bucket into a prepaid one, or the
    /// reverse.
    pub(super) fn must_convert(&self, id: &BucketId, limit: &Limit) -> bool {
        if limit.is_prepaid() {
            self.shared.contains_key(id)
        } else {
            self.ledgers.contains_key(id)
        }
    }

    /// Turns a shared bucket into a prepaid one, or the reverse. The new allocations begin without
    /// tokens, because callers may have just spent the burst.
    pub(super) fn convert(&mut self, id: &BucketId, definition: u64, limit: &Limit, now: Duration) {
        if limit.is_prepaid() {
            self.shared.remove(id);
            let ledger = Ledger::new(limit, None, now);
            self.ledgers.insert(id.clone(), (definition, *limit, ledger));
        } else {
            self.ledgers.remove(id);
            let total = Share { rate: limit.limit, burst: limit.burst };
            self.shared.insert(id.clone(), SharedBucket::new(definition, total, now));
        }
    }

    /// Returns the allocations of a shared bucket, updated to the given definition.
    pub(super) fn shared_bucket(
        &mut self,
        id: &BucketId,
        definition: u64,
        limit: &Limit,
        now: Duration,
    ) -> &mut SharedBucket {
        let total = Share { rate: limit.limit, burst: limit.burst };
        // The unallocated share has accumulated tokens since every node reported.
        let since = self.complete.unwrap_or(now);
        let bucket = self
            .shared
            .entry(id.clone())
            .or_insert_with(|| SharedBucket::new(definition, total, since));
        if bucket.definition != definition {
            (bucket.definition, bucket.total) = (definition, total);
            bucket.update_unallocated(0, now);
        }
        bucket
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyward_quota::{Allocation, Covers, Holder, Pool, Window};

    const LEADER: LeaderId = LeaderId { term: 3, node_id: 1 };

    fn at(ms: u64) -> Duration {
        Duration::from_secs(100) + Duration::from_millis(ms)
    }

    fn share(rate: u64, burst: u64) -> Share {
        Share { rate, burst }
    }

    fn bucket_id() -> BucketId {
        let holder = Holder::Account("111122223333".parse().expect("an account"));
        BucketId { holder, covers: Covers::Pool(Pool::SymmetricCrypto), window: Window::Second }
    }

    fn demand(share: Share, accepted: Option<u64>) -> Demand {
        Demand {
            bucket: bucket_id(),
            definition: 1,
            share,
            last_accepted: accepted.map(|number| (LEADER, number)),
            rate: 1,
            tokens: 1,
            returned: 0,
        }
    }

    #[test]
    fn a_share_reported_before_its_reduction_is_ignored() {
        let mut bucket = SharedBucket::new(1, share(90, 30), at(0));
        bucket.set_share(2, share(90, 30), at(0));
        // Node 2 sends a request. Before it arrives, the leader moves most of the node's share to
        // another node.
        let request = demand(share(90, 30), Some(4));
        bucket.shares.insert(2, share(30, 10));
        bucket.last_reductions.insert(2, 5);
        bucket.set_share(3, share(60, 20), at(1));
        bucket.accept_report(2, &request, LEADER, at(2));
        assert_eq!((bucket.shares[&2], bucket.unallocated_share()), (share(30, 10), Share::NONE));
        // A message of an earlier leader does not show that the node has accepted one of this
        // leader.
        let earlier = LeaderId { term: 2, node_id: 3 };
        let stale = Demand { last_accepted: Some((earlier, 9)), ..request };
        bucket.accept_report(2, &stale, LEADER, at(2));
        assert_eq!(bucket.shares[&2], share(30, 10));
        // A report that the node wrote after the reduction counts. Here the node has lost its lease
        // since.
        bucket.accept_report(2, &demand(Share::NONE, Some(5)), LEADER, at(3));
        assert_eq!((bucket.shares[&2], bucket.unallocated_share()), (Share::NONE, share(30, 10)));
        // After a restart a node has accepted no message, and holds no share.
        bucket.release(2);
        bucket.accept_report(2, &demand(Share::NONE, None), LEADER, at(4));
        assert_eq!(bucket.unallocated_share(), share(30, 10));
    }

    #[test]
    fn tokens_of_earlier_leaders_end_with_the_last_report_or_expire() {
        for (reported, end) in [(30, 30), (2000, 500)] {
            let mut term = TermAllocations::new(LEADER, BTreeSet::from([2]), at(0));
            term.check_complete(at(10));
            assert_eq!(term.earlier_tokens_end(), at(500));
            term.unreported.clear();
            term.check_complete(at(reported));
            assert_eq!(term.earlier_tokens_end(), at(end));
        }
    }

    #[test]
    fn a_converted_bucket_begins_without_tokens() {
        let mut term = TermAllocations::new(LEADER, BTreeSet::new(), at(0));
        term.check_complete(at(0));
        let limit = |limit, burst| Limit { window: Window::Second, limit, burst };
        let (shared, prepaid) = (limit(90, 30), limit(10, 10));
        assert!(
            !term.must_convert(&bucket_id(), &shared) && !term.must_convert(&bucket_id(), &prepaid)
        );
        // No node has taken a token for a minute, so the bucket is full.
        let bucket = term.shared_bucket(&bucket_id(), 1, &shared, at(60_000));
        assert_eq!(bucket.unallocated.milli_tokens(at(60_000)), 30_000);
        assert!(
            !term.must_convert(&bucket_id(), &shared) && term.must_convert(&bucket_id(), &prepaid)
        );
        term.convert(&bucket_id(), 2, &prepaid, at(60_000));
        let (_, _, ledger) = term.ledgers.get_mut(&bucket_id()).expect("a ledger");
        assert!(matches!(
            ledger.allocate(&prepaid, 2, 5, 3, at(60_050), 0),
            Allocation::Exhausted(_)
        ));
        assert!(matches!(
            ledger.allocate(&prepaid, 2, 5, 3, at(61_050), 0),
            Allocation::Tokens(5, _)
        ));
        assert!(term.must_convert(&bucket_id(), &shared));
        term.convert(&bucket_id(), 3, &shared, at(62_000));
        let bucket = term.shared_bucket(&bucket_id(), 3, &shared, at(62_000));
        assert_eq!(
            (bucket.unallocated.milli_tokens(at(62_000)), bucket.unallocated_share()),
            (0, share(90, 30))
        );
        assert!(!term.must_convert(&bucket_id(), &shared));
    }
}
