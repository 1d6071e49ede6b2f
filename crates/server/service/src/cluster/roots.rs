//! Management of a node's roots while it serves. A root is a key at the top of the hierarchy, for
//! example in a file or in an HSM, and seals the domain keys.
//!
//! The node's own record of its roots ([`RootStore`]) is authoritative. Every round of housekeeping
//! updates the replicated state to match it ([`Cluster::reconcile_roots`]). So a crash between two
//! steps does no harm: the next round continues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyward_hsm::{HsmError, ROOTS_MAX, RootHealth, RootId, RootProvider, SecretVec};
use keyward_model::root_kinds::PEERS;
use keyward_model::{ErrorCode, KmsError, NodeId, PrincipalArn, Reason};
use keyward_raft::BoxFuture;
use keyward_raft::NodeEnv;
use keyward_state::{Command, RootKinds, State};

use super::Cluster;
use crate::access::call::OperatorCall;
use crate::errors::{hsm_error, internal_error, invalid_state};
use crate::identities::guarded_shares::check_stays_unlockable;
use crate::messages::roots::{RootCommand, RootInfo, RootResponse, RootShare, ShareState};
use crate::messages::{AppRequest, AppResponse};
use crate::resolve::principal_arn;

/// How long an operator waits for domain keys to be sealed to a new root.
const RESEAL_TIMEOUT: Duration = Duration::from_secs(55);
/// How often the node checks whether all domain keys are sealed to the new root.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node may take to list its roots.
pub(super) const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of domain keys that are sealed to new roots in one round of housekeeping, so that
/// a round stays short.
const COPIES_PER_ROUND: usize = 64;

/// A root in the node's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredRoot {
    /// The id of the root.
    pub id: RootId,
    /// The location of the root, without secrets.
    pub location: String,
    /// The shares of a split root. Empty for any other root, and for a split root of an earlier
    /// version, which recorded no keepers.
    pub shares: Vec<RootShare>,
}

/// Opens, creates and records the roots of one node.
pub trait RootStore: Send + Sync + 'static {
    /// Returns all recorded roots, including those that could not be opened.
    fn list(&self) -> Vec<StoredRoot>;

    /// Opens or creates the root that `spec` describes, and records it. A split root has one share
    /// for each of the `keepers`. The error says what failed, and then nothing was recorded.
    fn add(
        &self,
        spec: String,
        keepers: Vec<PrincipalArn>,
    ) -> BoxFuture<'_, Result<Arc<dyn RootProvider>, String>>;

    /// Returns the provider that `spec` names, without opening or creating anything.
    fn provider_in(&self, _spec: &str) -> Option<String> {
        None
    }

    /// Returns the Regions without which a root does not open, as in the header `keyward-needs`.
    fn needs(&self, _root: &RootId) -> Vec<String> {
        Vec::new()
    }

    /// Returns why the last attempt to open a root failed.
    fn open_error(&self, _root: &RootId) -> Option<String> {
        None
    }

    /// Removes a root from the record. The root's own files or device stay as they are.
    fn forget(&self, id: RootId) -> BoxFuture<'_, Result<(), String>>;

    /// Submits a share of a split root. Returns the number of submitted and of required shares.
    fn submit_share(
        &self,
        id: RootId,
        share: SecretVec,
    ) -> BoxFuture<'_, Result<(u8, u8), (String, Reason)>>;

    /// Returns the share of `keeper`, which can be taken once: its number, its text, and the number
    /// of shares that keepers have not taken yet.
    fn take_share(
        &self,
        id: RootId,
        keeper: PrincipalArn,
    ) -> BoxFuture<'_, Result<(u8, String, u8), String>>;
}

impl<E: NodeEnv> Cluster<E> {
    /// Executes an operator's command about the roots of `node`.
    pub async fn send_root_command(
        &self,
        call: OperatorCall,
        node: NodeId,
        command: RootCommand,
    ) -> Result<RootResponse, KmsError> {
        self.host.announce_change(call.deadline).await?;
        if node == self.host.node.id() {
            return self.execute_root_command(command).await;
        }
        let members = self.host.node.members();
        let member = members.iter().find(|member| member.node == node).ok_or_else(|| {
            KmsError::new(
                ErrorCode::NotFoundException,
                format!("node {node} is not a member; `keyward cluster status` lists them"),
            )
        })?;
        let request = AppRequest::Roots(command);
        match self
            .host
            .call_peer(node, &member.address, &request, self.host.remaining(call.deadline))
            .await
        {
            Ok(AppResponse::Roots(result)) => result,
            Ok(_) => Err(internal_error("unexpected response type", &"roots")),
            Err(why) => {
                Err(KmsError::unknown_outcome(format!("node {node} did not respond: {why}")))
            }
        }
    }

    /// Opens or creates another root on a node. If there are `keepers`, it creates a split root
    /// with one share for each of them. Keepers are the ARNs of different operators.
    pub async fn add_root(
        &self,
        call: OperatorCall,
        node: NodeId,
        spec: String,
        keepers: &[String],
    ) -> Result<RootId, KmsError> {
        let keepers: Vec<PrincipalArn> =
            keepers.iter().map(|keeper| principal_arn(keeper)).collect::<Result<_, _>>()?;
        let command = match keepers.is_empty() {
            true => RootCommand::Add { spec },
            false => RootCommand::AddInShares { spec, keepers },
        };
        match self.send_root_command(call, node, command).await? {
            RootResponse::Added(id) => Ok(id),
            other => Err(internal_error("unexpected response type", &format!("{other:?}"))),
        }
    }

    /// Replaces the admitted kinds of root.
    pub async fn set_root_kinds(
        &self,
        call: OperatorCall,
        kinds: &[String],
    ) -> Result<(), KmsError> {
        let command = Command::SetRootKinds(RootKinds::new(kinds)?);
        self.host.change(call.deadline, command).await.map(drop)
    }

    /// Returns the caller's own share of a split root: its number, its text, and the number of
    /// shares that keepers have not taken yet.
    pub async fn take_share(
        &self,
        call: OperatorCall,
        node: NodeId,
        root: RootId,
    ) -> Result<(u8, String, u8), KmsError> {
        let command = RootCommand::TakeShare { root, keeper: call.caller.principal.clone() };
        match self.send_root_command(call, node, command).await? {
            RootResponse::Share(number, share, left) => Ok((number, share, left)),
            other => Err(internal_error("unexpected response type", &format!("{other:?}"))),
        }
    }

    /// Returns the shares of all split roots. Omits nodes that do not respond.
    pub async fn all_shares(&self, call: OperatorCall) -> BTreeMap<RootId, Vec<RootShare>> {
        let (members, deadline) = (self.host.node.members(), self.host.boot_now() + LIST_TIMEOUT);
        let requests = members.iter().map(|member| {
            self.send_root_command(
                OperatorCall { deadline, ..call.clone() },
                member.node,
                RootCommand::ListShares,
            )
        });
        let responses = futures_util::future::join_all(requests).await;
        let shares = responses.into_iter().filter_map(|response| match response {
            Ok(RootResponse::Shares(shares)) => Some(shares),
            _ => None,
        });
        shares.flatten().collect()
    }

    /// Returns the roots of every node, or None for a node that does not respond.
    pub async fn all_roots(&self, call: OperatorCall) -> Vec<(NodeId, Option<Vec<RootInfo>>)> {
        let (members, deadline) = (self.host.node.members(), self.host.boot_now() + LIST_TIMEOUT);
        let requests = members.iter().map(|member| {
            self.send_root_command(
                OperatorCall { deadline, ..call.clone() },
                member.node,
                RootCommand::List,
            )
        });
        let responses = futures_util::future::join_all(requests).await;
        let listed = members.iter().zip(responses).map(|(member, response)| match response {
            Ok(RootResponse::Roots(roots)) => (member.node, Some(roots)),
            _ => (member.node, None),
        });
        let listed: Vec<_> = listed.collect();
        self.note_root_needs(&listed);
        listed
    }

    /// Executes a command about this node's own roots.
    pub(crate) async fn execute_root_command(
        &self,
        command: RootCommand,
    ) -> Result<RootResponse, KmsError> {
        match command {
            RootCommand::List => Ok(RootResponse::Roots(self.list_roots())),
            RootCommand::Add { spec } => self.add_own_root(spec, Vec::new()).await,
            RootCommand::AddInShares { spec, keepers } => {
                check_keepers(&self.host.node.state(), &keepers)?;
                self.add_own_root(spec, keepers).await
            }
            RootCommand::Remove { root } => {
                self.remove_own_root(root).await?;
                Ok(RootResponse::Done)
            }
            RootCommand::SubmitShare { root, share } => {
                let share = SecretVec::new(share.into_bytes());
                let (submitted, required) = self
                    .roots
                    .submit_share(root, share)
                    .await
                    .map_err(|(why, reason)| invalid_state(why).because(reason))?;
                Ok(RootResponse::Progress(submitted, required))
            }
            RootCommand::NextShare { root } => {
                Err(invalid_state(format!("only its keeper can take a share of {root}")))
            }
            RootCommand::TakeShare { root, keeper } => {
                let stored = self.roots.list().into_iter().find(|stored| stored.id == root);
                let shares = stored.map(|stored| stored.shares).unwrap_or_default();
                if !shares.is_empty() && shares.iter().all(|share| share.keeper != keeper) {
                    return Err(KmsError::new(
                        ErrorCode::AccessDeniedException,
                        format!(
                            "User: {keeper} is not a keeper of {root}: `keyward root list` shows \
                             the keepers"
                        ),
                    ));
                }
                let taken = self.roots.take_share(root.clone(), keeper.clone()).await;
                let (number, text, left) = taken.map_err(invalid_state)?;
                tracing::info!(%root, %keeper, number, "a keeper took a share");
                Ok(RootResponse::Share(number, text, left))
            }
            RootCommand::ListShares => {
                let split = self.roots.list().into_iter().filter(|root| !root.shares.is_empty());
                Ok(RootResponse::Shares(split.map(|root| (root.id, root.shares)).collect()))
            }
        }
    }

    async fn add_own_root(
        &self,
        spec: String,
        keepers: Vec<PrincipalArn>,
    ) -> Result<RootResponse, KmsError> {
        let me = self.host.node.id();
        // The state may still have a root that the record has lost, and would reject the new one.
        if self.host.node.state().roots_of(me).count() >= ROOTS_MAX {
            return Err(invalid_state(HsmError::TooManyRoots { roots_max: ROOTS_MAX }.to_string()));
        }
        let provider = self.roots.provider_in(&spec);
        if let Some(provider) = &provider {
            self.host.node.state().root_kinds.check(provider)?;
        }
        let root = match provider.as_deref() {
            Some(PEERS) if !keepers.is_empty() => Err("only a Shamir root has keepers".to_owned()),
            Some(PEERS) if self.other_members().is_empty() => Err(
                "no other node could unlock this one: add nodes first (`keyward cluster invite`)"
                    .to_owned(),
            ),
            Some(PEERS) => {
                super::peer_roots::check_peers_possible(&self.host.node.state())?;
                self.add_peer_root().await
            }
            _ => self.roots.add(spec, keepers).await,
        };
        self.use_new_root(root.map_err(invalid_state)?).await
    }

    /// Seals the domain keys and the TLS key for a root that was just recorded.
    pub(super) async fn use_new_root(
        &self,
        root: Arc<dyn RootProvider>,
    ) -> Result<RootResponse, KmsError> {
        let (id, me) = (root.identity().clone(), self.host.node.id());
        let owner = self.host.node.state().roots.get(&id).map(|known| known.node);
        let refusal = match owner.filter(|owner| *owner != me) {
            Some(owner) => Some(format!(
                "root {id} belongs to node {owner}, and a root is never shared: choose another \
                 file or key"
            )),
            None => match self.host.hsm.add_root(root) {
                Ok(()) | Err(HsmError::DuplicateRoot(_)) => None,
                Err(error) => Some(error.to_string()),
            },
        };
        if let Some(refusal) = refusal {
            self.roots.forget(id.clone()).await.map_err(|why| {
                invalid_state(format!("{refusal}. Root {id} is still on record: {why}"))
            })?;
            return Err(invalid_state(refusal));
        }
        tracing::info!(root = %id, "a root was added");
        self.await_sealed(&id).await?;
        self.seal_own_key().await?;
        Ok(RootResponse::Added(id))
    }

    /// Returns the roots of this node, including those that it could not open.
    #[must_use]
    pub fn list_roots(&self) -> Vec<RootInfo> {
        let state = self.host.node.state();
        let open = self.host.hsm.roots();
        self.roots
            .list()
            .into_iter()
            .map(|stored| {
                let status = open.iter().find(|status| status.id == stored.id);
                let warning = status.map(|status| status.warning.clone()).unwrap_or_default();
                let (health, reason) = match status.map(|status| &status.health) {
                    None => {
                        let why = self.roots.open_error(&stored.id);
                        let why = why.map(|why| format!(": {why}")).unwrap_or_default();
                        ("absent", format!("the root could not be opened, and is retried{why}"))
                    }
                    Some(RootHealth::Unknown) => ("unknown", warning),
                    Some(RootHealth::Healthy { .. }) => ("healthy", warning),
                    Some(RootHealth::Failing { reason, .. }) => ("failing", reason.clone()),
                };
                let missing = state.domain_keys_without(&stored.id).len() as u64;
                let domain_keys = state.domain_keys.len() as u64;
                RootInfo {
                    registered: state.roots.contains_key(&stored.id),
                    copies: domain_keys - missing,
                    domain_keys,
                    health: health.to_owned(),
                    reason,
                    needs: self.roots.needs(&stored.id),
                    id: stored.id,
                    location: stored.location,
                }
            })
            .collect()
    }

    /// Waits until every domain key is sealed to a new root.
    async fn await_sealed(&self, root: &RootId) -> Result<(), KmsError> {
        let env = self.host.env();
        let end = env.boot_now() + RESEAL_TIMEOUT;
        loop {
            let state = self.host.node.state();
            if state.roots.contains_key(root) && state.domain_keys_without(root).is_empty() {
                return Ok(());
            }
            if env.boot_now() >= end {
                return Err(KmsError::unknown_outcome(format!(
                    "root {root} was added; {} domain keys are still being sealed to it: `keyward \
                     root list` shows the progress",
                    state.domain_keys_without(root).len()
                )));
            }
            env.sleep(POLL_INTERVAL).await;
        }
    }

    /// Removes a root of this node, first from the node's own record. From then on housekeeping
    /// removes the root from the replicated state, even if this call fails.
    pub(super) async fn remove_own_root(&self, root: RootId) -> Result<(), KmsError> {
        let sealed = self.seal_own_key().await;
        let state = self.host.node.state();
        let stored = self.roots.list();
        if stored.iter().all(|stored| stored.id != root) {
            return Err(KmsError::new(
                ErrorCode::NotFoundException,
                format!(
                    "node {} has no root {root}; `keyward root list` shows them",
                    self.host.node.id()
                ),
            ));
        }
        // The other roots of this node that work and can open every domain key.
        let mut sufficient = self.host.hsm.roots();
        sufficient.retain(|other| {
            other.id != root
                && !matches!(other.health, RootHealth::Failing { .. })
                && state.roots.contains_key(&other.id)
                && state.domain_keys_without(&other.id).is_empty()
        });
        // Until the keepers take the shares of a root, the shares exist only in this process. If it
        // stopped before that, the root could not be opened any more.
        let has_untaken_share = |id: &RootId| {
            let shares = stored.iter().filter(|root| root.id == *id).flat_map(|root| &root.shares);
            shares.into_iter().any(|share| share.state == ShareState::Waiting)
        };
        if let Some(other) = sufficient.first()
            && sufficient.iter().all(|other| has_untaken_share(&other.id))
        {
            return Err(invalid_state(format!(
                "{root} cannot be removed yet: not every keeper has taken the share of {}. \
                 `keyward root list` shows who has not",
                other.id
            )));
        }
        if sufficient.is_empty() {
            return Err(invalid_state(format!(
                "{root} is the last root of node {} that works and opens every domain key: add \
                 another root first (`keyward root add`), or repair one that fails (`keyward root \
                 list`)",
                self.host.node.id()
            ))
            .because(Reason::LastRoot));
        }
        if !self.needs_own_region(&root)
            && sufficient.iter().all(|other| self.needs_own_region(&other.id))
        {
            return Err(invalid_state(format!(
                "{root} is the last root of node {} that works without this Region, so the node \
                 could not start while the Region is down: add a root that does not need this \
                 Region first (`keyward root add`)",
                self.host.node.id()
            ))
            .because(Reason::LastRoot));
        }
        if root.provider() != PEERS
            && sufficient.iter().all(|other| other.id.provider() == PEERS)
            && self.other_members().is_empty()
        {
            return Err(invalid_state(format!(
                "{root} cannot be removed, because no other node could unlock this one: add nodes first"
            ))
            .because(Reason::LastRoot));
        }
        check_stays_unlockable(&state, &self.host.node.members(), |other| other.id != root)?;
        // The node must be able to start with the roots that are left.
        if !sufficient.iter().any(|other| self.starts_with_root(&other.id)) {
            sealed?;
            return Err(invalid_state(format!(
                "{root} cannot be removed yet, because no other root opens the node's TLS key: \
                 try again once `keyward root list` shows that another root is healthy"
            )));
        }
        self.roots.forget(root.clone()).await.map_err(invalid_state)?;
        match self.host.hsm.remove_root(&root) {
            Ok(()) | Err(HsmError::NoSuchRoot(_)) => {}
            Err(error) => return Err(hsm_error(&error)),
        }
        tracing::info!(%root, "a root was removed");
        self.host.change(self.host.step_deadline(), Command::RemoveRoot { root }).await.map(drop)
    }

    /// Updates the replicated state to match this node's record: registers and removes roots, and
    /// seals domain keys to them. An operator's approval registers the first root of a node, and
    /// the node registers further ones.
    pub(crate) async fn reconcile_roots(&self, state: &State) -> Result<(), KmsError> {
        let me = self.host.node.id();
        if state.roots_of(me).next().is_none() {
            return Ok(());
        }
        let stored = self.roots.list();
        let open: Vec<RootId> = self.host.hsm.roots().into_iter().map(|status| status.id).collect();
        // A root that was refused must not hold back the domain keys of the others.
        for id in open.iter().filter(|id| state.root_kinds.check(id.provider()).is_ok()) {
            if stored.iter().any(|stored| stored.id == *id) && !state.roots.contains_key(id) {
                let command = Command::RegisterRoot { root: id.clone(), node: me };
                self.host.change(self.host.step_deadline(), command).await?;
            }
        }
        for root in state.roots_of(me) {
            if stored.iter().all(|stored| stored.id != root.id) {
                self.host
                    .change(
                        self.host.step_deadline(),
                        Command::RemoveRoot { root: root.id.clone() },
                    )
                    .await?;
            }
        }
        let mut copied = 0;
        for root in open.iter().filter(|id| state.roots.contains_key(id)) {
            for domain_key in state.domain_keys_without(root) {
                if copied >= COPIES_PER_ROUND {
                    return Ok(());
                }
                let has_own_copy = state.domain_keys.get(&domain_key).is_some_and(|key| {
                    key.sealed.copies.iter().any(|copy| open.contains(&copy.root))
                });
                if !has_own_copy && !self.host.hsm.has_domain_key(domain_key) {
                    // Another node must first send this domain key to this node.
                    continue;
                }
                self.host.open_domain_key(state, domain_key).await?;
                let copy = self
                    .host
                    .hsm
                    .copy_for_root(domain_key, root)
                    .await
                    .map_err(|e| hsm_error(&e))?;
                self.host
                    .change(self.host.step_deadline(), Command::AddRootCopy { domain_key, copy })
                    .await?;
                copied += 1;
            }
        }
        Ok(())
    }
}

/// Rejects keepers that are not operators, and keepers that are named twice.
fn check_keepers(state: &State, keepers: &[PrincipalArn]) -> Result<(), KmsError> {
    for (number, keeper) in keepers.iter().enumerate() {
        if keepers[..number].contains(keeper) {
            return Err(KmsError::validation(format!(
                "{keeper} is named twice: each share needs a keeper of its own"
            )));
        }
        if !state.principal(keeper).is_some_and(|known| known.kinds.operator) {
            return Err(KmsError::validation(format!(
                "{keeper} is not an operator of this Region, and only operators take shares: \
                 `keyward principal list` shows them, `keyward principal create {keeper} --kind \
                 operator` creates one"
            )));
        }
    }
    Ok(())
}
