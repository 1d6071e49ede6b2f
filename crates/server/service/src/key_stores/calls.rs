//! The calls to a store. Each has a place and a timeout, and its result is checked.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_hsm::{InnerCiphertext, OuterCiphertext};
use keyward_key_store::{
    Fault, RequestMetadata, SecretBytes, StoreCiphertext, StoreError, TokenKey,
};
use keyward_model::{Algorithm, KeyId, KeySpec};
use keyward_raft::NodeEnv;
use keyward_state::{KeyStore, KeyStoreCommand};

use super::KeyStores;
use super::errors::{Failure, concerns_one_call};
use super::link::{Backend, Link, Status};
use super::slot::{Slot, calls};
use crate::messages::stores::{StoreResponse, StoreWork};

/// How long a call waits for this node to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How often such a call looks for a link, while the node has none.
const LINK_INTERVAL: Duration = Duration::from_millis(10);
/// The timeouts of calls to a token.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(2);
const SIGN_TIMEOUT: Duration = Duration::from_secs(5);
const GENERATE_TIMEOUT: Duration = Duration::from_secs(50);
/// The most keys of a store whose failures a node remembers.
const KEY_TROUBLES_MAX: usize = 16;

/// A call of KMS that needs a store.
#[derive(Clone, Copy)]
pub(crate) struct StoreCall<'a> {
    /// The store, in the state on which the call was authorized.
    pub(crate) store: &'a KeyStore,
    pub(crate) deadline: Duration,
}

/// What a proxy needs to know besides the data.
pub(crate) struct ProxyCall<'a> {
    pub(crate) external_key: &'a str,
    pub(crate) metadata: RequestMetadata,
}

/// How a call gets to its store.
pub(super) enum Route {
    Direct(Backend),
    Through(keyward_raft::Member),
}

fn wrong(detail: &str) -> StoreError {
    StoreError::new(Fault::InvalidResponse, detail)
}

fn other_type() -> StoreError {
    StoreError::new(Fault::Unsupported, "the call is for another type of store")
}

impl<E: NodeEnv> KeyStores<E> {
    /// Encrypts a blob of format 1 again. Returns the blob of format 2.
    pub(crate) async fn encrypt(
        self: &Arc<Self>,
        call: StoreCall<'_>,
        (key, proxy_call): (KeyId, Option<&ProxyCall<'_>>),
        inner: &InnerCiphertext<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let work = StoreWork::Encrypt { body: inner.body().to_vec(), aad: inner.aad().to_vec() };
        self.call_store(call, (Some(key), true), |route| async move {
            let done = self
                .work(route, call, (key, proxy_call), work)
                .await
                .map_err(not_of_a_ciphertext)?;
            let StoreResponse::Encrypted(outer) = done else { return Err(other_type()) };
            inner
                .wrap(&outer.into())
                .ok_or_else(|| wrong("the ciphertext is malformed or not encrypted"))
        })
        .await
    }

    /// Removes the store's encryption. Returns the blob of format 1, which is not authenticated yet.
    pub(crate) async fn decrypt(
        self: &Arc<Self>,
        call: StoreCall<'_>,
        (key, proxy_call): (KeyId, Option<&ProxyCall<'_>>),
        outer: OuterCiphertext<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let work =
            StoreWork::Decrypt { sealed: outer.for_store().into(), aad: outer.aad().to_vec() };
        self.call_store(call, (Some(key), true), |route| async move {
            let done = self.work(route, call, (key, proxy_call), work).await?;
            let StoreResponse::Bytes(body) = done else { return Err(other_type()) };
            outer
                .inner_blob(&body)
                .ok_or_else(|| wrong("the decrypted bytes are not those that were encrypted"))
        })
        .await
    }

    /// Signs a digest in a token. Returns only a signature that `verify` has accepted.
    pub(crate) async fn sign<F: Future<Output = bool> + Send>(
        self: &Arc<Self>,
        call: StoreCall<'_>,
        (key, algorithm): (KeyId, Algorithm),
        digest: Vec<u8>,
        verify: impl FnOnce(Vec<u8>) -> F + Send,
    ) -> Result<Vec<u8>, Failure> {
        self.call_store(call, (Some(key), true), |route| async move {
            let done =
                self.work(route, call, (key, None), StoreWork::Sign { algorithm, digest }).await;
            let StoreResponse::Bytes(signature) = done.map_err(not_of_a_ciphertext)? else {
                return Err(other_type());
            };
            match verify(signature.clone()).await {
                true => Ok(signature),
                false => Err(wrong(&format!("the signature does not fit the public key of {key}"))),
            }
        })
        .await
    }

    /// Has the store use a key.
    pub(super) async fn work(
        &self,
        route: Route,
        call: StoreCall<'_>,
        (key, proxy_call): (KeyId, Option<&ProxyCall<'_>>),
        work: StoreWork,
    ) -> Result<StoreResponse, StoreError> {
        let backend = match route {
            Route::Direct(backend) => backend,
            Route::Through(node) => {
                return Box::pin(self.relay((&node, call), (key, proxy_call), work)).await;
            }
        };
        let encrypted = |outer: StoreCiphertext| StoreResponse::Encrypted(outer.into());
        match (&backend, proxy_call, work) {
            (Backend::Token(token), _, StoreWork::Encrypt { body, aad }) => {
                self.within(TOKEN_TIMEOUT, token.encrypt(key, body, aad)).await.map(encrypted)
            }
            // A token would not notice that metadata was added.
            (Backend::Token(_), _, StoreWork::Decrypt { sealed, .. })
                if !sealed.metadata.is_empty() =>
            {
                Err(StoreError::new(Fault::InvalidCiphertext, "it has metadata"))
            }
            (Backend::Token(token), _, StoreWork::Decrypt { sealed, aad }) => self
                .within(TOKEN_TIMEOUT, token.decrypt(key, sealed.into(), aad))
                .await
                .map(StoreResponse::Bytes),
            (Backend::Token(token), _, StoreWork::Sign { algorithm, digest }) => self
                .within(SIGN_TIMEOUT, token.sign(key, algorithm, digest))
                .await
                .map(StoreResponse::Bytes),
            (Backend::Proxy(proxy), Some(it), StoreWork::Encrypt { body, aad }) => {
                let done = proxy.encrypt(&it.metadata, it.external_key, body, aad);
                self.within(self.proxy_timeout(), done).await.map(encrypted)
            }
            (Backend::Proxy(proxy), Some(it), StoreWork::Decrypt { sealed, aad }) => {
                let done = proxy.decrypt(&it.metadata, it.external_key, sealed.into(), aad);
                self.within(self.proxy_timeout(), done).await.map(StoreResponse::Bytes)
            }
            (Backend::Proxy(_), ..) => Err(other_type()),
        }
    }

    /// Returns random bytes from a token.
    pub(crate) async fn random(
        self: &Arc<Self>,
        call: StoreCall<'_>,
        bytes: usize,
    ) -> Result<SecretBytes, Failure> {
        self.call(call, |backend| async move {
            let Backend::Token(token) = backend else { return Err(other_type()) };
            let random = self.within(TOKEN_TIMEOUT, token.random(bytes)).await;
            let random = random.map_err(not_of_a_ciphertext)?;
            (random.len() == bytes).then_some(random).ok_or_else(|| wrong("a wrong length"))
        })
        .await
    }

    /// Checks that an external key can become a KMS key.
    pub(crate) async fn check_external_key(
        self: &Arc<Self>,
        call: StoreCall<'_>,
        ProxyCall { external_key, metadata }: &ProxyCall<'_>,
    ) -> Result<(), Failure> {
        self.call(call, |backend| async move {
            let Backend::Proxy(proxy) = backend else { return Err(other_type()) };
            let described = proxy.describe(metadata, external_key);
            let key = self.within(self.proxy_timeout(), described).await?;
            match key.is_aes_256 && key.encrypts_and_decrypts && key.is_enabled {
                true => Ok(()),
                false => Err(StoreError::new(Fault::KeyUnusable, format!("{key:?}"))),
            }
        })
        .await
    }

    /// Fails unless this node can call the store now.
    pub(crate) async fn check_reachable(
        self: &Arc<Self>,
        call: StoreCall<'_>,
    ) -> Result<(), Failure> {
        let slot = self.slot_for(call)?;
        let _place = slot.places.enter().ok_or(Failure::Full)?;
        self.backend(&slot, call).await.map(drop)
    }

    /// Generates a key in a token, after [`KeyStoreCommand::BeginKey`]. Returns its public key.
    pub(crate) async fn generate(
        self: &Arc<Self>,
        call: StoreCall<'_>,
        key: &TokenKey,
        spec: KeySpec,
    ) -> Result<Option<Vec<u8>>, Failure> {
        self.call(call, |backend| async move {
            let Backend::Token(token) = backend else { return Err(other_type()) };
            // This error says more than that of the call's own deadline.
            let timeout = GENERATE_TIMEOUT.min(self.host.remaining(call.deadline) * 9 / 10);
            let public_key = self.within(timeout, token.generate(key, spec)).await?;
            let is_valid = public_key.as_ref().map_or(!spec.is_asymmetric(), |public_key| {
                keyward_crypto::check_public_key(spec, public_key).is_ok()
            });
            is_valid.then_some(public_key).ok_or_else(|| wrong("the new public key is invalid"))
        })
        .await
    }

    /// Asks the leader to destroy what a failed CreateKey has left in a token. If this fails, the
    /// leader finds the key later.
    pub(crate) fn abandon(&self, cluster: &str, key: KeyId) {
        let host = Arc::clone(&self.host);
        let command = KeyStoreCommand::AbandonKey { cluster: cluster.to_owned(), key };
        self.host.env().spawn(async move {
            drop(host.change(host.step_deadline(), command.into()).await);
        });
    }

    fn slot_for(self: &Arc<Self>, call: StoreCall<'_>) -> Result<Arc<Slot>, Failure> {
        let later = || {
            self.follow_state();
            self.slot(&call.store.id)
        };
        self.slot(&call.store.id).or_else(later).ok_or(Failure::Disconnected)
    }

    /// Runs `work` on this node's connection to the store.
    async fn call<T: Send, F: Future<Output = Result<T, StoreError>> + Send>(
        self: &Arc<Self>,
        call: StoreCall<'_>,
        work: impl FnOnce(Backend) -> F + Send,
    ) -> Result<T, Failure> {
        self.call_store(call, (None, false), |route| async move {
            let Route::Direct(backend) = route else { return Err(other_type()) };
            work(backend).await
        })
        .await
    }

    /// Runs `work` on the store, and notes how it has ended.
    pub(super) async fn call_store<T: Send, F: Future<Output = Result<T, StoreError>> + Send>(
        self: &Arc<Self>,
        call: StoreCall<'_>,
        (key, may_relay): (Option<KeyId>, bool),
        work: impl FnOnce(Route) -> F + Send,
    ) -> Result<T, Failure> {
        let slot = self.slot_for(call)?;
        let result = async {
            let _place = slot.places.enter().ok_or(Failure::Full)?;
            let down = slot.link().filter(|it| may_relay && matches!(it.status(), Status::Down(_)));
            let through = down.and_then(|link| link.relay.lock().through.clone());
            if let Some(node) = through {
                return work(Route::Through(node))
                    .await
                    .map_err(|error| Failure::Call(error.fault));
            }
            let (link, backend) = self.backend(&slot, call).await?;
            let result = work(Route::Direct(backend)).await;
            self.note(&slot, &link, key, result.as_ref().err());
            result.map_err(|error| Failure::Call(error.fault))
        };
        let result = result.await;
        match &result {
            Ok(_) => slot.successes.increment(1),
            Err(failure) => calls(slot.store_type, failure.label()).increment(1),
        }
        result
    }

    /// Returns a connection that is at least as new as the call's state. Waits for a moment if the
    /// node is connecting.
    async fn backend(
        self: &Arc<Self>,
        slot: &Slot,
        call: StoreCall<'_>,
    ) -> Result<(Arc<Link>, Backend), Failure> {
        let current = || slot.link().filter(|link| link.store.revision >= call.store.revision);
        let mut end = None;
        loop {
            let link = current().or_else(|| {
                self.follow_state();
                current()
            });
            let changed = link.as_ref().map(|link| link.changed.notified());
            match link.as_ref().map(|link| (link, link.status())) {
                Some((link, Status::Up(backend))) => return Ok((Arc::clone(link), backend)),
                Some((link, Status::Down(error))) => {
                    // A proxy that fails only some requests, such as its health checks, must still serve.
                    let proxy = link.proxy.read().clone().ok_or(Failure::Down(error.fault))?;
                    return Ok((Arc::clone(link), Backend::Proxy(proxy)));
                }
                Some((_, Status::Retired)) => continue,
                Some((_, Status::Connecting)) => {}
                None => {
                    let state = self.host.node.state();
                    if !state.key_store(&slot.id).is_some_and(|store| store.is_connected()) {
                        return Err(Failure::Disconnected);
                    }
                }
            }
            let patience = CONNECT_TIMEOUT.min(self.host.remaining(call.deadline) * 3 / 4);
            let left = self.host.remaining(*end.get_or_insert(self.host.boot_now() + patience));
            if left.is_zero() {
                return Err(Failure::Connecting);
            }
            match changed {
                Some(changed) => {
                    self.host.env().timeout(left, changed).await;
                }
                None => self.host.env().sleep(LINK_INTERVAL).await,
            }
        }
    }

    /// Remembers the outcome of a call for reports. If the store may be down, has its health checked.
    fn note(&self, slot: &Slot, link: &Link, key: Option<KeyId>, failure: Option<&StoreError>) {
        let Some(cause) = failure else {
            link.successes.fetch_add(1, Ordering::Relaxed);
            let mut troubles = slot.troubles.lock();
            troubles.call = None;
            if let Some(key) = key {
                troubles.keys.remove(&key);
            }
            return;
        };
        let now = self.host.boot_now();
        match (cause.fault, key) {
            (Fault::InvalidCiphertext, _) => return,
            (Fault::KeyNotFound | Fault::KeyUnusable, Some(key)) => {
                let keys = &mut slot.troubles.lock().keys;
                if keys.len() >= KEY_TROUBLES_MAX && !keys.contains_key(&key) {
                    keys.pop_first();
                }
                keys.insert(key, cause.clone());
            }
            (fault, _) if concerns_one_call(fault) => {}
            _ => {
                slot.troubles.lock().call = Some((cause.clone(), now));
                link.suspected.notify_one();
            }
        }
        if let Some(suppressed) = slot.log_limit.allow(now) {
            let key = key.map(tracing::field::display);
            tracing::warn!(store = %slot.id, key, %cause, suppressed, "a call to a custom key store failed");
        }
    }
}

/// Turns `InvalidCiphertext` into `InvalidResponse`, for calls other than Decrypt. They have no
/// ciphertext that the store could reject.
fn not_of_a_ciphertext(error: StoreError) -> StoreError {
    match error.fault {
        Fault::InvalidCiphertext => StoreError { fault: Fault::InvalidResponse, ..error },
        _ => error,
    }
}
