//! Callers who use a key on every node, while a scene says what they may expect.
//!
//! **No call returns a wrong plaintext or an invalid signature** (invariant 13). A key works unless
//! its own store or the Region has a fault. A call that starts after its key was disabled, or its
//! store disconnected, neither succeeds nor reaches the store.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use keyward_api::{DecryptRequest, EncryptRequest, Request, Response, SignRequest};
use keyward_model::{ErrorCode, KmsError};
use parking_lot::{Mutex, MutexGuard};
use ring::signature::{ECDSA_P384_SHA384_ASN1, UnparsedPublicKey};

use super::Device;
use super::token::P384_PREFIX;
use crate::rng::SimRng;
use crate::simulation::Simulation;
use crate::sleep;

/// The beginning of every plaintext.
pub(super) const PLAINTEXT_MARK: &[u8] = b"for callers only";
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long a call with an ordinary key may take: less than any timeout of a store.
const ORDINARY_WITHIN: Duration = Duration::from_millis(200);

/// What a scene knows about a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expected {
    /// Calls may fail.
    #[default]
    Unknown,
    /// Every call succeeds.
    Works,
    /// DisableKey or DisconnectCustomKeyStore was acknowledged.
    Revoked,
}

/// The outcomes of the calls that began since the expectation was set.
#[derive(Debug, Default)]
pub struct Seen {
    /// The machines on which a call has succeeded.
    pub served: BTreeSet<usize>,
    pub failed: u64,
    /// Of `failed`, those that were throttled.
    pub throttled: u64,
    /// The calls among `failed` that used a revoked key and certainly did not reach the store.
    pub kept_out: u64,
}

#[derive(Clone)]
struct Sample {
    blob: Vec<u8>,
    plaintext: Vec<u8>,
    /// False if the store may have returned a wrong ciphertext, which does not decrypt.
    is_sound: bool,
}

/// What the callers of a key know.
#[derive(Default)]
pub struct Knowledge {
    pub expected: Expected,
    pub seen: Seen,
    /// Grows with each new expectation.
    period: u64,
    /// The calls in flight that began while the key was not revoked.
    entitled: usize,
    samples: Vec<Sample>,
    has_ended: bool,
}

/// A key that callers use.
pub struct UsedKey {
    pub id: String,
    /// The store, and the key's name there.
    pub store: Option<(Arc<Device>, String)>,
    /// The SubjectPublicKeyInfo of a signing key.
    public_key: Option<Vec<u8>>,
    sim: Arc<Simulation>,
    knowledge: Mutex<Knowledge>,
}

/// A call in flight, with what was known when it began.
struct PendingCall {
    key: Arc<UsedKey>,
    machine: usize,
    /// The plaintext or the message.
    text: Vec<u8>,
    /// False for a Decrypt of a ciphertext that is not sound.
    is_sound: bool,
    began: Duration,
    period: u64,
    expected: Expected,
    /// Whether no earlier call could still reach the store.
    is_alone: bool,
    /// See [`UsedKey::store_counts`].
    store_counts: (u64, u64),
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        self.key.knowledge().entitled -= usize::from(self.expected != Expected::Revoked);
    }
}

impl UsedKey {
    /// Returns a key that is not in use yet.
    #[must_use]
    pub fn new(
        sim: &Arc<Simulation>,
        id: String,
        store: Option<(Arc<Device>, String)>,
        public_key: Option<Vec<u8>>,
    ) -> Arc<Self> {
        Arc::new(Self { id, store, public_key, sim: Arc::clone(sim), knowledge: Mutex::default() })
    }

    /// Locks what the callers know.
    pub fn knowledge(&self) -> MutexGuard<'_, Knowledge> {
        self.knowledge.lock()
    }

    /// Sets the expectation of the calls that begin from now on. Calls in flight may fail.
    pub fn expect(&self, expected: Expected) {
        let mut knowledge = self.knowledge();
        (knowledge.expected, knowledge.seen) = (expected, Seen::default());
        knowledge.period += 1;
    }

    /// Stops the callers.
    pub fn end(&self) {
        self.expect(Expected::Unknown);
        self.knowledge().has_ended = true;
    }

    /// Uses the key on every node, until [`Self::end`].
    pub async fn use_everywhere(self: Arc<Self>, mut rng: SimRng) {
        // Signing costs much more real time, so those callers pause longer.
        let pause_ms = if self.public_key.is_some() { 1200 } else { 120 };
        while !self.knowledge().has_ended {
            self.sim.cluster.machines().for_each(|machine| self.call(machine, &mut rng));
            sleep(rng.between_ms(pause_ms / 2, pause_ms)).await;
        }
    }

    /// Returns how often the key was used in its store, and how often the store responded wrongly.
    fn store_counts(&self) -> (u64, u64) {
        self.store.as_ref().map_or((0, 0), |(device, name)| {
            let state = device.state();
            (state.uses.get(name).copied().unwrap_or(0), state.wrong.values().sum())
        })
    }

    /// Returns a request with its plaintext or message, and whether it can succeed.
    fn request(&self, rng: &mut SimRng) -> (Request, Vec<u8>, bool) {
        let key_id = self.id.clone();
        let text = [PLAINTEXT_MARK, &rng.next_u64().to_le_bytes()].concat();
        if self.public_key.is_some() {
            let (message, signing_algorithm) = (text.clone(), "ECDSA_SHA_384".to_owned());
            let request = SignRequest { key_id, message, signing_algorithm, ..Default::default() };
            return (request.into(), text, true);
        }
        let samples = &self.knowledge().samples;
        if samples.is_empty() || rng.permille(500) {
            let request = EncryptRequest { key_id, plaintext: text.clone(), ..Default::default() };
            return (request.into(), text, true);
        }
        let Sample { blob, plaintext, is_sound } = samples[rng.index(samples.len())].clone();
        (DecryptRequest { ciphertext_blob: blob, ..Default::default() }.into(), plaintext, is_sound)
    }

    /// Begins a call on a machine, if its node runs.
    pub fn call(self: &Arc<Self>, machine: usize, rng: &mut SimRng) {
        let Some(running) = self.sim.cluster.running(machine) else { return };
        let (key, (request, text, is_sound)) = (Arc::clone(self), self.request(rng));
        drop(self.sim.cluster.world.spawn_in(running.process, async move {
            let sim = Arc::clone(&key.sim);
            let pending = key.begin(machine, text, is_sound);
            let check = move |result| pending.end(result);
            sim.send((machine, &running), sim.call(request, TIMEOUT), check).await;
        }));
    }

    fn begin(self: &Arc<Self>, machine: usize, text: Vec<u8>, is_sound: bool) -> PendingCall {
        let mut knowledge = self.knowledge();
        knowledge.entitled += usize::from(knowledge.expected != Expected::Revoked);
        PendingCall {
            key: Arc::clone(self),
            machine,
            text,
            is_sound,
            began: self.sim.cluster.world.now(),
            period: knowledge.period,
            expected: knowledge.expected,
            is_alone: knowledge.entitled == 0,
            store_counts: self.store_counts(),
        }
    }
}

impl PendingCall {
    fn end(self, result: Result<Response, KmsError>) {
        let (key, error) = (&self.key, result.as_ref().err());
        let cluster = &key.sim.cluster;
        cluster.world.add_to_trace(u64::from(error.is_none()));
        let checked = self.check_result(&result).and_then(|()| self.check_expectation(error));
        if let Err(rule) = checked {
            let store = key.store.as_ref().map_or("no store", |(device, _)| device.name);
            let (id, node, began) = (&key.id, cluster.id(self.machine), self.began);
            let what = format!("{rule}: key {id} ({store}), node {node}, at {began:?}: {error:?}");
            key.sim.model.lock().add_violation(what);
        }
    }

    /// Checks the invariants that a result must satisfy during any fault.
    fn check_result(&self, result: &Result<Response, KmsError>) -> Result<(), &'static str> {
        let is_sound = self.is_sound && self.key.store_counts().1 == self.store_counts.1;
        match result {
            Ok(Response::Encrypt(response)) => {
                let (blob, plaintext) = (response.ciphertext_blob.clone(), self.text.clone());
                self.key.knowledge().samples.push(Sample { blob, plaintext, is_sound });
                Ok(())
            }
            Ok(Response::Decrypt(response)) if response.plaintext == self.text => Ok(()),
            Ok(Response::Sign(response)) => {
                let point =
                    &self.key.public_key.as_ref().expect("a signing key")[P384_PREFIX.len()..];
                let key = UnparsedPublicKey::new(&ECDSA_P384_SHA384_ASN1, point);
                key.verify(&self.text, &response.signature).map_err(|_| "AN INVALID SIGNATURE")
            }
            Ok(_) => Err("WRONG PLAINTEXT"),
            Err(error) => match error.code {
                ErrorCode::InvalidCiphertextException if !is_sound => Ok(()),
                ErrorCode::KMSInvalidStateException
                | ErrorCode::KeyUnavailableException
                | ErrorCode::DependencyTimeoutException
                | ErrorCode::ThrottlingException
                | ErrorCode::DisabledException => Ok(()),
                _ => Err("AN UNEXPECTED ERROR"),
            },
        }
    }

    /// Checks the expectation, if it has stayed the same throughout the call.
    fn check_expectation(&self, error: Option<&KmsError>) -> Result<(), &'static str> {
        let key = &self.key;
        let mut knowledge = key.knowledge();
        if knowledge.period != self.period || !self.is_sound {
            return Ok(());
        }
        let seen = &mut knowledge.seen;
        match error {
            None => _ = seen.served.insert(self.machine),
            Some(error) => {
                seen.failed += 1;
                seen.throttled += u64::from(error.code == ErrorCode::ThrottlingException);
            }
        }
        let is_late = key.sim.cluster.world.now() > self.began + ORDINARY_WITHIN;
        match (self.expected, error) {
            (Expected::Works, Some(_)) => Err("A HEALTHY KEY FAILS"),
            (Expected::Works, None) if is_late && key.store.is_none() => {
                Err("AN ORDINARY KEY WAITS FOR A STORE")
            }
            (Expected::Revoked, None) => Err("A REVOKED KEY WORKS"),
            (Expected::Revoked, Some(_)) if self.is_alone => {
                let was_used = key.store_counts().0 != self.store_counts.0;
                seen.kept_out += u64::from(!was_used);
                if was_used { Err("A REVOKED KEY IS USED IN ITS STORE") } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }
}
