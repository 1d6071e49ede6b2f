//! Implements [`LocalRegion`], through which `keyward_regions` applies the changes of other Regions
//! here.

use std::sync::Arc;
use std::time::Duration;

use keyward_api::Operation;
use keyward_authority::signing_request;
use keyward_hsm::HsmError;
use keyward_model::{ErrorCode, KeyId, KmsError, Region};
use keyward_raft::BoxFuture;
use keyward_raft::NodeEnv;
use keyward_regions::{
    FeedPage, KeyTokens, Links, LocalRegion, RegionTransport, SealedMaterial, SealedSecret,
    WantedMaterials,
};
use keyward_state::{
    AccessKeyView, Command, KeyView, MultiRegionKey, ObjectCommand, PeerRegion, SealedToken,
    SecretsCommand, State,
};

use super::{AUTHORITY_REPLACED_AFTER, RegionLinks};
use crate::errors::{hsm_error, internal_error, invalid_state, not_initialized};
use crate::host::STEP_TIMEOUT;

impl<E: NodeEnv> LocalRegion for RegionLinks<E> {
    type Env = E;

    fn env(&self) -> &E {
        self.host.env()
    }

    fn state(&self) -> Arc<State> {
        self.host.node.state()
    }

    fn leads(&self) -> bool {
        // Without a serving lease, another leader may have acknowledged changes that this node does
        // not have. After a recovery, the Region has a new history. Until that is in the replicated
        // state, other Regions would assign new changes to the old history.
        self.host.node.leads()
            && self.host.node.still_serving()
            && !self.host.node.is_stopped()
            && !self.host.node.is_recovering()
    }

    fn region_now_ms(&self) -> i64 {
        self.host.node.region_now().0
    }

    fn links(&self) -> &Links {
        &self.links
    }

    fn delay(&self, state: &State, view: &KeyView) -> Duration {
        let delays = self.delays.get().copied().unwrap_or_default();
        let here = state.multi_region(&view.key).and_then(|row| row.replication.as_ref());
        match (here, &view.shared) {
            (None, _) => delays.replica,
            (Some(here), Some(remote))
                if remote.version.epoch != here.version.epoch || remote.offer != here.offer =>
            {
                delays.primary
            }
            _ => delays.change,
        }
    }

    fn change(&self, command: Command) -> BoxFuture<'_, Result<(), KmsError>> {
        Box::pin(async move {
            let deadline = self.host.boot_now() + STEP_TIMEOUT;
            let (source, synchronized): (String, Vec<KeyId>) = match &command {
                Command::MergeFeed { from, keys, .. } => {
                    (from.to_string(), keys.iter().map(|row| row.view.key).collect())
                }
                _ => Default::default(),
            };
            let objects = match &command {
                Command::Object(command) => Some(command.clone()),
                _ => None,
            };
            let before = self.host.node.state();
            self.change_recorded(deadline, command).await?;
            let state = self.host.node.state();
            if let Some(ObjectCommand::Merge(cursor, page)) = objects.as_deref() {
                for object in &page.objects {
                    let condition = object.state(state.date()).name();
                    let details = [
                        ("region", cursor.region.as_str()),
                        ("objectId", &object.id),
                        ("state", condition),
                    ];
                    let details =
                        details.map(|(name, text)| (name, keyward_audit::Value::Str(text)));
                    self.host.record_event("SynchronizeObject", &state, cursor.key, &details);
                }
            }
            self.charge_for(&before, &state, &synchronized).await;
            for key in synchronized {
                let change = if before.key(&key).is_some() { "changed" } else { "created" };
                let details = [("region", source.as_str()), ("change", change)];
                let details = details.map(|(name, text)| (name, keyward_audit::Value::Str(text)));
                // The name of this event in AWS CloudTrail.
                self.host.record_event("SynchronizeMultiRegionKey", &state, key, &details);
            }
            Ok(())
        })
    }

    fn begin_new_history(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut history = [0; 16];
            self.host.entropy.fill(&mut history);
            tracing::error!(
                history = hex::encode(history),
                "another Region has changes of this Region that this Region itself lacks, so this \
                 Region's disks are not the latest. Starting a new history"
            );
            let started = self
                .host
                .change(self.host.boot_now() + STEP_TIMEOUT, Command::BeginHistory { history });
            if let Err(error) = started.await {
                tracing::warn!(%error, "failed to start a new history; trying again");
            }
        })
    }

    fn fence(&self) -> BoxFuture<'_, Result<(), KmsError>> {
        Box::pin(async move {
            self.host.node.fence_applied(STEP_TIMEOUT).await.map_err(|error| {
                KmsError::new(ErrorCode::DependencyTimeoutException, error.to_string())
            })
        })
    }

    fn import_materials<'a>(
        &'a self,
        peer: &'a PeerRegion,
        page: &'a FeedPage,
        wanted: &'a WantedMaterials,
        sealed: Vec<SealedMaterial>,
    ) -> BoxFuture<'a, Result<KeyTokens, KmsError>> {
        Box::pin(self.open_materials(peer, page, wanted, sealed))
    }

    fn import_batch<'a>(
        &'a self,
        peer: &'a PeerRegion,
        page: &'a FeedPage,
        wanted: &'a [WantedMaterials],
        message: Vec<u8>,
    ) -> BoxFuture<'a, Result<Vec<KeyTokens>, KmsError>> {
        Box::pin(self.open_batch(peer, page, wanted, message))
    }

    fn signing_services(&self, state: &State) -> std::collections::BTreeSet<String> {
        crate::identities::signing_keys::services(state)
    }

    fn import_secret<'a>(
        &'a self,
        peer: &'a PeerRegion,
        view: &'a AccessKeyView,
        sealed: &'a SealedSecret,
    ) -> BoxFuture<'a, Result<SealedToken, KmsError>> {
        Box::pin(self.import_access_key_secret(peer, view, sealed))
    }

    fn trust_authority<'a>(
        &'a self,
        region: &'a Region,
        certificate: Vec<u8>,
    ) -> BoxFuture<'a, Result<(), KmsError>> {
        Box::pin(async move {
            let peer = self.host.node.state().peer_region(region).cloned();
            let peer = peer.ok_or_else(|| invalid_state(format!("{region} is not linked")))?;
            self.accept_authority(&peer, certificate).await
        })
    }

    fn trust_former_authorities<'a>(
        &'a self,
        peer: &'a PeerRegion,
        listed: &'a [Vec<u8>],
    ) -> BoxFuture<'a, Result<(), KmsError>> {
        Box::pin(async move {
            match super::former_authorities::change(&self.host.node.state(), peer, listed) {
                Some(command) => LocalRegion::change(self, command).await,
                None => Ok(()),
            }
        })
    }

    fn renew_identity<'a>(
        &'a self,
        transport: &'a dyn RegionTransport,
    ) -> BoxFuture<'a, Result<(), KmsError>> {
        Box::pin(async move {
            let state = self.host.node.state();
            let facts = state.region.as_ref().ok_or_else(not_initialized)?;
            let is_latest = *self.shown_authority.lock() == facts.ca_certificate;
            if is_latest && !transport.needs_identity(self.host.now().0) {
                return Ok(());
            }
            let failed = |what: &dyn std::fmt::Display| {
                internal_error("failed to create the certificate for links", what)
            };
            let (key, request) = signing_request().map_err(|e| failed(&e))?;
            let authority = self.certificates.authority(&state).await?;
            let issued = authority
                .issue_region(
                    &request,
                    &facts.region,
                    facts.region_id,
                    &*self.host.entropy,
                    self.host.now(),
                )
                .map_err(|e| failed(&e))?;
            let chain = self.certificates.chain(&state, &authority, issued.certificate).await?;
            transport.set_identity(chain, &key).map_err(|e| failed(&e))?;
            self.shown_authority.lock().clone_from(&facts.ca_certificate);
            Ok(())
        })
    }
}

/// Converts the error of opening what `peer` has sealed for this Region.
pub(super) fn transfer_error(peer: &PeerRegion, error: &HsmError) -> KmsError {
    match error {
        HsmError::RootsUnavailable { .. } | HsmError::FaultyMemory => hsm_error(error),
        _ => invalid_state(format!(
            "what {} has sealed does not open ({error}). After `keyward secrets replace` in one of \
             the Regions, the other one needs a new peer bundle",
            peer.region
        )),
    }
}

impl<E: NodeEnv> RegionLinks<E> {
    /// Trusts a new authority of `peer`, which the authority in that row has authenticated.
    pub(super) async fn accept_authority(
        &self,
        peer: &PeerRegion,
        certificate: Vec<u8>,
    ) -> Result<(), KmsError> {
        if peer.ca_certificate == certificate {
            return Ok(());
        }
        // Each node adds the certificate to those that it trusts. So the certificate must be valid,
        // and the other Region must not replace it all the time.
        let (region, now) = (&peer.region, self.host.boot_now());
        let replaced = self.links.get(region).authority_replaced;
        if replaced.is_some_and(|at| now < at + AUTHORITY_REPLACED_AFTER) {
            return Err(invalid_state(format!("{region} has just replaced its authority")));
        }
        let parsed = x509_parser::parse_x509_certificate(&certificate);
        if !parsed.is_ok_and(|(rest, parsed)| rest.is_empty() && parsed.is_ca()) {
            return Err(KmsError::validation(format!(
                "{region} has announced an invalid certificate of its authority"
            )));
        }
        tracing::warn!(%region, "another Region has replaced its certificate authority");
        let command = Command::Secrets(Box::new(SecretsCommand::ReplacePeerAuthority {
            region: region.clone(),
            former: peer.ca_certificate.clone(),
            certificate,
        }));
        LocalRegion::change(self, command).await?;
        self.links.update(region, |link| link.authority_replaced = Some(now));
        Ok(())
    }

    /// Charges this Region's quotas for replicas that were created here and primaries that moved
    /// here: two CreateKey calls and one UpdatePrimaryRegion call (AWS KMS developer guide,
    /// "Request quotas").
    async fn charge_for(&self, before: &State, after: &State, keys: &[KeyId]) {
        if after.quotas().next().is_none() {
            return;
        }
        let me = after.region.as_ref().map(|facts| &facts.region);
        let is_primary = |state: &State, key| {
            let row: Option<&Arc<MultiRegionKey>> = state.multi_region(key);
            row.is_some_and(|row| row.primary() == me)
        };
        for id in keys {
            let Some(key) = after.key(id) else { continue };
            let (operation, calls) = match before.key(id) {
                None => (Operation::CreateKey, 2),
                Some(_) if is_primary(after, id) && !is_primary(before, id) => {
                    (Operation::UpdatePrimaryRegion, 1)
                }
                Some(_) => continue,
            };
            self.quotas.charge(key.account, operation, calls).await;
        }
    }
}
