//! CreateObject.

use keyward_api::objects::{AES, FORMAT_PKCS_1, FORMAT_RAW, HMACS, RSA, TRIPLE_DES};
use keyward_api::{CreateObjectRequest, CreateObjectResponse};
use keyward_crypto::SecretBytes;
use keyward_env::sabotage::{Bug, on};
use keyward_model::{KeySpec, KmsError};
use keyward_raft::NodeEnv;
use keyward_state::{Attributes, Object, ObjectCommand, ObjectForm, ObjectKind};

use super::{dates, transition};
use crate::errors::{hsm_error, internal_error};
use crate::host::invocation::is_repeated;
use crate::keys::Keys;
use crate::keys::context::CallContext;

/// An object before its content is sealed.
struct Draft<'a> {
    id: &'a str,
    form: ObjectForm,
    attributes: Attributes,
    content: SecretBytes,
}

impl<E: NodeEnv> Keys<E> {
    pub(crate) async fn create_object(
        &self,
        ctx: &CallContext<'_>,
        r: &CreateObjectRequest,
    ) -> Result<CreateObjectResponse, KmsError> {
        let (key, step) = (ctx.key_for_objects()?, transition(r.state.as_deref())?);
        if !Object::is_valid_id(&r.object_id)
            || !r.public_object_id.iter().all(|it| Object::is_valid_id(it))
        {
            return Err(KmsError::validation(
                "the id of an object must be printable ASCII, without spaces and without ~",
            ));
        }
        if !is_repeated() {
            let drafts = self.drafts(ctx, r).await?;
            self.host.require_backup_job(ctx.state, ctx.deadline).await?;
            let backing_key = self.backing_key(ctx, key, key.current_material()).await?;
            let dates = dates([
                &r.activation_date,
                &r.process_start_date,
                &r.protect_stop_date,
                &r.deactivation_date,
            ]);
            let seal = |Draft { id, form, attributes, content }| {
                let sealed = self
                    .host
                    .hsm
                    .seal_object(&backing_key, id, &content)
                    .map_err(|e| hsm_error(&e))?;
                Ok(Object::new(key, id, sealed, form, dates, attributes))
            };
            let objects = drafts.into_iter().map(seal).collect::<Result<_, KmsError>>()?;
            self.change_objects(ctx, ObjectCommand::Create(objects, step)).await?;
        }
        if on(Bug::ReturnedBeforeStored) {
            return Ok(CreateObjectResponse {});
        }
        // Both halves of a pair are one change, so they are stored together.
        let state = self.host.state_after_change(ctx.deadline).await?;
        let id = state.live_object(key.id, &r.object_id)?.content.id();
        self.host.await_material(ctx.deadline, key.id, id).await.map_err(|error| {
            let why = format!(
                "the object was created, and is hidden until it is in a backup: {}",
                error.message
            );
            KmsError::unknown_outcome(why)
        })?;
        Ok(CreateObjectResponse {})
    }

    async fn drafts<'a>(
        &self,
        ctx: &CallContext<'_>,
        r: &'a CreateObjectRequest,
    ) -> Result<Vec<Draft<'a>>, KmsError> {
        let form = ObjectForm {
            kind: ObjectKind::named(&r.object_type)
                .ok_or_else(|| KmsError::missing("objectType"))?,
            algorithm: r.algorithm,
            length: r.length,
            format: r.format,
            data_type: r.data_type,
            usage_mask: r.usage_mask,
            is_not_extractable: r.not_extractable,
            is_sensitive: r.sensitive,
            is_generated: r.content.is_empty(),
        };
        let attributes = Attributes::new(&r.attributes)?;
        let draft = |form, content| Draft { id: &r.object_id, form, attributes, content };
        let has_public = r.public_usage_mask.is_some() || !r.public_attributes.is_empty();
        let can_generate = form.is_generated && r.format.is_none() && r.data_type.is_none();
        Ok(match (form.kind, &r.public_object_id) {
            (_, None) if !has_public && !form.is_generated => {
                vec![draft(form, r.content.clone().into())]
            }
            (ObjectKind::SymmetricKey, None) if !has_public && can_generate => {
                vec![draft(
                    ObjectForm { format: Some(FORMAT_RAW), ..form },
                    self.new_symmetric_key(form)?,
                )]
            }
            (ObjectKind::PrivateKey, Some(id)) if can_generate => {
                let attributes = Attributes::new(&r.public_attributes)?;
                let (public, private) = self.new_rsa_pair(ctx, form).await?;
                let form = ObjectForm { format: Some(FORMAT_PKCS_1), ..form };
                let of_public = ObjectForm {
                    kind: ObjectKind::PublicKey,
                    usage_mask: r.public_usage_mask,
                    is_not_extractable: false,
                    is_sensitive: false,
                    ..form
                };
                vec![
                    draft(form, private),
                    Draft { id, form: of_public, attributes, content: public.into() },
                ]
            }
            _ => {
                return Err(KmsError::validation(
                    "without Content, Keyward generates a SymmetricKey, or a PrivateKey with PublicObjectId, and chooses \
                     its Format. Only such a pair has the members for a public key",
                ));
            }
        })
    }

    fn new_symmetric_key(&self, form: ObjectForm) -> Result<SecretBytes, KmsError> {
        match (form.algorithm.unwrap_or(0), form.length.unwrap_or(0).unsigned_abs() as usize) {
            (AES, bits @ (128 | 192 | 256)) => Ok(self.new_data_key(bits / 8)),
            (TRIPLE_DES, 168 | 192) => {
                let mut key = self.new_data_key(24);
                // Each byte has odd parity (FIPS 46-3).
                key.iter_mut().for_each(|byte| *byte ^= u8::from(byte.count_ones() % 2 == 0));
                Ok(key)
            }
            (it, bits @ 128..=1024) if HMACS.contains(&it) && bits % 8 == 0 => {
                Ok(self.new_data_key(bits / 8))
            }
            _ => Err(KmsError::validation(
                "Keyward generates symmetric keys for AES with 128, 192 or 256 bits, for 3DES with 168, and for HMAC with 128 to 1024",
            )),
        }
    }

    /// Returns the public and the private key, both as PKCS#1.
    async fn new_rsa_pair(
        &self,
        ctx: &CallContext<'_>,
        form: ObjectForm,
    ) -> Result<(Vec<u8>, SecretBytes), KmsError> {
        let spec = form.length.filter(|_| form.algorithm == Some(RSA));
        let spec = spec.and_then(|bits| KeySpec::named(&format!("RSA_{bits}")));
        let spec = spec.ok_or_else(|| {
            KmsError::validation("Keyward generates key pairs for RSA with 2048, 3072 or 4096 bits")
        })?;
        let (public, private) = self.new_key_pair(ctx, spec).await?;
        let public = keyward_crypto::from_public_key_info(&public);
        let pair =
            public.and_then(|public| Ok((public, keyward_crypto::from_pkcs8(private.expose())?)));
        pair.map_err(|error| internal_error("a new key pair cannot be read", &error))
    }
}
