//! A token in memory, with faults on request. Its cipher only scrambles.

use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::sync::Arc;

use keyward_crypto::Key;
use keyward_env::OsEntropy;
use keyward_key_store::{
    Connector, Fault, Proxy, ProxyCredential, ProxyTarget, SecretBytes, StoreCiphertext,
    StoreError, StoreFuture, Token, TokenKey, TokenTarget,
};
use keyward_model::{Algorithm, KeyId, KeySpec, MessageType};
use keyward_service::sha256;
use parking_lot::{Mutex, MutexGuard};

pub const PIN: &str = "the right PIN";

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Healthy,
    Absent,
    /// Encrypt never returns.
    Hangs,
    /// Results have a flipped bit.
    Wrong,
    /// Decrypt returns what was encrypted last.
    MixesUp,
    /// Keys cannot be destroyed.
    Keeps,
}

#[derive(Default)]
pub struct Contents {
    pub mode: Mode,
    /// The label, and the private key of a key pair.
    pub keys: BTreeMap<KeyId, (String, Option<Key>)>,
    pub searches: usize,
    pub logins: usize,
    pub encryptions: usize,
    pub destructions: usize,
    /// The last bytes that the token was given to encrypt.
    pub seen: Vec<u8>,
}

#[derive(Clone, Default)]
pub struct FakeToken(Arc<Mutex<Contents>>);

fn fail<T>(fault: Fault) -> Result<T, StoreError> {
    Err(StoreError::new(fault, "at /secret/path"))
}

fn tag(key: KeyId, aad: &[u8], ciphertext: &[u8]) -> [u8; 16] {
    *sha256(&[key.bytes(), aad, ciphertext].concat()).first_chunk().unwrap()
}

fn scramble(bytes: &[u8]) -> Vec<u8> {
    bytes.iter().map(|byte| !byte).collect()
}

impl Contents {
    fn key(&self, key: KeyId) -> Result<Option<&Key>, StoreError> {
        self.keys.get(&key).map_or(fail(Fault::KeyNotFound), |(_, pair)| Ok(pair.as_ref()))
    }

    fn result(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        *bytes.last_mut().unwrap() ^= u8::from(self.mode == Mode::Wrong);
        bytes
    }
}

impl FakeToken {
    pub fn contents(&self) -> MutexGuard<'_, Contents> {
        self.0.lock()
    }

    fn respond<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Contents) -> Result<T, StoreError>,
    ) -> StoreFuture<'_, T> {
        let contents = &mut *self.contents();
        let is_absent = contents.mode == Mode::Absent;
        Box::pin(ready(if is_absent { fail(Fault::Unreachable) } else { work(contents) }))
    }
}

impl Connector for FakeToken {
    fn token<'a>(&'a self, _: &'a TokenTarget) -> StoreFuture<'a, Arc<dyn Token>> {
        self.contents().searches += 1;
        self.respond(|_| Ok(Arc::new(self.clone()) as Arc<dyn Token>))
    }

    fn proxy(&self, _: &ProxyTarget, _: ProxyCredential) -> Result<Arc<dyn Proxy>, StoreError> {
        fail(Fault::NotAllowed)
    }
}

impl Token for FakeToken {
    fn login(&self, pin: SecretBytes) -> StoreFuture<'_, ()> {
        self.respond(|token| {
            token.logins += 1;
            if *pin == PIN.as_bytes() { Ok(()) } else { fail(Fault::Credentials) }
        })
    }

    fn health(&self) -> StoreFuture<'_, ()> {
        self.respond(|_| Ok(()))
    }

    fn generate<'a>(
        &'a self,
        key: &'a TokenKey,
        spec: KeySpec,
    ) -> StoreFuture<'a, Option<Vec<u8>>> {
        self.respond(|token| {
            let pair = spec.is_asymmetric().then(|| {
                Key::parse(spec, &keyward_crypto::generate(spec, &OsEntropy).unwrap()).unwrap()
            });
            let public_key = pair.as_ref().map(|pair| pair.public_key().unwrap().to_vec());
            token.keys.insert(key.id, (key.arn.clone(), pair));
            Ok(public_key.map(|public_key| token.result(public_key)))
        })
    }

    fn destroy(&self, key: KeyId) -> StoreFuture<'_, ()> {
        self.respond(|token| {
            token.destructions += 1;
            if token.mode == Mode::Keeps {
                return fail(Fault::Internal);
            }
            token.keys.remove(&key);
            Ok(())
        })
    }

    fn keys(&self) -> StoreFuture<'_, Vec<TokenKey>> {
        self.respond(|token| {
            Ok(token
                .keys
                .iter()
                .map(|(id, (arn, _))| TokenKey { id: *id, arn: arn.clone() })
                .collect())
        })
    }

    fn encrypt(
        &self,
        key: KeyId,
        plaintext: Vec<u8>,
        aad: Vec<u8>,
    ) -> StoreFuture<'_, StoreCiphertext> {
        self.contents().encryptions += 1;
        if self.contents().mode == Mode::Hangs {
            return Box::pin(pending());
        }
        self.respond(|token| {
            token.key(key)?;
            let ciphertext = scramble(&plaintext);
            token.seen = plaintext;
            let tag = tag(key, &aad, &ciphertext);
            Ok(StoreCiphertext { iv: vec![0; 12], metadata: Vec::new(), ciphertext, tag })
        })
    }

    fn decrypt(
        &self,
        key: KeyId,
        sealed: StoreCiphertext,
        aad: Vec<u8>,
    ) -> StoreFuture<'_, Vec<u8>> {
        self.respond(|token| {
            token.key(key)?;
            match sealed.tag == tag(key, &aad, &sealed.ciphertext) && sealed.iv == [0; 12] {
                true if token.mode == Mode::MixesUp => Ok(token.seen.clone()),
                true => Ok(token.result(scramble(&sealed.ciphertext))),
                false => fail(Fault::InvalidCiphertext),
            }
        })
    }

    fn sign(&self, key: KeyId, algorithm: Algorithm, digest: Vec<u8>) -> StoreFuture<'_, Vec<u8>> {
        self.respond(|token| {
            let pair = token.key(key)?.unwrap();
            Ok(token
                .result(pair.sign(algorithm, MessageType::Digest, &digest, &OsEntropy).unwrap()))
        })
    }

    fn random(&self, bytes: usize) -> StoreFuture<'_, SecretBytes> {
        self.respond(|_| Ok(vec![4; bytes].into()))
    }
}
