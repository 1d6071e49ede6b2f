//! Logs in to a token. Tokens lock their user out after a few wrong PINs, so the nodes take turns
//! through Raft, and none tries a PIN that a token has rejected.

use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_hsm::StoreCredential;
use keyward_key_store::{Fault, StoreError, Token};
use keyward_model::{ConnectionErrorCode, ErrorCode};
use keyward_raft::NodeEnv;
use keyward_state::{ClaimResult, KeyStoreCommand, LoginOutcome, Reply};

use super::KeyStores;
use super::connection::{NotConnected, PAUSE_MIN};
use super::link::Link;
use super::slot::Slot;

/// How long other nodes respect a claim.
const CLAIM_VALID_MS: u32 = 30_000;
/// A login begins at most this long after the node has asked for its claim, and takes at most
/// [`LOGIN_TIMEOUT`]. That leaves time to report it.
const CLAIM_AGE_MAX: Duration = Duration::from_secs(6);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a node looks whether another node's claim has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a node waits for the calls in flight of its earlier link, which keep that link's login.
const LOGOUT_TIMEOUT: Duration = Duration::from_secs(3);

fn outcome_of(result: &Result<(), StoreError>) -> LoginOutcome {
    match result.as_ref().map_err(|error| error.fault) {
        Ok(()) => LoginOutcome::Accepted,
        Err(Fault::Credentials) => LoginOutcome::Rejected(ConnectionErrorCode::InvalidCredentials),
        Err(Fault::LockedOut) => LoginOutcome::Rejected(ConnectionErrorCode::UserLockedOut),
        Err(
            Fault::LoggedIn
            | Fault::NoUser
            | Fault::NotAllowed
            | Fault::Configuration
            | Fault::Busy,
        ) => LoginOutcome::NotTried,
        Err(_) => LoginOutcome::Unknown,
    }
}

impl<E: NodeEnv> KeyStores<E> {
    /// Tries the PIN at most once. Once it has asked for a claim, it goes on if the link is retired,
    /// because the Region must learn the outcome.
    pub(super) async fn log_in(
        &self,
        slot: &Slot,
        link: &Link,
        token: &dyn Token,
    ) -> Result<(), NotConnected> {
        let _only = link.unless_retired(slot.login.lock()).await.ok_or(NotConnected::Later)?;
        let pin = self.credential(&link.store).await?;
        if on(Bug::LoginWithoutClaim) {
            return self.try_pin(token, &pin).await.map_err(NotConnected::Login);
        }
        let mut claim = [0; 16];
        self.host.entropy.fill(&mut claim);
        let (store, revision, node) = (link.store.id, link.store.revision, self.host.node.id());
        let is_granted = loop {
            link.unless_retired(self.wait_for_turn(link)).await.ok_or(NotConnected::Later)?;
            let (asked, valid_ms) = (self.host.boot_now(), CLAIM_VALID_MS);
            let command = KeyStoreCommand::ClaimLogin { store, revision, node, claim, valid_ms };
            match self.host.change(self.host.step_deadline(), command.into()).await {
                Ok(Reply::Login(ClaimResult::Granted)) => {
                    break self.host.boot_now() < asked + CLAIM_AGE_MAX && !link.is_retired();
                }
                Ok(Reply::Login(ClaimResult::Busy)) => self.host.env().sleep(POLL_INTERVAL).await,
                Err(error) if error.outcome_unknown => break false,
                _ => return Err(NotConnected::Later),
            }
        };
        if !is_granted {
            self.report_login(link, claim, LoginOutcome::NotTried).await;
            return Err(NotConnected::Later);
        }
        let result = self.try_pin(token, &pin).await;
        drop(pin);
        // The report may retire the link, and operators must find the cause then.
        slot.troubles.lock().connection = result.clone().err();
        self.report_login(link, claim, outcome_of(&result)).await;
        result.map_err(NotConnected::Login)
    }

    /// Waits until this node's state is current, and has no claim of another node.
    async fn wait_for_turn(&self, link: &Link) {
        let node = &self.host.node;
        let is_free = || {
            let Ok(state) = node.admit_now() else { return false };
            let claim = state.key_store(&link.store.id).and_then(|store| store.claim.as_ref());
            claim.is_none_or(|claim| claim.node == node.id() || claim.expires < self.host.stamp())
        };
        while !is_free() && !node.is_stopped() {
            self.host.env().sleep(POLL_INTERVAL).await;
        }
    }

    async fn try_pin(&self, token: &dyn Token, pin: &StoreCredential) -> Result<(), StoreError> {
        let patience = self.host.boot_now() + LOGOUT_TIMEOUT;
        let login = async {
            loop {
                match pin.log_in(token).await {
                    // The token has not seen the PIN.
                    Err(e) if e.fault == Fault::LoggedIn && self.host.boot_now() < patience => {
                        self.host.env().sleep(PAUSE_MIN).await;
                    }
                    result => return result,
                }
            }
        };
        self.within(LOGIN_TIMEOUT, login).await
    }

    /// Ends a claim. Repeats that until a leader has responded.
    async fn report_login(&self, link: &Link, claim: [u8; 16], outcome: LoginOutcome) {
        let (store, generation) = (link.store.id, link.store.generation);
        while !self.host.node.is_stopped() {
            let command = KeyStoreCommand::ReportLogin { store, generation, claim, outcome };
            match self.host.change(self.host.step_deadline(), command.into()).await {
                Err(error) if error.code == ErrorCode::DependencyTimeoutException => {
                    tracing::debug!(%store, %error, "failed to report a login; trying again");
                }
                _ => return,
            }
            self.host.env().sleep(PAUSE_MIN).await;
        }
    }
}
