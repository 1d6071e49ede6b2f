//! Key agreement (ECDH) and key encapsulation (ML-KEM).

use keyward_api::{
    DecapsulateRequest, DecapsulateResponse, DeriveSharedSecretRequest, DeriveSharedSecretResponse,
    EncapsulateRequest, EncapsulateResponse,
};
use keyward_crypto::{check_kem_ciphertext, check_public_key};
use keyward_hsm::{KeyOperation, KeyOutput};
use keyward_model::KmsError;
use keyward_raft::NodeEnv;

use super::{KeyAlgorithm, reject_dry_run};
use crate::keys::Keys;
use crate::keys::context::CallContext;

impl<E: NodeEnv> Keys<E> {
    pub(crate) async fn derive_shared_secret(
        &self,
        ctx: &CallContext<'_>,
        request: &DeriveSharedSecretRequest,
    ) -> Result<DeriveSharedSecretResponse, KmsError> {
        let key = KeyAlgorithm::new(ctx.key()?, &request.key_agreement_algorithm)?;
        if request.dry_run {
            check_public_key(key.spec(), &request.public_key).map_err(|e| key.error(e))?;
        }
        reject_dry_run(request.dry_run)?;
        let peer = request.public_key.clone();
        let mut secret =
            self.with_key(ctx, key, KeyOperation::DeriveSharedSecret(peer)).await?.secret;
        Ok(DeriveSharedSecretResponse {
            key_id: key.arn(),
            shared_secret: std::mem::take(&mut *secret),
            key_agreement_algorithm: key.algorithm_name(),
            key_origin: key.permitted.key.key_type.origin.to_string(),
        })
    }

    pub(crate) async fn encapsulate(
        &self,
        ctx: &CallContext<'_>,
        request: &EncapsulateRequest,
    ) -> Result<EncapsulateResponse, KmsError> {
        let key = KeyAlgorithm::new(ctx.key()?, &request.encapsulation_algorithm)?;
        reject_dry_run(request.dry_run)?;
        let KeyOutput { mut secret, public: ciphertext } =
            self.with_key(ctx, key, KeyOperation::Encapsulate).await?;
        Ok(EncapsulateResponse {
            key_id: key.arn(),
            shared_secret: std::mem::take(&mut *secret),
            shared_secret_ciphertext_blob: ciphertext,
            encapsulation_algorithm: key.algorithm_name(),
        })
    }

    pub(crate) async fn decapsulate(
        &self,
        ctx: &CallContext<'_>,
        request: &DecapsulateRequest,
    ) -> Result<DecapsulateResponse, KmsError> {
        let key = KeyAlgorithm::new(ctx.key()?, &request.encapsulation_algorithm)?;
        let ciphertext = request.shared_secret_ciphertext_blob.clone();
        check_kem_ciphertext(key.spec(), &ciphertext).map_err(|e| key.error(e))?;
        reject_dry_run(request.dry_run)?;
        let mut secret =
            self.with_key(ctx, key, KeyOperation::Decapsulate(ciphertext)).await?.secret;
        Ok(DecapsulateResponse {
            key_id: key.arn(),
            shared_secret: std::mem::take(&mut *secret),
            encapsulation_algorithm: key.algorithm_name(),
        })
    }
}
