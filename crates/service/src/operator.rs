//! Calls of operators: creating the Region, and managing its nodes, domain keys and principals.

use std::sync::Arc;
use std::time::Duration;

use keyward_api::{Access, Rpc};
use keyward_authority::{Authority, IssuedCertificate};
use keyward_env::Env;
use keyward_env::sabotage::{Bug, on};
use keyward_model::limits::PAGE_PRINCIPALS;
use keyward_model::{EntityKind, ErrorCode, KmsError, NodeId, PrincipalArn, Region, Timestamp};
use keyward_raft::{CLOCK_OFFSET_MAX_MS, LeaderCallError, NodeStatus};
use keyward_state::{
    Command, Initialization, ListedPrincipal, Principal, PrincipalKinds, Purpose, RegionVersion,
    Reply, State, Timers, codec,
};

use crate::authenticate::{authenticate, log_rejection};
use crate::call::Caller;
use crate::joining::was_invited;
use crate::kms::{Kms, hsm_error, internal_error, not_initialized};
use crate::outside_authorities;
use crate::peer::{AppRequest, AppResponse, LeaderCommand, LeaderResponse};
use crate::renewal::operators_expire;
use crate::resolve;
use crate::upgrade::check_joining_version;

/// How often the leader checks whether a new node has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// The status of the cluster, for operators.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct ClusterStatus {
    pub region: String,
    pub region_id: String,
    pub leader: Option<NodeId>,
    pub nodes: Vec<MemberStatus>,
    pub keys: usize,
    pub active_domain_key: String,
    pub domain_keys: usize,
    pub purpose: Purpose,
    /// The current Region time.
    pub time: Timestamp,
    /// How far a development Region has advanced its clock, for rehearsals.
    pub clock_offset_ms: i64,
    /// Whether a change of the voters is in progress. Until it ends, each decision needs a majority
    /// of the old voters and a majority of the new ones.
    pub voters_change: bool,
    /// When the last certificate of an operator expires.
    pub operators_expire: Option<Timestamp>,
    pub version: RegionVersion,
}

/// The status of one node. `status` is None if the node does not respond.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct MemberStatus {
    pub node: NodeId,
    pub address: String,
    pub voter: bool,
    pub roots: Vec<String>,
    /// The offset of the node's wall clock from the median, as the leader measures it.
    pub clock_off_ms: Option<i64>,
    pub certificate_expires: Option<Timestamp>,
    pub status: Option<NodeStatus>,
    /// The newest Region version that the node's binary can run.
    pub newest_version: Option<RegionVersion>,
}

/// The parameters of a new Region.
pub struct InitializationRequest {
    /// The name of the Region.
    pub region: Region,
    /// The timers of the Region.
    pub timers: Timers,
    /// The purpose of the Region.
    pub purpose: Purpose,
    /// The first operator, who must be the caller.
    pub operator: PrincipalArn,
    /// The certificate of the Region's authority, DER.
    pub ca_certificate: Vec<u8>,
    /// The private key of the authority, PKCS #8 DER.
    pub ca_private_key: zeroize::Zeroizing<Vec<u8>>,
    /// Certificates of outside authorities that the Region trusts from the start, DER.
    pub outside_authorities: Vec<Vec<u8>>,
    /// The Region's version. It is the newest, except in tests of upgrades.
    pub version: RegionVersion,
}

pub(crate) fn invalid_state(message: String) -> KmsError {
    KmsError::new(ErrorCode::KMSInvalidStateException, message)
}

impl<E: Env> Kms<E> {
    pub(crate) fn remaining(&self, deadline: Duration) -> Duration {
        deadline.saturating_sub(self.node.env().boot_now())
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.node.wall_now()
    }

    /// Checks whether a caller may call an RPC of a service for operators, by its declaration in
    /// `proto/`.
    pub async fn authorize(
        &self,
        rpc: &Rpc,
        caller: &Caller,
        timeout: Duration,
    ) -> Result<(), KmsError> {
        match rpc.access {
            Access::Operator if rpc.without_lease => {
                self.require_operator(&self.node.state(), caller)
            }
            Access::Operator => self.operator(caller, timeout).await.map(drop),
            Access::AnyPrincipal => {
                let state = self.admit(self.node.env().boot_now() + timeout).await?;
                authenticate(&state, caller, self.now()).map(drop)
            }
            // The node has no principals yet.
            Access::FirstOperator => Ok(()),
            _ => Err(KmsError::new(
                ErrorCode::AccessDeniedException,
                format!("a principal cannot call {}", rpc.name),
            )),
        }
    }

    /// Rejects callers that are not operators. Returns the state on which the call may be decided.
    pub(crate) async fn operator(
        &self,
        caller: &Caller,
        timeout: Duration,
    ) -> Result<Arc<State>, KmsError> {
        let state = self.node.admit(timeout).await.map_err(|error| {
            KmsError::new(
                ErrorCode::DependencyTimeoutException,
                format!("{error}; try another node"),
            )
        })?;
        self.require_operator(&state, caller)?;
        Ok(state)
    }

    pub(crate) fn require_operator(&self, state: &State, caller: &Caller) -> Result<(), KmsError> {
        if state.region.is_none() {
            return Err(not_initialized());
        }
        let rejected = log_rejection(self.node.env().boot_now());
        let principal = authenticate(state, caller, self.now()).inspect_err(rejected)?.principal;
        if principal.kinds.operator {
            return Ok(());
        }
        Err(KmsError::new(
            ErrorCode::AccessDeniedException,
            format!(
                "User: {} is not an operator: operator calls are open to operators only",
                principal.arn
            ),
        ))
    }

    /// Creates a Region with this node as its only member. Returns the id of the Region.
    pub async fn initialize_region(
        self: &Arc<Self>,
        caller: &Caller,
        request: InitializationRequest,
        timeout: Duration,
    ) -> Result<String, KmsError> {
        let env = self.node.env();
        let deadline = env.boot_now() + timeout;
        if let Some(facts) = &self.node.state().region {
            return Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                format!("this node belongs to Region {} already", facts.region),
            ));
        }
        if caller.principal != request.operator {
            return Err(KmsError::new(
                ErrorCode::AccessDeniedException,
                "the caller becomes the first operator: name the caller's own ARN",
            ));
        }
        if self.now() >= caller.not_after {
            return Err(KmsError::new(
                ErrorCode::UnrecognizedClientException,
                "the caller's certificate has expired",
            ));
        }
        Authority::open(&request.ca_certificate, &request.ca_private_key).map_err(|e| {
            KmsError::validation(format!("the authority's certificate and key are invalid: {e}"))
        })?;
        let authorities = outside_authorities::validate(&request.outside_authorities)?;
        let domain_key = self.hsm.generate_domain_key().await.map_err(|e| hsm_error(&e))?;
        let ca_private_key = self
            .hsm
            .seal_secret(domain_key.id, CA_LABEL, &request.ca_private_key)
            .map_err(|e| hsm_error(&e))?;
        let mut region_id = [0; 16];
        self.entropy.fill(&mut region_id);
        self.node.initialize_region().await.map_err(invalid_state)?;
        let command = Command::InitializeRegion(Box::new(Initialization {
            region: request.region,
            region_id,
            timers: request.timers,
            purpose: request.purpose,
            ca_certificate: request.ca_certificate,
            ca_private_key,
            domain_key,
            node: self.node.id(),
            root: self.hsm.root_id(),
            operator: request.operator,
            operator_certificate: (caller.serial.clone(), caller.not_after),
            authorities,
            version: request.version,
        }));
        self.change(deadline, command).await?;
        self.admit_as_initialized();
        Ok(hex::encode(region_id))
    }

    /// Returns the status of the cluster, as this node and its peers see it. This works without a
    /// lease, because operators need the status most when no node has a lease.
    pub async fn cluster_status(&self, caller: &Caller) -> Result<ClusterStatus, KmsError> {
        let state = self.node.state();
        self.require_operator(&state, caller)?;
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let members = self.node.members();
        let requests = members.iter().map(|member| self.node.status_of(member, STATUS_TIMEOUT));
        let statuses = futures_util::future::join_all(requests);
        let (statuses, versions) =
            futures_util::future::join(statuses, self.newest_versions(&members, STATUS_TIMEOUT))
                .await;
        let clocks: Vec<(NodeId, i64)> = statuses
            .iter()
            .flatten()
            .flat_map(|status| status.clock_offsets_ms.iter().copied())
            .collect();
        let nodes = members
            .iter()
            .zip(statuses)
            .zip(versions)
            .map(|((member, status), newest_version)| MemberStatus {
                node: member.node,
                address: member.address.clone(),
                voter: member.voter,
                roots: state.roots_of(member.node).map(|root| root.id.to_string()).collect(),
                clock_off_ms: clocks
                    .iter()
                    .find(|(node, _)| *node == member.node)
                    .map(|(_, off)| *off),
                certificate_expires: state.node_certificates.get(&member.node).map(|c| c.not_after),
                status,
                newest_version,
            })
            .collect();
        Ok(ClusterStatus {
            region: facts.region.to_string(),
            region_id: hex::encode(facts.region_id),
            leader: self.node.leader_id(),
            nodes,
            keys: state.key_count(),
            active_domain_key: facts.active_domain_key.to_string(),
            domain_keys: state.domain_keys.len(),
            purpose: facts.purpose,
            time: self.node.region_now(),
            clock_offset_ms: state.clock_offset_ms,
            voters_change: self.node.in_joint_consensus(),
            operators_expire: operators_expire(&state),
            version: state.version(),
        })
    }

    /// Adds a node that is waiting to join. It becomes a voter, unless `learner` is true.
    pub async fn add_node(
        self: &Arc<Self>,
        caller: &Caller,
        node: NodeId,
        address: String,
        learner: bool,
        timeout: Duration,
    ) -> Result<(), KmsError> {
        host_of(&address)?;
        self.operator(caller, timeout).await?;
        let command = LeaderCommand::AddNode { node, address, learner };
        self.run_on_leader(command, timeout).await.map(drop)
    }

    /// Removes a node from the Region.
    pub async fn remove_node(
        self: &Arc<Self>,
        caller: &Caller,
        node: NodeId,
        timeout: Duration,
    ) -> Result<(), KmsError> {
        self.operator(caller, timeout).await?;
        self.run_on_leader(LeaderCommand::RemoveNode { node }, timeout).await.map(drop)
    }

    /// Transfers leadership to `to`, or to any other voter. Returns the new leader.
    pub async fn transfer_leadership(
        self: &Arc<Self>,
        caller: &Caller,
        to: Option<NodeId>,
        timeout: Duration,
    ) -> Result<NodeId, KmsError> {
        self.operator(caller, timeout).await?;
        match self.run_on_leader(LeaderCommand::Transfer { to }, timeout).await? {
            LeaderResponse::NewLeader(leader) => Ok(leader),
            other => Err(internal_error("unexpected response type", &format!("{other:?}"))),
        }
    }

    /// Creates a new domain key, and waits until it is active. Returns its id.
    pub async fn rotate_domain_key(
        self: &Arc<Self>,
        caller: &Caller,
        timeout: Duration,
    ) -> Result<String, KmsError> {
        self.operator(caller, timeout).await?;
        match self.run_on_leader(LeaderCommand::RotateDomainKey, timeout).await? {
            LeaderResponse::DomainKey(id) => Ok(id.to_string()),
            other => Err(internal_error("unexpected response type", &format!("{other:?}"))),
        }
    }

    /// Advances the Region's clock, for rehearsals. Returns the total offset in milliseconds.
    pub async fn advance_clock(
        &self,
        caller: &Caller,
        milliseconds: i64,
        timeout: Duration,
    ) -> Result<i64, KmsError> {
        let deadline = self.node.env().boot_now() + timeout;
        self.operator(caller, timeout).await?;
        match self.change(deadline, Command::AdvanceClock { milliseconds }).await? {
            Reply::ClockOffset(offset) => {
                tracing::warn!(by = %caller.principal, milliseconds, offset, "the Region's clock was advanced");
                Ok(offset)
            }
            other => Err(internal_error("unexpected response type", &format!("{other:?}"))),
        }
    }

    /// Executes a command here if this node leads, and otherwise on the leader. If the leader is
    /// lost before it responds, this sends the command to the next leader, unless the command must
    /// not run twice.
    pub(crate) async fn run_on_leader(
        self: &Arc<Self>,
        command: LeaderCommand,
        timeout: Duration,
    ) -> Result<LeaderResponse, KmsError> {
        let deadline = self.node.env().boot_now() + timeout;
        let done_before = self.is_already_done(&command);
        let mut lost_leader = None;
        loop {
            // The lost leader no longer leads, so the requested transfer has happened.
            if let (LeaderCommand::Transfer { to: None }, Some(lost)) = (&command, lost_leader)
                && let Some(leader) = self.node.leader_id().filter(|leader| *leader != lost)
            {
                return Ok(LeaderResponse::NewLeader(leader));
            }
            let left = self.remaining(deadline);
            let response = match self.node.leads() {
                true => Ok(self.execute_as_leader(command.clone(), left).await),
                false => self.send_to_leader(&command, left).await,
            };
            let error = match response {
                Ok(Err(error))
                    if lost_leader.is_some() && !done_before && is_repeated(&command, &error) =>
                {
                    return Ok(LeaderResponse::Done);
                }
                // The node that received the command does not lead. Try again until the deadline.
                Ok(Err(error))
                    if error.code == ErrorCode::DependencyTimeoutException
                        && !error.outcome_unknown =>
                {
                    error
                }
                Ok(result) => return result,
                Err(LeaderCallError::Rejected(why)) => {
                    let why = format!("the leader returned an error: {why}");
                    return Err(KmsError::unknown_outcome(why));
                }
                Err(LeaderCallError::Lost(leader)) => {
                    if let Some(how) = command.how_to_verify() {
                        return Err(KmsError::unknown_outcome(format!(
                            "node {leader} was lost as the leader before it responded, and the \
                             command may have taken effect: {how}"
                        )));
                    }
                    lost_leader = Some(leader);
                    no_leader()
                }
                Err(LeaderCallError::NoLeader) => no_leader(),
            };
            if self.remaining(deadline).is_zero() {
                return Err(match lost_leader {
                    None => error,
                    Some(leader) => KmsError::unknown_outcome(format!(
                        "node {leader} was lost as the leader before it responded, no other node \
                         was elected in time, and the command may have taken effect: repeat it \
                         once `keyward cluster status` shows a leader"
                    )),
                });
            }
            self.node.env().sleep(POLL_INTERVAL.min(self.remaining(deadline))).await;
        }
    }

    /// Sends a command to the leader.
    async fn send_to_leader(
        &self,
        command: &LeaderCommand,
        timeout: Duration,
    ) -> Result<Result<LeaderResponse, KmsError>, LeaderCallError> {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let request = AppRequest::Operate { command: command.clone(), timeout_ms };
        let bytes = self.node.call_leader_until_replaced(codec::encode(&request), timeout).await?;
        match codec::decode(&bytes) {
            Ok(AppResponse::Operated(result)) => Ok(result),
            Ok(other) => Ok(Err(internal_error("unexpected response type", &format!("{other:?}")))),
            Err(error) => Err(LeaderCallError::Rejected(error.to_string())),
        }
    }

    /// Returns whether the members are already as the command would leave them, as far as this node
    /// knows.
    fn is_already_done(&self, command: &LeaderCommand) -> bool {
        let members = self.node.members();
        match command {
            LeaderCommand::AddNode { node, learner, .. } => {
                members.iter().any(|member| member.node == *node && (member.voter || *learner))
            }
            LeaderCommand::RemoveNode { node } => {
                members.iter().all(|member| member.node != *node)
                    && self.node.state().roots_of(*node).next().is_none()
            }
            _ => false,
        }
    }

    /// Executes an operator's command as the leader.
    pub(crate) async fn execute_as_leader(
        self: &Arc<Self>,
        command: LeaderCommand,
        timeout: Duration,
    ) -> Result<LeaderResponse, KmsError> {
        let deadline = self.node.env().boot_now() + timeout;
        match command {
            LeaderCommand::AddNode { node, address, learner } => {
                self.add_node_as_leader(node, &address, learner, deadline).await?;
                Ok(LeaderResponse::Done)
            }
            LeaderCommand::Promote { node } => {
                let state = self.node.state();
                if !was_invited(&state, node) {
                    return Err(invalid_state(format!(
                        "node {node} cannot become a voter, because it was not invited"
                    )));
                }
                // A voter needs all domain keys. They can be missing if the addition of the node
                // was interrupted. The node fetches them, and asks again.
                let has_domain_keys =
                    state.roots_of(node).any(|root| state.domain_keys_without(&root.id).is_empty());
                if !has_domain_keys {
                    return Err(invalid_state(format!(
                        "node {node} cannot become a voter yet, because it is still fetching \
                         domain keys"
                    )));
                }
                self.node.promote(node, self.remaining(deadline)).await.map_err(invalid_state)?;
                tracing::info!(node, "an invited node became a voter");
                Ok(LeaderResponse::Done)
            }
            LeaderCommand::RemoveNode { node } => {
                let left = self.remaining(deadline);
                let has_left =
                    self.node.is_removal_committed(node, left).await.map_err(invalid_state)?;
                // If the node has left but its roots are still registered, an earlier removal was
                // interrupted. Complete it: otherwise each new domain key would wait for these
                // roots.
                if has_left && self.node.state().roots_of(node).next().is_none() {
                    return Err(KmsError::new(
                        ErrorCode::NotFoundException,
                        format!("node {node} is not a member; `keyward cluster status` lists them"),
                    ));
                }
                if !has_left {
                    self.node
                        .remove(node, self.remaining(deadline))
                        .await
                        .map_err(invalid_state)?;
                }
                // Replace the authority before the roots are removed. If this call is interrupted
                // in between, the operator can repeat the removal, which then continues here.
                self.replace_authority(deadline).await?;
                self.change(deadline, Command::RemoveNodeRoots { node }).await?;
                Ok(LeaderResponse::Done)
            }
            LeaderCommand::Transfer { to } => {
                if let Some(to) = to
                    && !self.node.members().iter().any(|m| m.node == to && m.voter)
                {
                    return Err(KmsError::new(
                        ErrorCode::NotFoundException,
                        format!("node {to} is not a voter; `keyward cluster status` lists them"),
                    ));
                }
                if to == Some(self.node.id()) {
                    return Ok(LeaderResponse::NewLeader(self.node.id()));
                }
                let leader = self
                    .node
                    .transfer_leadership(to, self.remaining(deadline))
                    .await
                    .map_err(invalid_state)?;
                Ok(LeaderResponse::NewLeader(leader))
            }
            LeaderCommand::RotateDomainKey => {
                let id = self.introduce_domain_key(deadline).await?;
                self.await_active(id, deadline).await?;
                Ok(LeaderResponse::DomainKey(id))
            }
            LeaderCommand::WaitForChange(change) => self
                .wait_for_change_as_leader(&change, deadline)
                .await
                .map(|()| LeaderResponse::Done),
            LeaderCommand::CompleteRotation { key, material, without } => {
                self.complete_rotation_as_leader(key, material, &without, deadline).await?;
                Ok(LeaderResponse::Done)
            }
            LeaderCommand::Links => Ok(LeaderResponse::Links(self.collect_link_reports())),
            LeaderCommand::PromoteRegion { lost, force } => self
                .promote_region_as_leader(&lost, force, deadline)
                .await
                .map(LeaderResponse::Count),
            LeaderCommand::Admit => {
                self.admit_region_as_leader();
                Ok(LeaderResponse::Done)
            }
            LeaderCommand::FailOver { to } => {
                self.fail_over_as_leader(&to, deadline).await.map(LeaderResponse::Count)
            }
        }
    }

    async fn add_node_as_leader(
        self: &Arc<Self>,
        node: NodeId,
        address: &str,
        learner: bool,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        let members = self.node.members();
        if let Some(other) = members.iter().find(|m| m.address == address && m.node != node) {
            return Err(invalid_state(format!("{address} is the address of node {}", other.node)));
        }
        let invited = was_invited(&self.node.state(), node);
        if members.iter().any(|m| m.node == node && (m.voter || (learner && !invited))) {
            return Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                format!("node {node} is a member already"),
            ));
        }
        let sent = self.node.env().boot_now();
        let hello = self.call_peer(node, address, &AppRequest::Hello, STATUS_TIMEOUT * 4).await;
        let round_trip = self.node.env().boot_now().saturating_sub(sent);
        let (root, region_id, timers, wall_ms, disk) = match hello {
            Ok(AppResponse::Hello { root, region_id, timers, wall_ms, disk }) => {
                (root, region_id, timers, wall_ms, disk)
            }
            Ok(other) => {
                return Err(internal_error("unexpected response type", &format!("{other:?}")));
            }
            Err(why) => {
                return Err(invalid_state(format!(
                    "node {node} cannot be added: {why}. Check that it runs with a certificate of \
                     this Region for its node id"
                )));
            }
        };
        self.node.check_disk(node, disk).map_err(invalid_state)?;
        // The node read its clock half a round trip ago (Cristian's algorithm).
        let since_ms = i64::try_from(round_trip.as_millis() / 2).unwrap_or(0);
        let offset_ms = wall_ms + since_ms - self.node.median_clock().unwrap_or(self.now()).0;
        if offset_ms.abs() > CLOCK_OFFSET_MAX_MS {
            return Err(invalid_state(format!(
                "node {node}'s clock is {} s off the Region's clocks, and at most {} s are \
                 allowed: synchronize it (with chrony or ntpd), then add the node again",
                (offset_ms + 500 * offset_ms.signum()) / 1000,
                CLOCK_OFFSET_MAX_MS / 1000
            )));
        }
        let own = self.node.state().region.as_ref().map(|facts| facts.region_id);
        if region_id.is_some() && region_id != own {
            return Err(invalid_state(format!(
                "node {node} belongs to another Region: empty its data directory"
            )));
        }
        if timers != self.node.timers() && !on(Bug::DifferentTimers) {
            return Err(invalid_state(format!(
                "node {node}'s timers differ from the Region's (leases of {} ms, and {} ms in the \
                 Region), and could make it serve stale responses: set `timers` in its \
                 configuration as on the Region's other nodes",
                timers.lease_ttl_ms,
                self.node.timers().lease_ttl_ms
            )));
        }
        let newest = self.node.newest_version_of(node, address, STATUS_TIMEOUT * 4).await;
        let newest = newest.ok_or_else(|| {
            invalid_state(format!("node {node} cannot be added: it did not report its version"))
        })?;
        check_joining_version(&self.node.state(), newest)?;
        self.change(deadline, Command::RegisterRoot { root: root.clone(), node }).await?;
        // An upgrade can have been finalized meanwhile. From now on, that needs this node.
        if let Err(error) = check_joining_version(&self.node.state(), newest) {
            self.change(deadline, Command::RemoveNodeRoots { node }).await?;
            return Err(error);
        }
        if members.iter().all(|m| m.node != node) {
            self.node
                .add_learner(node, address, self.remaining(deadline))
                .await
                .map_err(invalid_state)?;
        }
        // Wait until the node has caught up, and its housekeeping has fetched the domain keys for
        // its root.
        let target = self.node.state().applied;
        loop {
            let member = keyward_raft::Member { node, address: address.to_owned(), voter: false };
            let status = self.node.status_of(&member, STATUS_TIMEOUT).await;
            let caught_up = status.is_some_and(|status| status.applied >= target);
            if caught_up && self.node.state().domain_keys_without(&root).is_empty() {
                break;
            }
            if self.remaining(deadline).is_zero() {
                return Err(KmsError::unknown_outcome(format!(
                    "node {node} is a learner and still catching up: add it again to make it a \
                     voter"
                )));
            }
            self.node.env().sleep(POLL_INTERVAL).await;
        }
        if learner {
            return Ok(());
        }
        self.node.promote(node, self.remaining(deadline)).await.map_err(invalid_state)
    }

    // --- Principals.

    /// Creates a principal. If there is a signing request, it also issues the principal's first
    /// certificate.
    pub async fn create_principal(
        &self,
        caller: &Caller,
        arn: &str,
        kinds: &[String],
        signing_request: Option<&[u8]>,
        validity_days: Option<u32>,
        timeout: Duration,
    ) -> Result<(Arc<Principal>, Option<Vec<u8>>), KmsError> {
        let deadline = self.node.env().boot_now() + timeout;
        let arn = principal_arn(arn)?;
        let kinds = parse_kinds(&arn, kinds)?;
        let days = keyward_authority::validity_days(validity_days)?;
        let state = self.operator(caller, timeout).await?;
        let issued = match signing_request {
            Some(request) => Some(self.issue(&state, request, &arn, days).await?),
            None => None,
        };
        let certificate = issued.as_ref().map(|issued| (issued.serial.clone(), issued.not_after));
        let command = match certificate {
            Some(certificate) => {
                self.issuing_command(caller, arn.clone(), Some(kinds), certificate)
            }
            None => Command::CreatePrincipal { arn: arn.clone(), kinds, certificate: None },
        };
        self.change(deadline, command).await?;
        let principal = self.created_principal(&arn, deadline).await?;
        Ok((principal, issued.map(|issued| issued.certificate)))
    }

    /// Issues another certificate to a principal.
    pub async fn issue_certificate(
        &self,
        caller: &Caller,
        arn: &str,
        signing_request: &[u8],
        validity_days: Option<u32>,
        timeout: Duration,
    ) -> Result<IssuedCertificate, KmsError> {
        let deadline = self.node.env().boot_now() + timeout;
        let arn = principal_arn(arn)?;
        let days = keyward_authority::validity_days(validity_days)?;
        let state = self.operator(caller, timeout).await?;
        let issued = self.issue(&state, signing_request, &arn, days).await?;
        let certificate = (issued.serial.clone(), issued.not_after);
        self.change(deadline, self.issuing_command(caller, arn, None, certificate)).await?;
        Ok(issued)
    }

    async fn issue(
        &self,
        state: &State,
        request: &[u8],
        arn: &PrincipalArn,
        days: u32,
    ) -> Result<IssuedCertificate, KmsError> {
        self.authority(state)
            .await?
            .issue(request, arn, days, &*self.entropy, self.now())
            .map_err(|e| KmsError::validation(e.to_string()))
    }

    /// Opens the Region's authority, for one signature.
    pub(crate) async fn authority(&self, state: &State) -> Result<Authority, KmsError> {
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let damaged =
            || internal_error("the authority's key is damaged", &"it names no domain key");
        let domain_key = facts.ca_private_key.domain_key_id().ok_or_else(damaged)?;
        self.open_domain_key(state, domain_key).await?;
        open_authority(&self.hsm, facts)
    }

    async fn created_principal(
        &self,
        arn: &PrincipalArn,
        deadline: Duration,
    ) -> Result<Arc<Principal>, KmsError> {
        let state = self.node.admit(self.remaining(deadline)).await;
        state.ok().and_then(|state| state.principal(arn).cloned()).ok_or_else(|| {
            KmsError::unknown_outcome(format!(
                "{arn} was created, but this node has not applied the change yet"
            ))
        })
    }

    /// Lists principals.
    pub async fn list_principals(
        &self,
        caller: &Caller,
        limit: Option<i32>,
        marker: Option<&str>,
        timeout: Duration,
    ) -> Result<(Vec<ListedPrincipal>, Option<String>), KmsError> {
        if let Some(limit) = limit.filter(|limit| !(1..=1000).contains(limit)) {
            let constraint = "Member must have value between 1 and 1000";
            return Err(KmsError::constraint_on("limit", &limit.to_string(), constraint));
        }
        let limit = resolve::limit(limit, PAGE_PRINCIPALS);
        let after = resolve::marker::<PrincipalMarker>('p', marker)?;
        let state = self.operator(caller, timeout).await?;
        let page = state.list_principals(after.map(|marker| marker.0).as_ref(), limit);
        let next_marker = match (page.truncated, page.items.last()) {
            (true, Some(last)) => {
                let (arn, home) = last.sort_key();
                Some(resolve::marker_of('p', &format!("{} {arn}", hex::encode(home))))
            }
            _ => None,
        };
        Ok((page.items, next_marker))
    }

    /// Disables or enables a principal. This takes effect here immediately, and in each linked
    /// Region once it has pulled the change. Returns the change token.
    pub async fn set_principal_disabled(
        &self,
        caller: &Caller,
        arn: &str,
        disabled: bool,
        timeout: Duration,
    ) -> Result<String, KmsError> {
        let deadline = self.node.env().boot_now() + timeout;
        let arn = principal_arn(arn)?;
        self.operator(caller, timeout).await?;
        self.change(deadline, Command::SetPrincipalDisabled { arn: arn.clone(), disabled }).await?;
        self.principal_change_token(&arn, deadline).await
    }

    /// Returns a change token that covers the change of this call. The token identifies a position
    /// in the feed, the changes that other Regions pull. Returns an empty string for an operator,
    /// because operators are not replicated to other Regions.
    async fn principal_change_token(
        &self,
        arn: &PrincipalArn,
        deadline: Duration,
    ) -> Result<String, KmsError> {
        let state = self.state_after_change(deadline).await?;
        let is_replicated = state.foreign_principals_named(arn).next().is_some();
        if !is_replicated && state.principal(arn).is_some_and(|own| own.kinds.operator) {
            return Ok(String::new());
        }
        let change = state.change_token(state.feed_head()).ok_or_else(not_initialized)?;
        Ok(change.to_string())
    }

    /// Returns the token of the latest change in the feed to other Regions. It covers the change of
    /// this call, because this first waits until this node has applied that change.
    pub(crate) async fn latest_change_token(&self, deadline: Duration) -> Result<String, KmsError> {
        let state = self.state_after_change(deadline).await?;
        let change = state.change_token(state.feed_head()).ok_or_else(not_initialized)?;
        Ok(change.to_string())
    }

    /// Returns the state once this node has applied the call's change.
    pub(crate) async fn state_after_change(
        &self,
        deadline: Duration,
    ) -> Result<Arc<State>, KmsError> {
        self.node.admit(self.remaining(deadline)).await.map_err(|_| {
            KmsError::unknown_outcome("the change was made, but this node has not applied it yet")
        })
    }

    /// Revokes a certificate and its family. This takes effect here immediately, and in each linked
    /// Region once it has pulled the change. Returns the change token.
    pub async fn revoke_certificate(
        &self,
        caller: &Caller,
        arn: &str,
        serial: &str,
        timeout: Duration,
    ) -> Result<String, KmsError> {
        let deadline = self.node.env().boot_now() + timeout;
        let arn = principal_arn(arn)?;
        let serial = hex::decode(serial).map_err(|_| {
            KmsError::validation(format!(
                "'{serial}' is not a serial number: expected hexadecimal digits"
            ))
        })?;
        self.operator(caller, timeout).await?;
        self.change(deadline, Command::RevokeCertificate { arn: arn.clone(), serial }).await?;
        self.principal_change_token(&arn, deadline).await
    }
}

/// Returns whether `error` means that an earlier leader has already executed the command.
fn is_repeated(command: &LeaderCommand, error: &KmsError) -> bool {
    match command {
        LeaderCommand::AddNode { .. } => error.code == ErrorCode::AlreadyExistsException,
        LeaderCommand::RemoveNode { .. } => error.code == ErrorCode::NotFoundException,
        _ => false,
    }
}

fn no_leader() -> KmsError {
    KmsError::new(
        ErrorCode::DependencyTimeoutException,
        "no leader responded in time, and nothing was changed: try again",
    )
}

/// Opens the authority of a Region whose domain keys are open in `hsm`.
///
/// # Errors
/// Fails if the domain key is not open, or if the private key is invalid.
pub fn open_authority(
    hsm: &keyward_hsm::Hsm,
    facts: &keyward_state::RegionFacts,
) -> Result<Authority, KmsError> {
    let key = hsm.open_secret(&facts.ca_private_key, CA_LABEL).map_err(|e| hsm_error(&e))?;
    Authority::open(&facts.ca_certificate, key.expose())
        .map_err(|e| internal_error("the authority cannot be opened", &e))
}

/// Returns the host of an address in the form `host:port`.
pub(crate) fn host_of(address: &str) -> Result<&str, KmsError> {
    let parts = address
        .rsplit_once(':')
        .filter(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0));
    parts.map(|(host, _)| host.trim_matches(['[', ']'])).ok_or_else(|| {
        KmsError::validation(format!("'{address}' is not an address: expected host:port"))
    })
}

/// Returns the host names and IP addresses for a node's certificate: the host of its `host:port`,
/// and the names of the local machine.
///
/// # Errors
/// Fails if the address is invalid.
pub fn node_hosts(address: &str) -> Result<Vec<String>, KmsError> {
    let mut hosts = vec![host_of(address)?.to_owned()];
    for local in ["localhost", "127.0.0.1"] {
        if !hosts.iter().any(|host| host == local) {
            hosts.push(local.to_owned());
        }
    }
    Ok(hosts)
}

/// The position of a principal in the list, for pagination markers.
struct PrincipalMarker((PrincipalArn, [u8; 16]));

impl std::str::FromStr for PrincipalMarker {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (home, arn) = text.split_once(' ').ok_or(())?;
        let mut id = [0; 16];
        hex::decode_to_slice(home, &mut id).map_err(|_| ())?;
        Ok(Self((arn.parse().map_err(|_| ())?, id)))
    }
}

/// The label under which the private key of the Region's authority is sealed. A secret can only be
/// opened under the label with which it was sealed.
pub(crate) const CA_LABEL: &str = "keyward certificate authority";

pub(crate) fn principal_arn(text: &str) -> Result<PrincipalArn, KmsError> {
    text.parse().map_err(|e| KmsError::validation(format!("'{text}' is {e}")))
}

fn parse_kinds(arn: &PrincipalArn, names: &[String]) -> Result<PrincipalKinds, KmsError> {
    let mut kinds = PrincipalKinds::default();
    if arn.kind() == EntityKind::Service {
        return (names == ["service"])
            .then_some(kinds)
            .ok_or_else(|| KmsError::validation("a service has only the kind 'service'"));
    }
    for name in names {
        match name.as_str() {
            "operator" => kinds.operator = true,
            "administrator" => kinds.administrator = true,
            "user" => kinds.user = true,
            other => {
                return Err(KmsError::constraint_on(
                    "kinds",
                    other,
                    "Member must satisfy enum value set: [operator, administrator, user]",
                ));
            }
        }
    }
    match kinds {
        PrincipalKinds { operator: false, administrator: false, user: false } => {
            Err(KmsError::missing("kinds"))
        }
        PrincipalKinds { operator: true, administrator: false, user: false } => Ok(kinds),
        PrincipalKinds { operator: true, .. } => Err(KmsError::validation(
            "an operator cannot manage or use keys: create a separate principal for that",
        )),
        _ => Ok(kinds),
    }
}
