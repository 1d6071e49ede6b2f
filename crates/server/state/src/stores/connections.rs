//! Connection states, and the claims with which nodes take turns to try a PIN. A token locks its
//! user out after a few wrong PINs, so the whole Region tries a wrong one once.

use keyward_model::{ConnectionErrorCode, ConnectionState, CustomKeyStoreId, NodeId, Timestamp};

use super::command::LoginOutcome;
use super::rows::{KeyStore, LoginClaim, PinStatus};
use crate::outcome::{ClaimResult, DONE, Outcome, Reply};
use crate::stores::StoresPart;
use crate::tx::Tx;

/// The longest claim, in milliseconds.
const CLAIM_MS_MAX: u32 = 300_000;

impl KeyStore {
    fn record_login(&mut self, generation: u64, outcome: LoginOutcome) {
        if generation != self.generation {
            return;
        }
        match (outcome, self.pin) {
            (LoginOutcome::Accepted, PinStatus::Untried) => self.pin = PinStatus::Accepted,
            (LoginOutcome::Rejected(error), _) => {
                self.pin = PinStatus::Rejected(error);
                self.fail(error);
            }
            // The PIN may be wrong, so only a person may have it tried again.
            (LoginOutcome::Unknown, PinStatus::Untried) => {
                self.fail(ConnectionErrorCode::InternalError);
            }
            _ => {}
        }
    }
}

impl Tx<'_, StoresPart> {
    pub(crate) fn connect(&mut self, mut store: KeyStore) -> Outcome {
        if store.is_active() {
            return DONE;
        }
        if store.connection != ConnectionState::Disconnected {
            return Err(store.invalid_state("disconnect it, repair the cause, and connect it"));
        }
        store.claim.take_if(|claim| claim.expires <= self.now);
        store.enter(ConnectionState::Connecting, None);
        let is_offered = |cluster| {
            self.state.hsm(cluster).is_some_and(|it| it.accounts.contains(&store.account))
        };
        if !store.cluster().is_none_or(is_offered) {
            store.fail(ConnectionErrorCode::ClusterNotFound);
        } else if let PinStatus::Rejected(error) = store.pin {
            store.fail(error);
        }
        self.put_key_store(store);
        DONE
    }

    pub(crate) fn disconnect(&mut self, mut store: KeyStore) -> Outcome {
        if store.connection == ConnectionState::Disconnected {
            return Err(store.invalid_state("there is nothing to disconnect"));
        }
        store.enter(ConnectionState::Disconnected, None);
        self.put_key_store(store);
        DONE
    }

    pub(crate) fn report_connection(
        &mut self,
        id: &CustomKeyStoreId,
        revision: u64,
        error: Option<ConnectionErrorCode>,
    ) -> Outcome {
        let attempt = (revision, ConnectionState::Connecting);
        let store = self.state.key_store(id).filter(|it| (it.revision, it.connection) == attempt);
        let Some(mut store) = store.map(|store| KeyStore::clone(store)) else { return DONE };
        match error {
            None => store.connection = ConnectionState::Connected,
            Some(error) => store.fail(error),
        }
        self.put_key_store(store);
        DONE
    }

    pub(crate) fn claim_login(
        &mut self,
        store: &CustomKeyStoreId,
        revision: u64,
        node: NodeId,
        id: [u8; 16],
        valid_ms: u32,
    ) -> Outcome {
        let store = self.state.key_store(store).filter(|store| {
            store.is_active() && store.revision == revision && store.cluster().is_some()
        });
        let Some(mut store) = store.map(|store| KeyStore::clone(store)) else {
            return Ok(Reply::Login(ClaimResult::Refused));
        };
        if let Some(earlier) = store.claim.take().filter(|earlier| earlier.id != id) {
            if earlier.node != node && self.now < earlier.expires {
                return Ok(Reply::Login(ClaimResult::Busy));
            }
            store.record_login(earlier.generation, LoginOutcome::Unknown);
        }
        let expires = Timestamp(self.now.0.saturating_add(valid_ms.min(CLAIM_MS_MAX).into()));
        let claim = LoginClaim { id, node, generation: store.generation, expires };
        store.claim = store.is_active().then_some(claim);
        let result = if store.is_active() { ClaimResult::Granted } else { ClaimResult::Refused };
        self.put_key_store(store);
        Ok(Reply::Login(result))
    }

    pub(crate) fn report_login(
        &mut self,
        store: &CustomKeyStoreId,
        generation: u64,
        id: &[u8; 16],
        outcome: LoginOutcome,
    ) -> Outcome {
        let Some(store) = self.state.key_store(store) else { return DONE };
        let mut store = KeyStore::clone(store);
        let is_held = store.claim.take_if(|claim| claim.id == *id).is_some();
        // A late answer of the token is still true. The end of a claim has counted as unknown.
        if is_held || outcome != LoginOutcome::Unknown {
            store.record_login(generation, outcome);
        }
        self.put_key_store(store);
        DONE
    }
}
