//! The operations that use the content of an object. They write no Raft entry.

use std::sync::Arc;

use keyward_api::objects::{AES, FORMAT_OPAQUE, FORMAT_RAW, USAGE_DECRYPT, USAGE_ENCRYPT};
use keyward_api::{
    DecryptWithObjectRequest, DecryptWithObjectResponse, EncryptWithObjectRequest,
    EncryptWithObjectResponse, OpenObjectRequest, OpenObjectResponse,
};
use keyward_crypto::{AesMode, AesParameters, CryptoError};
use keyward_hsm::{BackingKey, HsmError, StoredObject};
use keyward_model::limits::OBJECT_BYTES_MAX;
use keyward_model::{ErrorCode, KmsError, Reason, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{Object, ObjectForm, ObjectKind, ObjectState};

use crate::errors::{hsm_error, internal_error, invalid_state};
use crate::keys::Keys;
use crate::keys::context::CallContext;
use crate::keys::lost_material::unknown_material;

const TAG_BYTES: usize = 16;

fn stored<'a>(object: &'a Object, key: &'a BackingKey) -> StoredObject<'a> {
    StoredObject { key, id: object.bound_id(), content: &object.content }
}

/// Checks that an object may encrypt, or decrypt, at this time.
fn check_use(object: &Object, usage: i32, now: Timestamp) -> Result<(), KmsError> {
    let ObjectForm { kind, algorithm, format, usage_mask, .. } = object.form;
    let (id, state, dates) = (&object.id, object.state(now), object.dates);
    let wrong_usage =
        |why| Err(KmsError::new(ErrorCode::InvalidKeyUsageException, format!("object {id} {why}")));
    if (kind, algorithm) != (ObjectKind::SymmetricKey, Some(AES))
        || !matches!(format, None | Some(FORMAT_RAW | FORMAT_OPAQUE))
    {
        return wrong_usage("is no AES key");
    }
    if usage_mask.unwrap_or(0) & usage == 0 {
        return wrong_usage("has a usage mask that does not allow this");
    }
    let why = match (usage, state) {
        (_, ObjectState::PreActive) => "is not active yet: activate it",
        (USAGE_ENCRYPT, _) if state != ObjectState::Active => "is revoked, so it only decrypts",
        (USAGE_ENCRYPT, _) if dates.protect_stop.is_some_and(|it| it <= now) => {
            "has passed its Protect Stop Date"
        }
        (USAGE_DECRYPT, _) if dates.process_start.is_some_and(|it| it > now) => {
            "has not reached its Process Start Date"
        }
        _ => return Ok(()),
    };
    Err(invalid_state(format!("object {id} {why}")))
}

fn mode_named(name: &str) -> AesMode {
    match name {
        "GCM" => AesMode::Gcm,
        "CBC" => AesMode::Cbc,
        _ => AesMode::PaddedCbc,
    }
}

/// Checks the parameters, and returns the length of the tag.
fn check_parameters(with: AesParameters<'_>, tag_length: Option<i32>) -> Result<usize, KmsError> {
    let sizes = with.mode.iv_sizes();
    if !sizes.contains(&with.iv.len()) {
        return Err(KmsError::validation(format!(
            "the IV has {} bytes, and this mode takes one of {sizes:?}",
            with.iv.len()
        )));
    }
    match (with.mode, tag_length) {
        (AesMode::Gcm, length) => Ok(length.map_or(TAG_BYTES, |it| it.unsigned_abs() as usize)),
        (_, None) if with.additional_data.is_empty() => Ok(0),
        _ => Err(KmsError::validation(
            "CBC authenticates nothing: use GCM, or omit the tag and the additional data",
        )),
    }
}

fn cipher_error(error: HsmError) -> KmsError {
    match error {
        HsmError::Algorithm(CryptoError::InvalidCiphertext) => KmsError::invalid_ciphertext(),
        HsmError::Algorithm(CryptoError::InvalidKeyMaterial) => KmsError::new(
            ErrorCode::InvalidKeyUsageException,
            "the object has no 16, 24 or 32 bytes, so it is no AES key",
        ),
        error => hsm_error(&error),
    }
}

impl<E: NodeEnv> Keys<E> {
    /// Returns an object that the caller may learn of, and the material that opens it.
    async fn object_to_use<'a>(
        &self,
        ctx: &CallContext<'a>,
        id: &str,
    ) -> Result<(&'a Object, Arc<BackingKey>), KmsError> {
        let key = &ctx.key()?.key;
        let object = ctx.state.live_object(key.id, id)?;
        self.await_object(ctx, object).await?;
        let id = object
            .content
            .material_id()
            .ok_or_else(|| internal_error("an object is damaged", &id))?;
        let material = key.material(&id).ok_or_else(|| unknown_material(ctx.state, id))?;
        Ok((object, self.backing_key(ctx, key, material).await?))
    }

    pub(crate) async fn open_object(
        &self,
        ctx: &CallContext<'_>,
        r: &OpenObjectRequest,
    ) -> Result<OpenObjectResponse, KmsError> {
        let (object, key) = self.object_to_use(ctx, &r.object_id).await?;
        let (form, hsm) = (object.form, &self.host.hsm);
        let refuse = |word, reason| {
            let why = format!(
                "object {} is {word}, so it only encrypts and decrypts inside Keyward",
                object.id
            );
            Err(invalid_state(why).because(reason))
        };
        let content = match form {
            _ if r.digest_only => hsm.object_digest(stored(object, &key)).map(Vec::from),
            ObjectForm { is_not_extractable: true, .. } => {
                return refuse("not extractable", Reason::NotExtractable);
            }
            ObjectForm { is_sensitive: true, .. } => return refuse("sensitive", Reason::Sensitive),
            _ => hsm.open_object(stored(object, &key)).map(|content| content.into_unprotected()),
        };
        let key_id = ctx.key()?.arn.as_str().to_owned();
        let content = content.map_err(|e| hsm_error(&e))?;
        if !r.digest_only {
            self.record_object_use(object, ctx.requester.now);
        }
        Ok(OpenObjectResponse {
            key_id,
            content,
            object_type: form.kind.name().to_owned(),
            algorithm: form.algorithm,
            length: form.length,
            format: form.format,
            data_type: form.data_type,
        })
    }

    pub(crate) fn encrypt_with_object(
        &self,
        ctx: &CallContext<'_>,
        r: &EncryptWithObjectRequest,
    ) -> impl Future<Output = Result<EncryptWithObjectResponse, KmsError>> + Send {
        // Boxed, so that it does not make the futures of other calls larger.
        Box::pin(async move {
            let (object, key) = self.object_to_use(ctx, &r.object_id).await?;
            check_use(object, USAGE_ENCRYPT, ctx.object_time())?;
            let (mode, mut iv) = (mode_named(&r.mode), r.iv.clone());
            if iv.is_empty() {
                iv.resize(mode.iv_sizes()[0], 0);
                self.host.entropy.fill(&mut iv);
            }
            let with = AesParameters { mode, iv: &iv, additional_data: &r.additional_data };
            let tag_length = check_parameters(with, r.tag_length)?;
            if r.data.len() > OBJECT_BYTES_MAX
                || (mode == AesMode::Cbc && !r.data.len().is_multiple_of(16))
            {
                return Err(KmsError::validation(format!(
                    "the data must have at most {OBJECT_BYTES_MAX} bytes, and for CBC without padding a multiple of 16"
                )));
            }
            let encrypted = self.host.hsm.encrypt_with_object(stored(object, &key), with, &r.data);
            let (data, mut tag) = encrypted.map_err(cipher_error)?;
            tag.truncate(tag_length);
            self.record_object_use(object, ctx.requester.now);
            Ok(EncryptWithObjectResponse {
                key_id: ctx.key()?.arn.as_str().to_owned(),
                data,
                iv,
                tag,
            })
        })
    }

    pub(crate) fn decrypt_with_object(
        &self,
        ctx: &CallContext<'_>,
        r: &DecryptWithObjectRequest,
    ) -> impl Future<Output = Result<DecryptWithObjectResponse, KmsError>> + Send {
        Box::pin(async move {
            let (object, key) = self.object_to_use(ctx, &r.object_id).await?;
            check_use(object, USAGE_DECRYPT, ctx.object_time())?;
            let with = AesParameters {
                mode: mode_named(&r.mode),
                iv: &r.iv,
                additional_data: &r.additional_data,
            };
            // The caller states the length, so that nobody can weaken a tag by cutting it.
            let tag_length =
                check_parameters(with, r.tag_length.or((!r.tag.is_empty()).then_some(16)))?;
            let tag = r.tag.get(..tag_length).ok_or_else(KmsError::invalid_ciphertext)?;
            let decrypted =
                self.host.hsm.decrypt_with_object(stored(object, &key), with, &r.data, tag);
            let key_id = ctx.key()?.arn.as_str().to_owned();
            let data = std::mem::take(&mut *decrypted.map_err(cipher_error)?);
            self.record_object_use(object, ctx.requester.now);
            Ok(DecryptWithObjectResponse { key_id, data })
        })
    }
}
