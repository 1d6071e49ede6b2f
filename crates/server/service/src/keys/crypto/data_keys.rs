//! Data keys, data key pairs and random bytes.

use keyward_api::{
    GenerateDataKeyPairRequest, GenerateDataKeyPairResponse,
    GenerateDataKeyPairWithoutPlaintextRequest, GenerateDataKeyPairWithoutPlaintextResponse,
    GenerateDataKeyRequest, GenerateDataKeyResponse, GenerateDataKeyWithoutPlaintextRequest,
    GenerateDataKeyWithoutPlaintextResponse, GenerateRandomRequest, GenerateRandomResponse,
};
use keyward_crypto::SecretBytes;
use keyward_hsm::SecretVec;
use keyward_model::{KeySpec, KmsError};
use keyward_raft::NodeEnv;

use super::encryption::Cipher;
use super::reject_dry_run;
use crate::errors::hsm_error;
use crate::keys::Keys;
use crate::keys::context::CallContext;
use crate::resolve;

impl<E: NodeEnv> Keys<E> {
    pub(crate) async fn generate_data_key(
        &self,
        ctx: &CallContext<'_>,
        request: &GenerateDataKeyRequest,
    ) -> Result<GenerateDataKeyResponse, KmsError> {
        let length =
            resolve::data_key_length(request.key_spec.as_deref(), request.number_of_bytes)?;
        let cipher = Cipher::new(ctx.key()?, None, &request.encryption_context)?;
        reject_dry_run(request.dry_run)?;
        let mut data_key = self.new_data_key(length);
        Ok(GenerateDataKeyResponse {
            ciphertext_blob: self.encrypt_with(ctx, &cipher, &data_key).await?,
            plaintext: std::mem::take(&mut *data_key),
            key_id: cipher.key.arn(),
            key_material_id: cipher.current_material_id(),
        })
    }

    pub(crate) async fn generate_data_key_without_plaintext(
        &self,
        ctx: &CallContext<'_>,
        request: &GenerateDataKeyWithoutPlaintextRequest,
    ) -> Result<GenerateDataKeyWithoutPlaintextResponse, KmsError> {
        let length =
            resolve::data_key_length(request.key_spec.as_deref(), request.number_of_bytes)?;
        let cipher = Cipher::new(ctx.key()?, None, &request.encryption_context)?;
        reject_dry_run(request.dry_run)?;
        Ok(GenerateDataKeyWithoutPlaintextResponse {
            ciphertext_blob: self.encrypt_with(ctx, &cipher, &self.new_data_key(length)).await?,
            key_id: cipher.key.arn(),
            key_material_id: cipher.current_material_id(),
        })
    }

    pub(crate) async fn generate_data_key_pair(
        &self,
        ctx: &CallContext<'_>,
        request: &GenerateDataKeyPairRequest,
    ) -> Result<GenerateDataKeyPairResponse, KmsError> {
        let spec = resolve::supported("KeyPairSpec", &request.key_pair_spec, KeySpec::named)?;
        let cipher = Cipher::new(ctx.key()?.outside_stores()?, None, &request.encryption_context)?;
        reject_dry_run(request.dry_run)?;
        let (public_key, private_key) = Box::pin(self.new_key_pair(ctx, spec)).await?;
        Ok(GenerateDataKeyPairResponse {
            private_key_ciphertext_blob: self
                .encrypt_with(ctx, &cipher, private_key.expose())
                .await?,
            private_key_plaintext: private_key.into_unprotected(),
            public_key,
            key_pair_spec: spec.to_string(),
            key_id: cipher.key.arn(),
            key_material_id: cipher.current_material_id(),
        })
    }

    pub(crate) async fn generate_data_key_pair_without_plaintext(
        &self,
        ctx: &CallContext<'_>,
        request: &GenerateDataKeyPairWithoutPlaintextRequest,
    ) -> Result<GenerateDataKeyPairWithoutPlaintextResponse, KmsError> {
        let spec = resolve::supported("KeyPairSpec", &request.key_pair_spec, KeySpec::named)?;
        let cipher = Cipher::new(ctx.key()?.outside_stores()?, None, &request.encryption_context)?;
        reject_dry_run(request.dry_run)?;
        let (public_key, private_key) = Box::pin(self.new_key_pair(ctx, spec)).await?;
        Ok(GenerateDataKeyPairWithoutPlaintextResponse {
            private_key_ciphertext_blob: self
                .encrypt_with(ctx, &cipher, private_key.expose())
                .await?,
            public_key,
            key_pair_spec: spec.to_string(),
            key_id: cipher.key.arn(),
            key_material_id: cipher.current_material_id(),
        })
    }

    pub(crate) async fn generate_random(
        &self,
        ctx: &CallContext<'_>,
        request: &GenerateRandomRequest,
    ) -> Result<GenerateRandomResponse, KmsError> {
        let length = request
            .number_of_bytes
            .ok_or_else(|| KmsError::validation("NumberOfBytes is required."))?;
        let length = length.unsigned_abs() as usize;
        if let Some(store) = &request.custom_key_store_id {
            let plaintext = self.random_from_store(ctx, store, length).await?;
            return Ok(GenerateRandomResponse { plaintext });
        }
        let mut plaintext = vec![0; length];
        self.host.entropy.fill(&mut plaintext);
        Ok(GenerateRandomResponse { plaintext })
    }

    pub(in crate::keys) fn new_data_key(&self, length: usize) -> SecretBytes {
        let mut data_key = SecretBytes::new(vec![0; length]);
        self.host.entropy.fill(&mut data_key);
        data_key
    }

    /// Returns a new public key and its private key.
    pub(in crate::keys) async fn new_key_pair(
        &self,
        ctx: &CallContext<'_>,
        spec: KeySpec,
    ) -> Result<(Vec<u8>, SecretVec), KmsError> {
        let material = self.generate(ctx, spec).await?;
        let pair = self.compute(ctx, spec, move || material.into_data_key_pair());
        pair.await?.map_err(|e| hsm_error(&e))
    }
}
