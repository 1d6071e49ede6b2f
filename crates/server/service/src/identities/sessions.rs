//! The actions of STS, which issue temporary credentials.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyward_api::actions::Handler;
use keyward_api::actions::parameters as p;
use keyward_api::responses::{
    AssumedRoleUser, CallerIdentity, IssuedSession, SecretText, SessionCredentials,
};
use keyward_api::{ActionRequest, packed_policy_too_large};
use keyward_model::limits::SESSION_POLICY_CHARS_MAX;
use keyward_model::{EntityKind, ErrorCode, KmsError, Timestamp};
use keyward_policy::{PolicyKind, eq_ignore_case};
use keyward_raft::NodeEnv;
use keyward_state::{BUILT_IN_PREFIX, Command, Document, Entity, NewSession, Session, SessionKind};
use keyward_state::{Holders, State};

use super::Identities;
use super::access_keys::new_session_token;
use super::context::{ActionContext, date};
use crate::access::ancestry::ancestors;
use crate::access::authenticate::Identity;
use crate::digest::sha256;

pub(crate) const HOUR_SECONDS: u32 = 3600;
/// Maximum number of managed session policies (AWS: 10).
const SESSION_POLICIES_MAX: usize = 10;
/// Maximum number of sessions in a chain. Each call of a session checks all earlier ones.
const CHAIN_MAX: usize = 16;

impl<'a> ActionContext<'a> {
    pub(crate) fn caller_identity(&self) -> CallerIdentity {
        let (identity, account) = (&self.requester.identity, self.requester.account().to_string());
        CallerIdentity {
            arn: identity.arn().to_owned(),
            user_id: identity.user_id().to_owned(),
            account,
        }
    }

    /// Returns the transitive tags that a new role session inherits from the caller's.
    pub(crate) fn inherited_tags(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        let session = self
            .requester
            .identity
            .session()
            .filter(|_| self.request.action.handler == Handler::AssumeRole);
        let tags = session
            .into_iter()
            .flat_map(|of| of.tags.iter().filter(|(key, _)| of.transitive_tags.contains(*key)));
        tags.map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Like [`new_session`], from the time of the call.
    pub(crate) fn session(&self, kind: SessionKind, of: &Identity<'_>, seconds: u32) -> Session {
        new_session(kind, of, self.requester.now, seconds)
    }

    /// Returns a session of a role that the caller begins.
    pub(crate) fn role_session(
        &self,
        kind: SessionKind,
        role: &Entity,
        name: &str,
        seconds: u32,
    ) -> Result<Session, KmsError> {
        let disabled = || {
            self.requester.denied(
                self.request.action.permission,
                &role.arn,
                "because the role is disabled",
            )
        };
        let of = Identity::of(self.state, role).ok_or_else(disabled)?;
        Ok(Session {
            source: self.requester.identity.source(),
            arn: Some(Session::role_session_arn(&of.principal.arn, name)),
            user_id: format!("{}:{name}", role.id),
            web_identity: self.requester.identity.session().and_then(|of| of.web_identity.clone()),
            ..self.session(kind, &of, seconds)
        })
    }

    /// Returns the access key and the expiry of the first session in the caller's chain.
    fn first_session(&self) -> Option<(&str, Timestamp)> {
        let key = self.requester.identity.access_key?;
        let id = key.session.as_ref()?.first.as_ref().unwrap_or(&key.id);
        Some((id, self.state.access_key(id)?.session.as_ref()?.expires))
    }
}

/// Returns a session with the permissions of `of`, without policies and tags.
pub(super) fn new_session(
    kind: SessionKind,
    of: &Identity<'_>,
    now: Timestamp,
    seconds: u32,
) -> Session {
    Session {
        kind,
        principal: of.reference(),
        source: of.source(),
        first: None,
        disablings: 0,
        token_hash: [0; 32],
        issued: now,
        expires: Timestamp(now.0 + i64::from(seconds) * 1000),
        arn: None,
        user_id: of.id().to_owned(),
        policy: None,
        policy_arns: BTreeSet::new(),
        tags: BTreeMap::new(),
        transitive_tags: BTreeSet::new(),
        ancestors: Vec::new(),
        web_identity: of.session().and_then(|session| session.web_identity.clone()),
    }
}

/// Returns the duration that a request asks for, if the role allows it.
pub(super) fn role_session_seconds(
    request: &ActionRequest,
    role: &Entity,
) -> Result<u32, KmsError> {
    match request.number(p::DurationSeconds).unwrap_or(HOUR_SECONDS) {
        seconds if seconds > role.session_seconds_max => {
            Err(too_long("MaxSessionDuration set for this role"))
        }
        seconds => Ok(seconds),
    }
}

fn too_long(limit: &str) -> KmsError {
    KmsError::validation(format!("The requested DurationSeconds exceeds the {limit}."))
}

/// Adds the managed policies in a request, and checks the limits of all session policies.
pub(super) fn add_session_policies(
    state: &State,
    request: &ActionRequest,
    role: &Entity,
    session: &mut Session,
) -> Result<(), KmsError> {
    session.policy_arns = request.list(p::PolicyArns).map(str::to_owned).collect();
    let chars = session.policy.as_ref().map_or(0, Document::chars);
    if chars > SESSION_POLICY_CHARS_MAX {
        return Err(packed_policy_too_large(chars, SESSION_POLICY_CHARS_MAX));
    }
    if session.policy_arns.len() > SESSION_POLICIES_MAX {
        return Err(KmsError::validation(format!(
            "A session can have at most {SESSION_POLICIES_MAX} managed policies."
        )));
    }
    let exists = |arn: &str| {
        let policy = state.entity(&role.home, arn).filter(|found| found.kind == EntityKind::Policy);
        policy.is_some_and(|policy| {
            policy.account == role.account || arn.starts_with(BUILT_IN_PREFIX)
        })
    };
    match session.policy_arns.iter().find(|arn| !exists(arn)) {
        Some(arn) => Err(KmsError::malformed_policy(format!(
            "Policy {arn} does not exist in the role's account."
        ))),
        None => Ok(()),
    }
}

/// Returns the response with the credentials of a session.
pub(super) fn session_response(
    id: &str,
    secret: &str,
    token: &str,
    session: &Session,
) -> IssuedSession {
    let credentials = SessionCredentials {
        access_key_id: id.to_owned(),
        secret_access_key: SecretText(secret.to_owned()),
        session_token: SecretText(token.to_owned()),
        expiration: date(session.expires),
    };
    let mut response = IssuedSession { credentials, ..IssuedSession::default() };
    let arn = session.arn.as_deref().unwrap_or(session.principal.arn.as_str());
    match session.kind {
        SessionKind::User => {}
        SessionKind::Role | SessionKind::WebIdentity(()) => {
            response.assumed_role_user = Some(AssumedRoleUser {
                arn: arn.to_owned(),
                assumed_role_id: session.user_id.clone(),
            });
        }
        _ => response.arn = Some(arn.to_owned()),
    }
    response
}

impl<E: NodeEnv> Identities<E> {
    /// Stores a session with `command`, and returns a response with its credentials. The session
    /// derives from the caller's credential too.
    pub(crate) async fn issue_session(
        &self,
        ctx: &ActionContext<'_>,
        mut session: Session,
        command: impl FnOnce(NewSession) -> Command,
    ) -> Result<IssuedSession, KmsError> {
        session.ancestors.extend(ancestors(ctx.state, &ctx.requester.identity, ctx.caller));
        if session.kind == SessionKind::Role && session.ancestors.len() > CHAIN_MAX {
            return Err(KmsError::limit_exceeded(format!(
                "a chain can have at most {CHAIN_MAX} sessions: assume the role with an earlier one"
            )));
        }
        let ends = session.ancestors.iter().map(|one| one.ends);
        session.expires = ends.fold(session.expires, Timestamp::min);
        let is_in_aws = matches!(session.kind, SessionKind::User | SessionKind::Role);
        // Linked Regions learn the secret only if they know the caller's too.
        let replicated = is_in_aws
            && session.principal.home == ctx.state.region_id()
            && ctx.requester.identity.is_local(ctx.state)
            && ctx.requester.identity.access_key.is_some_and(|key| key.replication.is_some());
        let origin = (crate::access::holders::holders_of(ctx.state, ctx.caller), replicated);
        self.store_session(ctx.state, session, origin, ctx.deadline, command).await
    }

    /// Generates the credentials of a session, stores it, and returns a response with them.
    pub(super) async fn store_session(
        &self,
        state: &State,
        session: Session,
        (obtained_by, replicated): (Holders, bool),
        deadline: Duration,
        command: impl FnOnce(NewSession) -> Command,
    ) -> Result<IssuedSession, KmsError> {
        let (id, secret, sealed) = self.generate_access_key(state, "ASIA").await?;
        let token = new_session_token(&*self.host.entropy);
        self.keep_for_retry(state, &token).await?;
        let session = Arc::new(Session {
            disablings: state.disablings(&session),
            token_hash: sha256(token.as_bytes()),
            ..session
        });
        self.host
            .change(
                deadline,
                command(NewSession {
                    obtained_by,
                    id: id.clone(),
                    secret: sealed,
                    replicated,
                    session: Arc::clone(&session),
                }),
            )
            .await?;
        Ok(session_response(&id, &secret, &token, &session))
    }

    pub(crate) async fn assume_role(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<IssuedSession, KmsError> {
        let (request, role) = (ctx.request, ctx.target()?);
        let is_chained = ctx.requester.identity.principal.arn.kind() == EntityKind::Role;
        if is_chained && request.number(p::DurationSeconds) > Some(HOUR_SECONDS) {
            return Err(too_long("1 hour session limit for roles assumed by role chaining"));
        }
        let (name, seconds) =
            (request.text(p::RoleSessionName), role_session_seconds(request, role)?);
        let mut session = ctx.role_session(SessionKind::Role, role, name, seconds)?;
        if request.get(p::Policy).is_some() {
            let policy = self.policy_in(ctx, p::Policy, PolicyKind::Identity, "session policy");
            session.policy = Some(policy.await?);
        }
        add_session_policies(ctx.state, request, role, &mut session)?;
        // Sessions must not renew each other forever.
        if let Some((id, expires)) = ctx.first_session() {
            session.first = Some(id.to_owned());
            session.expires = session
                .expires
                .min(Timestamp(expires.0.saturating_add(i64::from(HOUR_SECONDS) * 1000)));
        }
        session.tags = ctx.tags.clone();
        for name in
            request.list(p::TransitiveTagKeys).chain(ctx.inherited_tags().map(|(key, _)| key))
        {
            let unknown = || {
                let message =
                    format!("The transitive tag key '{name}' must be the key of a session tag.");
                KmsError::new(ErrorCode::TagException, message)
            };
            session.transitive_tags.insert(
                ctx.tags.keys().find(|key| eq_ignore_case(key, name)).ok_or_else(unknown)?.clone(),
            );
        }
        self.issue_session(ctx, session, Command::CreateSession).await
    }

    pub(crate) async fn get_session_token(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<IssuedSession, KmsError> {
        let seconds = ctx.request.number(p::DurationSeconds).unwrap_or(12 * HOUR_SECONDS);
        self.issue_session(
            ctx,
            ctx.session(SessionKind::User, &ctx.requester.identity, seconds),
            Command::CreateSession,
        )
        .await
    }
}
