//! Keys whose id and material the caller chooses with LocalStack's tags. Only development nodes
//! create them.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyward_api::{CreateKeyRequest, Operation};
use keyward_hsm::{NewMaterial, SealedToken};
use keyward_model::{KeyFamily, KeyId, KeyMaterialId, KeySpec, KeyType, KmsError, Origin};
use keyward_raft::NodeEnv;
use keyward_state::{Command, RotationKind};
use ring::digest::{SHA256, SHA384, SHA512, digest};
use zeroize::Zeroizing;

use super::Keys;
use super::context::CallContext;
use super::import::import_error;
use crate::emulation::{CUSTOM_ID_TAG, CUSTOM_MATERIAL_TAG, id_for_name};

/// The most materials of a new key.
const MATERIALS_MAX: usize = 10;

type Sealed = (KeyMaterialId, SealedToken);

/// Returns material that LocalStack takes in a form that KMS takes.
fn adapted(spec: KeySpec, bytes: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let hashed = |algorithm| Some(digest(algorithm, bytes).as_ref().to_vec().into());
    // HMAC itself pads a short key with zeros and hashes a long one, so the MACs stay the same.
    let (block_bytes, algorithm) = match spec {
        _ if bytes.is_empty() => return None,
        KeySpec::SymmetricDefault => return hashed(&SHA256),
        KeySpec::Hmac224 => (64, None),
        KeySpec::Hmac256 => (64, Some(&SHA256)),
        KeySpec::Hmac384 => (128, Some(&SHA384)),
        KeySpec::Hmac512 => (128, Some(&SHA512)),
        _ => return keyward_crypto::to_pkcs8(spec, bytes).ok().map(|key| key.to_vec().into()),
    };
    if bytes.len() > block_bytes {
        return hashed(algorithm?);
    }
    let mut padded = Zeroizing::new(vec![0; block_bytes]);
    padded[..bytes.len()].copy_from_slice(bytes);
    Some(padded)
}

impl<E: NodeEnv> Keys<E> {
    /// Fails unless the material in a request will become that of a key. As a tag, others could read it.
    pub(crate) fn check_chosen_material(&self, operation: Operation) -> Result<(), KmsError> {
        match operation == Operation::CreateKey && self.host.emulation.get().is_some() {
            true => Ok(()),
            false => Err(KmsError::validation(format!(
                "only CreateKey in a development Region takes the tag {CUSTOM_MATERIAL_TAG}: use ImportKeyMaterial"
            ))),
        }
    }

    /// Returns the chosen id. As in LocalStack, its tag stays: Terraform waits to see it.
    pub(super) fn chosen_id(
        &self,
        request: &CreateKeyRequest,
        tags: &BTreeMap<String, String>,
    ) -> Option<KeyId> {
        let text = self.host.emulation.get().and(tags.get(CUSTOM_ID_TAG))?.trim();
        let is_multi_region = request.multi_region == Some(true);
        Some(match text.parse::<KeyId>() {
            Ok(id) if id.is_multi_region() == is_multi_region => id,
            Ok(id) => {
                let id = KeyId::from_parts(is_multi_region, *id.bytes());
                tracing::warn!(%id, "the chosen id has another form, since only those of multi-Region keys begin with mrk-");
                id
            }
            Err(_) => id_for_name(text, is_multi_region),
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
            tracing::warn!(%key, "the tag {CUSTOM_MATERIAL_TAG} is ignored: it needs the origin AWS_KMS");
            return Ok(Vec::new());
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
            let seal = move || {
                let seal =
                    |bytes: &[u8]| hsm.seal_material(domain, key, NewMaterial::Known(spec, bytes));
                seal(&bytes)
                    .or_else(|error| adapted(spec, &bytes).map_or(Err(error), |it| seal(&it)))
            };
            let sealed = match self.compute(ctx, spec, seal).await? {
                // LocalStack ignores the tag for RSA keys, so an invalid value is not an error.
                Err(_) if spec.family() == KeyFamily::Rsa => {
                    tracing::warn!(%key, "the tag {CUSTOM_MATERIAL_TAG} is ignored: it is no key of {spec}");
                    return Ok(Vec::new());
                }
                sealed => sealed.map_err(|error| import_error(&error, spec))?,
            };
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
