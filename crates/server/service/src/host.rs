//! What every part of the service builds on: the Raft node, the HSM and the audit trail.

mod backups;
pub(crate) mod invocation;
pub(crate) mod leader;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use keyward_audit::{Pair, Value};
use keyward_env::Entropy;
use keyward_hsm::Hsm;
use keyward_model::{
    DomainKeyId, ErrorCode, KeyId, KmsError, NodeId, PeerAction, Timestamp, key_arn,
};
use keyward_raft::NodeEnv;
use keyward_raft::{Node, ProposeError};
use keyward_state::{CallAttempt, Command, CommandId, Envelope, Reply, State, codec};

use crate::audit::authors::Authorship;
use crate::audit::events::CommandEvent;
use crate::audit::{Audit, may_have_changed};
use crate::compute::decisions::CostlyDecisions;
use crate::errors::{not_initialized, not_serving};
use crate::messages::{AppRequest, AppResponse};
use leader::LeaderCommands;

/// The most uses in one command, which is then about 100 KB large.
pub(crate) const USES_PER_COMMAND: usize = 2000;

/// Maximum time that a data-plane call waits for a lease or a fence.
pub(crate) const ADMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout of one step of a round.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// A command with less time can fail in a healthy Region.
const FAIR_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a call waits for this node to apply its acknowledged command, to record what that has replaced.
const WITNESS_TIMEOUT: Duration = Duration::from_millis(500);

const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(50);

fn no_change() -> KmsError {
    KmsError::new(
        ErrorCode::DependencyTimeoutException,
        "no leader responded in time, and nothing was changed: try again",
    )
}

/// What the parts of the service share.
pub(crate) struct Host<E: NodeEnv> {
    pub(crate) node: Arc<Node<E>>,
    pub(crate) hsm: Arc<Hsm>,
    pub(crate) emulation: crate::emulation::EmulationSlot,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) audit: Audit,
    pub(crate) costly_decisions: CostlyDecisions,
    /// When this node's last command ran out of time, unless a later one has been committed.
    pub(crate) commit_failed_at: parking_lot::Mutex<Option<Duration>>,
    /// Whether no root has opened this node's TLS key yet.
    pub(crate) is_locked: AtomicBool,
    /// Weak, because the service holds the host.
    pub(crate) leader: Weak<dyn LeaderCommands>,
}

impl<E: NodeEnv> Host<E> {
    pub(crate) fn env(&self) -> &E {
        self.node.env()
    }

    pub(crate) fn boot_now(&self) -> Duration {
        self.node.env().boot_now()
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.node.wall_now()
    }

    /// Returns the stamp that a change would get now, to compare it with those of rows.
    pub(crate) fn stamp(&self) -> Timestamp {
        self.node.state().stamp_at(self.node.region_now())
    }

    pub(crate) fn remaining(&self, deadline: Duration) -> Duration {
        deadline.saturating_sub(self.node.env().boot_now())
    }

    /// Waits until the state has the history that `cluster recover` has begun on this node, if any.
    pub(crate) async fn until_recovered(&self, deadline: Duration) -> Result<(), KmsError> {
        while self.node.is_recovering() {
            if self.remaining(deadline).is_zero() {
                let why = "the Region has not recorded its recovery yet: try again";
                return Err(KmsError::new(ErrorCode::DependencyTimeoutException, why));
            }
            self.env().sleep(RECOVERY_POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(crate) fn step_deadline(&self) -> Duration {
        self.node.env().boot_now() + STEP_TIMEOUT
    }

    pub(crate) async fn admit(&self, deadline: Duration) -> Result<Arc<State>, KmsError> {
        self.admit_within(self.remaining(deadline).min(ADMIT_TIMEOUT)).await
    }

    /// Returns a state that this node may serve. Waits at most `timeout` for a lease.
    pub(crate) async fn admit_within(&self, timeout: Duration) -> Result<Arc<State>, KmsError> {
        self.node.admit(timeout).await.map_err(|error| match self.is_locked() {
            true => KmsError::new(
                ErrorCode::KeyUnavailableException,
                "this node waits for the shares of its root; try another node",
            ),
            false => not_serving(error),
        })
    }

    /// Returns whether no root has opened this node's TLS key yet.
    pub(crate) fn is_locked(&self) -> bool {
        self.is_locked.load(Ordering::Acquire)
    }

    /// Commits and fences a command. The parts call [`Self::change`].
    async fn propose(
        &self,
        deadline: Duration,
        id: CommandId,
        call: Option<Box<CallAttempt>>,
        command: Command,
    ) -> Result<Reply, KmsError> {
        self.begin_feed_run(deadline).await?;
        let authorship = Authorship::of(&command);
        self.commit(deadline, id, (call, authorship), command).await
    }

    /// Puts the author of the running call into the state, before a change that is no command of this node.
    pub(crate) async fn announce_change(&self, deadline: Duration) -> Result<(), KmsError> {
        let Some(authorship) = Authorship::pending() else { return Ok(()) };
        let command = Command::ChangeNothing { reply: Reply::Done };
        let announced =
            self.commit(deadline, self.random(), (None, Some(authorship)), command).await;
        announced.map(drop).map_err(|_| no_change())
    }

    /// Begins a run of the feed before this node's first change since its start. Its disk may be an
    /// old copy, and linked Regions must be able to tell the changes that follow from lost ones.
    async fn begin_feed_run(&self, deadline: Duration) -> Result<(), KmsError> {
        let (state, id) = (self.node.state(), self.node.disk_counter_at_start().boot | 1);
        let command = Command::BeginFeedRun { id };
        if state.peer_regions().next().is_none()
            || state.feed_runs().iter().any(|run| run.id == id)
            // A paused Region can be too old to record runs.
            || codec::encode_for(state.version(), &command).is_none()
        {
            return Ok(());
        }
        drop(state);
        let command_id = u128::from(id).to_be_bytes();
        let begun = self.commit(deadline, command_id, (None, None), command).await;
        begun.map(drop).map_err(|_| no_change())
    }

    async fn commit(
        &self,
        deadline: Duration,
        id: CommandId,
        (call, authorship): (Option<Box<CallAttempt>>, Option<Arc<Authorship>>),
        command: Command,
    ) -> Result<Reply, KmsError> {
        let author = authorship.as_ref().map(|it| Arc::clone(&it.author));
        let authorship = authorship.filter(|_| !command.is_preliminary());
        let events = CommandEvent::of(&command);
        let is_change = !command.is_preliminary()
            && !matches!(command, Command::ChangeNothing { .. } | Command::BeginFeedRun { .. });
        // The leader sets the time.
        let envelope = Envelope { call, author, ..Envelope::new(id, Timestamp(0), command) };
        let left = deadline.saturating_sub(self.node.env().boot_now());
        let watching =
            Authorship::current().filter(|_| is_change).map(|it| (it, self.node.watch(id)));
        let proposed = self.node.propose(envelope, left).await;
        if proposed.is_ok() || left >= FAIR_TIMEOUT {
            *self.commit_failed_at.lock() = proposed.is_err().then(|| self.boot_now());
        }
        let outcome = match proposed {
            Ok(outcome) => outcome,
            Err(ProposeError::NotLeader) => Err(no_change()),
            Err(ProposeError::Unknown) => Err(KmsError::unknown_outcome(
                "the cluster did not acknowledge the change in time, and it may have taken effect: \
                 check before you try again",
            )),
        };
        if let (Some(authorship), Ok(_)) = (authorship, &outcome) {
            authorship.note_applied();
        }
        if let (Some((call, witness)), Ok(_)) = (watching, &outcome) {
            let patience = WITNESS_TIMEOUT.min(self.remaining(deadline) / 2);
            call.note_witnessed(self.node.witnessed(&witness, patience).await);
        }
        self.record_command_events(&events, outcome.as_ref().err());
        outcome
    }

    /// Records the events of a command, if it may have taken effect.
    pub(crate) fn record_command_events(
        &self,
        events: &[CommandEvent],
        failure: Option<&KmsError>,
    ) {
        for CommandEvent(name, details) in events.iter().filter(|_| may_have_changed(failure)) {
            let mut details: Vec<Pair<'_>> =
                details.iter().map(|(name, value)| (*name, Value::Str(value))).collect();
            details.extend(failure.map(|_| ("outcomeUnknown", Value::Bool(true))));
            self.audit.event(name, self.node.record_time(), "", &details);
        }
    }

    /// Writes an audit record of a change to a key that Keyward made without a call.
    pub(crate) fn record_event(
        &self,
        name: &str,
        state: &State,
        key: KeyId,
        details: &[keyward_audit::Pair<'_>],
    ) {
        let (Some(facts), Some(key)) = (&state.region, state.key(&key)) else { return };
        let arn = key_arn(&facts.region, key.account, key.id);
        let place = self.node.state().place().and_then(|it| it.label());
        let readers = (&keyward_audit::Audience::of(key.account), place.as_deref());
        self.audit.event_for(readers, name, self.node.record_time(), &arn, details);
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

    /// Returns the token of the latest change in the feed to other Regions. It covers the change of
    /// this call, because this first waits until this node has applied that change.
    pub(crate) async fn latest_change_token(&self, deadline: Duration) -> Result<String, KmsError> {
        let state = self.state_after_change(deadline).await?;
        let change = state.change_token(state.feed_head()).ok_or_else(not_initialized)?;
        Ok(change.to_string())
    }

    /// Opens a domain key in the HSM with this node's root, unless it is open already.
    pub(crate) async fn open_domain_key(
        &self,
        state: &State,
        id: DomainKeyId,
    ) -> Result<(), KmsError> {
        if self.hsm.has_domain_key(id) {
            return Ok(());
        }
        let unavailable = |why: String| KmsError::new(ErrorCode::KeyUnavailableException, why);
        let domain_key = state
            .domain_keys
            .get(&id)
            .ok_or_else(|| unavailable(format!("domain key {id} is not known to this node yet")))?;
        // Boxed: rare, and larger than the rest of a call.
        Box::pin(self.hsm.open_domain_key(&domain_key.sealed)).await.map_err(|error| {
            unavailable(format!("domain key {id} cannot be opened by this node: {error}"))
        })
    }

    /// Opens the domain key that seals new material, and returns its id.
    pub(crate) async fn active_domain_key(&self, state: &State) -> Result<DomainKeyId, KmsError> {
        let id = state.region.as_ref().ok_or_else(not_initialized)?.active_domain_key;
        self.open_domain_key(state, id).await?;
        Ok(id)
    }

    pub(crate) async fn call_peer(
        &self,
        node: NodeId,
        address: &str,
        request: &AppRequest,
        timeout: Duration,
    ) -> Result<AppResponse, String> {
        let body = codec::encode(request);
        let response = match request.action() {
            PeerAction::Unlock => {
                self.node.call_app_even_if_locked(node, address, body, timeout).await?
            }
            _ => self.node.call_app(node, address, body, timeout).await?,
        };
        codec::decode(&response).map_err(|e| e.to_string())
    }
}
