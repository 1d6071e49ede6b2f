//! A node's connection to the imitated token. It has AES-256 and P-384 keys.

use std::sync::Arc;
use std::time::Duration;

use keyward_key_store::{
    Fault, SecretBytes, StoreCiphertext, StoreError, StoreFuture, Token, TokenKey,
};
use keyward_model::{Algorithm, KeyId, KeySpec};
use p384::ecdsa::signature::hazmat::PrehashSigner;
use p384::ecdsa::{Signature, SigningKey};
use parking_lot::Mutex;

use super::{Condition, Device};
use crate::sleep;

/// How long a node waits for the response after a login or a new key has had its effect. Scenes
/// kill it meanwhile.
const RESPONSE_DELAY: Duration = Duration::from_millis(30);
/// What precedes the point in the SubjectPublicKeyInfo of a P-384 key.
pub(super) const P384_PREFIX: &[u8] =
    b"\x30\x76\x30\x10\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x05\x2b\x81\x04\x00\x22\x03\x62\x00";

pub(super) struct SimToken {
    device: Arc<Device>,
    machine: usize,
    /// The token's epoch at the login.
    login: Mutex<Option<u64>>,
}

fn signing_key(secret: &[u8; 48]) -> SigningKey {
    SigningKey::from_slice(secret).expect("nearly every number is a P-384 key")
}

impl SimToken {
    pub(super) fn new(device: Arc<Device>, machine: usize) -> Self {
        Self { device, machine, login: Mutex::new(None) }
    }

    fn check_login(&self) -> Result<(), StoreError> {
        match *self.login.lock() == Some(self.device.state().login_epoch) {
            true => Ok(()),
            false => Err(StoreError::new(Fault::LoggedOut, "the user is not logged in")),
        }
    }

    async fn reach(&self) -> Result<(), StoreError> {
        self.device.reach().await?;
        self.check_login()
    }
}

impl Token for SimToken {
    fn login(&self, pin: SecretBytes) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            self.device.reach().await?;
            let login = {
                let mut state = self.device.state();
                let is_right = state.credential.as_bytes() == &pin[..];
                let wrong = (!is_right).then(|| String::from_utf8_lossy(&pin).into_owned());
                state.logins.push((self.machine, wrong));
                is_right.then_some(state.login_epoch)
            };
            sleep(RESPONSE_DELAY).await;
            *self.login.lock() = login;
            login.map(drop).ok_or_else(|| StoreError::new(Fault::Credentials, "the PIN is wrong"))
        })
    }

    fn health(&self) -> StoreFuture<'_, ()> {
        Box::pin(self.reach())
    }

    fn generate<'a>(
        &'a self,
        key: &'a TokenKey,
        spec: KeySpec,
    ) -> StoreFuture<'a, Option<Vec<u8>>> {
        Box::pin(async move {
            self.check_login()?;
            let new = self.device.new_key(&key.arn);
            let public_key = match spec {
                KeySpec::SymmetricDefault => None,
                KeySpec::P384 => {
                    let point = signing_key(&new.secret).verifying_key().to_sec1_bytes();
                    Some([P384_PREFIX, &point].concat())
                }
                _ => return Err(StoreError::new(Fault::Unsupported, "no such mechanism")),
            };
            let condition = self.device.state().condition;
            let delay = match condition {
                Condition::Healthy | Condition::Wrong => Some(Duration::ZERO),
                Condition::Slow(delay) => Some(delay),
                Condition::Hung | Condition::Gone => None,
            };
            // The token goes on even if the node no longer waits.
            let (device, id) = (Arc::clone(&self.device), key.id.to_string());
            if let Some(delay) = delay {
                self.device.world.after(delay, move || _ = device.state().keys.insert(id, new));
            } else {
                self.reach().await?;
                device.state().keys.insert(id, new);
            }
            sleep(delay.unwrap_or_default() + RESPONSE_DELAY).await;
            Ok(public_key)
        })
    }

    fn destroy(&self, key: KeyId) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            self.reach().await?;
            self.device.state().keys.remove(&key.to_string());
            Ok(())
        })
    }

    fn keys(&self) -> StoreFuture<'_, Vec<TokenKey>> {
        Box::pin(async move {
            self.reach().await?;
            let state = self.device.state();
            let keys = state.keys.iter().map(|(id, key)| TokenKey {
                id: id.parse().expect("the id of a KMS key"),
                arn: key.arn.clone(),
            });
            Ok(keys.collect())
        })
    }

    fn encrypt(
        &self,
        key: KeyId,
        plaintext: Vec<u8>,
        aad: Vec<u8>,
    ) -> StoreFuture<'_, StoreCiphertext> {
        Box::pin(async move {
            let key = key.to_string();
            let _in_flight = self.device.begin_use(self.machine, &key);
            self.reach().await?;
            self.device.encrypt(&key, plaintext, &aad)
        })
    }

    fn decrypt(
        &self,
        key: KeyId,
        ciphertext: StoreCiphertext,
        aad: Vec<u8>,
    ) -> StoreFuture<'_, Vec<u8>> {
        Box::pin(async move {
            let key = key.to_string();
            let _in_flight = self.device.begin_use(self.machine, &key);
            self.reach().await?;
            self.device.decrypt(&key, &ciphertext, &aad)
        })
    }

    fn sign(&self, key: KeyId, _: Algorithm, mut digest: Vec<u8>) -> StoreFuture<'_, Vec<u8>> {
        Box::pin(async move {
            let key = key.to_string();
            let _in_flight = self.device.begin_use(self.machine, &key);
            self.reach().await?;
            let key = signing_key(&self.device.secret(&key)?);
            digest[0] ^= u8::from(self.device.responds_wrongly("sign"));
            // The nonce is that of RFC 6979, so a run repeats.
            let signature: Signature = key.sign_prehash(&digest).expect("a digest of 48 bytes");
            Ok(signature.to_der().as_bytes().to_vec())
        })
    }

    fn random(&self, bytes: usize) -> StoreFuture<'_, SecretBytes> {
        Box::pin(async move {
            self.reach().await?;
            let mut random = SecretBytes::new(vec![0; bytes]);
            self.device.fill(&mut random);
            Ok(random)
        })
    }
}
