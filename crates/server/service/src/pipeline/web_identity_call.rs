//! AssumeRoleWithWebIdentity in the pipeline. Its caller has no credential of the Region, so the
//! step of authorization first verifies the token.

use std::sync::OnceLock;
use std::time::Duration;

use keyward_api::actions::parameters as p;
use keyward_api::{ActionRequest, ActionResponse};
use keyward_audit::{Actor, Audience, EventSource, Record, ResponseElements, UserIdentity, Value};
use keyward_model::{EntityKind, ErrorCode, KmsError, PrincipalArn};
use keyward_raft::BoxFuture;
use keyward_raft::NodeEnv;

use super::load::{Load, network_of};
use super::metrics::CallName;
use super::record::{Basis, Put, Replacing};
use super::{Attempt, Kind, Properties};
use crate::access::authorize::Decisions;
use crate::access::call::{InvocationId, token_subject};
use crate::audit::Trace;
use crate::host::ADMIT_TIMEOUT;
use crate::identities::approvals::GuardedCall;
use crate::identities::web_identity::TrustedToken;
use crate::identities::web_tokens::PresentedToken;
use crate::kms::Kms;

const TOKEN: &str = "WebIdentityToken";
/// Maximum length of a session's name.
const SESSION_NAME_CHARS_MAX: usize = 64;

struct WebIdentityCall<'a> {
    request: &'a ActionRequest,
    trace: &'a Trace,
    timeout: Duration,
    /// Whether too many calls from the caller's address were rejected lately.
    is_flood: bool,
    /// The token's subject, once the token is verified.
    actor: OnceLock<Actor>,
    /// The subject of a token that is refused although its signature is valid.
    refused: OnceLock<Actor>,
    decisions: Decisions,
}

impl<E: NodeEnv> Kms<E> {
    /// Serves AssumeRoleWithWebIdentity.
    pub fn assume_role_with_web_identity<'a>(
        &'a self,
        request: &'a ActionRequest,
        trace: &'a Trace,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<ActionResponse, KmsError>> {
        self.exchange_token(request, trace, timeout, false)
    }

    /// Like [`Self::assume_role_with_web_identity`]. If `is_flood`, the audit trail only counts a
    /// failure. A valid token is served all the same.
    pub fn exchange_token<'a>(
        &'a self,
        request: &'a ActionRequest,
        trace: &'a Trace,
        timeout: Duration,
        is_flood: bool,
    ) -> BoxFuture<'a, Result<ActionResponse, KmsError>> {
        let (actor, refused, decisions) = Default::default();
        let call = WebIdentityCall { request, trace, timeout, is_flood, actor, refused, decisions };
        Box::pin(super::run(self, call))
    }
}

/// Returns whether a text contains a token. Its claims follow a dot, and begin with `{"`.
fn has_token(text: &str) -> bool {
    text.contains(".eyJ")
}

impl WebIdentityCall<'_> {
    fn role(&self) -> Result<PrincipalArn, KmsError> {
        let role = self.request.text(p::RoleArn).parse::<PrincipalArn>().ok();
        role.filter(|arn| arn.kind() == EntityKind::Role).ok_or_else(|| {
            let message = "RoleArn is not valid: expected arn:aws:iam::ACCOUNT:role/NAME.";
            KmsError::new(ErrorCode::InvalidArnException, message)
        })
    }

    /// Returns the parameters for the audit record. Without a valid token, only two short ones.
    fn recorded_parameters(&self) -> Vec<(String, String)> {
        let mut parameters = self.request.public_parameters();
        if self.actor.get().is_none() {
            parameters.retain(|(name, value)| match name.as_str() {
                "roleArn" => self.role().is_ok() && !has_token(value),
                "roleSessionName" => value.len() <= SESSION_NAME_CHARS_MAX && !has_token(value),
                _ => false,
            });
        }
        parameters
    }
}

impl<E: NodeEnv> Kind<E> for WebIdentityCall<'_> {
    type Permit = TrustedToken;
    type Response = ActionResponse;

    fn properties(&self) -> Properties<'_> {
        Properties {
            name: CallName::Action(self.request.action),
            changes: true,
            load: Load::WebIdentities,
            lease: Some(ADMIT_TIMEOUT),
            caller: None,
            trace: self.trace,
            timeout: self.timeout,
            waited: Duration::ZERO,
        }
    }

    /// There is no rate limit: thousands of workloads can share an address, a role and a subject.
    /// The room for their sessions limits them.
    async fn take_quota(&self, _: &Attempt<'_, E>) -> Result<(), KmsError> {
        Ok(())
    }

    fn validate(&self, _: &Attempt<'_, E>) -> Result<(), KmsError> {
        // Errors about other parameters quote their values, which would leak the token.
        let mut others = self.request.parameters.iter().filter(|(name, _)| *name != TOKEN);
        if others.any(|(name, value)| has_token(name) || has_token(value)) {
            return Err(KmsError::validation(format!("Send the token only as {TOKEN}.")));
        }
        if self.request.get(p::Account).is_some() {
            return Err(KmsError::validation("RoleArn names the account: omit Account."));
        }
        self.request.validate()?;
        self.role().map(drop)
    }

    /// Always `None`, so a retry gets a new session. Receipts for these calls would evict those of
    /// the account's other changes.
    fn invocation(&self) -> Option<(InvocationId, [u8; 32])> {
        None
    }

    async fn authorize(&self, attempt: &Attempt<'_, E>) -> Result<TrustedToken, KmsError> {
        let (kms, role) = (attempt.kms, &self.role()?);
        let presented = PresentedToken {
            text: self.request.text(p::WebIdentityToken),
            role,
            network: network_of(self.trace),
            deadline: attempt.deadline,
            refused: &self.refused,
        };
        let token = kms.identities.verify_token(&kms.issuers, attempt.state, presented).await?;
        self.actor.get_or_init(|| Actor::of_web_identity(role, token_subject(&token.identity)));
        let client = self.trace.client.clone();
        let trusted = kms.identities.authorize_token(token, self.request, client, &self.decisions);
        let trusted = trusted.await?;
        kms.host.audit.spending.check(role.account(), kms.host.boot_now())?;
        Ok(trusted)
    }

    /// Always `None`: authorization has already refused any call that the two-person rule guards.
    fn guarded(
        &self,
        _: &Attempt<'_, E>,
        _: &TrustedToken,
    ) -> Result<Option<GuardedCall>, KmsError> {
        Ok(None)
    }

    fn replacing(&self, _: &Attempt<'_, E>, _: &TrustedToken) -> Option<Replacing<'_>> {
        None
    }

    async fn execute(
        &self,
        attempt: &Attempt<'_, E>,
        token: TrustedToken,
    ) -> Result<ActionResponse, KmsError> {
        let issued =
            attempt.kms.identities.issue_web_session(token, self.request, attempt.deadline);
        issued.await.map(Into::into)
    }

    fn discard_attempt(&self) {
        self.decisions.clear();
    }

    /// Failures never use the budget that the account needs for its permitted calls.
    fn basis(&self, result: Result<&ActionResponse, &KmsError>) -> Basis {
        match result {
            Ok(_) => Basis::Policy,
            Err(_) if self.is_flood => Basis::Flood,
            Err(_) => Basis::NoPolicy,
        }
    }

    fn record(&self, kms: &Kms<E>, result: Result<&ActionResponse, &KmsError>, put: Put<'_>) {
        let parameters = self.recorded_parameters();
        let parameters: Vec<_> =
            parameters.iter().map(|(name, value)| (name.as_str(), Value::Str(value))).collect();
        let issued = result.ok().and_then(|it| it.0["Credentials"]["AccessKeyId"].as_str());
        let response = [("accessKeyId", issued.into())];
        let elements = result.ok().and_then(|response| ResponseElements::of(&response.0));
        let actor = self.actor.get().or(self.refused.get());
        self.decisions.with_audit_member(|reasons| {
            put(&Record {
                source: EventSource::Sts,
                identity: actor.map_or(UserIdentity::Unknown, UserIdentity::Principal),
                parameters: (!parameters.is_empty()).then_some(&parameters),
                response: issued.map(|_| &response[..]),
                elements: elements.as_ref(),
                additional: &[reasons],
                failure: result.err(),
                audience: &actor.map(|it| Audience::of(it.payer)).unwrap_or_default(),
                ..kms.new_record(self.request.action.name(), true, None, self.trace)
            })
        });
    }
}
