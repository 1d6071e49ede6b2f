//! Keeps this node's splits with the other members fresh (`docs/decisions/0043-peers-root.md`).
//! `peer_roots.rs` decides which roots are split, and `lost_nodes.rs` what a removal does to them.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use keyward_audit::Value;
use keyward_hsm::RootProvider;
use keyward_model::{ErrorCode, KmsError, NodeId};
use keyward_raft::{BoxFuture, Member, NodeEnv};
use keyward_splits::{Pad, Peer, Release, SharedSplits, SplitError, Splits, View, decode};
use keyward_state::{InvitationId, RegionVersion, State};

use super::Cluster;
use super::status::STATUS_TIMEOUT;
use crate::access::call::OperatorCall;
use crate::errors::invalid_state;
use crate::host::STEP_TIMEOUT;
use crate::messages::splits::{SplitRequest, SplitResponse};
use crate::messages::{AppRequest, AppResponse};
use crate::resolve::host_of;

/// The age at which a split is replaced.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_hours(24);
/// How often a node checks that each holder still has its pad, and that no owner waits for one.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a refresh has failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Reaches locked nodes, which have no certificate.
pub trait Unlocker: Send + Sync + 'static {
    /// Offers this node's pad to its owner: at the address of the split, or at the one that an operator names.
    fn unlock(&self, node: NodeId, address: Option<String>) -> BoxFuture<'_, Result<(), String>>;

    /// Returns whom the node at `address` waits for, if it is locked.
    fn waits_for(&self, address: String) -> BoxFuture<'_, Option<String>>;
}

/// The dealings of this process with one member.
#[derive(Clone, Copy, Default)]
pub(super) struct Exchange {
    /// When it has last got a new pad.
    pub(super) refreshed: Option<Duration>,
    /// When it was last asked, and whether that has worked.
    tried: Option<(Duration, bool)>,
}

/// This node's splits. Simulated Regions have none.
#[derive(Default)]
pub(super) struct OwnSplits {
    parts: OnceLock<(Arc<SharedSplits>, Arc<dyn Unlocker>)>,
    pub(super) exchanges: parking_lot::Mutex<BTreeMap<NodeId, Exchange>>,
    /// Locked while this node refreshes its splits, or changes which roots they cover.
    pub(super) owner: tokio::sync::Mutex<()>,
    /// When the disk was last compared with the memory.
    disk_checked: parking_lot::Mutex<Option<Duration>>,
    /// When the replacement of a root has last failed.
    replacement_failed: parking_lot::Mutex<Option<Duration>>,
}

pub(super) fn peer_of(member: &Member) -> Peer {
    Peer { node: Some(member.node), address: member.address.clone() }
}

impl<E: NodeEnv> Cluster<E> {
    /// Sets this node's splits. Call it once, before [`Kms::start`](crate::Kms::start).
    pub fn set_splits(&self, splits: Arc<SharedSplits>, unlocker: Arc<dyn Unlocker>) {
        self.splits.parts.get_or_init(|| (splits, unlocker));
    }

    pub(super) fn has_splits(&self) -> bool {
        self.splits.parts.get().is_some()
    }

    pub(super) fn split_view(&self) -> Option<Arc<View>> {
        self.splits.parts.get().map(|(splits, _)| splits.view())
    }

    pub(super) async fn change_splits<T: Send + 'static>(
        &self,
        step: impl FnOnce(&mut Splits) -> Result<T, SplitError> + Send + 'static,
    ) -> Result<T, String> {
        let (splits, _) = self.splits.parts.get().ok_or("this node keeps no splits")?;
        splits.step(self.host.env(), step).await.map_err(|error| error.to_string())
    }

    pub(super) fn other_members(&self) -> Vec<Member> {
        let mut members = self.host.node.members();
        members.retain(|member| member.node != self.host.node.id());
        members
    }

    /// Sends a request to a member, which may be this node.
    pub(super) async fn ask_about_splits(
        &self,
        member: &Member,
        request: SplitRequest,
    ) -> Result<SplitResponse, String> {
        if member.node == self.host.node.id() {
            return self.answer_about_splits(member.node, request).await;
        }
        let request = AppRequest::Splits(request);
        match self.host.call_peer(member.node, &member.address, &request, STEP_TIMEOUT).await? {
            AppResponse::Splits(response) => Ok(response),
            _ => Err("its response is for another request".to_owned()),
        }
    }

    pub(crate) async fn answer_about_splits(
        &self,
        from: NodeId,
        request: SplitRequest,
    ) -> Result<SplitResponse, String> {
        let mut response = SplitResponse::default();
        match request {
            SplitRequest::Refresh(step) => {
                let owner = self.other_members().iter().find(|it| it.node == from).map(peer_of);
                let owner = owner.ok_or_else(|| format!("node {from} is not a member here"))?;
                response.inquiry = self.change_splits(move |it| it.answer(&owner, step)).await?;
            }
            SplitRequest::Examine(node) => {
                let Some(view) = self.split_view() else { return Ok(response) };
                response.has_released = view.with_node(node).is_some_and(|it| it.is_released);
                let is_holder = |it: &Member| {
                    it.node != node
                        && view.with_node(it.node).is_some_and(|it| it.confirmed.is_some())
                };
                response.needs_it = self.host.node.state().needs_peers(self.host.node.id())
                    && !self.other_members().iter().any(is_holder);
            }
            SplitRequest::Erase(peer) => {
                response.has_released = self.change_splits(move |it| it.erase(&peer)).await?;
            }
            SplitRequest::Unlock(node, address) => {
                let (_, unlocker) = self.splits.parts.get().ok_or("this node keeps no splits")?;
                unlocker.unlock(node, Some(address)).await?;
            }
        }
        Ok(response)
    }

    /// Stores the pad of a machine that is about to use its invitation, so that it can start again.
    pub(super) async fn hold_for_joining(
        &self,
        (invitation, key): (&InvitationId, Option<[u8; 32]>),
        address: &str,
        pad: &[u8],
    ) -> Result<(), KmsError> {
        let state = self.host.node.state();
        // Using the invitation reports why it is not this machine's.
        let Some(invitation) = state.invitations.get(invitation).filter(|it| {
            it.used_by_address.as_ref().is_none_or(|by| by == address && it.used_by_key == key)
        }) else {
            return Ok(());
        };
        if pad.is_empty() || state.has_admitted(invitation.node) {
            return Ok(());
        }
        let mut pads: BTreeMap<String, Pad> =
            decode(pad).map_err(|error| KmsError::validation(error.to_string()))?;
        let own = self.host.node.members().into_iter().find(|it| it.node == self.host.node.id());
        let pad = own.and_then(|it| pads.remove(&it.address)).ok_or_else(|| {
            let why = "the invitation does not name this member's address: ask for a new one";
            KmsError::new(ErrorCode::DependencyTimeoutException, why)
        })?;
        let owner = Peer { node: Some(invitation.node), address: address.to_owned() };
        self.change_splits(move |it| it.hold_for_joining(&owner, pad)).await.map_err(|why| {
            let why = format!("this member cannot store its half of the new node's root: {why}");
            KmsError::new(ErrorCode::DependencyTimeoutException, why)
        })
    }

    /// Has the members unlock a node that has moved.
    pub async fn unlock_node(
        &self,
        call: OperatorCall,
        node: NodeId,
        address: String,
    ) -> Result<(), KmsError> {
        host_of(&address)?;
        call.state.version().require(RegionVersion::PEER_ROOTS, "a root of the kind peers")?;
        let (mut members, mut reasons) = (self.host.node.members(), Vec::new());
        if members.iter().all(|it| it.node != node) {
            return Err(KmsError::not_found(format!(
                "node {node} is not a member; `keyward cluster status` lists them"
            )));
        }
        self.host.announce_change(call.deadline).await?;
        members.sort_by_key(|it| it.node != self.host.node.id());
        members.retain(|it| it.node != node);
        for member in &members {
            match self.ask_about_splits(member, SplitRequest::Unlock(node, address.clone())).await {
                Ok(_) => return Ok(()),
                Err(why) => reasons.push(format!("node {}: {why}", member.node)),
            }
        }
        Err(invalid_state(format!(
            "no member could unlock node {node} at {address} ({}): check that it runs there",
            reasons.join("; ")
        )))
    }

    /// Returns whom a member that does not respond waits for, if it is locked.
    pub(super) async fn lock_of(&self, member: &Member, responds: bool) -> Option<String> {
        let may_be_locked = !responds && self.host.node.state().needs_peers(member.node);
        let (_, unlocker) = self.splits.parts.get().filter(|_| may_be_locked)?;
        self.host.env().timeout(STATUS_TIMEOUT, unlocker.waits_for(member.address.clone())).await?
    }

    /// Runs one round. Each step that fails is tried again in a later one. A node that runs only to join replaces no root.
    pub(crate) async fn keep_splits(&self, serves: bool) {
        let is_used = |it: &Arc<View>| {
            !(it.pairs.is_empty()
                && it.keys.is_empty()
                && it.roots.is_empty()
                && it.unrecorded.is_empty())
        };
        let Some(view) = self.split_view().filter(is_used) else { return };
        // Only a node with a lease knows that its state is not that of long ago.
        let (is_current, state) = (self.host.node.admit_now().is_ok(), self.host.node.state());
        let mut results = vec![self.check_disk().await, self.record_releases(&view).await];
        if is_current {
            results.push(self.follow_members(&state, &view).await);
        }
        let owner = self.splits.owner.lock().await;
        results.push(self.drop_unrecorded_roots().await);
        if is_current {
            results.push(self.seal_for_recovery().await);
        }
        if state.region.is_some() && state.version() >= RegionVersion::PEER_ROOTS {
            join_all(self.other_members().iter().map(|it| self.exchange_if_due(it))).await;
        }
        drop(owner);
        let is_due = self
            .splits
            .replacement_failed
            .lock()
            .is_none_or(|at| self.host.boot_now() >= at + CHECK_INTERVAL);
        if is_current
            && serves
            && is_due
            && let Err(error) = self.replace_peer_root().await
        {
            let earlier = self.splits.replacement_failed.lock().replace(self.host.boot_now());
            if earlier.is_none_or(|at| self.host.boot_now() > at + 4 * CHECK_INTERVAL) {
                tracing::warn!(%error, "cannot replace this node's root yet; trying again");
            }
        }
        for why in results.into_iter().filter_map(Result::err) {
            tracing::debug!(%why, "cannot update the splits; trying again");
        }
    }

    /// Without its splits on the disk, a node serves until it stops, and then cannot start.
    async fn check_disk(&self) -> Result<(), String> {
        let (now, checked) = (self.host.boot_now(), *self.splits.disk_checked.lock());
        if checked.is_some_and(|at| now < at + CHECK_INTERVAL) {
            return Ok(());
        }
        *self.splits.disk_checked.lock() = Some(now);
        if self.change_splits(Splits::repair).await? {
            tracing::warn!(
                "the file of this node's splits was missing or damaged, and is repaired"
            );
        }
        Ok(())
    }

    /// Moves the releases that the splits have noted into the audit trail.
    async fn record_releases(&self, view: &View) -> Result<(), String> {
        for (release, count, last_ms) in view.unrecorded.iter().cloned() {
            let (name, peer) = match &release {
                Release::To(peer) => ("ReleaseRootPad", Some(peer)),
                Release::ToCommand => ("LendRoot", None),
                Release::ByRecoveryKey => ("UnlockWithRecoveryKey", None),
            };
            let node = peer.and_then(|it| it.node).map(|it| it.to_string());
            let mut details =
                vec![("count", Value::Int(count.into())), ("lastTime", Value::Int(last_ms))];
            details.extend(node.as_deref().map(|it| ("unlockedNodeId", Value::Str(it))));
            details.extend(peer.map(|it| ("address", Value::Str(&it.address))));
            let recorded =
                self.host.audit.required_event(self.host.env(), name, "", &details).await;
            recorded.map_err(|error| error.message.to_string())?;
            self.change_splits(move |it| it.recorded(&release, count)).await?;
        }
        Ok(())
    }

    /// Erases the splits with removed nodes, and takes over the addresses of the others.
    async fn follow_members(&self, state: &State, view: &View) -> Result<(), String> {
        for pair in &view.pairs {
            let peer = pair.peer.clone();
            if peer.node.is_some_and(|it| state.was_removed(it) || state.lost.contains_key(&it)) {
                self.change_splits(move |it| it.erase(&peer)).await?;
            }
        }
        let mut nodes =
            Vec::from_iter(self.other_members().into_iter().map(|it| (it.node, it.address)));
        // Nobody refreshes the split with a machine that has never entered, so it ends with its invitation.
        let now = self.host.now();
        for invited in
            state.invitations.values().filter(|it| !state.has_admitted(it.node) && now < it.expires)
        {
            let own = view.with_node(invited.node).map(|it| it.peer.address.clone());
            nodes.extend(invited.used_by_address.clone().or(own).map(|it| (invited.node, it)));
        }
        // A node that is admitted becomes a learner a moment later.
        for pair in &view.pairs {
            let is_entering = |it: &NodeId| {
                state.roots_of(*it).next().is_some() && nodes.iter().all(|(node, _)| node != it)
            };
            let entering = pair.peer.node.filter(is_entering);
            nodes.extend(entering.map(|node| (node, pair.peer.address.clone())));
        }
        let is_listed =
            |it: &Peer| nodes.iter().any(|(node, at)| it.node == Some(*node) && it.address == *at);
        // The view is older than `nodes`, so a pair that has come since must not count as left over.
        if view.pairs.iter().all(|it| is_listed(&it.peer)) {
            return Ok(());
        }
        let seen = view.pairs.len();
        self.change_splits(move |it| match it.view().pairs.len() > seen {
            true => Ok(()),
            false => it.follow(&nodes),
        })
        .await
    }

    /// Gives up the roots that a crash has kept from being recorded, or that were removed.
    async fn drop_unrecorded_roots(&self) -> Result<(), String> {
        let (Some(view), recorded) = (self.split_view(), self.recorded_peer_roots()) else {
            return Ok(());
        };
        let is_left_over = view.is_locked && recorded.is_empty();
        if is_left_over || view.roots.iter().any(|it| !recorded.contains(it.identity())) {
            self.change_splits(move |it| it.keep_roots(&recorded)).await?;
        }
        Ok(())
    }

    pub(super) async fn seal_for_recovery(&self) -> Result<(), String> {
        let (view, key) = (self.split_view(), self.host.node.state().recovery_key.clone());
        match view.zip(key) {
            Some((view, key))
                if !view.roots.is_empty()
                    && view.recovery_key.as_ref() != Some(&key.public_key) =>
            {
                self.change_splits(move |it| it.seal_for_recovery(&key.public_key)).await
            }
            _ => Ok(()),
        }
    }

    async fn exchange_if_due(&self, member: &Member) {
        let (Some(view), now) = (self.split_view(), self.host.boot_now()) else { return };
        let pair = view.with_node(member.node);
        let is_open = !view.roots.is_empty() && pair.is_none_or(|it| it.confirmed.is_none());
        let tried = self.splits.exchanges.lock().entry(member.node).or_default().tried;
        let pause = match tried {
            Some((_, true)) if !is_open => CHECK_INTERVAL,
            _ => RETRY_INTERVAL,
        };
        if tried.is_some_and(|(at, _)| now < at + pause) {
            return;
        }
        let responds = self.host.node.status_of(member, STATUS_TIMEOUT * 4).await.is_some();
        let result = match self.splits.parts.get() {
            // A locked node asks by itself, but not if it has an old address of this one.
            Some((_, unlocker)) if !responds => {
                drop(unlocker.unlock(member.node, None).await);
                Err("it does not respond".to_owned())
            }
            _ if view.roots.is_empty() => Ok(()),
            _ => self.refresh_split(member).await,
        };
        let tried = Some((self.host.boot_now(), result.is_ok()));
        self.splits.exchanges.lock().entry(member.node).or_default().tried = tried;
        if let Err(why) = result {
            tracing::debug!(node = member.node, %why, "cannot refresh a split; trying again");
        }
    }

    /// Makes sure that a member has a recent pad for the open roots. The caller has the lock `owner`.
    pub(super) async fn refresh_split(&self, member: &Member) -> Result<(), String> {
        let (splits, _) = self.splits.parts.get().ok_or("this node keeps no splits")?;
        let refreshed = self.splits.exchanges.lock().entry(member.node).or_default().refreshed;
        let now = self.host.boot_now();
        let is_due = refreshed.is_none_or(|at| now >= at + REFRESH_INTERVAL);
        let ask = |step| async move {
            Ok(self.ask_about_splits(member, SplitRequest::Refresh(step)).await?.inquiry)
        };
        splits.refresh(self.host.env(), (&peer_of(member), is_due), ask).await?;
        if is_due {
            tracing::info!(node = member.node, "a member has a new half of this node's root");
            self.splits.exchanges.lock().entry(member.node).or_default().refreshed = Some(now);
        }
        Ok(())
    }

    /// Returns whether this node has exchanged splits with each member that responds, and with one at least.
    pub(super) fn has_exchanged_splits(&self, state: &State) -> bool {
        let Some(view) = self.split_view().filter(|it| !it.roots.is_empty()) else { return true };
        let (members, exchanges) = (self.other_members(), self.splits.exchanges.lock());
        let is_whole = |member: &Member| {
            view.with_node(member.node).is_some_and(|pair| {
                pair.confirmed.is_some() && (pair.held.is_some() || !state.needs_peers(member.node))
            })
        };
        let has_failed = |member: &Member| {
            exchanges.get(&member.node).is_some_and(|it| matches!(it.tried, Some((_, false))))
        };
        members.iter().any(is_whole) && members.iter().all(|it| is_whole(it) || has_failed(it))
    }
}
