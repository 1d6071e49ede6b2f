//! AssumeRoleWithWebIdentity for a verified token: who may, and the session
//! (`docs/decisions/0028-web-identity.md`).

use crate::access::authorize::trust::not_authorized;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyward_api::actions::parameters as p;
use keyward_api::responses::IssuedSession;
use keyward_api::{ActionRequest, packed_session_too_large};
use keyward_audit::ClientDetails;
use keyward_model::{AccountId, ErrorCode, KmsError, Timestamp};
use keyward_policy::{PolicyKind, ROLE_AUTHORIZED_BY_IDP};
use keyward_raft::NodeEnv;
use keyward_state::{Command, Entity, Holders, Session, SessionKind};

use super::Identities;
use super::approvals::is_named;
use super::sessions::{add_session_policies, new_session, role_session_seconds};
use super::web_tokens::VerifiedToken;
use crate::access::authenticate::Identity;
use crate::access::authorize::Decisions;
use crate::access::authorize::conditions::ActionParameters;
use crate::access::authorize::trust::{self, TrustCheck};
use crate::compute::decisions::Parties;
use crate::errors::not_initialized;
use crate::resolve;

/// The name of a session whose request has none.
const SESSION_NAME_DEFAULT: &str = "web-identity";

/// A verified token, and the role that trusts it.
pub(crate) struct TrustedToken {
    token: Arc<VerifiedToken>,
    role: Arc<Entity>,
}

fn session_name(request: &ActionRequest) -> &str {
    request.get(p::RoleSessionName).unwrap_or(SESSION_NAME_DEFAULT)
}

/// The inputs of a trust policy's decision. It owns them, so another thread can decide.
struct TrustQuestion {
    token: Arc<VerifiedToken>,
    role: Arc<Entity>,
    /// The parameters that conditions see, with those that the token supplies.
    request: ActionRequest,
    client: Option<Arc<ClientDetails>>,
    now: Timestamp,
}

impl TrustQuestion {
    fn decide(&self, decisions: &Decisions) -> Result<(), KmsError> {
        let Self { token, role, request, client, now } = self;
        let (identity, tags) = (&token.identity, &BTreeMap::from_iter(token.claims.tags.clone()));
        let region = &token.state.region.as_ref().ok_or_else(not_initialized)?.region;
        let mut further = token.claims.all.clone();
        // A token that names only other roles was refused before.
        further.insert(
            ROLE_AUTHORIZED_BY_IDP.to_owned(),
            vec![token.claims.roles.is_some().to_string()],
        );
        let tagging = (!tags.is_empty()).then_some("sts:TagSession");
        [request.action.permission].into_iter().chain(tagging).try_for_each(|action| {
            let check = TrustCheck {
                region,
                now: *now,
                client: client.as_deref(),
                role,
                identity: trust::presented(trust::claims(identity), &further),
                action,
                parameters: &ActionParameters { request, action, target: None, tags },
            };
            check.enforce(decisions)
        })
    }
}

impl<E: NodeEnv> Identities<E> {
    /// Checks that the subject of a token may assume the role in the request.
    pub(crate) async fn authorize_token(
        &self,
        token: VerifiedToken,
        request: &ActionRequest,
        client: Option<Arc<ClientDetails>>,
        decisions: &Decisions,
    ) -> Result<TrustedToken, KmsError> {
        let token = Arc::new(token);
        let VerifiedToken { identity, claims, state } = &*token;
        if !claims.allows_role(request.text(p::RoleArn)) {
            return Err(KmsError::new(
                ErrorCode::InvalidIdentityTokenException,
                "the token's roles claim does not name this role; get a token for it",
            ));
        }
        if claims.source_identity.is_some() {
            return Err(KmsError::new(
                ErrorCode::IDPRejectedClaimException,
                "Keyward has no source identities: remove the claim \
                 https://aws.amazon.com/source_identity from the token",
            ));
        }
        claims.tags.iter().try_for_each(|(key, _)| resolve::tag_key(key))?;
        let can_be_assumed = |role: &&Arc<Entity>| {
            role.home == identity.provider_home
                && Identity::of(state, role)
                    .is_some_and(|of| !state.is_break_glass_role(&of.principal.arn))
        };
        let role = state.entities_at(request.text(p::RoleArn)).next().filter(can_be_assumed);
        let role = Arc::clone(role.ok_or_else(not_authorized)?);

        let transitive = (1..).zip(&claims.transitive_tag_keys);
        let parameters = transitive
            .map(|(number, key)| (format!("TransitiveTagKeys.member.{number}"), key.clone()))
            .chain([("RoleSessionName".to_owned(), session_name(request).to_owned())])
            .collect();
        let question = TrustQuestion {
            token: Arc::clone(&token),
            role: Arc::clone(&role),
            request: ActionRequest { action: request.action, parameters },
            client,
            now: self.host.node.region_now(),
        };
        let mut decided = question.decide(decisions);
        if decisions.are_too_costly() {
            // The token's subject can be anybody, so it must not use the account's own budget.
            let parties = Parties { caller: AccountId::NONE, owner: role.account };
            let (env, costly) = (self.host.env(), &self.host.costly_decisions);
            let again = decisions.decide_again(env, costly, parties, move |it| question.decide(it));
            decided = Box::pin(again).await;
        }
        decided?;
        if is_named(state, "AssumeRole") {
            return Err(KmsError::access_denied(format!(
                "{} because the two-person rule names AssumeRole, and a web identity cannot ask \
                 for approval",
                not_authorized().message
            )));
        }
        Ok(TrustedToken { token, role })
    }

    /// Stores the session of a trusted token, and returns the response.
    pub(crate) async fn issue_web_session(
        &self,
        TrustedToken { token, role }: TrustedToken,
        request: &ActionRequest,
        deadline: Duration,
    ) -> Result<IssuedSession, KmsError> {
        let VerifiedToken { identity, claims, state } = &*token;
        let of = Identity::of(state, &role).ok_or_else(not_authorized)?;
        let (name, now) = (session_name(request), self.host.node.region_now());
        let seconds = role_session_seconds(request, &role)?;
        let mut session = Session {
            arn: Some(Session::role_session_arn(&of.principal.arn, name)),
            user_id: format!("{}:{name}", role.id),
            tags: claims.tags.iter().cloned().collect(),
            transitive_tags: claims.transitive_tag_keys.iter().cloned().collect(),
            web_identity: Some(Arc::clone(identity)),
            ..new_session(SessionKind::WEB_IDENTITY, &of, now, seconds)
        };
        if let Some(text) = request.get(p::Policy) {
            let source = (PolicyKind::Identity, "session policy", text);
            let policy = self.host.costly_decisions.parse(self.host.env(), role.account, source);
            let policy = policy.await?;
            policy.check_new(false, state.version())?;
            session.policy = Some(policy);
        }
        add_session_policies(state, request, &role, &mut session)?;
        let percent = session.packed_percent();
        if percent > 100 {
            return Err(packed_session_too_large(percent));
        }
        state.check_web_session_room(&session, now)?;
        let origin = (Holders::default(), false);
        let stored = self.store_session(state, session, origin, deadline, Command::CreateSession);
        Ok(IssuedSession {
            subject_from_web_identity_token: Some(identity.subject.clone()),
            audience: Some(identity.audience.clone()),
            provider: Some(identity.provider.clone()),
            packed_policy_size: Some(percent),
            ..stored.await?
        })
    }
}
