//! Adds nodes by invitation. An operator creates an invitation. The invited machine uses it to get
//! a node certificate for its own key, and then asks to become a learner with its own root. An
//! invitation is valid for a short time, and can be used once.

use std::time::Duration;

use keyward_authority::{fingerprint, requested_key, signing_request};
use keyward_model::{ErrorCode, KmsError, NodeId, Reason, Timestamp};
use keyward_raft::CLOCK_OFFSET_MAX_MS;
use keyward_raft::NodeEnv;
use keyward_state::{Command, InvitationId, RegionVersion, Reply, State, codec};

use super::Cluster;
use super::upgrade::check_joining_version;
use crate::access::call::OperatorCall;
use crate::errors::{internal_error, invalid_state, not_initialized};
use crate::messages::LeaderCommand;
use crate::resolve::node_hosts;

/// Maximum validity of an invitation.
const VALID_MS_MAX: i64 = Timestamp::DAY_MS;

/// Timeout of a promotion to voter.
const VOTE_TIMEOUT: Duration = Duration::from_secs(5);

/// An invitation, with everything that the invited machine needs.
pub struct InvitationBundle {
    /// The name of the Region.
    pub region: String,
    /// The id of the new node.
    pub node: NodeId,
    /// When the invitation expires.
    pub expires: Timestamp,
    /// The addresses of nodes that the machine can ask.
    pub endpoints: Vec<String>,
    /// The certificate of the Region's authority, DER. The machine trusts no other.
    pub authority: Vec<u8>,
    /// The client certificate of the invitation, DER.
    pub certificate: Vec<u8>,
    /// The private key of that certificate, PKCS #8 DER.
    pub private_key: zeroize::Zeroizing<Vec<u8>>,
    /// The encoded keys of the members. Empty unless a retired node knows the key of the authority.
    pub member_keys: Vec<u8>,
    /// The kind of root for a machine whose operator names none.
    pub default_root: Option<&'static str>,
}

/// The identity that a machine gets for its invitation.
pub struct JoinedNode {
    /// The id of the node.
    pub node: NodeId,
    /// The certificate of the node, DER.
    pub certificate: Vec<u8>,
}

impl<E: NodeEnv> Cluster<E> {
    /// Invites a machine to become a node.
    pub async fn invite(
        &self,
        call: OperatorCall,
        valid_ms: i64,
    ) -> Result<InvitationBundle, KmsError> {
        if !(1_000..=VALID_MS_MAX).contains(&valid_ms) {
            return Err(KmsError::validation(
                "the validity of an invitation must be between one second and one day",
            ));
        }
        let state = std::sync::Arc::clone(&call.state);
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        self.until_registered(call.deadline).await?;
        let mut id = [0; 16];
        self.host.entropy.fill(&mut id);
        let by = call.caller.principal.clone();
        let invited = self.host.change(call.deadline, Command::Invite { id, valid_ms, by }).await?;
        let Reply::Invited { node, expires } = invited else {
            return Err(internal_error("unexpected response type", &format!("{invited:?}")));
        };
        let (private_key, request) =
            signing_request().map_err(|e| internal_error("failed to generate a key", &e))?;
        let not_after = Timestamp(self.host.now().0 + valid_ms);
        let issued = self
            .certificates
            .authority(&state)
            .await?
            .issue_invitation(&request, id, not_after, &*self.host.entropy, self.host.now())
            .map_err(|e| internal_error("failed to sign an invitation", &e))?;
        call.note_certificate(&issued);
        tracing::info!(by = %call.caller.principal, node, expires = expires.0, "a node was invited");
        Ok(InvitationBundle {
            region: facts.region.to_string(),
            node,
            expires: not_after,
            endpoints: self.host.node.members().into_iter().map(|member| member.address).collect(),
            authority: facts.ca_certificate.clone(),
            certificate: issued.certificate,
            private_key,
            default_root: super::peer_roots::default_root(&state),
            // The state is read after the change, and any later retirement ends the invitation.
            member_keys: match self.host.node.checks_node_keys() {
                true => codec::encode(&self.keys_of_members()),
                false => Vec::new(),
            },
        })
    }

    /// Waits until this node has registered its key, as it does soon after a restore. A machine that accepts
    /// only the keys in its invitation would otherwise accept no member.
    async fn until_registered(&self, deadline: Duration) -> Result<(), KmsError> {
        let node = &self.host.node;
        let is_known =
            |it: &State| !it.checks_node_keys(node.id()) || it.node_key(node.id()).is_some();
        if node.wait_for(self.host.remaining(deadline) / 2, is_known).await {
            return Ok(());
        }
        let why = "this node has not registered its certificate yet: try again";
        Err(KmsError::new(ErrorCode::DependencyTimeoutException, why))
    }

    /// Rejects a machine that the leader would not add, before it uses up its invitation.
    pub fn check_machine(
        &self,
        clock_ms: Option<i64>,
        lease_ms: Option<u64>,
        root: Option<&str>,
    ) -> Result<(), KmsError> {
        let state = self.host.node.state();
        if let Some(known) = state.roots.values().find(|it| root == Some(&it.id.to_string())) {
            return Err(KmsError::validation(format!(
                "this machine's root belongs to node {0}, and a root is never shared. If that node \
                 is lost, run `keyward cluster remove {0}`, and then create a new invitation",
                known.node
            )));
        }
        if let Some(root) = root.and_then(|id| id.parse::<keyward_hsm::RootId>().ok()) {
            state.check_joining_root(root.provider())?;
            if keyward_hsm::RootKind::Peers.is_of(&root) {
                super::peer_roots::check_peers_possible(&state)?;
            }
        }
        let offset_from = |now: i64| clock_ms.map_or(0, |clock| clock.saturating_sub(now));
        let offset_ms = match self.host.node.median_clock() {
            Some(median) => offset_from(median.0),
            // Only the leader knows the median. Region time, or this node's clock, may be off.
            None => std::cmp::min_by_key(
                offset_from(self.host.now().0),
                offset_from(self.host.env().wall_now_ms()),
                |offset| offset.unsigned_abs(),
            ),
        };
        if offset_ms.saturating_abs() > CLOCK_OFFSET_MAX_MS {
            return Err(invalid_state(format!(
                "this machine's clock is {} s off the Region's clocks, and at most {} s are allowed: \
                 synchronize it (with chrony or ntpd)",
                offset_ms.saturating_add(500 * offset_ms.signum()) / 1000,
                CLOCK_OFFSET_MAX_MS / 1000
            )).because(Reason::ClockOffset));
        }
        let own = self.host.node.timers().lease_ttl_ms;
        match lease_ms.filter(|lease_ms| *lease_ms != own) {
            None => Ok(()),
            Some(lease_ms) => Err(invalid_state(format!(
                "this machine's timers differ from the Region's (leases of {lease_ms} ms, and {own} \
                 ms in the Region): set `timers` in its configuration as on the Region's other nodes"
            ))),
        }
    }

    /// Uses an invitation. Returns the id of the new node, and a certificate for the key of the
    /// signing request. `newest` is the newest Region version that the machine's binary can run. `pad` is
    /// empty, or a half of its root.
    pub async fn join(
        &self,
        call: OperatorCall<InvitationId>,
        request: &[u8],
        address: String,
        newest: RegionVersion,
        pad: &[u8],
    ) -> Result<JoinedNode, KmsError> {
        let OperatorCall { caller: invitation, state, deadline, .. } = call;
        let hosts = node_hosts(&address)?;
        check_joining_version(&state, newest)?;
        let members = self.host.node.members();
        if let Some(other) = members.iter().find(|member| member.address == address) {
            return Err(KmsError::validation(format!(
                "{address} is the address of node {0}. If that node is lost, run `keyward cluster \
                 remove {0}`, and then create a new invitation",
                other.node
            )));
        }
        let authority = self.certificates.authority(&state).await?;
        // Sign once before the invitation is used. So an invalid signing request does not use it
        // up.
        let sign = |node| {
            authority
                .issue_joining_node(request, node, &hosts, &*self.host.entropy, self.host.now())
                .map_err(|e| KmsError::validation(e.to_string()))
        };
        sign(NodeId::MAX)?;
        let key = requested_key(request).ok().map(|key| fingerprint(&key));
        self.hold_for_joining((&invitation, key), &address, pad).await?;
        let used = Command::UseInvitation { id: invitation, address: address.clone(), key };
        let Reply::Node(node) = self.host.change(deadline, used).await? else {
            return Err(internal_error("unexpected response type", &"UseInvitation"));
        };
        tracing::info!(node, address, "an invitation was used");
        Ok(JoinedNode { node, certificate: sign(node)?.certificate })
    }

    /// Adds the node that has used this invitation as a learner: its root is registered, and it
    /// catches up. It becomes a voter only once it runs permanently (`request_promotion`). A
    /// joining node restarts first, and if it were a voter, the Region could lose its majority
    /// meanwhile.
    pub async fn enter(&self, call: OperatorCall<InvitationId>) -> Result<NodeId, KmsError> {
        let OperatorCall { caller: invitation, state, deadline, .. } = call;
        let used = state.invitations.get(&invitation);
        let Some((node, address)) = used.and_then(|i| Some((i.node, i.used_by_address.clone()?)))
        else {
            return Err(KmsError::new(
                ErrorCode::AccessDeniedException,
                "this invitation has ended with the retirement or removal of a node, has not been used to join yet, or is not of this Region",
            ).because(Reason::InvitationEnded));
        };
        let command = LeaderCommand::AddNode { node, address, learner: true };
        match self.host.run_on_leader(command, deadline).await {
            Ok(_) => Ok(node),
            // A node is also removed if an upgrade is finalized while it joins with an old binary.
            // The code tells the machine not to try again.
            Err(_) if self.host.node.state().was_removed(node) => Err(KmsError::new(
                ErrorCode::AccessDeniedException,
                format!("this invitation has ended, because node {node} was removed"),
            )
            .because(Reason::InvitationEnded)),
            Err(error) => Err(error),
        }
    }

    /// Asks the leader to make this node a voter, if it was invited, is a learner, and runs
    /// permanently.
    pub(crate) async fn request_promotion(&self, state: &State) -> Result<(), KmsError> {
        let me = self.host.node.id();
        let follows = self.host.node.members().iter().any(|m| m.node == me && !m.voter);
        if follows
            && was_invited(state, me)
            && self.has_exchanged_splits(state)
            && self.host.node.admit_now().is_ok()
        {
            self.host
                .run_on_leader(
                    LeaderCommand::Promote { node: me },
                    self.host.boot_now() + VOTE_TIMEOUT,
                )
                .await?;
        }
        Ok(())
    }
}

/// Returns whether the node has used an invitation. Only an operator can invite, so the node may
/// become a voter.
pub(crate) fn was_invited(state: &State, node: NodeId) -> bool {
    state.invitations.values().any(|i| i.node == node && i.used_by_address.is_some())
}
