//! Signatures and MACs.

use keyward_api::{
    GenerateMacRequest, GenerateMacResponse, SignRequest, SignResponse, VerifyMacRequest,
    VerifyMacResponse, VerifyRequest, VerifyResponse,
};
use keyward_crypto::{SecretBytes, check_message};
use keyward_hsm::KeyOperation;
use keyward_model::{KmsError, MessageType};
use keyward_raft::NodeEnv;

use super::{KeyAlgorithm, reject_dry_run};
use crate::keys::Keys;
use crate::keys::context::CallContext;
use crate::resolve;

/// Returns the type of a message, if the algorithm can sign such a message.
fn message_type(
    key: KeyAlgorithm<'_>,
    name: Option<&str>,
    message: &[u8],
) -> Result<MessageType, KmsError> {
    let message_type = match name {
        Some(name) => resolve::supported("MessageType", name, MessageType::named)?,
        None => MessageType::Raw,
    };
    check_message(key.algorithm, message_type, message).map_err(|e| key.error(e))?;
    Ok(message_type)
}

impl<E: NodeEnv> Keys<E> {
    pub(crate) async fn sign(
        &self,
        ctx: &CallContext<'_>,
        request: &SignRequest,
    ) -> Result<SignResponse, KmsError> {
        let key = KeyAlgorithm::new(ctx.key()?, &request.signing_algorithm)?;
        let message_type = message_type(key, request.message_type.as_deref(), &request.message)?;
        reject_dry_run(request.dry_run)?;
        let signature = if let Some(stored) = &key.permitted.key.store {
            self.sign_in_store(ctx, key, stored, (message_type, &request.message)).await?
        } else {
            let message = SecretBytes::new(request.message.clone());
            self.with_key(ctx, key, KeyOperation::Sign(message_type, message)).await?.public
        };
        Ok(SignResponse { key_id: key.arn(), signature, signing_algorithm: key.algorithm_name() })
    }

    pub(crate) async fn verify(
        &self,
        ctx: &CallContext<'_>,
        request: &VerifyRequest,
    ) -> Result<VerifyResponse, KmsError> {
        let key = KeyAlgorithm::new(ctx.key()?, &request.signing_algorithm)?;
        let message_type = message_type(key, request.message_type.as_deref(), &request.message)?;
        reject_dry_run(request.dry_run)?;
        let signature = request.signature.clone();
        if let Some(stored) = &key.permitted.key.store {
            let message = (message_type, request.message.as_slice());
            self.verify_with_public_key(ctx, key, stored, message, signature).await?;
        } else {
            let message = SecretBytes::new(request.message.clone());
            self.with_key(ctx, key, KeyOperation::Verify(message_type, message, signature)).await?;
        }
        Ok(VerifyResponse {
            key_id: key.arn(),
            signature_valid: true,
            signing_algorithm: key.algorithm_name(),
        })
    }

    pub(crate) async fn generate_mac(
        &self,
        ctx: &CallContext<'_>,
        request: &GenerateMacRequest,
    ) -> Result<GenerateMacResponse, KmsError> {
        let key = KeyAlgorithm::new(ctx.key()?, &request.mac_algorithm)?;
        reject_dry_run(request.dry_run)?;
        let message = SecretBytes::new(request.message.clone());
        let mac = self.with_key(ctx, key, KeyOperation::Mac(message)).await?.public;
        Ok(GenerateMacResponse { key_id: key.arn(), mac, mac_algorithm: key.algorithm_name() })
    }

    pub(crate) async fn verify_mac(
        &self,
        ctx: &CallContext<'_>,
        request: &VerifyMacRequest,
    ) -> Result<VerifyMacResponse, KmsError> {
        let key = KeyAlgorithm::new(ctx.key()?, &request.mac_algorithm)?;
        reject_dry_run(request.dry_run)?;
        let (message, mac) = (SecretBytes::new(request.message.clone()), request.mac.clone());
        self.with_key(ctx, key, KeyOperation::VerifyMac(message, mac)).await?;
        Ok(VerifyMacResponse {
            key_id: key.arn(),
            mac_valid: true,
            mac_algorithm: key.algorithm_name(),
        })
    }
}
