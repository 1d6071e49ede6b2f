//! The use of keys in custom key stores. All futures are boxed, so that they do not make those of
//! other calls larger.

use std::sync::Arc;

use keyward_api::check_state;
use keyward_crypto::{CryptoError, PublicKey, SecretBytes, signing_digest};
use keyward_env::BoxFuture;
use keyward_env::sabotage::{Bug, on};
use keyward_hsm::{InnerCiphertext, OuterCiphertext};
use keyward_model::{CustomKeyStoreType, ErrorCode, KmsError, MessageType};
use keyward_raft::NodeEnv;
use keyward_state::{KeyStore, StoredKey};

use super::KeyAlgorithm;
use super::encryption::Cipher;
use crate::errors::{hsm_error, internal_error};
use crate::key_stores::calls::{ProxyCall, StoreCall};
use crate::key_stores::errors::Failure;
use crate::keys::Keys;
use crate::keys::context::{CallContext, PermittedKey};
use crate::keys::store_keys::proxy_call;

fn store_call<'a>(ctx: &CallContext<'a>, stored: &StoredKey) -> Result<StoreCall<'a>, KmsError> {
    let missing = || internal_error("the store of a key is missing", &stored.store);
    let store = ctx.state.key_store(&stored.store).ok_or_else(missing)?;
    Ok(StoreCall { store, deadline: ctx.deadline })
}

fn proxy_call_of<'a>(
    ctx: &CallContext<'_>,
    permitted: &PermittedKey,
    stored: &'a StoredKey,
) -> Option<ProxyCall<'a>> {
    Some(proxy_call(ctx, stored.external_key.as_deref()?, Some(permitted.arn.as_str())))
}

impl<E: NodeEnv> Keys<E> {
    /// Encrypts with the key's sealed material, and then in the store.
    pub(super) fn encrypt_in_store<'a>(
        &'a self,
        ctx: &'a CallContext<'_>,
        cipher: &'a Cipher<'_>,
        stored: &'a StoredKey,
        plaintext: &'a [u8],
    ) -> BoxFuture<'a, Result<Vec<u8>, KmsError>> {
        Box::pin(async move {
            let (permitted, call) = (cipher.key.permitted, store_call(ctx, stored)?);
            let blob = self.encrypt_once(ctx, cipher, plaintext).await?;
            let inner = InnerCiphertext::new(&blob).ok_or_else(|| {
                internal_error("a ciphertext does not fit a key store", &permitted.key.id)
            })?;
            let proxy_call = proxy_call_of(ctx, permitted, stored);
            let key = (permitted.key.id, proxy_call.as_ref());
            let result = self.key_stores.encrypt(call, key, &inner).await;
            self.after_store(ctx, permitted, call.store, result)
        })
    }

    /// Decrypts in the store, and then with the key's sealed material. That authenticates the
    /// result, whatever the store has returned.
    pub(super) fn decrypt_in_store<'a>(
        &'a self,
        ctx: &'a CallContext<'_>,
        cipher: &'a Cipher<'_>,
        stored: &'a StoredKey,
        blob: &'a [u8],
    ) -> BoxFuture<'a, Result<(SecretBytes, String), KmsError>> {
        Box::pin(async move {
            let (permitted, call) = (cipher.key.permitted, store_call(ctx, stored)?);
            let outer = OuterCiphertext::parse(blob)
                .filter(|outer| permitted.key.material(&outer.material_id()).is_some())
                .ok_or_else(KmsError::invalid_ciphertext)?;
            let proxy_call = proxy_call_of(ctx, permitted, stored);
            let key = (permitted.key.id, proxy_call.as_ref());
            let result = self.key_stores.decrypt(call, key, outer).await;
            let inner = self.after_store(ctx, permitted, call.store, result)?;
            self.decrypt_once(ctx, cipher, &inner).await
        })
    }

    /// Signs in the token, and verifies the signature: a faulty RSA signature can reveal the key.
    pub(super) fn sign_in_store<'a>(
        &'a self,
        ctx: &'a CallContext<'_>,
        key: KeyAlgorithm<'a>,
        stored: &'a Arc<StoredKey>,
        (message_type, message): (MessageType, &'a [u8]),
    ) -> BoxFuture<'a, Result<Vec<u8>, KmsError>> {
        Box::pin(async move {
            self.host.hsm.check_available().map_err(|e| hsm_error(&e))?;
            let call = store_call(ctx, stored)?;
            let digest =
                signing_digest(key.algorithm, message_type, message).map_err(|e| key.error(e))?;
            let signed = (MessageType::Digest, digest.as_slice());
            let verify = |signature| async move {
                on(Bug::SignatureNotVerified)
                    || self
                        .verify_with_public_key(ctx, key, stored, signed, signature)
                        .await
                        .is_ok()
            };
            let id = (key.permitted.key.id, key.algorithm);
            let result = self.key_stores.sign(call, id, digest.clone(), verify).await;
            self.after_store(ctx, key.permitted, call.store, result)
        })
    }

    /// Verifies a signature with the public key in the state.
    pub(super) fn verify_with_public_key<'a>(
        &'a self,
        ctx: &'a CallContext<'_>,
        key: KeyAlgorithm<'a>,
        stored: &Arc<StoredKey>,
        (message_type, message): (MessageType, &[u8]),
        signature: Vec<u8>,
    ) -> BoxFuture<'a, Result<(), KmsError>> {
        let (stored, message) = (Arc::clone(stored), SecretBytes::new(message.to_vec()));
        let (spec, algorithm) = (key.spec(), key.algorithm);
        let verify =
            move || {
                let public_key = stored.public_key.as_deref().unwrap_or_default();
                PublicKey::parse(spec, public_key)
                    .map_err(|_| CryptoError::InvalidKeyMaterial)?
                    .verify(algorithm, message_type, &message, &signature)
            };
        Box::pin(async move { self.compute(ctx, spec, verify).await?.map_err(|e| key.error(e)) })
    }

    /// Returns random bytes from the token of a store of the caller's account.
    pub(super) fn random_from_store<'a>(
        &'a self,
        ctx: &'a CallContext<'_>,
        store: &'a str,
        bytes: usize,
    ) -> BoxFuture<'a, Result<Vec<u8>, KmsError>> {
        Box::pin(async move {
            let store = ctx.state.own_key_store(ctx.requester.account(), store)?;
            if store.store_type() == CustomKeyStoreType::External {
                return Err(KmsError::unsupported(
                    "An external key store cannot generate random bytes: omit CustomKeyStoreId.",
                ));
            }
            store.require_connected()?;
            let call = StoreCall { store, deadline: ctx.deadline };
            match self.key_stores.random(call, bytes).await {
                Ok(mut random) => Ok(std::mem::take(&mut *random)),
                Err(failure) => {
                    let mut error = failure.of_use(store.id, store.store_type());
                    // The call has no key that could be unavailable.
                    if let ErrorCode::KeyUnavailableException
                    | ErrorCode::KMSInvalidStateException = error.code
                    {
                        error.code = ErrorCode::CustomKeyStoreInvalidStateException;
                    }
                    Err(error)
                }
            }
        })
    }

    /// Returns the result of a store, unless the key was disabled or disconnected while the call
    /// waited for it.
    fn after_store<T>(
        &self,
        ctx: &CallContext<'_>,
        permitted: &PermittedKey,
        store: &KeyStore,
        result: Result<T, Failure>,
    ) -> Result<T, KmsError> {
        let state = self.host.node.state();
        if let Some(key) = state.key(&permitted.key.id) {
            check_state(ctx.operation, state.key_state(key), permitted.arn.as_str())?;
        }
        result.map_err(|failure| failure.of_use(store.id, store.store_type()))
    }
}
