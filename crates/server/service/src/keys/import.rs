//! Imported key material: import, deletion and expiry (`docs/develop/keys.md`).

use std::sync::Arc;

use keyward_api::{
    DeleteImportedKeyMaterialRequest, DeleteImportedKeyMaterialResponse,
    GetParametersForImportRequest, GetParametersForImportResponse, ImportKeyMaterialRequest,
    ImportKeyMaterialResponse, date, time,
};
use keyward_crypto::CryptoError;
use keyward_hsm::{HsmError, NewMaterial, SealedToken};
use keyward_model::limits::{IMPORT_TOKEN_DAYS, IMPORTED_MATERIAL_DAYS_MAX};
use keyward_model::{
    ErrorCode, KeyFamily, KeyMaterialId, KeySpec, KmsError, Timestamp, WrappingAlgorithm,
};
use keyward_raft::NodeEnv;
use keyward_state::{Batch, Command, Envelope, ImportOptions, ImportType};

use super::Keys;
use super::context::{CallContext, PermittedKey};
use crate::errors::hsm_error;
use crate::resolve;

const EXPIRES: &str = "KEY_MATERIAL_EXPIRES";
const DOES_NOT_EXPIRE: &str = "KEY_MATERIAL_DOES_NOT_EXPIRE";

impl<E: NodeEnv> Keys<E> {
    pub(crate) async fn get_parameters_for_import(
        &self,
        ctx: &CallContext<'_>,
        request: &GetParametersForImportRequest,
    ) -> Result<GetParametersForImportResponse, KmsError> {
        let PermittedKey { key, arn, .. } = external_key(ctx)?;
        let algorithm = resolve::supported(
            "WrappingAlgorithm",
            &request.wrapping_algorithm,
            WrappingAlgorithm::named,
        )?;
        let wrapping_spec =
            resolve::supported("WrappingKeySpec", &request.wrapping_key_spec, KeySpec::named)?;
        check_wrapping(key.key_type.spec, algorithm, wrapping_spec)?;
        let domain_key = self.host.active_domain_key(ctx.state).await?;
        let wrapping_key = self.generate(ctx, wrapping_spec).await?;
        let valid_to = self.host.node.region_now().plus_days(IMPORT_TOKEN_DAYS);
        let (hsm, id) = (Arc::clone(&self.host.hsm), key.id);
        let create =
            move || hsm.import_parameters(domain_key, id, wrapping_key, algorithm, valid_to);
        let parameters = self.compute(ctx, wrapping_spec, create).await?;
        let parameters = parameters.map_err(|e| hsm_error(&e))?;
        Ok(GetParametersForImportResponse {
            key_id: arn.as_str().to_owned(),
            import_token: parameters.token.as_bytes().to_vec(),
            public_key: parameters.public_key,
            parameters_valid_to: Some(date(valid_to)),
        })
    }

    pub(crate) async fn import_key_material(
        &self,
        ctx: &CallContext<'_>,
        request: &ImportKeyMaterialRequest,
    ) -> Result<ImportKeyMaterialResponse, KmsError> {
        let PermittedKey { key, arn, .. } = external_key(ctx)?;
        let mut options = import_options(request, self.host.node.region_now())?;
        let (material, token) = self.unwrap_material(ctx, request).await?;
        let key_material_id = material.to_string();
        if let Some(expected) =
            request.key_material_id.as_ref().filter(|id| **id != key_material_id)
        {
            return Err(KmsError::new(
                ErrorCode::IncorrectKeyMaterialException,
                format!("the key material has the id {key_material_id}, not {expected}"),
            ));
        }
        if key.key_type.spec.is_asymmetric() {
            options.public_key = self.public_key_in(ctx, material, token.clone()).await?;
        }
        let command = Command::ImportMaterial { key: key.id, material, token, options };
        // A rejected command stays in the Raft log. Try it on a copy of the state first, so that
        // wrong material does not reach any disk.
        let trial = Envelope::new([0; 16], ctx.state.date(), command);
        keyward_state::apply(&mut ctx.state.clone(), &mut Batch::default(), &trial)?;
        self.host.change(ctx.deadline, trial.command).await?;
        Ok(ImportKeyMaterialResponse { key_id: arn.as_str().to_owned(), key_material_id })
    }

    /// Returns the public key of material that is not imported yet.
    async fn public_key_in(
        &self,
        ctx: &CallContext<'_>,
        material: KeyMaterialId,
        token: SealedToken,
    ) -> Result<Vec<u8>, KmsError> {
        let key = &ctx.key()?.key;
        let (hsm, id) = (Arc::clone(&self.host.hsm), key.id);
        let read = move || {
            let unsealed = hsm.unseal(id, material, &token)?;
            // The import may still be rejected.
            hsm.evict(&material);
            hsm.public_key(&unsealed)
        };
        self.compute(ctx, key.key_type.spec, read).await?.map_err(|e| hsm_error(&e))
    }

    /// Returns the id of the material in a request, and the material sealed for this Region.
    async fn unwrap_material(
        &self,
        ctx: &CallContext<'_>,
        request: &ImportKeyMaterialRequest,
    ) -> Result<(KeyMaterialId, SealedToken), KmsError> {
        let token = SealedToken::from_bytes(request.import_token.clone());
        if ctx.state.is_exposed(&token) {
            return Err(KmsError::new(
                ErrorCode::ExpiredImportTokenException,
                "the import token is from before the replacement of the Region's secrets, so its \
                 wrapping key may be exposed: call GetParametersForImport again, once `keyward \
                 secrets status` no longer waits for the domain key",
            ));
        }
        if let Some(id) = token.domain_key_id().filter(|id| ctx.state.domain_keys.contains_key(id))
        {
            self.host.open_domain_key(ctx.state, id).await?;
        }
        let domain_key = self.host.active_domain_key(ctx.state).await?;
        let key = &ctx.key()?.key;
        let (hsm, id, spec) = (Arc::clone(&self.host.hsm), key.id, key.key_type.spec);
        let (wrapped, now) = (request.encrypted_key_material.clone(), self.host.node.region_now());
        let unwrap = move || {
            hsm.seal_material(
                domain_key,
                id,
                NewMaterial::Imported { spec, token: &token, wrapped: &wrapped, now },
            )
        };
        // Every wrapping key is an RSA key.
        let unwrapped = self.compute(ctx, KeySpec::Rsa4096, unwrap).await?;
        unwrapped.map_err(|error| import_error(&error, spec))
    }

    pub(crate) async fn delete_imported_key_material(
        &self,
        ctx: &CallContext<'_>,
        request: &DeleteImportedKeyMaterialRequest,
    ) -> Result<DeleteImportedKeyMaterialResponse, KmsError> {
        let PermittedKey { key, arn, .. } = external_key(ctx)?;
        let key_id = arn.as_str().to_owned();
        let material = match &request.key_material_id {
            Some(text) => {
                let mut id = [0; 32];
                hex::decode_to_slice(text, &mut id).map_err(|_| {
                    KmsError::validation("KeyMaterialId must have 64 hexadecimal digits")
                })?;
                KeyMaterialId::new(id)
            }
            // As in AWS KMS, it is no error if there is nothing to delete.
            None if key.materials.is_empty() => {
                self.host.change_nothing(ctx.deadline, keyward_state::Reply::Done).await?;
                return Ok(DeleteImportedKeyMaterialResponse { key_id, ..Default::default() });
            }
            None => key.current_material().id,
        };
        self.host
            .change(ctx.deadline, Command::DeleteImportedMaterial { key: key.id, material })
            .await?;
        Ok(DeleteImportedKeyMaterialResponse { key_id, key_material_id: material.to_string() })
    }
}

/// Returns AWS's `ExpirationModel` of imported material.
pub(crate) fn expiration_model(valid_to: Option<Timestamp>) -> String {
    if valid_to.is_some() { EXPIRES } else { DOES_NOT_EXPIRE }.to_owned()
}

/// Returns the key of the call, if its origin is EXTERNAL.
fn external_key<'a>(ctx: &'a CallContext<'_>) -> Result<&'a PermittedKey, KmsError> {
    let permitted = ctx.key()?;
    if !permitted.key.key_type.origin.is_imported() {
        return Err(permitted.key.wrong_origin(permitted.arn.as_str()));
    }
    Ok(permitted)
}

/// Rejects RSA-OAEP alone if the material is too long for it.
fn check_wrapping(
    spec: KeySpec,
    algorithm: WrappingAlgorithm,
    wrapping_spec: KeySpec,
) -> Result<(), KmsError> {
    let is_direct =
        matches!(algorithm, WrappingAlgorithm::RsaOaepSha1 | WrappingAlgorithm::RsaOaepSha256);
    let is_long = spec.family() == KeyFamily::Rsa
        || (spec, wrapping_spec) == (KeySpec::P521, KeySpec::Rsa2048);
    if is_direct && is_long {
        return Err(KmsError::unsupported(format!(
            "{algorithm} with {wrapping_spec} cannot wrap key material of spec {spec}: use \
             RSA_AES_KEY_WRAP_SHA_256"
        )));
    }
    Ok(())
}

fn import_options(
    request: &ImportKeyMaterialRequest,
    now: Timestamp,
) -> Result<ImportOptions, KmsError> {
    let valid_to = request.valid_to.as_ref().map(time);
    let import_type = request.import_type.as_deref().map(|name| match name {
        "NEW_KEY_MATERIAL" => ImportType::New,
        _ => ImportType::Existing,
    });
    let problem = match (request.expiration_model.as_deref().unwrap_or(EXPIRES), valid_to) {
        (EXPIRES, None) => {
            format!("A validTo date must be set if the ExpirationModel is {EXPIRES}")
        }
        (DOES_NOT_EXPIRE, Some(_)) => {
            format!("ValidTo must be absent if the ExpirationModel is {DOES_NOT_EXPIRE}")
        }
        (_, Some(date)) if date <= now || date > now.plus_days(IMPORTED_MATERIAL_DAYS_MAX) => {
            format!("ValidTo must be in the future, by at most {IMPORTED_MATERIAL_DAYS_MAX} days")
        }
        _ if import_type == Some(ImportType::New) && request.key_material_id.is_some() => {
            "KeyMaterialId must be absent if the ImportType is NEW_KEY_MATERIAL".to_owned()
        }
        _ => {
            let description = request.key_material_description.clone();
            return Ok(ImportOptions {
                import_type,
                valid_to,
                description,
                public_key: Vec::new(),
            });
        }
    };
    Err(KmsError::validation(problem))
}

pub(super) fn import_error(error: &HsmError, spec: KeySpec) -> KmsError {
    let start_again =
        |code| KmsError::new(code, format!("{error}: call GetParametersForImport again"));
    match error {
        HsmError::InvalidImportToken => start_again(ErrorCode::InvalidImportTokenException),
        HsmError::ExpiredImportToken => start_again(ErrorCode::ExpiredImportTokenException),
        HsmError::Algorithm(CryptoError::InvalidCiphertext) => KmsError::invalid_ciphertext(),
        HsmError::Algorithm(CryptoError::InvalidKeyMaterial) => {
            let expected = match spec {
                KeySpec::SymmetricDefault => "32 bytes",
                KeySpec::Hmac224 => "28 to 64 bytes",
                KeySpec::Hmac256 => "32 to 64 bytes",
                KeySpec::Hmac384 => "48 to 128 bytes",
                KeySpec::Hmac512 => "64 to 128 bytes",
                _ => "a private key of that spec, as unencrypted PKCS#8 in DER",
            };
            let message = format!("the key material is not valid for {spec}: expected {expected}");
            KmsError::new(ErrorCode::IncorrectKeyMaterialException, message)
        }
        _ => hsm_error(error),
    }
}
