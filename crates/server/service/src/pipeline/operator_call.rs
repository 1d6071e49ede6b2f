//! The RPCs of operators and of invited machines in the pipeline. `proto/` declares their properties.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keyward_api::{Access, RPCS, Rpc};
use keyward_audit::{Audience, Pair, Record, Value};
use keyward_model::limits::CALL_TIMEOUT_MAX;
use keyward_model::{AccountId, KmsError};
use keyward_raft::BoxFuture;
use keyward_raft::NodeEnv;
use keyward_state::{Asked, InvitationId, State};
use parking_lot::Mutex;

use super::audiences;
use super::load::Load;
use super::metrics::CallName;
use super::record::{Basis, Put, Replacing, replaced_by};
use super::{Attempt, Kind, Properties};
use crate::access::authenticate::Identity;
use crate::access::call::{Caller, InvocationId, OperatorCall};
use crate::audit::Trace;
use crate::errors::internal_error;
use crate::host::ADMIT_TIMEOUT;
use crate::identities::approvals::GuardedCall;
use crate::kms::Kms;

/// What a protocol knows about a call of an operator or an invited machine.
pub struct OperatorRequest {
    /// The declaration of the RPC that is called.
    pub rpc: &'static Rpc,
    /// What the audit record and approvers see of the request.
    pub parameters: Vec<(&'static str, String)>,
    /// Every field of a change by an operator, in a frozen form. An approval covers these.
    pub fields: Vec<(String, String)>,
    /// The client and the request id, for the audit record.
    pub trace: Trace,
    /// How long the caller waits for the response.
    pub timeout: Duration,
}

/// Who calls an RPC.
pub trait Credential: Clone + Send + Sync {
    /// Returns the caller, if it claims to be a principal.
    fn principal(&self) -> Option<&Caller>;
}

impl Credential for Arc<Caller> {
    fn principal(&self) -> Option<&Caller> {
        Some(self)
    }
}

impl Credential for InvitationId {
    fn principal(&self) -> Option<&Caller> {
        None
    }
}

/// A handler without its types, so that the pipeline is compiled once for all RPCs.
type ErasedHandler<'a> =
    dyn Fn(Arc<State>, Duration, bool) -> BoxFuture<'a, Result<(), KmsError>> + Sync + 'a;

struct RpcCall<'a, 'h> {
    request: &'a OperatorRequest,
    caller: Option<&'a Caller>,
    handler: &'a ErasedHandler<'h>,
    issued: &'a Mutex<Vec<(&'static str, String)>>,
    /// Set once the call is authorized.
    audience: OnceLock<Audience>,
}

impl RpcCall<'_, '_> {
    /// Passes to `work` an operator's call, as approvers see it.
    fn as_asked<T>(&self, work: impl FnOnce(&Asked<'_>) -> T) -> T {
        let OperatorRequest { rpc, parameters, fields, .. } = self.request;
        let recorded = parameters.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
        let parameters = &Vec::from_iter(fields.iter().cloned().chain(recorded));
        work(&Asked {
            operation: rpc.name,
            parameters,
            account: AccountId::NONE,
            is_of_operator: true,
            requester: None,
        })
    }
}

impl<E: NodeEnv> Kms<E> {
    /// Serves an RPC with `handler`. The handler of an RPC that changes nothing can run twice.
    pub async fn call_operator<
        C: Credential,
        T: Send,
        F: Future<Output = Result<T, KmsError>> + Send,
    >(
        &self,
        request: OperatorRequest,
        caller: &C,
        handler: impl FnOnce(OperatorCall<C>) -> F + Clone + Send + Sync,
    ) -> Result<T, KmsError> {
        let (response, handler) = (&Mutex::new(None), &handler);
        let issued = &Arc::new(Mutex::new(Vec::new()));
        let erased = move |state, deadline, is_holder_key| -> BoxFuture<'_, Result<(), KmsError>> {
            response.lock().take();
            let call = OperatorCall {
                caller: caller.clone(),
                state,
                deadline,
                is_holder_key,
                issued: Arc::clone(issued),
            };
            Box::pin(async move {
                handler.clone()(call).await.map(|value| *response.lock() = Some(value))
            })
        };
        self.run_rpc(RpcCall {
            request: &request,
            caller: caller.principal(),
            handler: &erased,
            issued,
            audience: OnceLock::new(),
        })
        .await?;
        response
            .lock()
            .take()
            .ok_or_else(|| internal_error("a handler did not run", &request.rpc.name))
    }

    /// Like [`Self::call_operator`], for a call that no protocol has received, as in a simulation.
    ///
    /// # Panics
    /// If no RPC has this name.
    pub async fn operate<C: Credential, T: Send, F: Future<Output = Result<T, KmsError>> + Send>(
        &self,
        name: &str,
        caller: &C,
        timeout: Duration,
        handler: impl FnOnce(OperatorCall<C>) -> F + Clone + Send + Sync,
    ) -> Result<T, KmsError> {
        let rpc = RPCS.iter().find(|rpc| rpc.name == name).expect("the name of an RPC");
        let trace = Trace { client: None, request_id: self.host.audit.next_request_id() };
        let request =
            OperatorRequest { rpc, parameters: Vec::new(), fields: Vec::new(), trace, timeout };
        self.call_operator(request, caller, handler).await
    }

    fn run_rpc<'a>(&'a self, call: RpcCall<'a, '_>) -> BoxFuture<'a, Result<(), KmsError>> {
        Box::pin(super::run(self, call))
    }

    /// Rejects a principal that may not call an RPC, before the protocol reads the request. The
    /// pipeline checks again, because a client can delay its request.
    pub async fn authorize(
        &self,
        rpc: &'static Rpc,
        caller: &Caller,
        timeout: Duration,
    ) -> Result<(), KmsError> {
        if rpc.access == Access::FirstOperator {
            return Ok(());
        }
        let state = match lease(rpc) {
            Some(wait) => self.host.admit_within(wait.min(timeout)).await?,
            None => self.host.node.state(),
        };
        let identity = super::identify(&state, caller, self.host.now())?;
        check_access(rpc, Some(&identity))
    }
}

fn lease(rpc: &Rpc) -> Option<Duration> {
    match rpc.access {
        _ if rpc.without_lease => None,
        Access::FirstOperator => None,
        Access::Operator => Some(CALL_TIMEOUT_MAX),
        _ => Some(ADMIT_TIMEOUT),
    }
}

fn check_access(rpc: &'static Rpc, identity: Option<&Identity<'_>>) -> Result<(), KmsError> {
    super::confine_backup(CallName::Rpc(rpc), identity)?;
    match (rpc.access, identity) {
        (_, Some(identity)) if identity.is_backup() => Ok(()),
        (Access::Operator, Some(identity)) if !identity.is_operator() => {
            Err(KmsError::access_denied(format!(
                "User: {} is not an operator: operator calls are open to operators only",
                identity.principal.arn
            )))
        }
        (Access::Operator | Access::AnyPrincipal, Some(_))
        | (Access::FirstOperator | Access::Invitation, None) => Ok(()),
        _ => Err(KmsError::access_denied(format!("a principal cannot call {}", rpc.name))),
    }
}

impl<E: NodeEnv> Kind<E> for RpcCall<'_, '_> {
    type Permit = ();
    type Response = ();

    fn properties(&self) -> Properties<'_> {
        let OperatorRequest { rpc, trace, timeout, .. } = self.request;
        Properties {
            name: CallName::Rpc(rpc),
            changes: rpc.changes,
            load: match rpc.access {
                _ if rpc.without_lease => Load::Repair,
                Access::AnyPrincipal => Load::Identities,
                _ if rpc.backup => Load::Backups,
                _ => Load::Operators,
            },
            lease: lease(rpc),
            // The node of a new Region has no principals yet.
            caller: self.caller.filter(|_| rpc.access != Access::FirstOperator),
            trace,
            waited: Duration::ZERO,
            timeout: *timeout,
        }
    }

    async fn take_quota(&self, attempt: &Attempt<'_, E>) -> Result<(), KmsError> {
        let is_limited = self.request.rpc.access == Access::AnyPrincipal
            || attempt.identity.is_some_and(|identity| identity.is_backup());
        match self.caller.filter(|_| is_limited) {
            Some(caller) => attempt.kms.identities.check_action_rate(caller),
            None => Ok(()),
        }
    }

    /// The handlers parse their own requests.
    fn validate(&self, _: &Attempt<'_, E>) -> Result<(), KmsError> {
        Ok(())
    }

    /// An RPC can have many commands and effects outside the state, so no receipt covers it.
    fn invocation(&self) -> Option<(InvocationId, [u8; 32])> {
        None
    }

    async fn authorize(&self, attempt: &Attempt<'_, E>) -> Result<(), KmsError> {
        let rpc = self.request.rpc;
        check_access(rpc, attempt.identity.as_ref())?;
        self.audience.get_or_init(|| match attempt.identity {
            Some(own)
                if rpc.access == Access::AnyPrincipal && !own.is_operator() && !own.is_backup() =>
            {
                Audience::of(own.principal.arn.account())
            }
            _ => self.as_asked(|asked| audiences::of_rpc(attempt.state, rpc, asked)),
        });
        Ok(())
    }

    fn guarded(&self, attempt: &Attempt<'_, E>, (): &()) -> Result<Option<GuardedCall>, KmsError> {
        let OperatorRequest { rpc, parameters, fields, .. } = self.request;
        Ok(self.caller.and_then(|caller| {
            GuardedCall::of_rpc(
                attempt.state,
                rpc,
                caller,
                parameters,
                fields,
                attempt.kms.host.now(),
            )
        }))
    }

    fn replacing(&self, _: &Attempt<'_, E>, (): &()) -> Option<Replacing<'_>> {
        Some(Box::new(|state| self.as_asked(|asked| replaced_by(state, asked))))
    }

    async fn execute(&self, attempt: &Attempt<'_, E>, (): ()) -> Result<(), KmsError> {
        (self.handler)(Arc::clone(attempt.state), attempt.deadline, attempt.is_holder_key).await
    }

    fn discard_attempt(&self) {}

    fn basis(&self, _: Result<&(), &KmsError>) -> Basis {
        Basis::NoPolicy
    }

    fn record(&self, kms: &Kms<E>, result: Result<&(), &KmsError>, put: Put<'_>) {
        let OperatorRequest { rpc, parameters, trace, .. } = self.request;
        let pairs: Vec<Pair<'_>> =
            parameters.iter().map(|(name, value)| (*name, Value::Str(value))).collect();
        let issued = self.issued.lock().clone();
        let response = Vec::from_iter(issued.iter().map(|(name, id)| (*name, Value::Str(id))));
        put(&Record {
            response: (!response.is_empty()).then_some(&response),
            parameters: (!pairs.is_empty()).then_some(&pairs),
            failure: result.err(),
            audience: &self
                .audience
                .get()
                .cloned()
                .unwrap_or_else(|| kms.audience_of_rejected(self.caller)),
            ..kms.new_record(rpc.name, rpc.changes, self.caller, trace)
        });
    }
}
