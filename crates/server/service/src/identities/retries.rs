//! The responses to retries of actions whose change was made.

use keyward_api::ActionResponse;
use keyward_api::actions::parameters as p;
use keyward_api::actions::{Handler, Write};
use keyward_api::responses::{Done, OneVersion, Opening};
use keyward_hsm::{CallerSecret, Purpose};
use keyward_model::KmsError;
use keyward_raft::NodeEnv;
use keyward_state::{Receipt, Reply, SealedToken, State, Subject};
use zeroize::Zeroizing;

use super::Identities;
use super::context::ActionContext;
use super::iam_read::version;
use super::iam_write::access_key_response;
use super::sessions::session_response;
use crate::access::authenticate::authenticate;
use crate::access::call::Caller;
use crate::errors::{hsm_error, internal_error};
use crate::host::invocation;

impl<E: NodeEnv> Identities<E> {
    /// Seals the token of a new session for a retry, if the call can have one.
    pub(super) async fn keep_for_retry(&self, state: &State, token: &str) -> Result<(), KmsError> {
        if invocation::call_id().is_some() {
            let domain_key = self.host.active_domain_key(state).await?;
            let sealed = self.host.hsm.seal_secret(
                domain_key,
                Purpose::Caller(CallerSecret::SessionToken),
                token.as_bytes(),
            );
            invocation::keep_session_token(sealed.map_err(|e| hsm_error(&e))?);
        }
        Ok(())
    }

    /// Returns the response of the attempt that made the change.
    pub(crate) async fn repeat_response(
        &self,
        ctx: &ActionContext<'_>,
        receipt: &Receipt,
    ) -> Result<ActionResponse, KmsError> {
        let (request, action) = (ctx.request, ctx.request.action);
        match (action.handler, &receipt.subject, &receipt.reply) {
            (_, Subject::Credentials(id), _) => self.repeat_credentials(ctx, id, receipt).await,
            (_, Subject::Entity(entity), _) if action.name() != "UpdateRole" => {
                Ok(ctx.describe(entity))
            }
            (Handler::Write(_, Write::AddVersion), _, Reply::PolicyVersion(number, created)) => {
                let is_default = request.flag(p::SetAsDefault);
                Ok(OneVersion { policy_version: version(*number, is_default, *created) }.into())
            }
            (Handler::Write(_, Write::SetProviderKeys), ..) => {
                Ok(ctx.updated_provider_keys().into())
            }
            (Handler::CloseBreakGlass, Subject::ClosedBreakGlass(session), _) => {
                Ok(ctx.closed_break_glass(ctx.state, &session.id).into())
            }
            // A retry of a keeper's consent to open break-glass.
            (Handler::OpenBreakGlass, ..) => Ok(Opening::default().into()),
            _ => Ok(Done {}.into()),
        }
    }

    /// Returns the credentials that an earlier attempt has created, unless they were revoked.
    async fn repeat_credentials(
        &self,
        ctx: &ActionContext<'_>,
        id: &str,
        receipt: &Receipt,
    ) -> Result<ActionResponse, KmsError> {
        let state = &**ctx.state;
        // Another Region can reuse the id of a deleted access key.
        let key = state.access_key(id).filter(|key| {
            state.foreign_replication(key).is_none()
                && authenticate(state, &Caller::of_stored_key(key), self.host.now()).is_ok()
        });
        let key = key.ok_or_else(|| {
            KmsError::access_denied(format!(
                "an earlier attempt of this call has created the access key {id}, which is no \
                 longer valid: make a new call"
            ))
        })?;
        let secret = self.open_text(state, &key.secret, CallerSecret::AccessKey).await?;
        match key.session.as_ref().zip(receipt.attempt.session_token.as_ref()) {
            Some((session, token)) => {
                let token = self.open_text(state, token, CallerSecret::SessionToken).await?;
                let issued = session_response(id, &secret, &token, session);
                Ok(match ctx.request.action.handler {
                    Handler::OpenBreakGlass => super::break_glass::opened(issued).into(),
                    _ => issued.into(),
                })
            }
            None => Ok(access_key_response(ctx.target()?, id, &secret, key.created)),
        }
    }

    async fn open_text(
        &self,
        state: &State,
        sealed: &SealedToken,
        kind: CallerSecret,
    ) -> Result<Zeroizing<String>, KmsError> {
        let damaged = || internal_error("a sealed secret is damaged", &format!("{kind:?}"));
        self.host.open_domain_key(state, sealed.domain_key_id().ok_or_else(damaged)?).await?;
        let secret = self.host.hsm.open_caller_secret(kind, sealed).map_err(|e| hsm_error(&e))?;
        let text = std::str::from_utf8(secret.expose()).map_err(|_| damaged())?;
        Ok(Zeroizing::new(text.to_owned()))
    }
}
