//! Encrypt, Decrypt and ReEncrypt, with symmetric keys and RSA keys.

use std::collections::BTreeMap;

use keyward_api::{
    DecryptRequest, DecryptResponse, EncryptRequest, EncryptResponse, ReEncryptRequest,
    ReEncryptResponse, Request,
};
use keyward_crypto::{SecretBytes, check_plaintext};
use keyward_hsm::{CanonicalContext, HsmError, KeyOperation, OuterCiphertext, ParsedCiphertext};
use keyward_model::{Algorithm, KeyId, KeyMaterialId, KmsError};
use keyward_raft::NodeEnv;

use super::{KeyAlgorithm, reject_dry_run};
use crate::errors::hsm_error;
use crate::keys::Keys;
use crate::keys::context::{CallContext, PermittedKey};
use crate::keys::lost_material::{awaited_material, unknown_material, unreplicated_material};
use crate::resolve;

/// A key with the algorithm and the encryption context of a request.
pub(super) struct Cipher<'a> {
    pub(super) key: KeyAlgorithm<'a>,
    context: CanonicalContext,
}

impl<'a> Cipher<'a> {
    pub(super) fn new(
        permitted: &'a PermittedKey,
        algorithm: Option<&str>,
        context: &BTreeMap<String, String>,
    ) -> Result<Self, KmsError> {
        let key =
            KeyAlgorithm::new(permitted, algorithm.unwrap_or(Algorithm::SymmetricDefault.name()))?;
        let cipher = Self { key, context: resolve::context(context)? };
        if !cipher.is_symmetric() && !context.is_empty() {
            return Err(KmsError::validation(
                "An encryption context is not supported with asymmetric keys: omit it.",
            ));
        }
        Ok(cipher)
    }

    fn is_symmetric(&self) -> bool {
        self.key.algorithm == Algorithm::SymmetricDefault
    }

    /// Returns the id of the material that encrypts. Empty for an RSA key, as in AWS KMS.
    pub(super) fn current_material_id(&self) -> String {
        match self.is_symmetric() {
            true => self.key.permitted.key.current_material().id.to_string(),
            false => String::new(),
        }
    }
}

impl<E: NodeEnv> Keys<E> {
    pub(crate) async fn encrypt(
        &self,
        ctx: &CallContext<'_>,
        request: &EncryptRequest,
    ) -> Result<EncryptResponse, KmsError> {
        let algorithm = request.encryption_algorithm.as_deref();
        let cipher = Cipher::new(ctx.key()?, algorithm, &request.encryption_context)?;
        if !cipher.is_symmetric() {
            let key = cipher.key;
            check_plaintext(key.spec(), key.algorithm, &request.plaintext)
                .map_err(|e| key.error(e))?;
        }
        reject_dry_run(request.dry_run)?;
        Ok(EncryptResponse {
            ciphertext_blob: self.encrypt_with(ctx, &cipher, &request.plaintext).await?,
            key_id: cipher.key.arn(),
            encryption_algorithm: cipher.key.algorithm_name(),
        })
    }

    pub(crate) async fn decrypt(
        &self,
        ctx: &CallContext<'_>,
        request: &DecryptRequest,
    ) -> Result<DecryptResponse, KmsError> {
        let algorithm = request.encryption_algorithm.as_deref();
        let cipher = Cipher::new(ctx.ciphertext_key()?, algorithm, &request.encryption_context)?;
        reject_dry_run(request.dry_run)?;
        let (mut plaintext, key_material_id) =
            self.decrypt_with(ctx, &cipher, &request.ciphertext_blob).await?;
        Ok(DecryptResponse {
            key_id: cipher.key.arn(),
            plaintext: std::mem::take(&mut *plaintext),
            encryption_algorithm: cipher.key.algorithm_name(),
            key_material_id,
        })
    }

    pub(crate) async fn re_encrypt(
        &self,
        ctx: &CallContext<'_>,
        request: &ReEncryptRequest,
    ) -> Result<ReEncryptResponse, KmsError> {
        let source = Cipher::new(
            ctx.ciphertext_key()?,
            request.source_encryption_algorithm.as_deref(),
            &request.source_encryption_context,
        )?;
        let destination = Cipher::new(
            ctx.key()?,
            request.destination_encryption_algorithm.as_deref(),
            &request.destination_encryption_context,
        )?;
        reject_dry_run(request.dry_run)?;
        let (plaintext, source_key_material_id) =
            self.decrypt_with(ctx, &source, &request.ciphertext_blob).await?;
        // Anybody with the public key can encrypt an empty message, which Encrypt rejects.
        if plaintext.is_empty() {
            return Err(KmsError::invalid_ciphertext());
        }
        Ok(ReEncryptResponse {
            ciphertext_blob: self.encrypt_with(ctx, &destination, &plaintext).await?,
            source_key_id: source.key.arn(),
            key_id: destination.key.arn(),
            source_encryption_algorithm: source.key.algorithm_name(),
            destination_encryption_algorithm: destination.key.algorithm_name(),
            source_key_material_id,
            destination_key_material_id: destination.current_material_id(),
        })
    }

    pub(super) async fn encrypt_with(
        &self,
        ctx: &CallContext<'_>,
        cipher: &Cipher<'_>,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, KmsError> {
        if !cipher.is_symmetric() {
            let plaintext = SecretBytes::new(plaintext.to_vec());
            return Ok(self
                .with_key(ctx, cipher.key, KeyOperation::Encrypt(plaintext))
                .await?
                .public);
        }
        match &cipher.key.permitted.key.store {
            None => self.encrypt_once(ctx, cipher, plaintext).await,
            Some(stored) => self.encrypt_in_store(ctx, cipher, stored, plaintext).await,
        }
    }

    /// Makes a blob of format 1. That of a key in a store must not reach a caller.
    pub(super) async fn encrypt_once(
        &self,
        ctx: &CallContext<'_>,
        cipher: &Cipher<'_>,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, KmsError> {
        let key = &cipher.key.permitted.key;
        self.await_current_material(ctx, key).await?;
        let backing_key = self.backing_key(ctx, key, key.current_material()).await?;
        self.host.hsm.encrypt(&backing_key, plaintext, &cipher.context).map_err(|e| hsm_error(&e))
    }

    /// Returns the plaintext, and the id of the symmetric key material that has decrypted it.
    async fn decrypt_with(
        &self,
        ctx: &CallContext<'_>,
        cipher: &Cipher<'_>,
        blob: &[u8],
    ) -> Result<(SecretBytes, String), KmsError> {
        if !cipher.is_symmetric() {
            let blob = blob.to_vec();
            let plaintext = self.with_key(ctx, cipher.key, KeyOperation::Decrypt(blob));
            return Ok((plaintext.await?.secret, String::new()));
        }
        match &cipher.key.permitted.key.store {
            None => self.decrypt_once(ctx, cipher, blob).await,
            Some(stored) => self.decrypt_in_store(ctx, cipher, stored, blob).await,
        }
    }

    /// Returns the error for a ciphertext whose material this Region lacks.
    async fn missing_material(
        &self,
        ctx: &CallContext<'_>,
        missing @ (_, id): (KeyId, KeyMaterialId),
    ) -> KmsError {
        if self.links.may_get_back(ctx.state, missing, ctx.deadline).await {
            awaited_material(id)
        } else if self.links.may_exist_elsewhere(ctx.state, missing, ctx.deadline).await {
            unreplicated_material(id)
        } else {
            unknown_material(ctx.state, id)
        }
    }

    /// Opens a blob of format 1. That of a key in a store must come from the store.
    pub(super) async fn decrypt_once(
        &self,
        ctx: &CallContext<'_>,
        cipher: &Cipher<'_>,
        blob: &[u8],
    ) -> Result<(SecretBytes, String), KmsError> {
        let blob = ParsedCiphertext::parse(blob).map_err(|_| KmsError::invalid_ciphertext())?;
        let key = &cipher.key.permitted.key;
        let id = blob.material_id();
        let Some(material) = key.material(&id) else {
            // Boxed, so that the future of every other call stays small.
            return Err(Box::pin(self.missing_material(ctx, (key.id, id))).await);
        };
        let backing_key = self.backing_key(ctx, key, material).await?;
        match self.host.hsm.decrypt(&backing_key, &blob, &cipher.context) {
            Ok(plaintext) => Ok((plaintext.into_unprotected().into(), material.id.to_string())),
            Err(HsmError::InvalidCiphertext | HsmError::CiphertextFormat(_)) => {
                Err(KmsError::invalid_ciphertext())
            }
            Err(error) => Err(hsm_error(&error)),
        }
    }
}

/// Returns whether the request has a symmetric ciphertext that is not to be ignored.
pub(crate) fn has_symmetric_ciphertext(request: &Request, blob: &[u8]) -> Result<bool, KmsError> {
    let (algorithm, dry_run, modifiers) = match request {
        Request::Decrypt(r) => (&r.encryption_algorithm, r.dry_run, &r.dry_run_modifiers),
        Request::ReEncrypt(r) => (&r.source_encryption_algorithm, r.dry_run, &r.dry_run_modifiers),
        _ => return Ok(true),
    };
    // IGNORE_CIPHERTEXT is the only modifier.
    match (modifiers.is_empty(), dry_run) {
        (false, true) => Ok(false),
        (false, false) => {
            Err(KmsError::validation("DryRunModifiers can only be set if DryRun is true."))
        }
        _ if blob.is_empty() => Err(KmsError::validation(
            "1 validation error detected: Value at 'ciphertextBlob' failed to satisfy constraint: \
             Member must have length greater than or equal to 1",
        )),
        _ => Ok(algorithm.as_deref().is_none_or(|name| name == Algorithm::SymmetricDefault.name())),
    }
}

/// Returns the key that a symmetric ciphertext names, in either format.
pub(crate) fn key_of_blob(bytes: &[u8]) -> Result<KeyId, KmsError> {
    let key = match ParsedCiphertext::parse(bytes) {
        Ok(blob) => Some(blob.key_id()),
        Err(_) => OuterCiphertext::parse(bytes).map(|blob| blob.key_id()),
    };
    key.ok_or_else(KmsError::invalid_ciphertext)
}
