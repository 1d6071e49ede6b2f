//! The node's side of quotas: it requests tokens from the leader when a bucket is exhausted, and
//! handles the leader's requests.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_model::NodeId;
use keyward_quota::{BucketId, PrepaidTokens, Share, Window};
use keyward_raft::NodeEnv;
use keyward_state::codec;

use super::Quotas;
use crate::buckets::bucket::Bucket;
use crate::messages::quota::{Demand, QuotaRequest, QuotaResponse, TokenGrant};
use crate::messages::{AppRequest, AppResponse};

/// Minimum time between two requests to the leader while calls wait for them.
const WAITER_INTERVAL: Duration = Duration::from_millis(2);
/// Minimum time between two requests for shares while calls are throttled. It doubles after each
/// response that changes nothing, up to [`REQUEST_INTERVAL_MAX`].
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);
const REQUEST_INTERVAL_MAX: Duration = Duration::from_millis(160);
/// Timeout of a request to the leader, which may have to ask all other nodes first.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a node that has to reduce its shares first waits for a grant that is still on its way.
const PENDING_GRANT_TIMEOUT: Duration = Duration::from_millis(50);
/// How often a node returns prepaid tokens that no call has used.
const RETURN_INTERVAL: Duration = Duration::from_secs(1);
/// How many milliseconds a node's calls can continue with the tokens of a minute or a day that it
/// requests.
const PREPAID_PERIOD_MS: u64 = 250;

impl<E: NodeEnv> Quotas<E> {
    /// Requests tokens from the leader whenever a bucket is exhausted, and returns unused ones.
    pub(crate) async fn run_quota_requests(self: Arc<Self>) {
        let env = self.host.env().clone();
        let mut pause = REQUEST_INTERVAL;
        let (mut last_return, mut next_request) = (env.boot_now(), Duration::ZERO);
        while !self.host.node.is_stopped() {
            let timeout = match self.local.exhausted.lock().is_empty() {
                true => RETURN_INTERVAL,
                false => next_request.saturating_sub(env.boot_now()),
            };
            env.timeout(timeout, self.local.exhausted_notify.notified()).await;
            let now = env.boot_now();
            let is_due = now >= next_request;
            let mut demands = self.exhausted_demands(is_due);
            if now >= last_return + RETURN_INTERVAL {
                last_return = now;
                demands.extend(self.idle_demands());
            }
            demands.extend(self.spent_demands(&demands));
            if demands.is_empty() {
                continue;
            }
            let asks_for_share = demands.iter().any(|demand| demand.rate > 0 && demand.tokens == 0);
            self.local.request_in_flight.store(true, Ordering::SeqCst);
            let result = self.request_shares(demands).await;
            self.local.request_in_flight.store(false, Ordering::SeqCst);
            self.local.request_ended.notify_waiters();
            if asks_for_share {
                pause = match result {
                    Ok(true) => (pause * 2).min(REQUEST_INTERVAL_MAX),
                    _ => REQUEST_INTERVAL,
                };
                next_request = env.boot_now() + pause;
            }
            match result {
                Ok(_) => env.sleep(WAITER_INTERVAL).await,
                Err(why) => {
                    tracing::debug!(%why, "failed to request shares of quotas");
                    env.sleep(REQUEST_INTERVAL).await;
                }
            }
            // Calls that waited for prepaid tokens have used them by now.
            let now = env.boot_now();
            if self.local.prepaid.lock().values().any(|bucket| bucket.has_spent(now)) {
                self.local.exhausted_notify.notify_one();
            }
        }
    }

    /// Returns all prepaid tokens to the leader. Otherwise they would count against the burst until
    /// they expire. The node must have released its lease, so that it cannot spend a late grant.
    pub(crate) async fn return_prepaid_tokens(self: &Arc<Self>) {
        let now = self.host.boot_now();
        let buckets = self.local.known_buckets();
        let demands: Vec<Demand> = buckets
            .iter()
            .filter(|bucket| bucket.state().limit.is_prepaid())
            .map(|bucket| self.demand_of(bucket, 0, 0, bucket.take_prepaid(now)))
            .collect();
        if !demands.is_empty()
            && let Err(why) = self.request_shares(demands).await
        {
            tracing::debug!(%why, "failed to return prepaid tokens");
        }
    }

    /// Reports the buckets whose prepaid tokens are spent, except for those in `demands`. If the
    /// burst is small, the leader must know this before it can grant tokens to other nodes.
    fn spent_demands(&self, demands: &[Demand]) -> Vec<Demand> {
        let now = self.host.boot_now();
        let mut prepaid = self.local.prepaid.lock();
        demands.iter().for_each(|demand| drop(prepaid.remove(&demand.bucket)));
        let spent: Vec<_> =
            prepaid.values().filter(|bucket| bucket.has_spent(now)).cloned().collect();
        spent.iter().for_each(|bucket| drop(prepaid.remove(&bucket.id)));
        drop(prepaid);
        // A call that another bucket rejected may have put tokens back meanwhile. Return those too.
        spent.iter().map(|bucket| self.demand_of(bucket, 0, 0, bucket.take_prepaid(now))).collect()
    }

    /// Returns the demands for the buckets that were exhausted since the last call. Unless a request
    /// `is_due`, buckets for which no call waits stay in the queue.
    fn exhausted_demands(&self, is_due: bool) -> Vec<Demand> {
        let mut queue = self.local.exhausted.lock();
        let exhausted: Vec<_> =
            queue.extract_if(.., |_, bucket| is_due || bucket.waiters() > 0).collect();
        drop(queue);
        let now = self.host.boot_now();
        let demand = |(_, bucket): (BucketId, Arc<Bucket>)| {
            bucket.is_requested.store(false, Ordering::SeqCst);
            let (limit, rate) = (bucket.state().limit, bucket.demand(now).max(1));
            if !limit.is_prepaid() {
                let rate = if bucket.claims_all(now) { Demand::ALL } else { rate };
                return Some(self.demand_of(&bucket, rate, 0, 0));
            }
            // Tokens that no call waits for would stay unused here while other nodes need them.
            let waiters = Some(bucket.waiters()).filter(|waiters| *waiters > 0)?;
            let tokens = if limit.window != Window::Second || on(Bug::SmallQuotaInAdvance) {
                (rate * PREPAID_PERIOD_MS / 1000).max(waiters)
            } else {
                // A rate cannot take tokens back. If some have just arrived, the calls try those.
                bucket.has_spent(now).then_some(waiters)?
            };
            let tokens = tokens.min(PrepaidTokens::MAX);
            Some(self.demand_of(&bucket, rate, tokens, bucket.take_prepaid(now)))
        };
        exhausted.into_iter().filter_map(demand).collect()
    }

    fn demand_of(&self, bucket: &Bucket, rate: u64, tokens: u64, returned: u64) -> Demand {
        // Read this before the share. Otherwise, if a message of the leader arrives between the two
        // reads, the report would claim that the share includes it.
        let last_accepted = bucket.last_accepted();
        Demand {
            bucket: bucket.id.clone(),
            definition: bucket.state().definition,
            last_accepted,
            share: bucket.share(self.host.node.lease_epoch()),
            rate,
            tokens,
            returned,
        }
    }

    /// Returns the unused tokens of minutes and days to the leader, and drops buckets that no quota
    /// defines any more.
    fn idle_demands(&self) -> Vec<Demand> {
        let state = self.host.node.state();
        let defined = |id: &BucketId| {
            state
                .quota_of(id)
                .is_some_and(|quota| quota.limits.iter().any(|limit| limit.window == id.window))
        };
        self.local.buckets.lock().retain(|id, _| defined(id));
        let now = self.host.boot_now();
        let mut demands = Vec::new();
        for bucket in self.local.known_buckets() {
            if bucket.can_return_tokens(now) {
                let returned = bucket.take_prepaid(now);
                if returned > 0 {
                    demands.push(self.demand_of(&bucket, 0, 0, returned));
                }
            }
            bucket.demand(now);
        }
        demands
    }

    /// Requests tokens from the leader, which may be this node. Returns true if the response
    /// changed no share and granted nothing else.
    async fn request_shares(self: &Arc<Self>, demands: Vec<Demand>) -> Result<bool, String> {
        let (asked, epoch) = (self.host.boot_now(), self.host.node.lease_epoch());
        let mark = self.host.node.disk_counter_at_start();
        let number = self.local.last_request.fetch_add(1, Ordering::Relaxed) + 1;
        let response = if self.host.node.serving_term().is_some() {
            self.allocate(self.host.node.id(), mark, number, demands).await
        } else {
            let request = AppRequest::Quota(QuotaRequest::Allocate { mark, number, demands });
            let bytes =
                self.host.node.call_leader_app(codec::encode(&request), REQUEST_TIMEOUT).await?;
            match codec::decode(&bytes).map_err(|e| e.to_string())? {
                AppResponse::Quota(response) => response,
                _ => return Err("response type does not match the request".to_owned()),
            }
        };
        let QuotaResponse::Granted { leader, number, grants } = response else {
            return Err(format!("the leader granted nothing: {response:?}"));
        };
        let (state, now) = (self.host.node.state(), self.host.boot_now());
        // Keep this lock until all grants are applied. So if a new leader asks for this node's
        // shares meanwhile, it learns of all these grants or of none.
        let acknowledged = self.local.acknowledged_leader.lock();
        if acknowledged.is_some_and(|acknowledged| leader < acknowledged) {
            return Err("the node acknowledges a later leader".to_owned());
        }
        let (mut unchanged, mut changed) = (false, false);
        for (id, definition, grant) in grants {
            let Some(bucket) = self.local.bucket(&state, id, now) else { continue };
            match grant {
                TokenGrant::Share(share, milli_tokens) => {
                    let differs = share != bucket.share(epoch);
                    (unchanged, changed) = (unchanged || !differs, changed || differs);
                    bucket.set_share((leader, number), definition, share, milli_tokens, epoch, now);
                }
                TokenGrant::Tokens(tokens, lasts) => {
                    changed = true;
                    bucket.add_prepaid(
                        definition,
                        (tokens, Duration::from_millis(lasts)),
                        (asked, epoch),
                    );
                    self.local.prepaid.lock().insert(bucket.id.clone(), bucket);
                }
                TokenGrant::RetryAfter(_) if !bucket.state().limit.is_prepaid() => {
                    bucket.shortage.postponed(now);
                }
                // This node does not ask again before the leader has tokens.
                TokenGrant::RetryAfter(wait) => {
                    changed = true;
                    bucket.set_retry_after(Duration::from_millis(wait), now);
                }
            }
        }
        self.local.last_response.store(number, Ordering::SeqCst);
        self.local.granted_by.store(leader.node_id, Ordering::Relaxed);
        Ok(unchanged && !changed)
    }

    /// Handles a request of another node about quotas.
    pub(crate) async fn handle_quota_request(
        self: &Arc<Self>,
        from: NodeId,
        request: QuotaRequest,
    ) -> QuotaResponse {
        match request {
            QuotaRequest::Allocate { mark, number, demands } => {
                self.allocate(from, mark, number, demands).await
            }
            other => self.handle_leader_request(other).await,
        }
    }

    /// Waits for the response with number `after`, if it is still on its way. If the node reduced
    /// its shares before it applied the grant in that response, the grant would be lost.
    async fn wait_for_pending_grant(&self, after: u64) {
        let (quotas, env) = (&self.local, self.host.env());
        let end = env.boot_now() + PENDING_GRANT_TIMEOUT;
        loop {
            let ended = quotas.request_ended.notified();
            let is_pending = quotas.request_in_flight.load(Ordering::SeqCst)
                && quotas.last_response.load(Ordering::SeqCst) < after;
            let left = end.saturating_sub(env.boot_now());
            if !is_pending || left.is_zero() {
                return;
            }
            env.timeout(left, ended).await;
        }
    }

    /// Handles a request of the leader.
    pub(super) async fn handle_leader_request(&self, request: QuotaRequest) -> QuotaResponse {
        let quotas = &self.local;
        let (epoch, now) = (self.host.node.lease_epoch(), self.host.boot_now());
        let stale = || QuotaResponse::Rejected("the node acknowledges a later leader".to_owned());
        match request {
            QuotaRequest::Allocate { .. } => {
                QuotaResponse::Rejected("only the leader allocates shares".to_owned())
            }
            QuotaRequest::ReportShares { leader } => {
                // From here on the node rejects grants of earlier leaders, so this response
                // contains all its shares.
                let mut acknowledged = quotas.acknowledged_leader.lock();
                if acknowledged.is_some_and(|acknowledged| leader < acknowledged) {
                    return stale();
                }
                *acknowledged = Some(leader);
                quotas.last_response.store(0, Ordering::SeqCst);
                let buckets = quotas.known_buckets();
                // The new leader does not count these tokens against the burst.
                for bucket in buckets.iter().filter(|it| it.state().limit.window == Window::Second)
                {
                    bucket.take_prepaid(now);
                }
                let shares = buckets.into_iter().filter_map(|bucket| {
                    let share = bucket.share(epoch);
                    (share != Share::NONE).then(|| (bucket.id.clone(), share))
                });
                QuotaResponse::Shares {
                    mark: self.host.node.disk_counter_at_start(),
                    shares: shares.collect(),
                }
            }
            QuotaRequest::ReportDemand { buckets } => {
                let demand = |id| quotas.known_bucket(id).map_or(0, |bucket| bucket.demand(now));
                QuotaResponse::Demand(buckets.iter().map(demand).collect())
            }
            QuotaRequest::ReduceShares { leader, number, after, limits } => {
                self.wait_for_pending_grant(after).await;
                let (epoch, now) = (self.host.node.lease_epoch(), self.host.boot_now());
                if quotas
                    .acknowledged_leader
                    .lock()
                    .is_some_and(|acknowledged| leader < acknowledged)
                {
                    return stale();
                }
                let nodes = self.host.node.members().len().max(1) as u64;
                let reduce = |(id, max): &(BucketId, Share)| match quotas.known_bucket(id) {
                    Some(bucket) => {
                        bucket.reduce_share((leader, number), (*max, nodes), epoch, now)
                    }
                    None => (Share::NONE, 0),
                };
                // The epoch rises only with the next lease, but other nodes may have got this node's
                // tokens since the last one ended.
                let has_tokens = self.host.node.still_serving() || on(Bug::LapsedTokensReturned);
                let reduced = limits.iter().map(reduce);
                let reduced =
                    reduced.map(|(share, tokens)| (share, if has_tokens { tokens } else { 0 }));
                QuotaResponse::Reduced(reduced.collect())
            }
            QuotaRequest::ReportStats => QuotaResponse::Stats(self.stats(now)),
            QuotaRequest::ReportHolders { leader, .. } => {
                let holders = self.host.node.lease_holders_left_to(leader);
                let unknown = || QuotaResponse::Rejected("this process has not led".to_owned());
                holders.map_or_else(unknown, QuotaResponse::Holders)
            }
        }
    }
}
