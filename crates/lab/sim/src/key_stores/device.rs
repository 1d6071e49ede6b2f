//! What a token and a proxy have in common: keys, faults, and a record of what reached them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyward_key_store::{Fault, StoreCiphertext, StoreError};
use parking_lot::{Mutex, MutexGuard};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

use super::callers::PLAINTEXT_MARK;
use crate::rng::SimRng;
use crate::runtime::World;
use crate::sleep;

/// How a store responds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// The store responds correctly, within 3 ms.
    #[default]
    Healthy,
    /// The store responds correctly, after this delay.
    Slow(Duration),
    /// The call never gets a response, even if the store recovers meanwhile.
    Hung,
    /// The store responds with an error at once.
    Gone,
    /// The store responds with a changed bit, or with the result of another call. It claims to be
    /// healthy.
    Wrong,
}

/// A key in a store.
pub struct DeviceKey {
    /// Its label in a token.
    pub arn: String,
    /// A P-384 key, whose first 32 bytes are an AES key.
    pub secret: [u8; 48],
}

/// The content of a store, and what has reached it.
#[derive(Default)]
pub struct DeviceState {
    pub condition: Condition,
    /// The PIN, or the secret access key.
    pub credential: String,
    /// The keys, by the id of the KMS key or of the external key.
    pub keys: BTreeMap<String, DeviceKey>,
    /// Grows when a token ends all logins.
    pub login_epoch: u64,
    /// Each login to a token: its machine, and the PIN if it was wrong.
    pub logins: Vec<(usize, Option<String>)>,
    /// How often each key was asked to encrypt, decrypt or sign.
    pub uses: BTreeMap<String, u64>,
    /// The most such calls that one machine had in flight.
    pub peak: usize,
    /// The wrong responses, by operation.
    pub wrong: BTreeMap<&'static str, u64>,
    /// Whether the plaintext of a caller has arrived.
    pub saw_plaintext: bool,
    in_flight: BTreeMap<usize, usize>,
    /// The last correct results.
    last_ciphertext: Option<StoreCiphertext>,
    last_plaintext: Option<Vec<u8>>,
}

/// A token, or a proxy with its key manager.
pub struct Device {
    /// `token` or `proxy`.
    pub name: &'static str,
    pub(super) world: Arc<World>,
    rng: Mutex<SimRng>,
    state: Mutex<DeviceState>,
}

/// Counts a call as in flight until it is dropped.
pub(super) struct InFlight<'a>(&'a Device, usize);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        *self.0.state().in_flight.entry(self.1).or_default() -= 1;
    }
}

impl Device {
    pub(super) fn new(name: &'static str, world: &Arc<World>, rng: SimRng) -> Arc<Self> {
        let (world, rng) = (Arc::clone(world), Mutex::new(rng));
        Arc::new(Self { name, world, rng, state: Mutex::default() })
    }

    /// Locks the store.
    pub fn state(&self) -> MutexGuard<'_, DeviceState> {
        self.state.lock()
    }

    /// Changes how the store responds. A token that is gone ends all logins.
    pub fn set(&self, condition: Condition) {
        let mut state = self.state();
        state.condition = condition;
        state.login_epoch += u64::from(condition == Condition::Gone);
    }

    /// Returns a new key, which is not yet in the store.
    pub fn new_key(&self, arn: &str) -> DeviceKey {
        let mut secret = [0; 48];
        self.fill(&mut secret);
        DeviceKey { arn: arn.to_owned(), secret }
    }

    pub(super) fn fill(&self, bytes: &mut [u8]) {
        self.rng.lock().fill(bytes);
    }

    /// Waits until a request has reached the store, and the store has got to it.
    pub(super) async fn reach(&self) -> Result<(), StoreError> {
        let latency = self.rng.lock().between_ms(1, 3);
        sleep(latency).await;
        let condition = self.state().condition;
        match condition {
            Condition::Healthy | Condition::Wrong => {}
            Condition::Slow(delay) => sleep(delay).await,
            Condition::Hung => std::future::pending().await,
            Condition::Gone => return Err(StoreError::new(Fault::Unreachable, "it is gone")),
        }
        Ok(())
    }

    /// Records that a machine uses a key.
    pub(super) fn begin_use(&self, machine: usize, key: &str) -> InFlight<'_> {
        let state = &mut *self.state();
        *state.uses.entry(key.to_owned()).or_default() += 1;
        let in_flight = state.in_flight.entry(machine).or_default();
        *in_flight += 1;
        state.peak = state.peak.max(*in_flight);
        InFlight(self, machine)
    }

    pub(super) fn secret(&self, key: &str) -> Result<[u8; 48], StoreError> {
        let secret = self.state().keys.get(key).map(|key| key.secret);
        secret.ok_or_else(|| StoreError::new(Fault::KeyNotFound, format!("no key {key}")))
    }

    fn aes_key(&self, key: &str) -> Result<LessSafeKey, StoreError> {
        let key = UnboundKey::new(&AES_256_GCM, &self.secret(key)?[..32]);
        Ok(LessSafeKey::new(key.expect("an AES key has 32 bytes")))
    }

    /// Returns whether the response to an operation must be wrong, and counts it.
    pub(super) fn responds_wrongly(&self, operation: &'static str) -> bool {
        let mut state = self.state();
        let is_wrong = state.condition == Condition::Wrong;
        if is_wrong {
            *state.wrong.entry(operation).or_default() += 1;
        }
        is_wrong
    }

    /// Returns the result of an earlier call, or `right` with a changed bit.
    fn falsify<T>(&self, mut right: T, earlier: Option<T>, bytes: fn(&mut T) -> &mut Vec<u8>) -> T {
        let mut rng = self.rng.lock();
        earlier.filter(|_| rng.permille(500)).unwrap_or_else(|| {
            let bytes = bytes(&mut right);
            let at = rng.index(bytes.len());
            bytes[at] ^= 1 << rng.below(8);
            right
        })
    }

    pub(super) fn encrypt(
        &self,
        key: &str,
        mut text: Vec<u8>,
        aad: &[u8],
    ) -> Result<StoreCiphertext, StoreError> {
        self.state().saw_plaintext |=
            text.windows(PLAINTEXT_MARK.len()).any(|part| part == PLAINTEXT_MARK);
        let mut iv = [0; 12];
        self.fill(&mut iv);
        let nonce = Nonce::assume_unique_for_key(iv);
        let tag = self.aes_key(key)?.seal_in_place_separate_tag(nonce, Aad::from(aad), &mut text);
        let tag = tag.expect("a short plaintext").as_ref().try_into().expect("a tag of 16 bytes");
        let right = StoreCiphertext { iv: iv.into(), metadata: Vec::new(), ciphertext: text, tag };
        let earlier = self.state().last_ciphertext.replace(right.clone());
        Ok(match self.responds_wrongly("encrypt") {
            true => self.falsify(right, earlier, |sealed| &mut sealed.ciphertext),
            false => right,
        })
    }

    pub(super) fn decrypt(
        &self,
        key: &str,
        sealed: &StoreCiphertext,
        aad: &[u8],
    ) -> Result<Vec<u8>, StoreError> {
        let invalid = |_| StoreError::new(Fault::InvalidCiphertext, "the tag is wrong");
        let nonce = Nonce::try_assume_unique_for_key(&sealed.iv).map_err(invalid)?;
        let mut text = [&sealed.ciphertext[..], &sealed.tag].concat();
        let opened = self.aes_key(key)?.open_in_place(nonce, Aad::from(aad), &mut text);
        let right = opened.map_err(invalid)?.to_vec();
        let earlier = self.state().last_plaintext.replace(right.clone());
        Ok(match self.responds_wrongly("decrypt") {
            true => self.falsify(right, earlier, |plaintext| plaintext),
            false => right,
        })
    }
}
