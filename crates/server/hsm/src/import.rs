//! Import of key material: wrapping keys and import tokens.
//!
//! An import token is a sealed secret that contains the private wrapping key. So every node of the
//! Region accepts the token, and no node stores it. The token's label binds it to one KMS key.
//!
//! | bytes | plaintext of an import token |
//! |---|---|
//! | 8 | expiry, in milliseconds since 1970, big-endian |
//! | 1 | wrapping algorithm |
//! | rest | private wrapping key |

use keyward_crypto::CryptoError;
use keyward_model::{DomainKeyId, KeyId, KeyMaterialId, KeySpec, Timestamp, WrappingAlgorithm};

use crate::SealedToken;
use crate::error::HsmError;
use crate::hsm::Hsm;
use crate::material::{BACKING_KEY_BYTES, PlainMaterial};
use crate::secret_vec::SecretVec;

/// What an administrator needs to import key material.
#[derive(Debug)]
pub struct ImportParameters {
    /// The public wrapping key: SubjectPublicKeyInfo, DER.
    pub public_key: Vec<u8>,
    /// The import token.
    pub token: SealedToken,
}

pub(crate) fn label(key: KeyId) -> String {
    format!("keyward import token v1 {key}")
}

impl Hsm {
    /// Decrypts and checks key material that an administrator imports, and seals it under `domain`.
    /// The domain key of the import token must be open too.
    ///
    /// # Errors
    /// [`HsmError::InvalidImportToken`], [`HsmError::ExpiredImportToken`], [`HsmError::Algorithm`],
    /// and as [`Hsm::seal_material`].
    pub(crate) fn unwrap_import(
        &self,
        domain: DomainKeyId,
        key: KeyId,
        spec: KeySpec,
        token: &SealedToken,
        wrapped: &[u8],
        now: Timestamp,
    ) -> Result<(KeyMaterialId, SealedToken), HsmError> {
        self.check_available()?;
        let opened = self.open_secret(token, &label(key)).ok();
        let (valid_to, algorithm, wrapping_key) = opened
            .and_then(|opened| read_token(opened.expose()))
            .ok_or(HsmError::InvalidImportToken)?;
        if now >= valid_to {
            return Err(HsmError::ExpiredImportToken);
        }
        let bytes = wrapping_key.parse()?.unwrap_import(algorithm, wrapped)?;
        self.seal_known_material(domain, key, spec, &bytes)
    }

    /// Checks and seals material that its owner knows in clear.
    pub(crate) fn seal_known_material(
        &self,
        domain: DomainKeyId,
        key: KeyId,
        spec: KeySpec,
        bytes: &[u8],
    ) -> Result<(KeyMaterialId, SealedToken), HsmError> {
        let plain = match spec {
            KeySpec::SymmetricDefault if bytes.len() == BACKING_KEY_BYTES => {
                self.symmetric_material(bytes)?
            }
            KeySpec::SymmetricDefault => return Err(CryptoError::InvalidKeyMaterial.into()),
            _ => PlainMaterial::labeled(spec, &keyward_crypto::canonicalize(spec, bytes)?),
        };
        self.seal_plain(domain, key, &plain)
    }
}

fn read_token(plaintext: &[u8]) -> Option<(Timestamp, WrappingAlgorithm, PlainMaterial)> {
    let (valid_to, rest) = plaintext.split_first_chunk()?;
    let (algorithm, wrapping_key) = rest.split_first()?;
    Some((
        Timestamp(i64::from_be_bytes(*valid_to)),
        *WrappingAlgorithm::ALL.get(usize::from(*algorithm))?,
        PlainMaterial::decode(SecretVec::new(wrapping_key.to_vec())).ok()?,
    ))
}
