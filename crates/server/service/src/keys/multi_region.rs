//! Operations on multi-Region keys.

use keyward_api::{
    GetKeyReplicationStatusRequest, GetKeyReplicationStatusResponse, KeyMetadata, KeyReplica,
    MultiRegionConfiguration, MultiRegionKey, RegionsWithoutKey, ReplicateKeyRequest,
    ReplicateKeyResponse, Request, UpdatePrimaryRegionRequest, UpdatePrimaryRegionResponse,
    WaitForChangeRequest, WaitForChangeResponse, date,
};
use keyward_model::{ErrorCode, KeyId, KeyState, KmsError, Region, key_arn};
use keyward_raft::NodeEnv;
use keyward_state::{ChangeToken, Command, InitialProperties, State, default_key_policy};

use super::Keys;
use super::context::CallContext;
use super::metadata::metadata;
use crate::host::invocation::is_repeated;
use crate::messages::LeaderCommand;
use crate::resolve;
use crate::resolve::region_name;

impl<E: NodeEnv> Keys<E> {
    pub(crate) async fn replicate_key(
        &self,
        ctx: &CallContext<'_>,
        request: &ReplicateKeyRequest,
    ) -> Result<ReplicateKeyResponse, KmsError> {
        let description = request.description.clone().unwrap_or_default();
        let tags = resolve::tags(&request.tags)?;
        let to = region_name(&request.replica_region)?;
        let permitted = ctx.key()?;
        let bypass = request.bypass_policy_lockout_safety_check;
        let policy = match &request.policy {
            Some(text) => {
                Some(self.new_key_policy(ctx, text, bypass, (&to, permitted.key.id), &tags).await?)
            }
            None => None,
        };
        let replica_policy = request.policy.clone().unwrap_or_else(|| {
            default_key_policy(permitted.key.account).document.text().to_owned()
        });
        let initial = InitialProperties { description: description.clone(), tags, policy };
        let command = Command::ReplicateKey { key: permitted.key.id, to: to.clone(), initial };
        self.host.change(ctx.deadline, command).await?;
        let state = self
            .state_with(ctx, |state| {
                state
                    .multi_region(&permitted.key.id)
                    .and_then(|row| row.replication.as_ref())
                    .is_some_and(|here| here.related.contains_key(&to))
            })
            .await;
        let key = &permitted.key;
        Box::pin(self.links.let_region_notice(&to, &state, &key.id, ctx.deadline)).await;
        Ok(ReplicateKeyResponse {
            replica_key_metadata: Some(KeyMetadata {
                arn: key_arn(&to, key.account, key.id),
                creation_date: Some(date(self.host.now())),
                enabled: false,
                description,
                key_state: KeyState::Creating.name().to_owned(),
                deletion_date: None,
                pending_deletion_window_in_days: None,
                multi_region_configuration: configuration(&state, &to, key),
                expiration_model: None,
                valid_to: None,
                ..metadata(&state, ctx.region, key)
            }),
            replica_policy,
            replica_tags: request.tags.clone(),
        })
    }

    pub(crate) async fn update_primary_region(
        &self,
        ctx: &CallContext<'_>,
        request: &UpdatePrimaryRegionRequest,
    ) -> Result<UpdatePrimaryRegionResponse, KmsError> {
        let to = region_name(&request.primary_region)?;
        let key = ctx.key()?.key.id;
        if !is_repeated() {
            self.links.check_objects_for_move(ctx.state, &[key], &to, ctx.deadline).await?;
        }
        let mut offer = [0; 16];
        self.host.entropy.fill(&mut offer);
        let command = Command::OfferPrimary { key, to: to.clone(), offer };
        self.host.change(ctx.deadline, command).await?;
        // A caller that waits there for the state Enabled must not find the key unchanged.
        let soon = self.host.boot_now() + self.host.remaining(ctx.deadline) / 4;
        if to != *ctx.region
            && let Ok(state) = self.host.state_after_change(soon).await
        {
            Box::pin(self.links.let_region_notice(&to, &state, &key, ctx.deadline)).await;
        }
        Ok(UpdatePrimaryRegionResponse {})
    }

    /// Returns which Regions have the latest version of a key. Only the leader knows this, so other
    /// nodes ask the leader.
    pub(crate) async fn get_key_replication_status(
        &self,
        ctx: &CallContext<'_>,
        _: &GetKeyReplicationStatusRequest,
    ) -> Result<GetKeyReplicationStatusResponse, KmsError> {
        let permitted = ctx.key()?;
        let not_multi_region = || {
            KmsError::new(
                ErrorCode::UnsupportedOperationException,
                format!("{} is not a multi-region key.", permitted.arn.as_str()),
            )
        };
        let row = ctx.state.multi_region(&permitted.key.id).ok_or_else(not_multi_region)?;
        let here = row.replication.as_ref().ok_or_else(not_multi_region)?;
        let links = self.links.link_reports(ctx.deadline).await?;
        let age = self.host.stamp().0 - row.changed_at.0;
        let primary = &here.version.epoch.region;
        let has_latest = primary == ctx.region
            || links.iter().any(|link| link.region == *primary && link.is_current());
        let replica = |region: &Region, creating: bool| {
            let link = links.iter().find(|link| link.region == *region);
            let peer = ctx.state.peer_region(region);
            let taken = link.filter(|link| link.taken.history == ctx.state.history_id());
            let has_all = (region == ctx.region && has_latest)
                || taken.is_some_and(|link| {
                    link.taken.index >= row.feed_index && !link.missing_objects.includes(row.key)
                });
            KeyReplica {
                region: region.to_string(),
                arn: key_arn(region, permitted.key.account, permitted.key.id),
                primary: *region == here.version.epoch.region,
                creating,
                up_to_date: has_all && !creating,
                behind_milliseconds: (!has_all).then_some(u64::try_from(age.max(0)).unwrap_or(0)),
                endpoints: peer.map(|peer| peer.endpoints.clone()).unwrap_or_default(),
                ca_certificate: peer.map(|peer| peer.ca_certificate.clone()).unwrap_or_default(),
            }
        };
        let regions = here.related.iter().map(|(region, r)| replica(region, r.initial.is_some()));
        let others = ctx.state.peer_regions().filter(|it| !here.related.contains_key(&it.region));
        let others = others.map(|peer| KeyReplica {
            region: peer.region.to_string(),
            endpoints: peer.endpoints.clone(),
            ca_certificate: peer.ca_certificate.clone(),
            ..KeyReplica::default()
        });
        let is_partner = ctx.requester.narrow_links().next().is_some();
        Ok(GetKeyReplicationStatusResponse {
            other_links: (!is_partner).then(|| RegionsWithoutKey { regions: others.collect() }),
            key_id: permitted.arn.as_str().to_owned(),
            epoch: here.version.epoch.number,
            primary_region: here.version.epoch.region.to_string(),
            offered_to: here.offer.as_ref().map(|offer| offer.to.to_string()),
            rotation_waits: permitted.key.pending_material().is_some()
                && permitted.key.staged_material().is_none(),
            regions: regions.collect(),
            change: ctx
                .state
                .change_token(row.feed_index)
                .map(|change| change.to_string())
                .unwrap_or_default(),
        })
    }

    /// Waits until a change, usually of another Region, is in effect on every node of this Region.
    pub(crate) async fn wait_for_change(
        &self,
        ctx: &CallContext<'_>,
        request: &WaitForChangeRequest,
    ) -> Result<WaitForChangeResponse, KmsError> {
        let change: ChangeToken = request.change.parse()?;
        if change.region != *ctx.region {
            if ctx.state.peer_region(&change.region).is_none() {
                return Err(KmsError::new(
                    ErrorCode::NotFoundException,
                    format!("this Region has no link with {}", change.region),
                ));
            }
            Box::pin(self.host.run_on_leader(LeaderCommand::WaitForChange(change), ctx.deadline))
                .await?;
            return Ok(WaitForChangeResponse {});
        }
        if change.history != ctx.state.history_id() || change.index > ctx.state.feed_head() {
            return Err(KmsError::new(
                ErrorCode::NotFoundException,
                "the change belongs to an earlier history of this Region, which was recovered or \
                 restored since",
            ));
        }
        Ok(WaitForChangeResponse {})
    }
}

/// Returns the multi-Region configuration of a key, for DescribeKey.
pub(crate) fn configuration(
    state: &State,
    here: &Region,
    key: &keyward_state::Key,
) -> Option<MultiRegionConfiguration> {
    let replicas = state.multi_region(&key.id)?.replication.as_ref()?;
    let primary = &replicas.version.epoch.region;
    let of = |region: &Region| MultiRegionKey {
        arn: key_arn(region, key.account, key.id),
        region: region.to_string(),
    };
    Some(MultiRegionConfiguration {
        multi_region_key_type: if here == primary { "PRIMARY" } else { "REPLICA" }.to_owned(),
        primary_key: Some(of(primary)),
        replica_keys: replicas.related.keys().filter(|region| *region != primary).map(of).collect(),
    })
}

/// Returns whether a request withdraws the offer to make another Region the primary. That is
/// allowed in any state, because the key may have been disabled in an emergency while it was on
/// offer.
pub(crate) fn withdraws_offer(ctx: &CallContext<'_>, request: &Request, key: &KeyId) -> bool {
    let Request::UpdatePrimaryRegion(request) = request else { return false };
    request.primary_region == ctx.region.as_str()
        && ctx.state.multi_region(key).is_some_and(|row| row.is_offered_by(ctx.region))
}
