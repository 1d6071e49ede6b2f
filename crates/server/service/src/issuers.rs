//! The keys of OpenID Connect providers.
//!
//! A pasted key set needs no network. For any other provider, a node fetches the keys when a token
//! names one that it lacks, and refreshes them in the background from then on. It stores them in the
//! Region's state if they differ from the stored ones. A call whose key is known never waits.
//!
//! * `fetch.rs` asks an issuer, through the [`IssuerClient`] of the node.
//! * `slot.rs` has the keys of one provider, and decides when to fetch.
//! * `waiters.rs` limits the calls that wait for a fetch.

pub(crate) mod fetch;
mod slot;
mod waiters;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keyward_model::{ErrorCode, KmsError};
use keyward_oidc::KeySet;
use keyward_raft::NodeEnv;
use keyward_state::{Command, Entity, IssuerKeys, KeySource, State};
use parking_lot::Mutex;

use crate::compute::queues::Pool;
use crate::errors::internal_error;
use crate::host::Host;
use fetch::{Failure, FetchError, IssuerClient};
use slot::Slot;
use waiters::Waiters;

/// The most fetches that run at a time, on a node and for one account.
const FETCHES_MAX: usize = 64;
const FETCHES_PER_ACCOUNT_MAX: usize = 4;
/// The longest fetch, from the first lookup of a name to the last byte of the key set.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time that a call waits for a fetch.
const WAIT_TIMEOUT: Duration = Duration::from_secs(6);
/// The time between two searches for keys that are old.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

type SharedSlot = Arc<Mutex<Slot>>;

/// The keys of issuers, on one node.
pub struct Issuers<E: NodeEnv> {
    host: Arc<Host<E>>,
    client: OnceLock<Arc<dyn IssuerClient>>,
    slots: Mutex<BTreeMap<KeySource, SharedSlot>>,
    fetches: Pool,
    waiters: Waiters,
    next_round: Mutex<Duration>,
}

fn unavailable(provider: &Entity, why: &str) -> KmsError {
    let message = format!("Cannot get the keys of {}: {why}.", provider.issuer_url());
    KmsError::new(ErrorCode::IDPCommunicationErrorException, message)
}

impl<E: NodeEnv> Issuers<E> {
    pub(crate) fn new(host: &Arc<Host<E>>) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            client: OnceLock::new(),
            slots: Mutex::default(),
            fetches: Pool::new(FETCHES_MAX, FETCHES_PER_ACCOUNT_MAX),
            waiters: Waiters::default(),
            next_round: Mutex::default(),
        })
    }

    /// Sets the connection to issuers. Call it once, before [`Kms::start`](crate::Kms::start).
    /// Without it, the node has only pasted and stored keys.
    pub fn set_client(&self, client: Arc<dyn IssuerClient>) {
        drop(self.client.set(client));
    }

    /// Returns the time by which keys age. It never jumps, unless a rehearsal advances the clock.
    fn uptime(&self, state: &State) -> Duration {
        self.host.boot_now() + Duration::from_millis(state.clock_offset_ms.unsigned_abs())
    }

    fn slot(&self, source: &KeySource) -> SharedSlot {
        Arc::clone(self.slots.lock().entry(source.clone()).or_default())
    }

    /// Returns the keys that the node has of a provider, and fetches none.
    pub(crate) fn known_keys(&self, state: &State, provider: &Entity) -> Option<Arc<KeySet>> {
        let (source, settings) = (KeySource::of(provider)?, provider.provider.as_ref()?);
        let shared = self.slot(&source);
        let mut slot = shared.lock();
        if let Some(pasted) = &settings.keys {
            return slot.pasted(pasted);
        }
        slot.adopt(state.issuer_keys(&source).map(|row| &**row));
        slot.keys()
    }

    /// Returns the keys of a provider. They lack `key_id` only if the issuer did not have it when it
    /// was last asked. Anybody may read the error.
    pub(crate) async fn keys_for(
        self: &Arc<Self>,
        state: &State,
        provider: &Arc<Entity>,
        key_id: Option<&str>,
        deadline: Duration,
    ) -> Result<Arc<KeySet>, KmsError> {
        let (Some(source), Some(settings)) = (KeySource::of(provider), &provider.provider) else {
            return Err(internal_error("an entity is no provider", &provider.arn));
        };
        let shared = self.slot(&source);
        let (mut ended, had_keys) = {
            let mut slot = shared.lock();
            if let Some(pasted) = &settings.keys {
                let keys = slot.pasted(pasted);
                return keys.ok_or_else(|| unavailable(provider, "its pasted key set is invalid"));
            }
            slot.adopt(state.issuer_keys(&source).map(|row| &**row));
            if let Some(keys) = slot.keys_with(key_id) {
                return Ok(keys);
            }
            if slot.begin_on_demand(self.uptime(state)) {
                self.spawn_fetch(source, provider, &shared);
            }
            match slot.running() {
                Some(ended) => (ended, slot.has_keys()),
                None => return slot.outcome(key_id).map_err(|why| unavailable(provider, &why)),
            }
        };
        let Some(_place) = self.waiters.enter(provider.account) else {
            return Err(unavailable(provider, "too many calls wait for them; try again"));
        };
        // This error says more than that of the call's own deadline.
        let timeout = WAIT_TIMEOUT.min(self.host.remaining(deadline) * 3 / 4);
        if self.host.env().timeout(timeout, ended.changed()).await.is_none() {
            return Err(unavailable(provider, "the issuer did not respond in time; try again"));
        }
        let mut slot = shared.lock();
        if !had_keys && slot.keys_with(key_id).is_some() {
            slot.forgive_first_fetch();
        }
        slot.outcome(key_id).map_err(|why| unavailable(provider, &why))
    }

    /// Forgets the keys of providers that have changed, and refreshes keys that are old.
    pub(crate) fn refresh_old_keys(self: &Arc<Self>, state: &State) {
        let now = self.uptime(state);
        match &mut *self.next_round.lock() {
            next if now < *next => return,
            next => *next = now + ROUND_INTERVAL,
        }
        let slots: Vec<_> = {
            let mut slots = self.slots.lock();
            for row in state.all_issuer_keys() {
                if !slots.contains_key(&row.source) {
                    slots.insert(row.source.clone(), SharedSlot::default());
                }
            }
            slots.retain(|source, _| state.provider_of_keys(source).is_some());
            slots.iter().map(|(source, slot)| (source.clone(), Arc::clone(slot))).collect()
        };
        let mut failing = 0u32;
        for (source, shared) in slots.into_iter().filter(|_| self.client.get().is_some()) {
            let mut slot = shared.lock();
            slot.adopt(state.issuer_keys(&source).map(|row| &**row));
            failing += u32::from(slot.is_failing());
            if let Some(provider) = state.provider_of_keys(&source)
                && slot.begin_refresh(now)
            {
                self.spawn_fetch(source, provider, &shared);
            }
        }
        metrics::gauge!("keyward_issuers_failing").set(failing);
    }

    /// Runs a fetch that `slot` has begun. It is a task of its own, and so outlives its callers.
    fn spawn_fetch(self: &Arc<Self>, source: KeySource, provider: &Arc<Entity>, slot: &SharedSlot) {
        let (this, provider, slot) = (Arc::clone(self), Arc::clone(provider), Arc::clone(slot));
        self.host.env().spawn(async move { this.run_fetch(source, &provider, &slot).await });
    }

    async fn run_fetch(&self, source: KeySource, provider: &Entity, slot: &Mutex<Slot>) {
        let turn = fetch::FetchTurn::from(self.fetches.enter(provider.account).await);
        let (began, fetched) = {
            let (state, mut slot) = (self.host.node.state(), slot.lock());
            if state.provider_of_keys(&source).is_none() {
                return slot.cancel();
            }
            slot.adopt(state.issuer_keys(&source).map(|row| &**row));
            (self.uptime(&state), slot.next_time(self.host.now()))
        };
        let result = match self.client.get() {
            Some(client) => {
                let keys = fetch::key_set(&**client, provider, &turn);
                let result = self.host.env().timeout(FETCH_TIMEOUT, keys).await;
                result.unwrap_or_else(|| Err(Failure::of_fetch(FetchError::Timeout)))
            }
            None => Err(Failure::of_fetch(FetchError::NotAllowed("no client".to_owned()))),
        };
        drop(turn);
        let outcome = result.as_ref().map_or_else(Failure::label, |_| "ok");
        metrics::counter!("keyward_issuer_fetches_total", "outcome" => outcome).increment(1);
        let keys = match result {
            Ok(keys) => keys.map(Arc::new),
            Err(failure) => {
                let cause = failure.for_operators();
                tracing::warn!(provider = %provider.arn, %cause, "failed to fetch an issuer's keys");
                return slot.lock().fail(began, failure.for_callers());
            }
        };
        let json = keys.as_deref().map(KeySet::to_json);
        slot.lock().succeed(began, fetched, keys);
        let row = IssuerKeys { source, account: provider.account, fetched, keys: json };
        if let Err(error) = self.store(row).await {
            tracing::warn!(provider = %provider.arn, %error, "failed to store an issuer's keys");
            slot.lock().refresh_soon(began);
        }
    }

    /// Stores keys, unless the state has them.
    async fn store(&self, row: IssuerKeys) -> Result<(), KmsError> {
        let stored = self.host.node.state().issuer_keys(&row.source).cloned();
        let stored = stored.as_ref().and_then(|stored| stored.keys.as_ref());
        if stored == row.keys.as_ref() {
            return Ok(());
        }
        let propose = |row| {
            self.host.change(self.host.step_deadline(), Command::StoreIssuerKeys(Box::new(row)))
        };
        match propose(row.clone()).await {
            Ok(_) => {
                tracing::info!(provider = %row.source.arn, "an issuer's keys have changed");
                Ok(())
            }
            // The budget has no room for the new keys. The withdrawn ones must end all the same.
            Err(error) if error.code == ErrorCode::LimitExceededException && stored.is_some() => {
                propose(IssuerKeys { keys: None, ..row }).await.and(Err(error))
            }
            Err(error) => Err(error),
        }
    }
}
