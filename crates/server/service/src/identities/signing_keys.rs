//! Finds the key that verifies a signature. It is derived from the secret of the access key, or is
//! one of the signing keys that the home Region has sent over a narrow link.

use std::collections::BTreeSet;

use keyward_hsm::{CallerSecret, SIGNING_KEY_BYTES};
use keyward_model::{AccountId, ErrorCode, KmsError};
use keyward_raft::NodeEnv;
use keyward_sigv4::{SigningKey, TERMINATOR, basic_date};
use keyward_state::{SIGNING_SERVICES_MAX, SigningScopes, State};

use super::Identities;
use super::access_keys::AccessKeyUse;
use crate::errors::{hsm_error, internal_error};
use crate::resolve::short_name;

/// Maximum length of a service's name, which is a DNS name.
const SERVICE_BYTES_MAX: usize = 253;

/// Whether another Region can get signing keys for this service. A signature for IAM is valid in
/// every Region, whichever one it names.
pub(crate) fn has_signing_keys(service: &str) -> bool {
    service != "iam" && service.len() <= SERVICE_BYTES_MAX && !service.contains('/')
}

/// Returns the services for which this Region needs signing keys.
pub(crate) fn services(state: &State) -> BTreeSet<String> {
    let registered = state.entities_in(AccountId::NONE).map(|service| short_name(service.name()));
    let mut services = BTreeSet::new();
    for name in ["kms", "sts"].into_iter().chain(registered).filter(|name| has_signing_keys(name)) {
        if services.len() == SIGNING_SERVICES_MAX {
            break;
        }
        services.insert(name.to_owned());
    }
    services
}

fn credential_scope((day, service): (u32, &str), region: &str) -> String {
    format!("{:.8}/{region}/{service}/{TERMINATOR}", basic_date(i64::from(day) * 86_400))
}

/// Returns the credential scope of each signing key for a Region, in their order.
pub(crate) fn credential_scopes(scopes: &SigningScopes, region: &str) -> Vec<String> {
    scopes.each().map(|scope| credential_scope(scope, region)).collect()
}

fn invalid(message: String) -> KmsError {
    KmsError::new(ErrorCode::InvalidSignatureException, message)
}

impl<E: NodeEnv> Identities<E> {
    /// Returns the key that verifies the signatures of an access key with this credential scope.
    ///
    /// # Errors
    /// `InvalidSignatureException` if this Region has no such key. Other errors as in
    /// [`Self::find_access_key`].
    pub async fn signing_key(
        &self,
        key: &AccessKeyUse,
        scope: &str,
    ) -> Result<SigningKey, KmsError> {
        if let Some(secret) = &key.secret {
            return Ok(secret.signing_key(scope));
        }
        let (state, id) = (self.host.node.state(), key.caller.access_key_id().unwrap_or_default());
        let row = state.access_key(id).and_then(|row| Some((row, row.signing_scopes.as_ref()?)));
        let Some(((row, scopes), facts)) = row.zip(state.region.as_ref()) else {
            let message = "the access key has just changed: try again";
            return Err(KmsError::new(ErrorCode::DependencyTimeoutException, message));
        };
        let region = facts.region.as_str();
        let service = scope.split('/').nth(2).unwrap_or_default();
        let is_wanted =
            |one: (u32, &str)| one.1 == service && credential_scope(one, region) == scope;
        let index = scopes.each().position(is_wanted).ok_or_else(|| {
            invalid(format!(
                "{region} cannot verify a signature for '{scope:.300}'. The access key comes over a \
                 narrow link, so it works here only for this Region's name and services, and for \
                 30 days after the last contact with its home Region. Sign for {region}, or use an \
                 access key of {region}."
            ))
        })?;
        let damaged = || internal_error("the signing keys of an access key are damaged", &id);
        self.host.open_domain_key(&state, row.secret.domain_key_id().ok_or_else(damaged)?).await?;
        let opened = self.host.hsm.open_caller_secret(CallerSecret::SigningKeys, &row.secret);
        let opened = opened.map_err(|e| hsm_error(&e))?;
        let bytes =
            opened.expose().as_chunks::<SIGNING_KEY_BYTES>().0.get(index).ok_or_else(damaged)?;
        Ok(SigningKey::from_bytes(bytes, scope))
    }

    /// Like [`Self::signing_key`], for a request to a service. Its scope can name any Region, except
    /// one that could have made the signature itself.
    pub(super) async fn signing_key_of_service(
        &self,
        state: &State,
        key: &AccessKeyUse,
        scope: &str,
    ) -> Result<SigningKey, KmsError> {
        let row = key.caller.access_key_id().and_then(|id| state.access_key(id));
        let region = scope.split('/').nth(1).unwrap_or_default();
        if let Some(signer) = row.and_then(|row| state.untrusted_signer(row, region)) {
            return Err(invalid(format!(
                "A signature for {signer} is not valid here, because the link with that Region is \
                 not wide. Sign the request for the Region that serves it."
            )));
        }
        self.signing_key(key, scope).await
    }
}
