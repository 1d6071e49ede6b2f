//! Web identities in decisions: whether a role's trust policy admits a token, and the claims of the
//! session's later calls.

use keyward_audit::ClientDetails;
use keyward_model::DeniedBy;
use keyward_model::{KmsError, Region, Timestamp};
use keyward_policy::{
    ASSUME_ROLE_WITH_WEB_IDENTITY, Allowed, Budget, ConditionKey, Context, Explanation,
    FurtherClaims, Policy, PolicySource, Principal, PrincipalPolicies, Request, Side, Value,
    WebIdentity, search_steps,
};
use keyward_state::{Entity, Session, SessionKind};

use super::conditions::{circumstance, stored_tag};
use super::{Decisions, RecordedDenial, principals, spellings};

/// Returns the one error for a role that does not exist, is disabled, or does not trust the token.
pub(crate) fn not_authorized() -> KmsError {
    KmsError::access_denied(format!("Not authorized to perform {ASSUME_ROLE_WITH_WEB_IDENTITY}"))
        .denying(DeniedBy::RoleOfToken, ASSUME_ROLE_WITH_WEB_IDENTITY, None)
}

/// Returns the claims in the form that decisions take.
pub(crate) fn claims(identity: &keyward_state::WebIdentity) -> WebIdentity<'_> {
    WebIdentity {
        provider: &identity.provider,
        subject: &identity.subject,
        audience: &identity.audience,
        original_audiences: &identity.original_audiences,
        methods: &identity.methods,
        further: None,
    }
}

/// Returns the claims that a trust policy sees.
pub(crate) fn presented<'a>(
    identity: WebIdentity<'a>,
    further: &'a FurtherClaims,
) -> WebIdentity<'a> {
    WebIdentity { further: Some(further), ..identity }
}

/// Returns the claims that policies see in a session's calls. As in AWS, the session of a further
/// role has none.
pub(super) fn claims_of(session: &Session) -> Option<WebIdentity<'_>> {
    let identity = session.web_identity.as_deref()?;
    let is_first = match session.kind {
        SessionKind::WebIdentity(()) => true,
        SessionKind::Forwarded { .. } => {
            session.first.is_none() && session.principal == session.source
        }
        _ => false,
    };
    is_first.then(|| claims(identity))
}

/// The inputs of a decision about the holder of a token.
#[derive(Clone, Copy)]
pub(crate) struct TrustCheck<'a> {
    pub(crate) region: &'a Region,
    /// Region time.
    pub(crate) now: Timestamp,
    pub(crate) client: Option<&'a ClientDetails>,
    pub(crate) role: &'a Entity,
    /// The claims of a verified token. Its provider has the role's home and account.
    pub(crate) identity: WebIdentity<'a>,
    pub(crate) action: &'a str,
    /// The condition keys that the request's parameters set.
    pub(crate) parameters: &'a dyn Context,
}

impl<'a> TrustCheck<'a> {
    pub(crate) fn request(&self) -> Request<'a, '_> {
        let policy = self.role.trust.as_ref().unwrap_or(&principals::EMPTY_POLICY);
        Request {
            principal: Principal::of_token(self.role.account, self.identity),
            policies: self,
            action: self.action,
            resource: &self.role.arn,
            resource_account: self.role.account,
            resource_policy: Some(policy.for_caller("")),
            grants: None,
            context: self,
        }
    }

    /// Returns the statement that allows, or else the side of a name in two spellings, if that denies.
    fn verdict(&self, budget: &Budget) -> Result<Allowed<'a>, Option<Side>> {
        match spellings::detect(&self.request(), |request| budget.evaluate(request)) {
            (Ok(allowed), None) => Ok(allowed),
            (Ok(_), side) => Err(side),
            (Err(_), _) => Err(None),
        }
    }

    /// Decides, and adds the reason to `decisions`. The error reveals nothing about the role.
    pub(crate) fn enforce(&self, decisions: &Decisions) -> Result<(), KmsError> {
        if let Ok(allowed) = decisions.within_budget(|budget| self.verdict(budget))? {
            decisions.record_allowed([allowed.by_resource, None]);
            return Ok(());
        }
        let explanation = decisions.within_budget(|budget| self.explain(budget))?;
        let account = self.role.account;
        decisions.reasons.lock().denial =
            Some(Box::new(RecordedDenial { account, is_hidden: false, explanation }));
        Err(not_authorized())
    }

    /// Explains the result of [`Self::enforce`].
    pub(crate) fn explain(&self, budget: &Budget) -> Explanation {
        match self.verdict(budget) {
            Err(Some(side)) => spellings::explanation(side),
            _ => budget.explain(&self.request()),
        }
    }
}

/// The holder of a token has no policies.
impl<'a> PrincipalPolicies<'a> for TrustCheck<'a> {
    fn visit(&self, _: &mut dyn FnMut(PolicySource, &'a Policy)) {}
}

/// The keys of the connection and the role. The engine reads those of the token itself.
impl Context for TrustCheck<'_> {
    fn values(&self, key: &ConditionKey, visit: &mut dyn FnMut(Value<'_>)) {
        let mut is_parameter = false;
        self.parameters.values(key, &mut |value| {
            is_parameter = true;
            visit(value);
        });
        match key {
            _ if is_parameter => {}
            ConditionKey::ResourceAccount => visit(Value::Account(self.role.account)),
            ConditionKey::ResourceTag(name) | ConditionKey::IamResourceTag(name) => {
                stored_tag(&self.role.tags, name, visit);
            }
            _ => circumstance(key, self.region, self.now, self.client, visit),
        }
    }

    fn lookup_steps(&self, key: &ConditionKey) -> usize {
        let own = match key {
            ConditionKey::ResourceTag(name) | ConditionKey::IamResourceTag(name) => {
                search_steps(self.role.tags.len(), name)
            }
            _ => 0,
        };
        own + self.parameters.lookup_steps(key)
    }

    fn has_two_spellings(&self, key: &ConditionKey) -> bool {
        matches!(key, ConditionKey::IamResourceTag(_)) || self.parameters.has_two_spellings(key)
    }

    fn is_known(&self, key: &ConditionKey) -> bool {
        use ConditionKey::{
            CurrentTime, EpochTime, RequestTag, RoleSessionName, SecureTransport, SourceIp,
            TagKeys, TransitiveTagKeys, UserAgent,
        };
        !matches!(
            key,
            CurrentTime
                | EpochTime
                | RequestTag(_)
                | RoleSessionName
                | SecureTransport
                | SourceIp
                | TagKeys
                | TransitiveTagKeys
                | UserAgent
        )
    }
}
