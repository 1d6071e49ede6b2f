//! Break-glass: a sealed identity that a quorum of people can open in an emergency. The client
//! splits and combines the secret, and the Region stores only its hash.

use std::time::Duration;

use keyward_env::Env;
use keyward_model::{AccountId, EntityKind, KmsError};
use keyward_state::{BREAK_GLASS_ROLE, BreakGlass, BreakGlassOpening, Command, SessionKind, State};
use serde_json::{Value as Json, json};
use subtle::ConstantTimeEq;

use super::Identities;
use super::context::{ActionContext, date};
use super::sessions::HOUR_SECONDS;
use crate::digest::sha256;
use crate::errors::internal_error;

const ALARM_INTERVAL: Duration = Duration::from_secs(60);

impl<'a> ActionContext<'a> {
    /// Returns the seal that the secret in the request opens, and its account.
    pub(crate) fn seal_of_secret(&self) -> Option<(&'a AccountId, &'a BreakGlass)> {
        let hash = sha256(self.request.text("Secret").as_bytes());
        self.state.break_glass.iter().find(|(_, seal)| seal.secret_hash.ct_eq(&hash).into())
    }

    fn opening(&self) -> Option<&'a BreakGlassOpening> {
        self.state.break_glass.get(&self.account)?.open(self.state, self.requester.now)
    }

    pub(crate) fn has_opened_break_glass(&self) -> bool {
        let session = self
            .opening()
            .and_then(|opening| self.state.access_key(&opening.access_key)?.session.as_ref());
        session.is_some_and(|session| session.source == self.requester.identity.source())
    }

    pub(crate) fn list_break_glass(&self) -> Json {
        let show = |(account, seal): (&AccountId, &BreakGlass)| {
            let opening = seal.opening.as_ref();
            let is_open = seal.open(self.state, self.requester.now).is_some();
            json!({
                "Account": account.to_string(),
                "Status": opening.map_or("Sealed", |_| if is_open { "Open" } else { "Used" }),
                "OpenedBy": opening.map(|opening| &opening.by),
                "Reason": opening.map(|opening| &opening.reason),
                "Expiration": opening.map(|opening| date(opening.expires)),
            })
        };
        json!({"Accounts": self.state.break_glass.iter().map(show).collect::<Json>()})
    }
}

impl<E: Env> Identities<E> {
    pub(crate) async fn seal_break_glass(&self, ctx: &ActionContext<'_>) -> Result<Json, KmsError> {
        let secret_hash = hex::FromHex::from_hex(ctx.request.text("SecretSha256"))
            .map_err(|e| internal_error("a hash is invalid", &e))?;
        if ctx
            .state
            .break_glass
            .iter()
            .any(|(account, seal)| *account != ctx.account && seal.secret_hash == secret_hash)
        {
            return Err(KmsError::validation(
                "these shares belong to another account: seal with new ones",
            ));
        }
        let seconds = ctx.request.number("DurationSeconds").unwrap_or(HOUR_SECONDS);
        self.host
            .change(
                ctx.deadline,
                Command::SealBreakGlass { account: ctx.account, secret_hash, seconds },
            )
            .await?;
        Ok(json!({}))
    }

    pub(crate) async fn open_break_glass(&self, ctx: &ActionContext<'_>) -> Result<Json, KmsError> {
        let found = ctx.seal_of_secret().and_then(|(account, seal)| {
            let arn = EntityKind::Role.arn(*account, &format!("/{BREAK_GLASS_ROLE}"));
            Some((seal, ctx.state.entity(&ctx.state.region_id(), &arn)?))
        });
        let (seal, role) =
            found.ok_or_else(|| internal_error("a role is missing", &BREAK_GLASS_ROLE))?;
        let source = ctx.requester.identity.source().arn;
        let name = source.as_str().rsplit('/').next().unwrap_or_default();
        let session = ctx.role_session(SessionKind::BreakGlass, role, name, seal.seconds)?;
        let (secret_hash, reason) = (seal.secret_hash, ctx.request.text("Reason").to_owned());
        let response = self
            .issue_session(ctx, session, |session| Command::OpenBreakGlass {
                secret_hash,
                reason,
                session,
            })
            .await?;
        // It may be closed again before the periodic alarm sees it.
        tracing::error!(account = %role.account, by = %source, "break-glass was opened");
        Ok(response)
    }

    pub(crate) async fn close_break_glass(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<Json, KmsError> {
        let opening = ctx.opening().ok_or_else(|| {
            KmsError::not_found(format!("break-glass of account {} is not open", ctx.account))
        })?;
        self.host
            .change(ctx.deadline, Command::DeleteAccessKey { id: opening.access_key.clone() })
            .await?;
        Ok(json!({}))
    }

    /// Updates the metric, and logs an error each minute while break-glass is open. `last` is the
    /// time of the last such error.
    pub(crate) fn raise_break_glass_alarm(&self, state: &State, last: &mut Option<Duration>) {
        let (now, date) = (self.host.boot_now(), self.host.node.region_now());
        let open: Vec<_> = state
            .break_glass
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
