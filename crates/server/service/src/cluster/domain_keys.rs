//! Rotates the domain key, and brings domain keys from one node's HSM to another's.

use std::time::Duration;

use keyward_hsm::{Export, ResealRequest};
use keyward_model::{DomainKeyId, ErrorCode, KmsError, NodeId, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{Command, State};

use super::Cluster;
use crate::access::call::OperatorCall;
use crate::errors::{hsm_error, internal_error};
use crate::host::STEP_TIMEOUT;
use crate::messages::{AppRequest, AppResponse, LeaderCommand, LeaderResponse};

/// Age at which the domain key is rotated.
const DOMAIN_KEY_LIFETIME_MS: i64 = Timestamp::DAY_MS;

/// How often a rotation checks whether the new domain key is active.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl<E: NodeEnv> Cluster<E> {
    /// Creates a new domain key, and waits until it is active. Returns its id.
    pub async fn rotate_domain_key(&self, call: OperatorCall) -> Result<String, KmsError> {
        match self.host.run_on_leader(LeaderCommand::RotateDomainKey, call.deadline).await? {
            LeaderResponse::DomainKey(id) => Ok(id.to_string()),
            other => Err(internal_error("unexpected response type", &format!("{other:?}"))),
        }
    }

    pub(crate) async fn rotate_domain_key_if_due(&self, state: &State) -> Result<(), KmsError> {
        let Some(facts) = &state.region else { return Ok(()) };
        let newest = state.domain_keys.values().max_by_key(|key| (key.created, key.sealed.id));
        let Some(newest) = newest else { return Ok(()) };
        let now = state.stamp_at(self.host.node.region_now());
        let is_old = now.0 - newest.created.0 >= DOMAIN_KEY_LIFETIME_MS;
        // A new domain key becomes active once every node has a copy. If that did not happen within
        // its whole lifetime, a node is probably lost. Then the leader creates another domain key.
        if newest.sealed.id != facts.active_domain_key && !is_old {
            let active = state.domain_keys.get(&facts.active_domain_key);
            if active.is_some_and(|active| active.created > newest.created) {
                return Ok(());
            }
            // The newest domain key is not active yet. Activate it if every node, and the backup, has it.
            if state.node_without(&newest.sealed).is_none() && !state.domain_key_awaits_backup() {
                self.host.node.fence_applied(STEP_TIMEOUT).await.map_err(|error| {
                    KmsError::new(ErrorCode::DependencyTimeoutException, error.to_string())
                })?;
                let command = Command::ActivateDomainKey { domain_key: newest.sealed.id };
                self.host.change(self.host.step_deadline(), command).await?;
            }
            return Ok(());
        }
        if is_old {
            self.introduce_domain_key(self.host.step_deadline()).await?;
        }
        Ok(())
    }

    /// Starts the rotation of the domain key. It is completed once every node has its copy.
    pub(crate) async fn introduce_domain_key(
        &self,
        deadline: Duration,
    ) -> Result<DomainKeyId, KmsError> {
        let sealed = self.host.hsm.generate_domain_key().await.map_err(|e| hsm_error(&e))?;
        let id = sealed.id;
        self.host.change(deadline, Command::AddDomainKey { sealed }).await?;
        Ok(id)
    }

    /// Waits until a domain key is active.
    pub(crate) async fn await_active(
        &self,
        id: DomainKeyId,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        let env = self.host.env();
        // The response must arrive in time to name the missing backup.
        let halfway = env.boot_now() + self.host.remaining(deadline) / 2;
        loop {
            let state = self.host.node.state();
            if state.region.as_ref().is_some_and(|facts| facts.active_domain_key == id) {
                return Ok(());
            }
            if env.boot_now() >= if state.domain_key_awaits_backup() { halfway } else { deadline } {
                let waits_for =
                    state.domain_keys.get(&id).and_then(|key| state.node_without(&key.sealed));
                let why = match waits_for {
                    Some(node) => {
                        format!("node {node} has not fetched it yet: check that it is running")
                    }
                    None if state.domain_key_awaits_backup() => {
                        "no backup job has stored it yet: see `keyward backup status`".to_owned()
                    }
                    None => "every node has it".to_owned(),
                };
                return Err(KmsError::unknown_outcome(format!(
                    "domain key {id} was created, and becomes active automatically; {why}"
                )));
            }
            env.sleep(POLL_INTERVAL).await;
        }
    }

    /// Fetches the domain keys of which this node's root has no copy. The HSM of a node that has a
    /// copy seals them to this node's HSM.
    pub(crate) async fn fetch_domain_keys(&self, state: &State) -> Result<(), KmsError> {
        let root = &self.host.hsm.root_id();
        if state.roots.get(root).is_none_or(|registered| registered.node != self.host.node.id()) {
            return Ok(());
        }
        for id in state.domain_keys_without(root) {
            // The HSM has this domain key open, so the node can make the copy itself.
            if self.host.hsm.has_domain_key(id) {
                continue;
            }
            let copies = state.domain_keys.get(&id).map(|key| key.sealed.copies.as_slice());
            let mut holders = Vec::new();
            for copy in copies.unwrap_or_default() {
                holders.extend(state.roots.get(&copy.root).map(|root| root.node));
            }
            for holder in holders {
                if self.fetch_domain_key(id, holder).await? {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Requests one domain key from one node. Returns false if that node did not send it, and
    /// another node may have it.
    async fn fetch_domain_key(&self, id: DomainKeyId, holder: NodeId) -> Result<bool, KmsError> {
        let members = self.host.node.members();
        let Some(member) = members.iter().find(|member| member.node == holder) else {
            return Ok(false);
        };
        let (secret, request) = self.host.hsm.reseal_request();
        let request = AppRequest::Reseal { request, domain_keys: vec![id] };
        let response = self.host.call_peer(holder, &member.address, &request, STEP_TIMEOUT).await;
        let sealed = match response {
            Ok(AppResponse::Resealed(sealed)) => sealed,
            Ok(_) => return Ok(false),
            Err(why) => {
                tracing::debug!(holder, %why, "failed to fetch a domain key");
                return Ok(false);
            }
        };
        let Some((_, bytes)) = sealed.into_iter().find(|(resealed, _)| *resealed == id) else {
            return Ok(false);
        };
        let copy = self
            .host
            .hsm
            .import_domain_key(id, &secret, &bytes)
            .await
            .map_err(|e| internal_error("failed to import a domain key", &e))?;
        self.host
            .change(self.host.step_deadline(), Command::AddRootCopy { domain_key: id, copy })
            .await?;
        Ok(true)
    }

    /// Seals domain keys to the HSM of a node whose root an operator has approved. The plaintext
    /// never leaves the two HSMs.
    pub(crate) async fn reseal(
        &self,
        from: NodeId,
        request: &ResealRequest,
        domain_keys: &[DomainKeyId],
    ) -> Result<Vec<(DomainKeyId, Vec<u8>)>, String> {
        let state = self.host.node.state();
        let registered =
            state.roots.get(&request.root).is_some_and(|registered| registered.node == from);
        if !registered {
            return Err(format!(
                "the root {} of node {from} is not registered: an operator must add the node first",
                request.root
            ));
        }
        let mut sealed = Vec::with_capacity(domain_keys.len());
        for id in domain_keys {
            self.host.open_domain_key(&state, *id).await.map_err(|e| e.to_string())?;
            let export = Export::DomainKey { id: *id, node: from, request };
            let bytes = self.host.hsm.export(&*state, export).map_err(|e| e.to_string())?;
            let (node, key) = (from.to_string(), id.to_string());
            let details = [
                ("nodeId", node.as_str().into()),
                ("rootId", request.root.as_str().into()),
                ("domainKeyId", key.as_str().into()),
            ];
            let recorded =
                self.host.audit.required_event(self.host.env(), "ExportDomainKey", "", &details);
            recorded.await.map_err(|e| e.to_string())?;
            sealed.push((*id, bytes));
        }
        Ok(sealed)
    }
}
