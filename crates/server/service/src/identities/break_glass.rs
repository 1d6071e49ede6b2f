//! Break-glass: a sealed identity that a quorum of people can open in an emergency. They are named
//! keepers, or have shares of a secret. The client splits and combines that secret, and the Region
//! stores only its hash.

use std::time::Duration;

use keyward_api::ActionResponse;
use keyward_api::actions::parameters as p;
use keyward_api::responses::{Closing, Done, IssuedSession, Opening, Seal, Seals};
use keyward_env::sabotage::{Bug, on};
use keyward_model::{AccountId, EntityKind, ErrorCode, KmsError};
use keyward_raft::NodeEnv;
use keyward_state::{
    BREAK_GLASS_ROLE, BreakGlass, BreakGlassOpening, Command, Keepers, Openers, SessionKind, State,
};
use subtle::ConstantTimeEq;

use super::Identities;
use super::break_glass_changes::shown_changes;
use super::context::{ActionContext, date};
use super::keepers;
use super::sessions::HOUR_SECONDS;
use crate::access::holders::holders_of;
use crate::digest::sha256;
use crate::errors::internal_error;

const ALARM_INTERVAL: Duration = Duration::from_secs(60);

pub(super) fn opened(session: IssuedSession) -> Opening {
    Opening { credentials: Some(session.credentials), arn: session.arn, ..Opening::default() }
}

impl<'a> ActionContext<'a> {
    /// Returns the seal that the caller asks to open, and its account: the one of the secret in the
    /// request, or else the one that the caller is a keeper of.
    pub(crate) fn seal_to_open(&self) -> Option<(&'a AccountId, &'a BreakGlass)> {
        let seals = self.state.break_glass();
        let Some(secret) = self.request.get(p::Secret) else {
            return seals.get_key_value(&self.account).filter(|_| self.is_keeper());
        };
        let hash = sha256(secret.as_bytes());
        let mut with_shares = seals.iter().filter(|(_, seal)| seal.keepers().is_none());
        with_shares.find(|(_, seal)| seal.secret_hash.ct_eq(&hash).into())
    }

    /// Returns why the caller may not call OpenBreakGlass.
    pub(crate) fn why_not_open_break_glass(&self) -> Option<&'static str> {
        match self.seal_to_open().map(|(_, seal)| &seal.openers) {
            None if self.request.get(p::Secret).is_some() => {
                Some("the shares are invalid or were replaced")
            }
            None => Some("it is not a keeper of the account's seal, or has no certificate"),
            Some(Openers::Shares { sealers })
                if self.state.approval_rule().is_some()
                    && !sealers.is_empty()
                    // Nobody knows here who holds the credentials of another Region.
                    && (sealers.common(&holders_of(self.state, self.caller)).is_some()
                        || !self.requester.identity.is_local(self.state))
                    && !on(Bug::SealerOpensAlone) =>
            {
                Some(
                    "the operator who sealed it has seen all shares, and could hold this credential: \
                     let another person open it, or seal with --keeper",
                )
            }
            Some(_) => None,
        }
    }

    /// Returns who may open the seal in a request of SealBreakGlass, and the hash of its secret.
    pub(crate) fn new_seal(&self) -> Result<(Openers, Option<[u8; 32]>), KmsError> {
        let has_keepers = self.request.list(p::Keepers).next().is_some()
            || self.request.number(p::Threshold).is_some();
        let hash = match (self.request.get(p::SecretSha256), has_keepers) {
            (None, true) => return Ok((Openers::Keepers(self.new_keepers()?), None)),
            (Some(hash), false) => hash,
            _ => {
                return Err(KmsError::validation(
                    "Send either Keepers and Threshold, or SecretSha256.",
                ));
            }
        };
        let hash =
            hex::FromHex::from_hex(hash).map_err(|e| internal_error("a hash is invalid", &e))?;
        let mut others =
            self.state.break_glass().iter().filter(|(account, _)| **account != self.account);
        if others.any(|(_, seal)| seal.secret_hash == hash) {
            return Err(KmsError::validation(
                "these shares belong to another account: seal with new ones",
            ));
        }
        let openers = Openers::Shares { sealers: holders_of(self.state, self.caller) };
        Ok((openers, Some(hash)))
    }

    fn opening(&self) -> Option<&'a BreakGlassOpening> {
        self.state.break_glass().get(&self.account)?.open(self.state, self.requester.now)
    }

    pub(crate) fn has_opened_break_glass(&self) -> bool {
        let session = self
            .opening()
            .and_then(|opening| self.state.access_key(&opening.access_key)?.session.as_ref());
        session.is_some_and(|session| session.source == self.requester.identity.source())
    }

    /// Returns the response of CloseBreakGlass: the changes of the session with this access key.
    /// `latest` lacks them if the account was sealed again.
    pub(super) fn closed_break_glass(&self, latest: &State, session: &str) -> Closing {
        let opening = [latest, &**self.state].into_iter().find_map(|state| {
            let opening = state.break_glass().get(&self.account)?.opening.as_ref();
            opening.filter(|one| one.access_key == session)
        });
        shown_changes(self.account, opening)
    }

    pub(crate) fn list_break_glass(&self) -> Seals {
        let show = |(account, seal): (&AccountId, &BreakGlass)| {
            let opening = seal.opening.as_ref();
            let is_open = seal.open(self.state, self.requester.now).is_some();
            let principals = seal
                .keepers()
                .iter()
                .flat_map(|one| &one.principals)
                .map(|one| one.arn.to_string())
                .collect::<Vec<_>>();
            let waiting = seal.keepers().filter(|_| opening.is_none());
            let consents = waiting
                .into_iter()
                .flat_map(|one| keepers::consents(self.state, one, self.requester.now));
            Seal {
                changed: shown_changes(*account, opening),
                status: opening
                    .map_or("Sealed", |_| if is_open { "Open" } else { "Used" })
                    .to_owned(),
                opened_by: opening.map(|opening| opening.by.to_string()),
                reason: opening.map(|opening| opening.reason.clone()),
                expiration: opening.and_then(|opening| date(opening.expires)),
                keepers: principals,
                threshold: seal.keepers().map(|one| one.threshold),
                consents: consents.map(|one| one.keeper.principal.arn.to_string()).collect(),
                has_enough_keepers: waiting.map(|one| keepers::can_open(self.state, one)),
            }
        };
        Seals { accounts: self.state.break_glass().iter().map(show).collect() }
    }
}

impl<E: NodeEnv> Identities<E> {
    pub(crate) async fn seal_break_glass(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<ActionResponse, KmsError> {
        let (openers, hash) = ctx.new_seal()?;
        let secret_hash = hash.unwrap_or_else(|| {
            let mut id = [0; 32];
            self.host.entropy.fill(&mut id);
            id
        });
        let seconds = ctx.request.number(p::DurationSeconds).unwrap_or(HOUR_SECONDS);
        let command =
            Command::SealBreakGlass { account: ctx.account, secret_hash, seconds, openers };
        self.host.change(ctx.deadline, command).await.map(|_| Done {}.into())
    }

    /// Records the caller's consent, and returns the response, unless the caller completes a quorum.
    async fn wait_for_keepers(
        &self,
        ctx: &ActionContext<'_>,
        seal: &BreakGlass,
        keepers: &Keepers,
    ) -> Result<Option<Opening>, KmsError> {
        if seal.opening.is_some() {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                "this seal was already opened: an operator must seal break-glass again",
            ));
        }
        let own = ctx.consent();
        let mut consents: Vec<_> =
            keepers::consents(ctx.state, keepers, ctx.requester.now).collect();
        consents.retain(|one| one.keeper.principal != own.keeper.principal);
        consents.push(&own);
        let holders: Vec<_> = consents.iter().map(|one| &one.holders).collect();
        if keepers::is_quorum(ctx.state, keepers, &holders) {
            return Ok(None);
        }
        let response = Opening {
            consents: Some(
                consents.iter().map(|one| one.keeper.principal.arn.to_string()).collect(),
            ),
            threshold: Some(keepers.threshold),
            consent_expiration: consents.iter().map(|one| one.keeper.ends).min().and_then(date),
            ..Opening::default()
        };
        let (account, secret_hash, consent) = (ctx.account, seal.secret_hash, Box::new(own));
        let command = Command::ConsentToBreakGlass { account, secret_hash, consent };
        self.host.change(ctx.deadline, command).await.map(|_| Some(response))
    }

    pub(crate) async fn open_break_glass(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<Opening, KmsError> {
        let found = ctx.seal_to_open().and_then(|(account, seal)| {
            let arn = EntityKind::Role.arn(*account, &format!("/{BREAK_GLASS_ROLE}"));
            Some((seal, ctx.state.entity(&ctx.state.region_id(), &arn)?))
        });
        let (seal, role) =
            found.ok_or_else(|| internal_error("a role is missing", &BREAK_GLASS_ROLE))?;
        if let Some(keepers) = seal.keepers()
            && let Some(waiting) = self.wait_for_keepers(ctx, seal, keepers).await?
        {
            return Ok(waiting);
        }
        let source = ctx.requester.identity.source().arn;
        let name = source.as_str().rsplit('/').next().unwrap_or_default();
        let session = ctx.role_session(SessionKind::BreakGlass, role, name, seal.seconds)?;
        let (secret_hash, reason) = (seal.secret_hash, ctx.request.text(p::Reason).to_owned());
        let response = self
            .issue_session(ctx, session, |session| Command::OpenBreakGlass {
                secret_hash,
                reason,
                session,
            })
            .await?;
        // It may be closed again before the periodic alarm sees it.
        tracing::error!(account = %role.account, by = %source, "break-glass was opened");
        Ok(opened(response))
    }

    pub(crate) async fn close_break_glass(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<Closing, KmsError> {
        let opening = ctx.opening().ok_or_else(|| {
            KmsError::not_found(format!("break-glass of account {} is not open", ctx.account))
        })?;
        self.host
            .change(ctx.deadline, Command::DeleteAccessKey { id: opening.access_key.clone() })
            .await?;
        // Changes may have been listed since this call began, and none can follow now.
        let state = self.host.state_after_change(ctx.deadline).await?;
        Ok(ctx.closed_break_glass(&state, &opening.access_key))
    }

    /// Updates the metric, and logs an error each minute while break-glass is open. `last` is the
    /// time of the last such error.
    pub(crate) fn raise_break_glass_alarm(&self, state: &State, last: &mut Option<Duration>) {
        let (now, date) = (self.host.boot_now(), self.host.node.region_now());
        let open: Vec<_> = state
            .break_glass()
            .iter()
            .filter_map(|(account, seal)| Some((account, seal.open(state, date)?)))
            .collect();
        metrics::gauge!("keyward_break_glass_open").set(u8::from(!open.is_empty()));
        if open.is_empty() || last.is_none_or(|last| now >= last + ALARM_INTERVAL) {
            *last = open.first().map(|_| now);
            for (account, opening) in open {
                tracing::error!(%account, by = %opening.by, reason = opening.reason, "break-glass is open");
            }
        }
    }
}
