//! The key service of a node. [`Kms::serve`] shows every step of a call:
//!
//! admit (lease and fence) > authenticate > throttle > validate > authorize > check the key state >
//! two-person rule > execute (in memory, or as one Raft command) > check the lease again.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keyward_api::{Operation, Plane, Response, check_state, check_usage, dispatch, validate};
use keyward_env::sabotage::{Bug, on};
use keyward_env::{Entropy, Env};
use keyward_hsm::{BackingKey, Hsm, HsmError};
use keyward_model::{DomainKeyId, ErrorCode, KeyArn, KeyState, KmsError, Region, Timestamp};
use keyward_quota::Pool;
use keyward_raft::{Node, NotServing, ProposeError};
use keyward_state::{Command, Envelope, Key, Material, Reply, State};
use parking_lot::Mutex;

use crate::access_keys::AccessKeys;
use crate::actions::{ActionLimits, ResourcePolicies};
use crate::audit::{Audit, CommandEvent, RecordedChanges};
use crate::authenticate::{authenticate, log_rejection};
use crate::authorize::Requester;
use crate::call::{Call, CallRequest};
use crate::compute::Compute;
use crate::deletion::PendingDeletionAlarm;
use crate::grants::check_tokens;
use crate::key_uses::KeyUses;
use crate::quota::Quotas;
use crate::regions::{RegionLinks, withdraws_offer};
use crate::renewal::NodeCredentials;
use crate::resolve::KeyResolver;
use crate::roots::RootStore;
use crate::usage::UsageCounters;

/// Maximum time that a data-plane call waits for a lease or a fence.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The key service of one node.
pub struct Kms<E: Env> {
    pub(crate) node: Arc<Node<E>>,
    pub(crate) hsm: Arc<Hsm>,
    pub(crate) entropy: Arc<dyn Entropy>,
    /// Limits the calls of IAM and STS.
    pub(crate) action_limits: ActionLimits,
    /// Whether the node serves calls. Otherwise it runs only to join the Region.
    pub(crate) serve: bool,
    /// Whether the node has begun to stop.
    pub(crate) stopping: AtomicBool,
    /// The audit trail.
    pub(crate) audit: Audit,
    /// The roots of this node.
    pub(crate) roots: Arc<dyn RootStore>,
    /// Counts calls against quotas.
    pub(crate) quotas: Quotas,
    /// Runs slow cryptography off the async threads.
    pub(crate) compute: Compute,
    /// Warns when a key that is pending deletion is used.
    pub(crate) alarm: PendingDeletionAlarm,
    /// For how many rounds of housekeeping a change of the voters has been in progress.
    pub(crate) voters_change_rounds: AtomicU32,
    /// The number of the last deletion whose unsealed key material was evicted from memory.
    pub(crate) last_evicted_deletion: AtomicU64,
    /// The last use of each key.
    pub(crate) key_uses: KeyUses,
    /// Counts calls for usage reports.
    pub(crate) usage: UsageCounters,
    /// The last changes of the Region that are in this node's audit trail.
    pub(crate) recorded_changes: Mutex<RecordedChanges>,
    /// The policies that services have sent.
    pub(crate) resource_policies: ResourcePolicies,
    /// The access keys that are in use on this node.
    pub(crate) access_keys: AccessKeys,
    /// Links with other Regions.
    pub(crate) regions: RegionLinks,
    /// Whether this node is taking a snapshot.
    pub(crate) taking_snapshot: Arc<AtomicBool>,
    /// This node's certificate.
    pub(crate) credentials: OnceLock<Arc<dyn NodeCredentials>>,
    /// When certificates are next checked for expiry, in seconds of boot time.
    pub(crate) next_expiry_check: AtomicU64,
}

/// The context of a call: the authenticated caller, and the state on which the call is decided,
/// which does not change meanwhile.
pub(crate) struct CallContext<'a> {
    pub(crate) state: &'a State,
    pub(crate) region: &'a Region,
    pub(crate) requester: Requester<'a>,
    pub(crate) request: &'a CallRequest,
    pub(crate) operation: Operation,
    pub(crate) deadline: Duration,
    pub(crate) key: Option<PermittedKey>,
    pub(crate) ciphertext_key: Option<PermittedKey>,
}

impl<'a> CallContext<'a> {
    /// Returns the key that the request names.
    pub(crate) fn key(&self) -> Result<&PermittedKey, KmsError> {
        self.key.as_ref().ok_or_else(|| undeclared(self.operation))
    }

    /// Returns the key of the ciphertext in the request.
    pub(crate) fn ciphertext_key(&self) -> Result<&PermittedKey, KmsError> {
        self.ciphertext_key.as_ref().ok_or_else(|| undeclared(self.operation))
    }

    pub(crate) fn resolver(&self) -> KeyResolver<'a> {
        KeyResolver { state: self.state, region: self.region, account: self.requester.account() }
    }
}

/// A key that the caller is authorized to use or manage, and its ARN.
pub(crate) struct PermittedKey {
    pub(crate) key: Arc<Key>,
    pub(crate) arn: KeyArn,
}

impl<E: Env> Kms<E> {
    /// Creates the service on a node and its HSM. If `serve` is false, the node runs only to join
    /// the Region, and does not ask to become a voter.
    #[must_use]
    pub fn new(
        node: Arc<Node<E>>,
        hsm: Arc<Hsm>,
        roots: Arc<dyn RootStore>,
        audit: Audit,
        serve: bool,
    ) -> Arc<Self> {
        let entropy = node.env().entropy();
        Arc::new(Self {
            recorded_changes: Mutex::new(RecordedChanges::at_start(&node)),
            node,
            hsm,
            entropy,
            action_limits: ActionLimits::default(),
            serve,
            stopping: AtomicBool::new(false),
            audit,
            roots,
            quotas: Quotas::default(),
            compute: Compute::default(),
            alarm: PendingDeletionAlarm::default(),
            voters_change_rounds: AtomicU32::new(0),
            last_evicted_deletion: AtomicU64::new(0),
            key_uses: KeyUses::default(),
            usage: UsageCounters::default(),
            resource_policies: ResourcePolicies::default(),
            access_keys: AccessKeys::default(),
            regions: RegionLinks::default(),
            taking_snapshot: Arc::default(),
            credentials: OnceLock::new(),
            next_expiry_check: AtomicU64::new(0),
        })
    }

    /// Returns the Raft node of this service.
    #[must_use]
    pub fn node(&self) -> &Arc<Node<E>> {
        &self.node
    }

    /// Returns the audit trail.
    #[must_use]
    pub fn audit(&self) -> &Audit {
        &self.audit
    }

    /// Returns the quotas.
    #[must_use]
    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    /// Returns the HSM.
    #[must_use]
    pub fn hsm(&self) -> &Arc<Hsm> {
        &self.hsm
    }

    /// Serves one call. The layer above (`stack.rs`) enforces the deadline.
    ///
    /// A delayed call must not return a result or an error that is based on an expired lease. So if
    /// the lease has ended, the call is decided again, once the node has a new lease. An operation
    /// that changes something is not decided again: its result is valid without a lease, because
    /// the leader has fenced the change.
    pub async fn serve(self: &Arc<Self>, call: Call) -> Result<Response, KmsError> {
        let mut now = self.node.env().boot_now();
        let deadline = now + call.timeout;
        loop {
            let state = match self.node.admit_at(now) {
                Ok(state) => state,
                Err(_) => {
                    let state = self.admit(deadline).await?;
                    now = self.node.env().boot_now();
                    state
                }
            };
            let epoch = self.node.lease_epoch();
            let result = self.decide(&call, &state, now, deadline).await;
            if call.request.operation().plane() == Plane::Manage || self.still_serving(epoch) {
                return result.map_err(|error| call.trace.add_id_to_denial(error));
            }
            call.request.decisions.clear();
            now = self.node.env().boot_now();
        }
    }

    /// Returns whether the node has held its lease without interruption since `epoch`. Otherwise
    /// its quota shares were void, and the call must be counted again.
    fn still_serving(&self, epoch: u64) -> bool {
        on(Bug::NoLeaseRecheck) || (self.node.still_serving() && self.node.lease_epoch() == epoch)
    }

    async fn decide(
        self: &Arc<Self>,
        call: &Call,
        state: &State,
        now: Duration,
        deadline: Duration,
    ) -> Result<Response, KmsError> {
        let date = self.node.wall_at(now);
        let identity = authenticate(state, &call.caller, date).inspect_err(log_rejection(now))?;
        if let Some(id) = call.caller.access_key_id() {
            self.access_keys.record_call(&call.caller, id, self.node.region_now());
        }
        let operation = call.request.operation();
        self.throttle(state, &call.caller, Pool::of(&call.request), now, deadline).await?;
        let region = &state.region.as_ref().ok_or_else(not_initialized)?.region;
        let (request, client) = (&*call.request, call.trace.client.as_deref());
        let requester = Requester {
            state,
            identity,
            region,
            now: Timestamp(date.0 + state.clock_offset_ms),
            client,
        };
        if identity.is_operator() {
            let resource = request.key().map_or("*", |name| name.text);
            return Err(requester.denied(
                operation.action(),
                resource,
                "because operators can neither use nor manage keys",
            ));
        }
        validate(request)?;
        check_tokens(request)?;
        let mut ctx = CallContext {
            state,
            region,
            requester,
            request,
            operation,
            deadline,
            key: None,
            ciphertext_key: None,
        };
        let state_with_key;
        if let Some(missing) = ctx.missing_managed_key() {
            state_with_key = Box::pin(self.create_managed_key(&ctx, missing)).await?;
            (ctx.state, ctx.requester.state) = (&state_with_key, &state_with_key);
        }
        ctx.authorize()?;
        for permitted in ctx.ciphertext_key.iter().chain(&ctx.key) {
            self.check_state(&ctx, permitted)?;
        }
        if state.approval_rule.is_some() && operation.plane() == Plane::Manage {
            Box::pin(self.require_approval_of_operation(&ctx)).await?;
        }
        dispatch!(self, &ctx, &**request)
    }

    pub(crate) async fn admit(&self, deadline: Duration) -> Result<Arc<State>, KmsError> {
        let left = deadline.saturating_sub(self.node.env().boot_now());
        self.node.admit(left.min(ADMIT_TIMEOUT)).await.map_err(not_serving)
    }

    // --- Steps that operations share.

    /// Checks that the key's usage and state allow the operation.
    ///
    /// If a key that is pending deletion is still used, its owner must learn that while the
    /// deletion can be cancelled. So such a use is counted and logged. (AWS recommends an alarm on
    /// the audit record of the same error.)
    fn check_state(&self, ctx: &CallContext<'_>, permitted: &PermittedKey) -> Result<(), KmsError> {
        // The operation only reads, or concerns an alias or permissions.
        if ctx.operation.states().is_empty() {
            return Ok(());
        }
        self.check_admitted(&permitted.key.id)?;
        let PermittedKey { key, arn } = permitted;
        if withdraws_offer(ctx, ctx.request, &key.id) {
            return Ok(());
        }
        check_usage(ctx.operation, key.key_type.usage, arn.as_str())?;
        // Expired material must not be used, even if the leader has not deleted it yet.
        if ctx.operation.plane() == Plane::Use
            && key.valid_to().is_some_and(|date| date <= self.node.region_now())
        {
            return check_state(ctx.operation, KeyState::PendingImport, arn.as_str());
        }
        let allowed = check_state(ctx.operation, key.state, arn.as_str());
        if allowed.is_err()
            && ctx.operation.plane() == Plane::Use
            && permitted.key.state == KeyState::PendingDeletion
        {
            self.alarm.record_use(
                permitted.arn.as_str(),
                ctx.requester.identity.arn(),
                self.node.env().boot_now(),
            );
        }
        allowed
    }

    /// Proposes one Raft command. Returns once no node can serve a state without the change.
    pub(crate) async fn change(
        &self,
        deadline: Duration,
        command: Command,
    ) -> Result<Reply, KmsError> {
        let mut id = [0; 16];
        self.entropy.fill(&mut id);
        let events = CommandEvent::of(&command);
        // The leader sets the time.
        let envelope = Envelope { id, time: Timestamp(0), command };
        let left = deadline.saturating_sub(self.node.env().boot_now());
        let outcome = match self.node.propose(envelope, left).await {
            Ok(outcome) => outcome,
            Err(ProposeError::NotLeader) => Err(KmsError::new(
                ErrorCode::DependencyTimeoutException,
                "no leader responded in time, and nothing was changed: try again",
            )),
            Err(ProposeError::Unknown) => Err(KmsError::unknown_outcome(
                "the cluster did not acknowledge the change in time, and it may have taken effect: \
                 check before you try again",
            )),
        };
        self.record_command_events(&events, outcome.as_ref().err());
        outcome
    }

    /// Returns the unsealed key material, from the HSM's cache or from its sealed token.
    pub(crate) async fn backing_key(
        &self,
        ctx: &CallContext<'_>,
        key: &Key,
        material: &Material,
    ) -> Result<Arc<BackingKey>, KmsError> {
        let cached = match key.key_type.is_symmetric_encryption() {
            true => self.hsm.cached_key(&material.id),
            false => self.hsm.cached_parsed_key(&material.id),
        };
        // Deleted imported material stays in the cache until the next round of eviction.
        match cached.filter(|cached| cached.key_id() == key.id && key.has_token(&material.id)) {
            Some(key) => Ok(key),
            // Boxed: rare, and larger than the rest of a call.
            None => Box::pin(self.unseal(ctx, key, material)).await,
        }
    }

    /// Unseals the key material from its sealed token.
    async fn unseal(
        &self,
        ctx: &CallContext<'_>,
        key: &Key,
        material: &Material,
    ) -> Result<Arc<BackingKey>, KmsError> {
        let not_imported = || {
            let (id, arn) = (material.id, ctx.resolver().arn(key));
            let message =
                format!("key material {id} of {} is pending import in this Region", arn.as_str());
            KmsError::new(ErrorCode::KMSInvalidStateException, message)
        };
        if !key.has_token(&material.id) {
            return Err(not_imported());
        }
        let token = self
            .node
            .token(material.id)
            .await
            .map_err(|error| internal_error("failed to read a sealed token", &error))?
            .ok_or_else(|| match key.key_type.is_external() {
                // The material was deleted after this call began.
                true => not_imported(),
                false => internal_error("a sealed token is missing", &material.id),
            })?;
        let token = keyward_hsm::SealedToken::from_bytes(token);
        let domain_key = token
            .domain_key_id()
            .ok_or_else(|| internal_error("a sealed token is damaged", &material.id))?;
        self.open_domain_key(ctx.state, domain_key).await?;
        let (hsm, node) = (Arc::clone(&self.hsm), Arc::clone(&self.node));
        let (spec, key, material) = (key.key_type.spec, key.id, material.id);
        let unseal = move || {
            let unsealed = hsm.unseal(key, material, &token)?;
            // The material may have been deleted meanwhile, after it was evicted from memory. And a
            // malicious Region can replicate a key whose material has another spec.
            let has_spec = unsealed.spec() == spec;
            if !has_spec || !node.state().has_token(&key, &material) {
                hsm.evict(&material);
            }
            has_spec.then_some(unsealed).ok_or(HsmError::WrongKeySpec)
        };
        self.compute.run(self.node.env(), spec, unseal).await.map_err(|e| hsm_error(&e))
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
        // Boxed, as in `backing_key`.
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
}

/// Creates the error for a handler that uses a key which its operation does not declare.
fn undeclared(operation: Operation) -> KmsError {
    internal_error("an operation does not declare the key that it uses", &operation.name())
}

pub(crate) fn not_initialized() -> KmsError {
    KmsError::new(
        ErrorCode::KMSInvalidStateException,
        "this node belongs to no Region yet: initialize one with `keyward cluster init`, or have \
         an operator add the node",
    )
}

fn not_serving(error: NotServing) -> KmsError {
    KmsError::new(ErrorCode::DependencyTimeoutException, format!("{error}; try another node"))
}

/// Converts an error of the HSM. If the roots have been unavailable for too long, the caller gets
/// the cause, and can retry once a root is available again. Other causes are only logged.
pub(crate) fn hsm_error(error: &HsmError) -> KmsError {
    match error {
        HsmError::RootsUnavailable { .. } => {
            KmsError::new(ErrorCode::KeyUnavailableException, error.to_string())
        }
        _ => internal_error("the HSM failed", error),
    }
}

/// Creates an error for a failure that the caller cannot fix. The cause is logged, and not returned
/// to the caller.
pub(crate) fn internal_error(what: &'static str, cause: &dyn std::fmt::Display) -> KmsError {
    tracing::error!(%cause, "{what}");
    KmsError::new(ErrorCode::KMSInternalException, what)
}
