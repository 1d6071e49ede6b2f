//! A call on its way through the pipeline, and its caller.

use std::sync::atomic::AtomicI64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keyward_api::{ActionRequest, Request};
use keyward_audit::{Actor, TokenSubject};
use keyward_authority::Issuer;
use keyward_model::{
    AccountId, EntityKind, KeyId, KmsError, PrincipalArn, SERVICE_ARN_PREFIX, Timestamp,
};
use keyward_state::{AccessKey, SealedToken, Session, SessionKind, State, WebIdentity};

use super::authorize::Decisions;
use crate::audit::Trace;
use crate::buckets::plan::PlanSlot;
use crate::digest::sha256;
use crate::emulation::ChosenMaterial;

/// The caller that a certificate or an access key identifies.
#[derive(Debug)]
pub struct Caller {
    /// The principal.
    pub principal: PrincipalArn,
    /// The certificate's serial number, or the id of the access key.
    pub serial: Vec<u8>,
    /// When the certificate expires. An access key never does.
    pub not_after: Timestamp,
    /// When the certificate became valid, if the protocol knows.
    pub not_before: Option<Timestamp>,
    /// The certificate's issuer, or [`Issuer::AccessKey`].
    pub issuer: Issuer,
    /// The quotas that the caller's calls count against.
    pub(crate) plan: PlanSlot,
    /// The account whose share of the calls in flight the caller uses.
    pub(crate) payer: AccountId,
    /// The caller in audit records.
    pub(crate) actor: Actor,
    /// When this node last recorded a use of the access key, in seconds of Region time.
    pub(crate) use_recorded: AtomicI64,
    /// The sealed secret of a stored access key. It tells the key from a later one with its id.
    pub(crate) sealed_secret: Option<SealedToken>,
}

/// Returns the account that pays for a principal's work. For a session, that is the account that
/// began it, or for which a service acts. So a guest cannot use up the budgets of a role's account.
pub(crate) fn payer(principal: &PrincipalArn, session: Option<&Session>) -> AccountId {
    match session {
        Some(Session { kind: SessionKind::Service { source_account, .. }, .. }) => {
            source_account.parse().unwrap_or(principal.account())
        }
        Some(session) => session.source.arn.account(),
        None => principal.account(),
    }
}

/// Returns a web identity as audit records name it.
pub(crate) fn token_subject(identity: &WebIdentity) -> TokenSubject<'_> {
    let WebIdentity { provider, subject, audience, .. } = identity;
    TokenSubject { provider, issuer: identity.issuer(), subject, audience }
}

impl Caller {
    /// Creates the caller that a certificate identifies.
    #[must_use]
    pub fn new(
        principal: PrincipalArn,
        serial: Vec<u8>,
        not_after: Timestamp,
        issuer: Issuer,
    ) -> Self {
        let actor = Actor::new(&principal, &serial);
        Self {
            payer: principal.account(),
            principal,
            serial,
            not_after,
            not_before: None,
            issuer,
            plan: PlanSlot::default(),
            actor,
            use_recorded: AtomicI64::new(0),
            sealed_secret: None,
        }
    }

    /// Adds the certificate's SHA-256, for audit records.
    #[must_use]
    pub fn with_fingerprint(self, fingerprint: &[u8; 32]) -> Self {
        Self { actor: self.actor.with_fingerprint(fingerprint), ..self }
    }

    /// Adds when the certificate became valid.
    #[must_use]
    pub fn valid_from(self, not_before: Timestamp) -> Self {
        Self { not_before: Some(not_before), ..self }
    }

    /// Creates the caller whose requests are signed with the access key `id`. The signature must
    /// have been verified with the secret of that access key, and `principal` must be its
    /// principal.
    #[must_use]
    pub fn of_access_key(principal: PrincipalArn, id: &str) -> Self {
        let actor = Actor::of_access_key(&principal, id);
        Self {
            payer: principal.account(),
            principal,
            serial: id.as_bytes().to_vec(),
            not_after: Timestamp(i64::MAX),
            not_before: None,
            issuer: Issuer::AccessKey,
            plan: PlanSlot::default(),
            actor,
            use_recorded: AtomicI64::new(0),
            sealed_secret: None,
        }
    }

    /// Like [`Self::of_access_key`]. Audit records also describe the key's session.
    pub(crate) fn of_stored_key(key: &AccessKey) -> Self {
        let sealed_secret = Some(key.secret.clone());
        let caller = Self { sealed_secret, ..Self::of_access_key(key.principal.clone(), &key.id) };
        let Some(session) = &key.session else { return caller };
        let service = match &session.kind {
            SessionKind::Forwarded { service, .. } => {
                service.arn.as_str().strip_prefix(SERVICE_ARN_PREFIX)
            }
            _ => None,
        };
        let payer = payer(&key.principal, Some(session));
        Self {
            payer,
            actor: Actor::of_session(
                &key.principal,
                &key.id,
                session.arn.as_deref(),
                &session.source.arn,
                service,
                (&session.user_id, session.issued),
                session.web_identity.as_deref().map(token_subject),
            )
            .paid_by(payer),
            ..caller
        }
    }

    /// Returns the same caller for another thread, without what this one has cached.
    pub(crate) fn duplicate(&self) -> Self {
        Self {
            principal: self.principal.clone(),
            serial: self.serial.clone(),
            actor: self.actor.clone(),
            plan: PlanSlot::default(),
            use_recorded: AtomicI64::new(0),
            sealed_secret: None,
            ..*self
        }
    }

    /// Returns whether this is a service that asks about a request which it has received. Anybody can
    /// cause such calls, so they count against the signer's limits, and not the service's.
    #[must_use]
    pub fn asks_for_signer(&self, request: &ActionRequest) -> bool {
        request.action.guards.payer == keyward_api::actions::Payer::Signer
            && self.principal.kind() == EntityKind::Service
    }

    /// Returns the id of the caller's access key. None if the caller has a certificate.
    pub(crate) fn access_key_id(&self) -> Option<&str> {
        match self.issuer {
            Issuer::AccessKey => std::str::from_utf8(&self.serial).ok(),
            Issuer::Own | Issuer::Region(_) | Issuer::Outside(_) | Issuer::Registered => None,
        }
    }
}

/// The request of a call, and what its audit record needs beyond the result.
#[derive(Debug)]
pub struct CallRequest {
    request: Request,
    pub(crate) decisions: Decisions,
    pub(crate) standing: StandingCell,
    /// The key that the call has proposed to create, or whose alias it has proposed to delete. The
    /// request does not lead to it afterwards.
    pub(crate) unnamed_key: OnceLock<KeyId>,
    /// The request id of the earlier attempt that has made the change.
    pub(crate) retry_of: OnceLock<String>,
    /// The custom key store that a cryptographic call uses.
    pub(crate) key_store: OnceLock<keyward_model::CustomKeyStoreId>,
    pub(crate) chosen_material: Option<Box<ChosenMaterial>>,
    /// The fault rule that has selected the call.
    pub(crate) fault: OnceLock<Arc<keyward_state::FaultRule>>,
}

impl std::ops::Deref for CallRequest {
    type Target = Request;

    fn deref(&self) -> &Request {
        &self.request
    }
}

/// The id that a client sends with all attempts of one call, so that a change is made only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvocationId(pub(crate) [u8; 16]);

impl InvocationId {
    /// Returns the id for the value of the client's header. An empty value is none.
    #[must_use]
    pub fn of(value: &[u8]) -> Option<Self> {
        sha256(value).first_chunk().filter(|_| !value.is_empty()).copied().map(Self)
    }
}

/// A call of an operation.
#[derive(Debug)]
pub struct Call {
    /// The caller.
    pub caller: Arc<Caller>,
    /// The request.
    pub request: Arc<CallRequest>,
    /// How long the caller waits for the response.
    pub timeout: Duration,
    /// How long the call has waited for a processor since the node read it.
    pub waited: Duration,
    /// What the audit record says about the call's origin.
    pub trace: Trace,
    /// Present if the call changes something, and its client may retry it.
    pub invocation_id: Option<InvocationId>,
}

impl Call {
    /// Creates a call of unknown origin.
    #[must_use]
    pub fn new(caller: Arc<Caller>, mut request: Request, timeout: Duration) -> Self {
        Self {
            caller,
            request: Arc::new(CallRequest {
                chosen_material: ChosenMaterial::take(&mut request),
                request,
                decisions: Decisions::default(),
                standing: StandingCell::default(),
                unnamed_key: OnceLock::new(),
                key_store: OnceLock::new(),
                retry_of: OnceLock::new(),
                fault: OnceLock::new(),
            }),
            timeout,
            waited: Duration::ZERO,
            trace: Trace::default(),
            invocation_id: None,
        }
    }
}

/// A call of an operator or an invited machine that the pipeline has authorized. Only the pipeline
/// creates one, so no handler can be reached past it.
#[derive(Clone)]
pub struct OperatorCall<C = Arc<Caller>> {
    pub(crate) caller: C,
    /// The state on which the call was authorized.
    pub(crate) state: Arc<State>,
    /// Whether an approver has confirmed that the holder of a new certificate made its key.
    pub(crate) is_holder_key: bool,
    /// Identifies the credential that the call issues or changes, as a member of its record's `responseElements`.
    pub(crate) issued: Arc<parking_lot::Mutex<Vec<(&'static str, String)>>>,
    pub(crate) deadline: Duration,
}

/// The pipeline's decision about a KMS call, which determines who may read its audit record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Unknown,
    /// The caller is not an operator, and has not been allowed to use another account's key.
    InOwnAccount,
    /// The policies have allowed it, also on a key of another account.
    AcrossAccounts,
}

#[derive(Debug, Default)]
pub(crate) struct StandingCell(std::sync::atomic::AtomicU8);

impl StandingCell {
    pub(crate) fn set(&self, standing: Standing) {
        self.0.store(standing as u8, std::sync::atomic::Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> Standing {
        let all = [Standing::Unknown, Standing::InOwnAccount, Standing::AcrossAccounts];
        all[usize::from(self.0.load(std::sync::atomic::Ordering::Relaxed))]
    }
}

impl<C> OperatorCall<C> {
    /// Adds a certificate that the call issues to its audit record.
    pub(crate) fn note_certificate(&self, issued: &keyward_authority::IssuedCertificate) {
        *self.issued.lock() = vec![
            ("serialNumber", hex::encode(&issued.serial)),
            ("fingerprint", hex::encode(keyward_authority::fingerprint(&issued.certificate))),
        ];
    }
}

/// A job's report releases key material, lets audit records go, and silences alerts. Under the
/// two-person rule, an operator must not make that report alone, and only two can create a backup
/// identity.
pub(crate) fn require_job(call: &OperatorCall) -> Result<(), KmsError> {
    let (state, caller) = (&call.state, &call.caller.principal);
    if state.approval_rule().is_none() || state.principal(caller).is_some_and(|it| it.kinds.backup)
    {
        return Ok(());
    }
    Err(KmsError::access_denied(format!(
        "User: {caller} cannot report a backup while the two-person rule is on: run the job with a backup \
         identity (`keyward principal create --kind backup`)"
    )))
}
