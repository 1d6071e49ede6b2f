//! Web identities in simulations and in `who-can`.

use keyward_api::responses::AbleSubject;
use keyward_model::KmsError;
use keyward_policy::{
    ASSUME_ROLE_WITH_WEB_IDENTITY, Claim, ConditionKey, Context, FurtherClaims,
    ROLE_AUTHORIZED_BY_IDP, Request, TrustedSubject, Value, WebIdentity, issuer_of,
};
use keyward_state::{Entity, OidcProvider, State};

use crate::access::authorize::conditions::NoParameters;
use crate::access::authorize::spellings::could;
use crate::access::authorize::trust::{TrustCheck, presented};
use crate::access::authorize::{Check, Requester};

/// Returns the provider with this ARN, if its tokens count for the role.
fn provider_of<'a>(state: &'a State, role: &Entity, arn: &str) -> Option<&'a OidcProvider> {
    let (entity, provider) = state.oidc_provider(&role.home, role.account, issuer_of(arn)?)?;
    (entity.arn == arn).then_some(provider)
}

/// Returns the decision whether a token may assume the requester's role.
pub(super) fn trust_check<'a>(
    requester: &Requester<'a>,
    role: &'a Entity,
    identity: WebIdentity<'a>,
    further: &'a FurtherClaims,
) -> TrustCheck<'a> {
    TrustCheck {
        region: requester.region,
        now: requester.now,
        client: None,
        role,
        identity: presented(identity, further),
        action: ASSUME_ROLE_WITH_WEB_IDENTITY,
        parameters: &NoParameters,
    }
}

/// The token that the condition keys of a simulation describe.
pub(super) struct SimulatedToken {
    provider: String,
    subject: String,
    audience: String,
    original_audiences: Vec<String>,
    methods: Vec<String>,
    pub(super) further: FurtherClaims,
}

impl SimulatedToken {
    /// Returns `None` if no key is a claim. The default audience is the provider's first client id.
    pub(super) fn of(
        state: &State,
        role: &Entity,
        context: &[(ConditionKey, &str)],
    ) -> Result<Option<Self>, KmsError> {
        let claims: Vec<_> = context.iter().filter(|(key, _)| key.is_supported_claim()).collect();
        let Some(first) = claims.first().map(|(key, _)| key.to_string()) else { return Ok(None) };
        let issuer = first.rsplit_once(':').unwrap_or_default().0;
        let values = |claim| -> Vec<String> {
            let found = claims.iter().filter(|(key, _)| key.claim_of(issuer) == Some(claim));
            found.map(|(_, value)| (*value).to_owned()).collect()
        };
        let (mut subjects, mut audiences) = (values(Claim::Subject), values(Claim::Audience));
        let has_one_issuer = claims.iter().all(|(key, _)| key.claim_of(issuer).is_some());
        if !has_one_issuer || subjects.len() != 1 || audiences.len() > 1 {
            return Err(KmsError::validation(
                "a token has one issuer, one subject and one audience: pass --issuer and --subject, \
                 and give no other issuer's keys",
            ));
        }
        if role.trust.is_none() {
            return Err(KmsError::validation(format!(
                "{} is not a role that a token can assume: name one as role/NAME",
                role.arn
            )));
        }
        let provider = format!("arn:aws:iam::{}:oidc-provider/{issuer}", role.account);
        let default = || provider_of(state, role, &provider)?.client_ids.keys().next().cloned();
        let audience = audiences.pop().or_else(default).unwrap_or_default();
        let mut original_audiences = values(Claim::OriginalAudience);
        if original_audiences.is_empty() {
            original_audiences.push(audience.clone());
        }
        let (subject, methods) = (subjects.remove(0), values(Claim::Methods));
        let mut further = FurtherClaims::new();
        for (name, value) in
            context.iter().filter_map(|(key, value)| Some((key.further_claim_of(issuer)?, *value)))
        {
            further.entry(name.to_owned()).or_default().push(value.to_owned());
        }
        for (name, default) in
            [("iss", format!("https://{issuer}")), (ROLE_AUTHORIZED_BY_IDP, false.to_string())]
        {
            further.entry(name.to_owned()).or_insert(vec![default]);
        }
        Ok(Some(Self { provider, subject, audience, original_audiences, methods, further }))
    }

    pub(super) fn claims(&self) -> WebIdentity<'_> {
        WebIdentity {
            provider: &self.provider,
            subject: &self.subject,
            audience: &self.audience,
            original_audiences: &self.original_audiences,
            methods: &self.methods,
            further: None,
        }
    }

    /// Returns a finding and a remedy, if the token fails before any policy decides.
    pub(super) fn rejection(&self, state: &State, role: &Entity) -> Option<(String, &'static str)> {
        let Self { provider: arn, audience, .. } = self;
        match provider_of(state, role, arn) {
            None => Some((
                format!("The role's account and home Region have no provider {arn}."),
                "Create the provider: `keyward oidc-provider create`.",
            )),
            Some(provider) if !provider.client_ids.contains_key(audience) => Some((
                format!("The audience {audience:?} is not a client id of {arn}."),
                "Ask the issuer for a token with another audience, or add the client id to the provider.",
            )),
            Some(_) => None,
        }
    }
}

/// Says which claims are known: all of other issuers, which are absent, and those listed here.
struct KnownClaims<'a> {
    context: &'a dyn Context,
    /// `None` in a session without claims.
    identity: Option<WebIdentity<'a>>,
    known: &'a [Claim],
}

impl Context for KnownClaims<'_> {
    fn values(&self, key: &ConditionKey, visit: &mut dyn FnMut(Value<'_>)) {
        self.context.values(key, visit);
    }

    fn lookup_steps(&self, key: &ConditionKey) -> usize {
        self.context.lookup_steps(key)
    }

    fn is_known(&self, key: &ConditionKey) -> bool {
        match self.identity.and_then(|identity| identity.claim(key)) {
            Some(claim) => self.known.contains(&claim),
            None if self.identity.is_some_and(|it| it.further_values(key).is_some()) => false,
            None => key.is_of_token() || self.context.is_known(key),
        }
    }
}

/// Returns whether the answer depends on unknown values, or `None` if no such request is allowed.
fn is_conditional(request: &Request<'_, '_>, known: &[Claim]) -> Option<bool> {
    let identity = request.principal.web_identity;
    let context = &KnownClaims { context: request.context, identity, known };
    let explanation = could(&Request { context, ..*request });
    explanation.allowed.then_some(explanation.conditional)
}

/// Returns the subjects that can assume the role of `check`, and then pass `check`. If `next` is
/// given, `check` assumes a further role, whose session must pass `next`.
pub(super) fn subjects_that_pass<'a>(
    check: &'a Check<'a>,
    next: Option<&'a Check<'a>>,
) -> impl Iterator<Item = AbleSubject> {
    let requester = check.requester;
    let role = requester.identity.entity;
    let trusted = role.and_then(|role| role.trust.as_ref()).into_iter();
    let trusted = trusted.flat_map(|trust| trust.document.policy().trusted_subjects());
    trusted.filter_map(move |TrustedSubject { provider, subject, is_pattern, .. }| {
        let mut audiences = provider_of(requester.state, role?, provider)?.client_ids.keys();
        let identity = WebIdentity {
            provider,
            subject: &subject,
            audience: audiences.next()?,
            original_audiences: &[],
            methods: &[],
            further: None,
        };
        let known = [(Claim::Subject, !is_pattern), (Claim::Audience, audiences.next().is_none())];
        let known = Vec::from_iter(known.into_iter().filter_map(|(claim, is)| is.then_some(claim)));
        let with_claims = Check { simulated_claims: Some(&identity), ..*check };
        let steps = [
            is_conditional(
                &trust_check(requester, role?, identity, &FurtherClaims::new()).request(),
                &known,
            )?,
            is_conditional(&with_claims.request(), &known)?,
            next.map_or(Some(false), |next| is_conditional(&next.request(), &[]))?,
        ];
        Some(AbleSubject {
            issuer: format!("https://{}", identity.issuer()),
            provider: provider.to_owned(),
            subject: subject.to_string(),
            is_pattern,
            conditional: steps.contains(&true),
            via: next.map(|_| requester.identity.arn().to_owned()),
        })
    })
}
