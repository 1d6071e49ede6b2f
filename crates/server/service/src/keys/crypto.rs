//! The data-plane operations, which use keys. They write no Raft entry, and wait for no disk once a
//! key is unsealed. This file has the steps that they share.

mod data_keys;
pub(crate) mod encryption;
mod in_stores;
mod shared_secrets;
mod signatures;

use std::sync::Arc;

use keyward_api::{GetPublicKeyRequest, GetPublicKeyResponse};
use keyward_crypto::CryptoError;
use keyward_hsm::{BackingKey, HsmError, KeyOperation, KeyOutput, PlainMaterial};
use keyward_model::{Algorithm, ErrorCode, KeySpec, KeyUsage, KmsError, Reason};
use keyward_raft::NodeEnv;

use super::Keys;
use super::context::{CallContext, PermittedKey};
use super::metadata::algorithms;
use crate::compute::Order;
use crate::errors::{hsm_error, internal_error};
use crate::resolve;

/// Rejects a request with the option DryRun, as AWS does if the request would have succeeded.
pub(crate) fn reject_dry_run(dry_run: bool) -> Result<(), KmsError> {
    if !dry_run {
        return Ok(());
    }
    Err(KmsError::new(
        ErrorCode::DryRunOperationException,
        "The request would have succeeded, but the DryRun option is set.",
    ))
}

/// A key, and the algorithm that a request uses it with. The key has this algorithm.
#[derive(Clone, Copy)]
struct KeyAlgorithm<'a> {
    permitted: &'a PermittedKey,
    algorithm: Algorithm,
}

impl<'a> KeyAlgorithm<'a> {
    fn new(permitted: &'a PermittedKey, algorithm: &str) -> Result<Self, KmsError> {
        Ok(Self { permitted, algorithm: resolve::algorithm(permitted.key.key_type, algorithm)? })
    }

    fn arn(self) -> String {
        self.permitted.arn.as_str().to_owned()
    }

    fn algorithm_name(self) -> String {
        self.algorithm.name().to_owned()
    }

    fn spec(self) -> KeySpec {
        self.permitted.key.key_type.spec
    }

    /// Converts an error of the algorithm to AWS's error. Failed checks of ciphertexts, signatures
    /// and MACs have no message, so they reveal nothing about the cause.
    fn error(self, error: CryptoError) -> KmsError {
        let (algorithm, spec) = (self.algorithm, self.spec());
        match error {
            CryptoError::InvalidCiphertext => KmsError::invalid_ciphertext(),
            CryptoError::InvalidSignature => {
                KmsError::new(ErrorCode::KMSInvalidSignatureException, "")
            }
            CryptoError::InvalidMac => KmsError::new(ErrorCode::KMSInvalidMacException, ""),
            CryptoError::InvalidPublicKey => KmsError::validation(format!(
                "PublicKey must be a key of spec {spec}, as a SubjectPublicKeyInfo in DER."
            )),
            CryptoError::UnsupportedMessageType => KmsError::validation(format!(
                "The MessageType is not valid for algorithm {algorithm}."
            )),
            CryptoError::MessageLength { .. } => {
                KmsError::validation(format!("Digest is invalid length for algorithm {algorithm}."))
            }
            CryptoError::PlaintextTooLong { bytes_max } => KmsError::validation(format!(
                "Algorithm {algorithm} and key spec {spec} cannot encrypt data larger than \
                 {bytes_max} bytes."
            )),
            CryptoError::UnsupportedAlgorithm
            | CryptoError::InvalidKeyMaterial
            | CryptoError::Library(_) => internal_error("a cryptographic operation failed", &error),
        }
    }
}

fn order_of(ctx: &CallContext<'_>) -> Order {
    Order { payer: ctx.requester.payer(), operation: ctx.operation.name(), deadline: ctx.deadline }
}

impl<E: NodeEnv> Keys<E> {
    pub(crate) async fn get_public_key(
        &self,
        ctx: &CallContext<'_>,
        _: &GetPublicKeyRequest,
    ) -> Result<GetPublicKeyResponse, KmsError> {
        let permitted = ctx.key()?;
        let (key_id, key_type) = (permitted.arn.as_str().to_owned(), permitted.key.key_type);
        if !key_type.spec.is_asymmetric() {
            return Err(KmsError::unsupported(format!(
                "{key_id} has key spec {}, which has no public key.",
                key_type.spec
            )));
        }
        let in_token = permitted.key.store.as_ref().and_then(|stored| stored.public_key.as_deref());
        let public_key = match in_token.or(permitted.key.public_key_of_deleted_material()) {
            Some(public_key) => {
                self.await_current_material(ctx, &permitted.key).await?;
                public_key.to_vec()
            }
            None if permitted.key.needs_import() => {
                return Err(KmsError::new(
                    ErrorCode::KMSInvalidStateException,
                    format!("{key_id} is pending import, and its public key is not known yet."),
                )
                .because(Reason::PendingImport));
            }
            None => {
                let backing_key = self.current_key(ctx, permitted).await?;
                self.host.hsm.public_key(&backing_key).map_err(|e| hsm_error(&e))?
            }
        };
        Ok(GetPublicKeyResponse {
            key_id,
            public_key,
            customer_master_key_spec: key_type.spec.to_string(),
            key_spec: key_type.spec.to_string(),
            key_usage: key_type.usage.to_string(),
            encryption_algorithms: algorithms(key_type, KeyUsage::EncryptDecrypt),
            signing_algorithms: algorithms(key_type, KeyUsage::SignVerify),
            key_agreement_algorithms: algorithms(key_type, KeyUsage::KeyAgreement),
            encapsulation_algorithms: algorithms(key_type, KeyUsage::EncapsulateDecapsulate),
        })
    }

    /// Runs one operation with a key of this spec. If it is slow, it waits for the caller's turn.
    pub(crate) fn compute<T: Send + 'static>(
        &self,
        ctx: &CallContext<'_>,
        spec: KeySpec,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, KmsError>> + Send {
        self.compute.run(self.host.env(), order_of(ctx), spec, work)
    }

    /// Generates the material of an asymmetric or HMAC key.
    pub(crate) async fn generate(
        &self,
        ctx: &CallContext<'_>,
        spec: KeySpec,
    ) -> Result<PlainMaterial, KmsError> {
        match self.compute.generate(self.host.env(), order_of(ctx), spec).await? {
            Some(material) => material.map_err(|e| hsm_error(&e)),
            None => Err(KmsError::new(
                keyward_model::ErrorCode::DependencyTimeoutException,
                format!(
                    "the node is too busy to generate a key of type {} in time, and nothing was \
                     changed: try again, since it goes on generating",
                    spec.name()
                ),
            )),
        }
    }

    async fn current_key(
        &self,
        ctx: &CallContext<'_>,
        permitted: &PermittedKey,
    ) -> Result<Arc<BackingKey>, KmsError> {
        self.await_current_material(ctx, &permitted.key).await?;
        self.backing_key(ctx, &permitted.key, permitted.key.current_material()).await
    }

    /// Runs one operation with an asymmetric or HMAC key. The future is boxed, so that it does not
    /// make the futures of symmetric calls larger.
    fn with_key(
        &self,
        ctx: &CallContext<'_>,
        key: KeyAlgorithm<'_>,
        operation: KeyOperation,
    ) -> impl Future<Output = Result<KeyOutput, KmsError>> + Send {
        Box::pin(async move {
            let backing_key = self.current_key(ctx, key.permitted).await?;
            let (hsm, algorithm) = (Arc::clone(&self.host.hsm), key.algorithm);
            let now = self.host.boot_now();
            let work = move || hsm.operate(&backing_key, algorithm, &operation, now);
            let result = self.compute(ctx, key.spec(), work).await?;
            result.map_err(|error| match error {
                HsmError::Algorithm(error) => key.error(error),
                error => hsm_error(&error),
            })
        })
    }
}
