//! Retires a node: it leaves, and erases its data, so that the Region can keep its authority
//! (`docs/decisions/0039-retired-nodes.md`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_model::{ErrorCode, KmsError, NodeId};
use keyward_raft::AsyncRuntime;
use keyward_raft::Member;
use keyward_raft::NodeEnv;
use keyward_state::{Command, NodeKey, RegionVersion};

use super::Cluster;
use super::status::STATUS_TIMEOUT;
use crate::access::call::OperatorCall;
use crate::errors::{invalid_state, membership_error};
use crate::host::STEP_TIMEOUT;
use crate::messages::{AppRequest, AppResponse, LeaderCommand};

/// The time for each step of a retirement that has begun, whatever its caller allows.
const FINISH_TIMEOUT: Duration = Duration::from_secs(30);
/// Serial numbers of up to this size are not bound to their certificates.
const UNBOUND_SERIAL_BYTES: usize = 16;

/// Erases this node's state and log. May block.
pub(super) type Eraser = Arc<dyn Fn() -> std::io::Result<()> + Send + Sync>;

fn unfinished(node: NodeId, why: &str) -> KmsError {
    invalid_state(format!(
        "node {node} has left the Region, but {why}: finish with `keyward cluster remove {node}`, which replaces the CA"
    ))
}

impl<E: NodeEnv> Cluster<E> {
    /// Sets how this node erases its state and its log. Without that, it cannot retire.
    pub fn set_eraser(&self, eraser: Eraser) {
        self.eraser.get_or_init(|| eraser);
    }

    /// Retires a running node, or a lost one whose disk opens nothing.
    pub async fn retire_node(
        &self,
        call: OperatorCall,
        node: NodeId,
        is_lost: bool,
    ) -> Result<(), KmsError> {
        if is_lost {
            call.state
                .version()
                .require(RegionVersion::PEER_ROOTS, "the removal of a lost node with --lost")?;
        }
        if self.host.node.leader_id() == Some(node) && !is_lost {
            self.check_retirement(node, is_lost).await?;
            self.host.run_on_leader(LeaderCommand::Transfer { to: None }, call.deadline).await?;
        }
        let command = LeaderCommand::RetireNode { node, is_lost };
        self.host.run_on_leader(command, call.deadline).await.map(drop)
    }

    /// Returns the member, if it responds or is lost as the operator says, and all other members can do without it.
    async fn check_retirement(&self, node: NodeId, is_lost: bool) -> Result<Member, KmsError> {
        let (state, members) = (self.host.node.state(), self.host.node.members());
        let Some(leaving) = members.iter().find(|member| member.node == node) else {
            return Err(match state.roots_of(node).next() {
                Some(_) => unfinished(node, "it may still have its data"),
                None if state.was_removed(node) => KmsError::not_found(format!(
                    "node {node} has already retired, or was removed: nothing is left to do"
                )),
                None => KmsError::not_found(format!(
                    "node {node} is not a member; `keyward cluster status` lists them"
                )),
            });
        };
        let refuse = |why: String| {
            Err(invalid_state(match is_lost {
                true => format!(
                    "node {node} cannot be removed as merely lost, because {why}. `keyward cluster remove {node}` \
                     without --lost distrusts it, and replaces the CA"
                ),
                false => format!("node {node} cannot retire, because {why}"),
            }))
        };
        if !members.iter().any(|member| member.voter && member.node != node) {
            return refuse("it is the only voter: add another node first".to_owned());
        }
        self.check_unlockable_without(node).await?;
        if is_lost && self.host.node.status_of(leaving, STATUS_TIMEOUT * 4).await.is_some() {
            return refuse(format!("it runs: use `keyward cluster retire {node}`"));
        }
        for member @ Member { node: id, .. } in
            members.iter().filter(|it| !is_lost || it.node != node)
        {
            if self.host.node.status_of(member, STATUS_TIMEOUT * 4).await.is_none() {
                return refuse(format!(
                    "node {id} does not respond: start it, or run `keyward cluster remove {id}` if it is lost"
                ));
            }
            let faults = self.faults_of(member).await;
            let has_keys = state.roots_of(*id).any(|root| {
                state.domain_keys_without(&root.id).is_empty()
                    && !faults.failing_roots.contains(&root.id.to_string())
            });
            let flaw = (faults.outage.as_deref())
                .or((!has_keys).then_some("no root of it opens all domain keys"))
                .or(state
                    .node_key(*id)
                    .is_none()
                    .then_some("it has not registered its certificate"));
            if let Some(flaw) = flaw.filter(|_| *id != node) {
                return refuse(format!(
                    "node {id} is not in order ({flaw}): see `keyward cluster status --check`"
                ));
            }
        }
        for principal in state.principals() {
            let mut valid =
                principal.certificates.iter().filter(|(_, it)| it.is_valid(self.host.now()));
            if valid.any(|(serial, _)| serial.len() <= UNBOUND_SERIAL_BYTES) {
                return refuse(format!(
                    "it could forge a certificate that {} has from an early version: issue a new one, and revoke that",
                    principal.arn
                ));
            }
        }
        if is_lost && let Err(why) = self.check_unexposed(node).await {
            return refuse(why);
        }
        Ok(leaving.clone())
    }

    pub(crate) async fn retire_node_as_leader(
        self: &Arc<Self>,
        node: NodeId,
        is_lost: bool,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        let (leaving, this) = (self.check_retirement(node, is_lost).await?, Arc::clone(self));
        // A caller that disconnects must not leave it half done.
        let task = E::Runtime::spawn(async move { this.retire(leaving, is_lost).await });
        let finished = self.host.env().timeout(self.host.remaining(deadline), task).await;
        finished.and_then(Result::ok).unwrap_or_else(|| {
            Err(KmsError::unknown_outcome(format!("the retirement of node {node} goes on: repeat the command in a minute, and it says what is left to do")))
        })
    }

    async fn retire(&self, leaving: Member, is_lost: bool) -> Result<(), KmsError> {
        let (host, _removal) = (&self.host, self.removals.read().await);
        let (node, address) = (leaving.node, &leaving.address);
        if !is_lost {
            // If this fails, the reports of usage name the gap.
            drop(host.call_peer(node, address, &AppRequest::FlushUsage, STEP_TIMEOUT).await);
        }
        host.node.remove(node, FINISH_TIMEOUT).await.map_err(membership_error)?;
        let unexposed = self.erase_splits_with(&leaving).await;
        if is_lost {
            unexposed.map_err(|why| unfinished(node, &why))?;
        } else {
            let erase = AppRequest::Erase(host.node.state().history_id());
            let erased = host.call_peer(node, address, &erase, FINISH_TIMEOUT).await;
            erased
                .map_err(|why| unfinished(node, &format!("it may still have its data ({why})")))?;
        }
        let retired =
            host.change(host.boot_now() + FINISH_TIMEOUT, Command::RetireNode { node }).await;
        retired
            .map(drop)
            .map_err(|error| unfinished(node, &format!("that may not be recorded ({error})")))
    }

    pub(crate) async fn erase_own_data(&self, history: [u8; 16]) -> Result<(), String> {
        let (node, env) = (&self.host.node, self.host.env());
        if node.state().history_id() != history || node.still_serving() {
            return Err("this node still serves, or is in another history of the Region".to_owned());
        }
        let erase = Arc::clone(self.eraser.get().ok_or("this node cannot erase its data")?);
        self.host.audit.event("EraseNodeData", self.host.node.record_time(), "", &[]);
        env.blocking(move || erase()).await.map_err(|error| error.to_string())?;
        if self.has_splits() {
            let _owner = self.splits.owner.lock().await;
            self.change_splits(keyward_splits::Splits::erase_all).await?;
        }
        self.is_erased.store(true, Ordering::Relaxed);
        node.retire();
        Ok(())
    }

    /// Fails if this node has retired. No member responds to a retired node, so its status would
    /// wrongly report the Region as down.
    pub(super) fn check_not_retired(&self) -> Result<(), KmsError> {
        if self.is_erased.load(Ordering::Relaxed) {
            let why = "this node has retired: use the address of another one";
            return Err(KmsError::new(ErrorCode::DependencyTimeoutException, why));
        }
        Ok(())
    }

    pub(crate) fn keys_of_members(&self) -> BTreeMap<NodeId, NodeKey> {
        let (state, members) = (self.host.node.state(), self.host.node.members());
        members.iter().filter_map(|it| Some((it.node, state.node_key(it.node)?))).collect()
    }

    /// Asks the known members for the keys of the others, because the leader may be one of those.
    pub(crate) async fn learn_node_keys(&self) {
        let (host, node) = (&self.host, &self.host.node);
        if !node.checks_node_keys() || node.still_serving() {
            return;
        }
        for Member { node: id, address, .. } in node.members() {
            if id != node.id()
                && node.key_of(id).is_some()
                && let Ok(AppResponse::NodeKeys(keys)) = host
                    .call_peer(id, &address, &AppRequest::NodeKeys(()), STATUS_TIMEOUT * 4)
                    .await
            {
                node.add_reported_keys(keys);
            }
        }
    }
}
