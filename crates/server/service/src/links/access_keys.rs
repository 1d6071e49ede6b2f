//! Transfers the secrets of access keys, or their signing keys, from the HSM of their home Region to
//! that of a linked Region.

use std::collections::BTreeSet;

use keyward_hsm::{Export, Import, Transferred};
use keyward_model::{KmsError, PrincipalArn};
use keyward_raft::NodeEnv;
use keyward_regions::{MATERIALS_PER_REQUEST, SIGNING_KEYS_PER_REQUEST, SealedSecret};
use keyward_state::{
    AccessKey, AccessKeyView, Frozen, PeerRegion, SIGNING_SERVICES_MAX, SealedToken, SigningScopes,
    State,
};

use super::RegionLinks;
use super::local::transfer_error;
use crate::errors::{hsm_error, internal_error, not_initialized};
use crate::identities::signing_keys::{credential_scopes, has_signing_keys};

/// Returns the context that a sealed secret is bound to: the ids of both Regions, the access key
/// and its principal. Signing keys are bound to their scopes too.
fn context(
    (source, target): ([u8; 16], [u8; 16]),
    id: &str,
    principal: &PrincipalArn,
    scopes: Option<&SigningScopes>,
) -> Vec<u8> {
    let scopes = scopes.map_or_else(Frozen::default, |scopes| {
        let days = Frozen::default().number(scopes.first_day.into()).number(scopes.last_day.into());
        days.each(&scopes.services, |bytes, service| bytes.text(service))
    });
    let (scopes, principal) = (scopes.into_bytes(), principal.as_str().as_bytes());
    [&scopes[..], &source, &target, id.as_bytes(), b"\0", principal].concat()
}

impl<E: NodeEnv> RegionLinks<E> {
    /// Seals the secrets of access keys to a linked Region, or with `services`, the signing keys for
    /// its name. Omits access keys that are local, deleted, or of other Regions. A Region with a
    /// narrow link gets no secret.
    pub(super) async fn export_secrets(
        &self,
        state: &State,
        peer: &PeerRegion,
        ids: &[String],
        services: Option<&BTreeSet<String>>,
    ) -> Result<Vec<SealedSecret>, KmsError> {
        let max = if services.is_some() { SIGNING_KEYS_PER_REQUEST } else { MATERIALS_PER_REQUEST };
        if ids.len() > max {
            return Err(KmsError::validation(format!(
                "{} secrets were requested: at most {max} are allowed",
                ids.len()
            )));
        }
        if let Some(services) = services
            && !((1..=SIGNING_SERVICES_MAX).contains(&services.len())
                && services.iter().all(|service| has_signing_keys(service)))
        {
            return Err(KmsError::validation(format!(
                "request signing keys for 1 to {SIGNING_SERVICES_MAX} valid services other than iam"
            )));
        }
        let own_id = state.region.as_ref().ok_or_else(not_initialized)?.region_id;
        self.own_region_key(state).await?;
        let may_get = |key: &AccessKey| {
            let replication = key.replication.as_ref().filter(|of| of.home_id == own_id);
            replication.is_some_and(|of| match services {
                Some(_) => of.signers.contains(&peer.region),
                None => peer.trust.is_none(),
            })
        };
        let mut sealed = Vec::with_capacity(ids.len());
        for id in ids {
            let Some(key) = state.access_key(id).filter(|key| may_get(key)) else { continue };
            let damaged = || internal_error("the secret of an access key is damaged", id);
            let domain = key.secret.domain_key_id().ok_or_else(damaged)?;
            self.host.open_domain_key(state, domain).await?;
            let signing_scopes = services
                .map(|services| state.signing_scopes(key, services.clone(), self.host.now()));
            let scopes = signing_scopes.as_ref();
            let context = context((own_id, peer.region_id), id, &key.principal, scopes);
            let scopes = scopes.map(|scopes| credential_scopes(scopes, peer.region.as_str()));
            let what = scopes.as_deref().map_or(Transferred::AccessKey, Transferred::SigningKeys);
            let export =
                Export::ToRegion { region: &peer.region, what, token: &key.secret, info: &context };
            let message = self.host.hsm.export(state, export).map_err(|e| hsm_error(&e))?;
            sealed.push(SealedSecret { id: id.clone(), message, signing_scopes });
        }
        if !sealed.is_empty() {
            let ids: Vec<String> = sealed.iter().map(|secret| secret.id.clone()).collect();
            let event = if services.is_some() { "ExportSigningKeys" } else { "ExportAccessKeys" };
            self.host
                .audit
                .access_keys_exported(self.host.env(), event, &peer.region, &ids)
                .await?;
        }
        Ok(sealed)
    }

    /// Opens what `peer` has sealed, and seals it under this Region's domain key.
    pub(super) async fn import_access_key_secret(
        &self,
        peer: &PeerRegion,
        view: &AccessKeyView,
        sealed: &SealedSecret,
    ) -> Result<SealedToken, KmsError> {
        let state = self.host.node.state();
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let own = self.own_region_key(&state).await?;
        let domain = self.host.active_domain_key(&state).await?;
        let scopes = sealed.signing_scopes.as_ref();
        let context = context((peer.region_id, facts.region_id), &view.id, &view.principal, scopes);
        let scopes = scopes.map(|scopes| credential_scopes(scopes, facts.region.as_str()));
        let import = Import {
            own_key: &own,
            sender: &peer.public_key,
            what: scopes.as_deref().map_or(Transferred::AccessKey, Transferred::SigningKeys),
            info: &context,
            message: &sealed.message,
        };
        self.host.hsm.import(domain, &import).map_err(|e| transfer_error(peer, &e))
    }
}
