//! The leader's side of quotas: it allocates the shares of each bucket to nodes.
//!
//! **Invariant:** for each shared bucket, the shares of all nodes and the unallocated share add up
//! to at most the whole bucket. The leader counts a share as held by a node from before the grant
//! is sent. It counts the share as free once the node has confirmed a reduction, has restarted, or
//! can no longer hold a lease. After an election, the leader grants nothing before every node that
//! may hold a lease has reported its shares.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_model::NodeId;
use keyward_quota::{Allocation, BucketId, Ledger, Limit, RateCell, Share, Window, WindowUse};
use keyward_raft::LeaderId;
use keyward_raft::NodeEnv;
use keyward_state::{Command, DiskCounter, State};
use parking_lot::Mutex;

use super::Quotas;
use super::allocations::TermAllocations;
use crate::buckets::bucket::definition;
use crate::messages::quota::{Demand, QuotaRequest, QuotaResponse, TokenGrant};
use crate::messages::{AppRequest, AppResponse};

/// Timeout of a request from the leader to a node.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(150);
/// How long a node's reported demand is valid.
const DEMAND_TTL: Duration = Duration::from_millis(150);
/// Timeout of the fence before a bucket is converted: every node must count by the new definition
/// first. The next request for the bucket tries again.
const CONVERSION_TIMEOUT: Duration = Duration::from_millis(30);
/// After how many milliseconds a node should ask again, while nodes have yet to report their shares.
const UNDECIDED_RETRY_MS: u64 = 20;
/// How often a node checks whether it leads, and must create its allocations.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How often the leader replicates the usage of long windows.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);

/// The leader's allocations. Empty on other nodes.
#[derive(Default)]
pub(super) struct QuotaAllocator {
    term: Mutex<Option<TermAllocations>>,
    /// Locked while the leader handles an allocation request, so that it handles one at a time.
    allocating: tokio::sync::Mutex<()>,
}

impl QuotaAllocator {
    /// Runs `access` on the allocations of `leader`'s term.
    fn in_term<T>(
        &self,
        leader: LeaderId,
        access: impl FnOnce(&mut TermAllocations) -> T,
    ) -> Result<T, String> {
        match &mut *self.term.lock() {
            Some(term) if term.leader == leader => Ok(access(term)),
            _ => Err("this node is no longer the leader".to_owned()),
        }
    }
}

impl<E: NodeEnv> Quotas<E> {
    /// Returns the term that this node leads. If the node has just been elected, this creates empty
    /// allocations. It also collects the shares that other nodes still have to report.
    async fn open_term(self: &Arc<Self>) -> Result<LeaderId, String> {
        let (leader, holders) = self
            .host
            .node
            .serving_term()
            .zip(self.host.node.possible_lease_holders())
            // No other node can have been elected while this node's lease is valid.
            .filter(|_| self.host.node.still_serving())
            .ok_or("this node is not the leader")?;
        let now = self.host.boot_now();
        let me = self.host.node.id();
        let is_new = {
            let mut term = self.local.allocator.term.lock();
            let is_new = term.as_ref().is_none_or(|term| term.leader != leader);
            if is_new {
                *term = Some(TermAllocations::new(leader, holders.clone(), now));
            }
            is_new
        };
        if is_new {
            // Before the election, this node lost its lease, so its own shares are void. From now
            // on it rejects grants of earlier leaders.
            self.handle_leader_request(QuotaRequest::ReportShares { leader }).await;
        }
        let unreported = self.local.allocator.in_term(leader, |term| {
            term.release_expired(me, &holders, now);
            let unreported = term.unreported.iter().copied();
            unreported.filter(|node| !term.is_unresponsive(*node, now)).collect()
        })?;
        self.collect_shares(leader, unreported).await?;
        if is_new && self.local.allocator.in_term(leader, |term| term.complete.is_none())? {
            self.ask_former_leader(leader).await?;
        }
        Ok(leader)
    }

    /// Stops waiting for the reports of nodes whose leases the leader before this one knew to have
    /// ended. After two elections in a row, that is the first leader, which may be down.
    async fn ask_former_leader(&self, leader: LeaderId) -> Result<(), String> {
        let former = self.host.node.former_leader();
        let Some(former) = former.filter(|_| !on(Bug::FormerLeaderNotAsked)) else {
            return Ok(());
        };
        let request = QuotaRequest::ReportHolders { leader, since: () };
        let Some(QuotaResponse::Holders(holders)) = self.send_quota_request(former, request).await
        else {
            return Ok(());
        };
        self.local.allocator.in_term(leader, |term| {
            term.unreported.retain(|node| *node == former || holders.contains(node));
            term.check_complete(self.host.boot_now());
        })
    }

    /// Asks nodes for the shares that they hold. A node that does not respond is asked again by the
    /// next call.
    async fn collect_shares(
        self: &Arc<Self>,
        leader: LeaderId,
        nodes: BTreeSet<NodeId>,
    ) -> Result<(), String> {
        let requests = nodes
            .iter()
            .map(|node| self.send_quota_request(*node, QuotaRequest::ReportShares { leader }));
        let responses = futures_util::future::join_all(requests).await;
        let (state, now) = (self.host.node.state(), self.host.boot_now());
        for (node, response) in nodes.into_iter().zip(responses) {
            self.local
                .allocator
                .in_term(leader, |t| t.record_response(node, response.is_some(), now))?;
            let Some(QuotaResponse::Shares { mark, shares }) = response else { continue };
            self.local.allocator.in_term(leader, |term| {
                if !term.unreported.remove(&node) {
                    return;
                }
                term.last_requests.entry(node).or_insert((mark, 0));
                for (id, share) in shares {
                    // Shares of buckets that no quota defines any more are worthless.
                    let Some((definition, limit)) = definition_of(&state, &id) else { continue };
                    term.shared_bucket(&id, definition, &limit, now).set_share(node, share, now);
                }
                term.check_complete(now);
            })?;
        }
        Ok(())
    }

    /// Sends a request about quotas to a node, which may be this one.
    async fn send_quota_request(
        &self,
        node: NodeId,
        request: QuotaRequest,
    ) -> Option<QuotaResponse> {
        if node == self.host.node.id() {
            return Some(self.handle_leader_request(request).await);
        }
        let address = self.host.node.members().into_iter().find(|m| m.node == node)?.address;
        let request = AppRequest::Quota(request);
        match self.host.call_peer(node, &address, &request, REQUEST_TIMEOUT).await {
            Ok(AppResponse::Quota(response)) => Some(response),
            _ => None,
        }
    }

    /// Handles a node's request for shares and prepaid tokens. The node gets its part of what no
    /// node holds, and of what other nodes hold but do not need.
    pub(super) async fn allocate(
        self: &Arc<Self>,
        from: NodeId,
        mark: DiskCounter,
        number: u64,
        demands: Vec<Demand>,
    ) -> QuotaResponse {
        let guard = self.local.allocator.allocating.lock().await;
        let response = self.grant(from, mark, number, demands).await;
        drop(guard);
        response.unwrap_or_else(QuotaResponse::Rejected)
    }

    async fn grant(
        self: &Arc<Self>,
        from: NodeId,
        mark: DiskCounter,
        number: u64,
        demands: Vec<Demand>,
    ) -> Result<QuotaResponse, String> {
        let leader = self.open_term().await?;
        let allocator = &self.local.allocator;
        let now = self.host.boot_now();
        allocator.in_term(leader, |term| {
            if term.unreported.contains(&from) {
                return Err("the node must report its shares first".to_owned());
            }
            let latest = term.last_requests.entry(from).or_insert((mark, 0));
            // The request was sent before the node restarted, or it arrived late or twice.
            let outdated = latest.0 != mark && mark.counter < latest.0.counter;
            if outdated || (latest.0 == mark && number <= latest.1) {
                return Err("a later request was handled already".to_owned());
            }
            if latest.0 != mark {
                for bucket in term.shared.values_mut() {
                    if bucket.release(from) {
                        bucket.update_unallocated(0, now);
                    }
                }
            }
            term.last_requests.insert(from, (mark, number));
            Ok(())
        })??;
        let state = self.host.node.state();
        let (mut shared, mut grants) = (Vec::new(), Vec::new());
        for demand in demands {
            match definition_of(&state, &demand.bucket) {
                Some((definition, limit)) if definition == demand.definition => {
                    if allocator
                        .in_term(leader, |term| term.must_convert(&demand.bucket, &limit))?
                    {
                        if self.host.node.fence_applied(CONVERSION_TIMEOUT).await.is_err() {
                            continue;
                        }
                        let now = self.host.boot_now();
                        allocator.in_term(leader, |term| {
                            term.convert(&demand.bucket, definition, &limit, now);
                        })?;
                    }
                    if limit.is_prepaid() {
                        grants.extend(self.grant_prepaid(leader, from, &state, &demand, &limit)?);
                    } else if demand.rate > 0 {
                        shared.push((demand, limit));
                    }
                }
                // The quota has changed, and either the node or this leader still uses the old
                // definition. The node asks again.
                _ => {}
            }
        }
        if !shared.is_empty() {
            self.reclaim_shares(leader, from, &shared).await?;
            grants.extend(self.grant_shares(leader, from, shared)?);
        }
        let number = allocator.in_term(leader, |term| {
            term.last_message += 1;
            term.last_responses.insert(from, term.last_message);
            term.last_message
        })?;
        Ok(QuotaResponse::Granted { leader, number, grants })
    }

    /// Grants prepaid tokens.
    fn grant_prepaid(
        &self,
        leader: LeaderId,
        from: NodeId,
        state: &State,
        demand: &Demand,
        limit: &Limit,
    ) -> Result<Option<(BucketId, u64, TokenGrant)>, String> {
        // This leader's own clock could begin a later window, which has all its tokens again.
        let lacks_time = limit.window != Window::Second
            && !self.host.node.knows_time()
            && !on(Bug::WindowByOwnClock);
        let region_ms = self.host.node.wall_now().0;
        let now = self.host.boot_now();
        let nodes = self.host.node.members().len() as u64;
        self.local.allocator.in_term(leader, |term| {
            let recorded = state.quota_use(&demand.bucket);
            // A rate must save up no tokens in the place of those that nodes may still spend.
            let since = match limit.window {
                Window::Second => term.earlier_tokens_end(),
                Window::Minute | Window::Day => term.started,
            };
            if now < since || lacks_time {
                let grant = TokenGrant::RetryAfter(UNDECIDED_RETRY_MS);
                return (demand.tokens > 0)
                    .then(|| (demand.bucket.clone(), demand.definition, grant));
            }
            let (definition, kept_limit, ledger) =
                term.ledgers.entry(demand.bucket.clone()).or_insert_with(|| {
                    (demand.definition, *limit, Ledger::new(limit, recorded, since))
                });
            if *definition != demand.definition {
                let used = ledger.window_use().or(recorded);
                (*definition, *kept_limit, *ledger) =
                    (demand.definition, *limit, Ledger::new(limit, used, now));
            }
            if state.date() < state.time {
                ledger.return_to(limit, region_ms);
            }
            ledger.take_back(limit, demand.returned, region_ms);
            if demand.tokens == 0 {
                ledger.spent(limit, from, now);
                return None;
            }
            let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
            let grant = match ledger.allocate(limit, from, demand.tokens, nodes, now, region_ms) {
                Allocation::Tokens(tokens, lasts) => TokenGrant::Tokens(tokens, millis(lasts)),
                Allocation::Exhausted(wait) => TokenGrant::RetryAfter(millis(wait).max(1)),
            };
            Some((demand.bucket.clone(), demand.definition, grant))
        })
    }

    /// Asks the other nodes for their demand, if the leader does not know it. Then it reduces the
    /// shares of nodes that hold more than their part, so that `from` can get its own part.
    async fn reclaim_shares(
        self: &Arc<Self>,
        leader: LeaderId,
        from: NodeId,
        demands: &[(Demand, Limit)],
    ) -> Result<(), String> {
        let allocator = &self.local.allocator;
        let now = self.host.boot_now();
        let mut queries: BTreeMap<NodeId, Vec<BucketId>> = BTreeMap::new();
        allocator.in_term(leader, |term| {
            for (demand, limit) in demands {
                let bucket = term.shared_bucket(&demand.bucket, demand.definition, limit, now);
                bucket.accept_report(from, demand, leader, now);
                bucket.demand.insert(from, (demand.rate, now));
                let has_unknown_demand = |node: &&NodeId| {
                    let reported = bucket.demand.get(*node);
                    **node != from && reported.is_none_or(|(_, at)| now >= *at + DEMAND_TTL)
                };
                for node in bucket.shares.keys().filter(has_unknown_demand) {
                    queries.entry(*node).or_default().push(demand.bucket.clone());
                }
            }
            queries.retain(|node, _| !term.is_unresponsive(*node, now));
        })?;
        let requests = queries.iter().map(|(node, buckets)| {
            self.send_quota_request(*node, QuotaRequest::ReportDemand { buckets: buckets.clone() })
        });
        let responses = futures_util::future::join_all(requests).await;
        let now = self.host.boot_now();
        // The maximum share of each node whose share is reduced.
        let mut reductions: BTreeMap<NodeId, Vec<(BucketId, Share)>> = BTreeMap::new();
        let (number, last_responses) = allocator.in_term(leader, |term| {
            for ((node, buckets), response) in queries.iter().zip(responses) {
                term.record_response(*node, response.is_some(), now);
                let Some(QuotaResponse::Demand(rates)) = response else { continue };
                for (id, rate) in buckets.iter().zip(rates) {
                    if let Some(bucket) = term.shared.get_mut(id) {
                        bucket.demand.insert(*node, (rate, now));
                    }
                }
            }
            for (demand, _) in demands {
                let Some(bucket) = term.shared.get(&demand.bucket) else { continue };
                for (node, target) in bucket.target_shares() {
                    let share = bucket.shares.get(&node).copied().unwrap_or_default();
                    let exceeds = share.rate > target.rate || share.burst > target.burst;
                    if node != from && exceeds && !term.is_unresponsive(node, now) {
                        reductions.entry(node).or_default().push((demand.bucket.clone(), target));
                    }
                }
            }
            for (node, (id, target)) in reductions
                .iter()
                .flat_map(|(n, targets)| targets.iter().map(move |target| (n, target)))
            {
                if on(Bug::SharesRaisedFirst)
                    && let Some(bucket) = term.shared.get_mut(id)
                {
                    bucket.set_share(*node, *target, now);
                }
            }
            term.last_message += 1;
            (term.last_message, term.last_responses.clone())
        })?;
        if on(Bug::SharesRaisedFirst) {
            let this = Arc::clone(self);
            self.host.env().spawn(async move {
                for (node, limits) in reductions {
                    let after = last_responses.get(&node).copied().unwrap_or(0);
                    let request = QuotaRequest::ReduceShares { leader, number, after, limits };
                    drop(this.send_quota_request(node, request).await);
                }
            });
            return Ok(());
        }
        let requests = reductions.iter().map(|(node, limits)| {
            let after = last_responses.get(node).copied().unwrap_or(0);
            let limits = limits.clone();
            let request = QuotaRequest::ReduceShares { leader, number, after, limits };
            self.send_quota_request(*node, request)
        });
        let responses = futures_util::future::join_all(requests).await;
        let now = self.host.boot_now();
        allocator.in_term(leader, |term| {
            for ((node, limits), response) in reductions.iter().zip(responses) {
                term.record_response(*node, response.is_some(), now);
                let Some(QuotaResponse::Reduced(reduced)) = response else { continue };
                for ((id, _), (share, milli_tokens)) in limits.iter().zip(reduced) {
                    if let Some(bucket) = term.shared.get_mut(id) {
                        bucket.shares.insert(*node, share);
                        bucket.last_reductions.insert(*node, number);
                        bucket.update_unallocated(milli_tokens, now);
                    }
                }
            }
        })
    }

    /// Grants the requesting node its part of each bucket, as far as no other node holds it.
    fn grant_shares(
        &self,
        leader: LeaderId,
        from: NodeId,
        demands: Vec<(Demand, Limit)>,
    ) -> Result<Vec<(BucketId, u64, TokenGrant)>, String> {
        let now = self.host.boot_now();
        self.local.allocator.in_term(leader, |term| {
            let complete = term.complete.is_some();
            let mut grants = Vec::new();
            for (demand, _) in demands {
                let Some(bucket) = term.shared.get_mut(&demand.bucket) else { continue };
                let target = bucket.target_shares().remove(&from).unwrap_or_default();
                if demand.rate == Demand::ALL {
                    // The claim holds once. The next request divides the bucket by real demand.
                    bucket.demand.remove(&from);
                }
                let current = bucket.shares.get(&from).copied().unwrap_or_default();
                // Before every node has reported, any part of the bucket may be held by a node.
                let free = if complete { bucket.unallocated_share() } else { Share::NONE };
                let share = Share {
                    rate: current.rate.max(target.rate.min(current.rate + free.rate)),
                    burst: current.burst.max(target.burst.min(current.burst + free.burst)),
                };
                let tokens = bucket.unallocated.close(now);
                bucket.shares.insert(from, share);
                let granted = tokens.min(share.burst.saturating_sub(current.burst) * 1000);
                bucket.unallocated = RateCell::new(Share::NONE, 0, now);
                bucket.update_unallocated(tokens - granted, now);
                let grant = match share.is_none() && !complete {
                    true => TokenGrant::RetryAfter(UNDECIDED_RETRY_MS),
                    false => TokenGrant::Share(share, granted),
                };
                grants.push((demand.bucket, demand.definition, grant));
            }
            grants
        })
    }

    /// Stops granting tokens until the returned guard is dropped, and replicates the usage of long
    /// windows. So the next leader does not grant the same tokens again.
    pub(crate) async fn suspend_allocations(&self, timeout: Duration) -> impl Send {
        let allocator = &self.local.allocator;
        let guard = allocator.allocating.lock().await;
        let leader = self.host.node.serving_term();
        let uses = leader.and_then(|leader| allocator.in_term(leader, |t| t.window_uses()).ok());
        let mut used = uses.unwrap_or_default();
        used.retain(|(id, used)| self.host.node.state().quota_use(id) != Some(*used));
        let deadline = self.host.boot_now() + timeout;
        if !used.is_empty()
            && let Err(error) = self.host.change(deadline, Command::RecordQuotaUse { used }).await
        {
            tracing::warn!(%error, "failed to replicate the last second's usage of quotas");
        }
        guard
    }

    /// Keeps the allocations open while this node leads, and replicates the usage of long windows.
    pub(crate) async fn run_quota_allocator(self: Arc<Self>) {
        let env = self.host.env().clone();
        let mut recorded: BTreeMap<BucketId, WindowUse> = BTreeMap::new();
        let mut last_record = env.boot_now();
        while !self.host.node.is_stopped() {
            env.sleep(CHECK_INTERVAL).await;
            if self.host.node.serving_term().is_none() {
                continue;
            }
            // Create the allocations before the first request: the unallocated shares accumulate
            // tokens from then on.
            let guard = self.local.allocator.allocating.lock().await;
            let opened = self.open_term().await;
            drop(guard);
            let Ok(leader) = opened else { continue };
            if env.boot_now() < last_record + RECORD_INTERVAL {
                continue;
            }
            last_record = env.boot_now();
            let Ok(mut used) = self.local.allocator.in_term(leader, |term| term.window_uses())
            else {
                continue;
            };
            used.retain(|(id, used)| recorded.get(id) != Some(used));
            if used.is_empty() {
                continue;
            }
            let deadline = env.boot_now() + RECORD_INTERVAL * 2;
            match self.host.change(deadline, Command::RecordQuotaUse { used: used.clone() }).await {
                Ok(_) => recorded.extend(used),
                Err(error) => {
                    tracing::debug!(%error, "failed to replicate the usage of quotas; trying again")
                }
            }
        }
    }
}

/// Returns the current definition of a bucket, and its limit.
fn definition_of(state: &State, id: &BucketId) -> Option<(u64, Limit)> {
    let quota = state.quota_of(id)?;
    let limit = quota.limits.iter().find(|limit| limit.window == id.window)?;
    Some((definition(quota), *limit))
}
