//! Transfers the secrets of access keys from the HSM of their home Region to that of a linked
//! Region.

use keyward_env::Env;
use keyward_model::{KmsError, PrincipalArn};
use keyward_regions::{MATERIALS_PER_REQUEST, SealedSecret};
use keyward_state::{AccessKeyView, PeerRegion, SealedToken, State};

use super::RegionLinks;
use crate::errors::{hsm_error, internal_error, not_initialized};
use crate::identities::access_keys::SECRET_LABEL;

/// Returns the context that a sealed secret is bound to: the ids of both Regions, the access key
/// and its principal.
fn context(source: [u8; 16], target: [u8; 16], id: &str, principal: &PrincipalArn) -> Vec<u8> {
    [&source[..], &target, id.as_bytes(), b"\0", principal.as_str().as_bytes()].concat()
}

impl<E: Env> RegionLinks<E> {
    /// Seals the secrets of access keys to a linked Region. Omits access keys that are local,
    /// deleted, or of other Regions.
    pub(super) async fn export_secrets(
        &self,
        state: &State,
        peer: &PeerRegion,
        ids: &[String],
    ) -> Result<Vec<SealedSecret>, KmsError> {
        if ids.len() > MATERIALS_PER_REQUEST {
            return Err(KmsError::validation(format!(
                "{} secrets were requested: at most {MATERIALS_PER_REQUEST} are allowed",
                ids.len()
            )));
        }
        let own_id = state.region.as_ref().ok_or_else(not_initialized)?.region_id;
        let own = self.own_region_key(state).await?;
        let mut sealed = Vec::with_capacity(ids.len());
        for id in ids {
            let Some(key) = state.access_key(id) else { continue };
            if key.replication.as_ref().is_none_or(|replication| replication.home_id != own_id) {
                continue;
            }
            let damaged = || internal_error("the secret of an access key is damaged", id);
            self.host
                .open_domain_key(state, key.secret.domain_key_id().ok_or_else(damaged)?)
                .await?;
            let context = context(own_id, peer.region_id, id, &key.principal);
            let message = self
                .host
                .hsm
                .export_secret(&own, &peer.public_key, &key.secret, SECRET_LABEL, &context)
                .map_err(|e| hsm_error(&e))?;
            sealed.push(SealedSecret { id: id.clone(), message });
        }
        if !sealed.is_empty() {
            let ids: Vec<String> = sealed.iter().map(|secret| secret.id.clone()).collect();
            self.host.audit.access_keys_exported(self.host.env(), &peer.region, &ids).await?;
        }
        Ok(sealed)
    }

    /// Opens a secret that `peer` has sealed, and seals it under this Region's domain key.
    pub(super) async fn import_access_key_secret(
        &self,
        peer: &PeerRegion,
        view: &AccessKeyView,
        sealed: &SealedSecret,
    ) -> Result<SealedToken, KmsError> {
        let state = self.host.node.state();
        let own_id = state.region.as_ref().ok_or_else(not_initialized)?.region_id;
        let own = self.own_region_key(&state).await?;
        let domain = self.host.active_domain_key(&state).await?;
        let context = context(peer.region_id, own_id, &view.id, &view.principal);
        self.host
            .hsm
            .import_secret(&own, &peer.public_key, &sealed.message, SECRET_LABEL, &context, domain)
            .map_err(|e| hsm_error(&e))
    }
}
