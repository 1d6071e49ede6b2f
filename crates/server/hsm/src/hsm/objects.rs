//! The commands about objects: data keys that Keyward stores under a KMS key.
//!
//! An object is sealed like a message, but its key is derived with another label. So Decrypt opens none.

use keyward_crypto::{AesParameters, SecretBytes, aes_decrypt, aes_encrypt};
use keyward_model::limits::OBJECT_BYTES_MAX;
use keyward_sealed::{OBJECT_HEADER_BYTES, OBJECT_VERSION, SealedObject};

use super::Hsm;
use crate::error::HsmError;
use crate::material::BackingKey;
use crate::provider::GCM_TAG_BYTES;
use crate::sealing::{open_once, seal_once};
use crate::secret_vec::SecretVec;

const LABEL: &[u8] = b"keyward object key v1";

/// A sealed object, and what opens it.
#[derive(Clone, Copy)]
pub struct StoredObject<'a> {
    /// The key material that the sealed content refers to.
    pub key: &'a BackingKey,
    /// The id that the content is bound to.
    pub id: &'a str,
    /// The content.
    pub content: &'a SealedObject,
}

fn aad(header: &[u8], key: &BackingKey, id: &str) -> Vec<u8> {
    let key = key.key_id();
    [header, &[u8::from(key.is_multi_region())], key.bytes(), id.as_bytes()].concat()
}

impl Hsm {
    /// Seals the content of the object with this id.
    pub fn seal_object(
        &self,
        key: &BackingKey,
        id: &str,
        content: &[u8],
    ) -> Result<SealedObject, HsmError> {
        self.check_available()?;
        let bytes = content.len();
        if !(1..=OBJECT_BYTES_MAX).contains(&bytes) {
            return Err(HsmError::Length {
                what: "the content",
                bytes,
                bytes_min: 1,
                bytes_max: OBJECT_BYTES_MAX,
            });
        }
        let (secret, salt) = (key.secret()?, self.salt());
        // The capacity is exact, so no reallocation leaves a copy of the content behind.
        let mut sealed = Vec::with_capacity(OBJECT_HEADER_BYTES + bytes + GCM_TAG_BYTES);
        for part in [&[OBJECT_VERSION], &key.material_id().bytes()[..], &salt, content] {
            sealed.extend_from_slice(part);
        }
        let (header, in_out) = sealed.split_at_mut(OBJECT_HEADER_BYTES);
        let tag = seal_once(&*self.crypto, secret, LABEL, &salt, &aad(header, key, id), in_out);
        sealed.extend(tag.map_err(|_| HsmError::Crypto("AES-256-GCM encryption"))?);
        self.check_intact(key).map(|()| SealedObject::from_bytes(sealed))
    }

    /// Returns the content of an object.
    ///
    /// # Errors
    /// [`HsmError::TokenDecryptionFailed`] if it is damaged, or belongs to another id or key.
    pub fn open_object(
        &self,
        StoredObject { key, id, content }: StoredObject<'_>,
    ) -> Result<SecretVec, HsmError> {
        self.check_available()?;
        let secret = key.secret()?;
        let open = || {
            let (header, rest) = content.as_bytes().split_at_checked(OBJECT_HEADER_BYTES)?;
            let ((sealed, tag), salt) = (rest.split_last_chunk()?, header.last_chunk()?);
            let mut content = SecretVec::new(sealed.to_vec());
            let aad = aad(header, key, id);
            open_once(&*self.crypto, secret, LABEL, salt, &aad, content.expose_mut(), tag).ok()?;
            Some(content)
        };
        open().map_or_else(|| self.check_intact(key).and(Err(HsmError::TokenDecryptionFailed)), Ok)
    }

    /// Returns the SHA-256 digest of an object's content.
    pub fn object_digest(&self, object: StoredObject<'_>) -> Result<[u8; 32], HsmError> {
        let content = self.open_object(object)?;
        Ok(crate::provider::scrub_after(|| self.crypto.sha256(&[content.expose()])))
    }

    /// Encrypts with an object that is an AES key. Returns the ciphertext, and for GCM the tag.
    pub fn encrypt_with_object(
        &self,
        object: StoredObject<'_>,
        with: AesParameters<'_>,
        plaintext: &[u8],
    ) -> Result<(Vec<u8>, Vec<u8>), HsmError> {
        Ok(aes_encrypt(self.open_object(object)?.expose(), with, plaintext)?)
    }

    /// Decrypts with such an object.
    pub fn decrypt_with_object(
        &self,
        object: StoredObject<'_>,
        with: AesParameters<'_>,
        ciphertext: &[u8],
        tag: &[u8],
    ) -> Result<SecretBytes, HsmError> {
        Ok(aes_decrypt(self.open_object(object)?.expose(), with, ciphertext, tag)?)
    }
}
