//! Keys whose id and material the caller chooses with LocalStack's tags. Only development nodes
//! create them.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyward_api::{CreateKeyRequest, Operation};
use keyward_env::Env;
use keyward_hsm::{NewMaterial, SealedToken};
use keyward_model::{KeyId, KeyMaterialId, KeyType, KmsError, Origin};
use keyward_state::{Command, RotationKind};
use zeroize::Zeroizing;

use super::Keys;
use super::context::CallContext;
use super::import::import_error;
use crate::emulation::{CUSTOM_ID_TAG, CUSTOM_MATERIAL_TAG};

/// The most materials of a new key.
const MATERIALS_MAX: usize = 10;

type Sealed = (KeyMaterialId, SealedToken);

impl<E: Env> Keys<E> {
    /// Fails unless the material in a request will become that of a key. As a tag, others could read it.
    pub(crate) fn check_chosen_material(&self, operation: Operation) -> Result<(), KmsError> {
        match operation == Operation::CreateKey && self.host.emulation.get().is_some() {
            true => Ok(()),
            false => Err(KmsError::validation(format!(
                "only CreateKey in a development Region takes the tag {CUSTOM_MATERIAL_TAG}: use ImportKeyMaterial"
            ))),
        }
    }

    /// Takes the chosen id out of the tags.
    pub(super) fn chosen_id(
        &self,
        request: &CreateKeyRequest,
        tags: &mut BTreeMap<String, String>,
    ) -> Result<Option<KeyId>, KmsError> {
        let Some(text) = self.host.emulation.get().and_then(|_| tags.remove(CUSTOM_ID_TAG)) else {
            return Ok(None);
        };
        let id = text.trim().parse::<KeyId>().ok();
        id.filter(|id| id.is_multi_region() == (request.multi_region == Some(true))).map(Some).ok_or_else(|| {
            KmsError::validation(format!(
                "the tag {CUSTOM_ID_TAG} is '{text}': use a UUID, or for a multi-Region key, mrk- and 32 hexadecimal digits"
            ))
        })
    }

    /// Returns the chosen materials, oldest first.
    pub(super) async fn seal_chosen(
        &self,
        ctx: &CallContext<'_>,
        key: KeyId,
        key_type: KeyType,
    ) -> Result<Vec<Sealed>, KmsError> {
        let Some(chosen) = &ctx.request.chosen_material else { return Ok(Vec::new()) };
        let invalid =
            |why: &str| KmsError::validation(format!("the tag {CUSTOM_MATERIAL_TAG} {why}"));
        let most = if key_type.is_symmetric_encryption() && !key.is_multi_region() {
            MATERIALS_MAX
        } else {
            1
        };
        if key_type.origin != Origin::Generated {
            return Err(invalid("needs the origin AWS_KMS"));
        }
        if chosen.0.split(',').count() > most {
            return Err(invalid(&format!("has too many materials: this key takes {most}")));
        }
        let (domain, spec) = (self.host.active_domain_key(ctx.state).await?, key_type.spec);
        let mut all = Vec::<Sealed>::new();
        for text in chosen.0.split(',') {
            let bytes =
                Zeroizing::new(STANDARD.decode(text.trim()).map_err(|_| invalid("is not base64"))?);
            let hsm = Arc::clone(&self.host.hsm);
            let seal = move || hsm.seal_material(domain, key, NewMaterial::Known(spec, &bytes));
            let sealed =
                self.compute(ctx, spec, seal).await?.map_err(|e| import_error(&e, spec))?;
            if all.iter().any(|(id, _)| *id == sealed.0) {
                return Err(invalid("has a material twice"));
            }
            all.push(sealed);
        }
        Ok(all)
    }

    /// Rotates a new key to its next chosen material.
    pub(super) async fn rotate_to(
        &self,
        ctx: &CallContext<'_>,
        key: KeyId,
        (material, token): Sealed,
    ) -> Result<(), KmsError> {
        // An earlier attempt of the call may have come this far.
        if ctx.state.has_token(&key, &material) {
            return Ok(());
        }
        let kind = RotationKind::OnDemand;
        self.host
            .change(ctx.deadline, Command::IntroduceMaterial { key, material, token, kind })
            .await?;
        self.host.change(ctx.deadline, Command::ActivateMaterial { key, material }).await.map(drop)
    }
}
