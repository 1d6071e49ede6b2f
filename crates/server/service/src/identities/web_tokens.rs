//! Verifies the token of AssumeRoleWithWebIdentity. Until that has succeeded, the caller is a
//! stranger.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keyward_audit::{Actor, TokenSubject};
use keyward_model::{EntityKind, ErrorCode, KmsError, PrincipalArn};
use keyward_oidc::{Claims, Token, TokenError};
use keyward_raft::NodeEnv;
use keyward_state::{Entity, State, WebIdentity};
use zeroize::Zeroizing;

use super::Identities;
use crate::issuers::Issuers;

/// A token, and what decides how it is verified.
#[derive(Clone, Copy)]
pub(crate) struct PresentedToken<'a> {
    pub(crate) text: &'a str,
    /// The role that the caller asks for. It need not exist.
    pub(crate) role: &'a PrincipalArn,
    /// The caller's network. Networks take turns.
    pub(crate) network: u64,
    pub(crate) deadline: Duration,
    /// Receives the subject of a token that the issuer has signed, but that is expired, early or for
    /// another audience.
    pub(crate) refused: &'a OnceLock<Actor>,
}

/// What a valid token proves.
pub(crate) struct VerifiedToken {
    pub(crate) identity: Arc<WebIdentity>,
    pub(crate) claims: Claims,
    /// The state after the verification, which may have waited for the issuer.
    pub(crate) state: Arc<State>,
}

fn invalid(message: String) -> KmsError {
    KmsError::new(ErrorCode::InvalidIdentityTokenException, message)
}

fn rejected(error: TokenError) -> KmsError {
    match error {
        TokenError::Expired { .. } => {
            KmsError::new(ErrorCode::ExpiredIdentityTokenException, error.to_string())
        }
        _ => invalid(error.to_string()),
    }
}

impl<E: NodeEnv> Identities<E> {
    /// Verifies a token with a provider of the role's account. No error depends on whether the role
    /// exists.
    pub(crate) async fn verify_token(
        &self,
        issuers: &Arc<Issuers<E>>,
        state: &State,
        presented: PresentedToken<'_>,
    ) -> Result<VerifiedToken, KmsError> {
        let token = Token::parse(presented.text).map_err(rejected)?;
        let (account, issuer) = (presented.role.account(), token.issuer());
        let arn = EntityKind::OidcProvider.arn(account, &format!("/{}", issuer.name()));
        let first = state.entities_at(&arn).next().ok_or_else(|| {
            invalid(format!("No OpenIDConnect provider found in your account for {issuer}"))
        })?;
        // Linked Regions can each have a provider with this ARN. A role trusts only that of its own.
        let home = state.entities_at(presented.role.as_str()).next().map(|role| role.home);
        let other = state.entities_at(&arn).skip(1).find(|provider| Some(provider.home) == home);
        let verify = |provider| self.verify_with(issuers, state, provider, &token, presented);
        if let Some(provider) = other
            && let Ok(verified) = verify(provider).await
        {
            return Ok(verified);
        }
        verify(first).await
    }

    async fn verify_with(
        &self,
        issuers: &Arc<Issuers<E>>,
        state: &State,
        provider: &Arc<Entity>,
        token: &Token<'_>,
        PresentedToken { text, role, network, deadline, refused }: PresentedToken<'_>,
    ) -> Result<VerifiedToken, KmsError> {
        let keys = match token.check_time(self.host.node.region_now()) {
            Ok(()) => issuers.keys_for(state, provider, token.key_id(), deadline).await?,
            // No key can make it valid, so it must not use up the fetch that a new key needs.
            Err(error) => issuers.known_keys(state, provider).ok_or_else(|| rejected(error))?,
        };
        let turns = self.action_limits.token_checks.enter(network).await;
        let (text, now) = (Zeroizing::new(text.to_owned()), self.host.node.region_now());
        let stored = Arc::clone(provider);
        // A signature can take a millisecond, and anybody can ask for one to be checked.
        let verify = move || {
            let _turns = turns;
            let client_ids = stored.provider.iter().flat_map(|one| one.client_ids.keys());
            let token = Token::parse(&text).map_err(|error| (error, None))?;
            token.verify(&keys, client_ids, now).map_err(|error| match error {
                TokenError::Expired { .. } | TokenError::Early { .. } | TokenError::Audience => {
                    (error, token.signed_names(&keys))
                }
                _ => (error, None),
            })
        };
        let claims = self.host.env().blocking(verify).await.map_err(|(error, signed)| {
            if let Some((subject, audience)) = &signed {
                let (provider, issuer) = (provider.arn.as_str(), provider.name());
                let names = TokenSubject { provider, issuer, subject, audience };
                refused.get_or_init(|| Actor::of_web_identity(role, names));
            }
            rejected(error)
        })?;

        let state = self.host.admit(deadline).await?;
        let keys_changed = |entity: &Entity| Some(entity.provider.as_ref()?.keys_changed);
        let current = state
            .entity(&provider.home, &provider.arn)
            .filter(|now| now.id == provider.id && keys_changed(now) == keys_changed(provider));
        let added = current.and_then(|now| now.provider.as_ref()?.client_ids.get(&claims.audience));
        let audience_added = *added.ok_or_else(|| {
            let message = "the provider has changed while the token was verified: try again";
            KmsError::new(ErrorCode::DependencyTimeoutException, message)
        })?;
        let identity = Arc::new(WebIdentity {
            provider: provider.arn.clone(),
            provider_home: provider.home,
            provider_id: provider.id.clone(),
            subject: claims.subject.clone(),
            audience: claims.audience.clone(),
            audience_added,
            original_audiences: claims.original_audiences.clone(),
            methods: claims.methods.clone(),
        });
        Ok(VerifiedToken { identity, claims, state })
    }
}
