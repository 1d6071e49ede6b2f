//! Key rotation. A rotation is two commands (`docs/decisions/0006-serving-leases.md`, rule 8). The
//! first one introduces the new key material. Once every node that serves has the material, the
//! second one activates it for encryption. So no node receives a ciphertext whose key material it
//! does not have.

use keyward_api::{
    DisableKeyRotationRequest, DisableKeyRotationResponse, EnableKeyRotationRequest,
    EnableKeyRotationResponse, GetKeyRotationStatusRequest, GetKeyRotationStatusResponse,
    ListKeyRotationsRequest, ListKeyRotationsResponse, RotateKeyOnDemandRequest,
    RotateKeyOnDemandResponse, RotationsListEntry, date,
};
use keyward_audit::Value;
use keyward_model::limits::{PAGE_KEYS, ROTATION_PERIOD_DAYS_DEFAULT};
use keyward_model::{ErrorCode, KeyId, KeyMaterialId, KeyState, KmsError, Origin, Region};
use keyward_raft::NodeEnv;
use keyward_state::{Command, Key, Material, Reply, RotationKind, State};

use super::Keys;
use super::context::{CallContext, PermittedKey};
use super::import::expiration_model;
use crate::errors::{hsm_error, internal_error};
use crate::host::STEP_TIMEOUT;
use crate::messages::LeaderCommand;
use crate::resolve;
use crate::resolve::region_name;

/// Maximum number of rotations that start or complete in one round, so that a round stays short.
const ROTATIONS_PER_ROUND: usize = 32;

impl<E: NodeEnv> Keys<E> {
    pub(crate) async fn enable_key_rotation(
        &self,
        ctx: &CallContext<'_>,
        request: &EnableKeyRotationRequest,
    ) -> Result<EnableKeyRotationResponse, KmsError> {
        let days = request.rotation_period_in_days.unwrap_or(ROTATION_PERIOD_DAYS_DEFAULT);
        let key = ctx.key()?.key.id;
        let command = Command::EnableRotation { key, period_days: days.unsigned_abs() };
        self.host.change(ctx.deadline, command).await?;
        Ok(EnableKeyRotationResponse {})
    }

    pub(crate) async fn disable_key_rotation(
        &self,
        ctx: &CallContext<'_>,
        _: &DisableKeyRotationRequest,
    ) -> Result<DisableKeyRotationResponse, KmsError> {
        let key = ctx.key()?.key.id;
        self.host.change(ctx.deadline, Command::DisableRotation { key }).await?;
        Ok(DisableKeyRotationResponse {})
    }

    pub(crate) async fn get_key_rotation_status(
        &self,
        ctx: &CallContext<'_>,
        _: &GetKeyRotationStatusRequest,
    ) -> Result<GetKeyRotationStatusResponse, KmsError> {
        let PermittedKey { key, arn, .. } = ctx.key()?.outside_stores()?;
        // Rotation reads as disabled while the key is pending deletion. If the deletion is
        // cancelled, the setting is restored.
        let enabled = key.rotation.enabled && key.state != KeyState::PendingDeletion;
        let on_demand = key
            .pending_material()
            .filter(|material| material.kind == Some(RotationKind::OnDemand))
            .map(|material| material.introduced);
        let period_days = i32::try_from(key.rotation.period_days).unwrap_or(i32::MAX);
        Ok(GetKeyRotationStatusResponse {
            key_rotation_enabled: enabled,
            key_id: arn.as_str().to_owned(),
            rotation_period_in_days: enabled.then_some(period_days),
            next_rotation_date: enabled.then(|| date(key.rotation.next)),
            on_demand_rotation_start_date: on_demand.map(date),
        })
    }

    pub(crate) async fn rotate_key_on_demand(
        &self,
        ctx: &CallContext<'_>,
        request: &RotateKeyOnDemandRequest,
    ) -> Result<RotateKeyOnDemandResponse, KmsError> {
        let permitted = ctx.key()?;
        let key = permitted.key.id;
        let without = absent_regions(ctx, permitted, &request.without_regions)?;
        // If a rotation already waits for an absent Region, it is completed, and no second one
        // starts.
        let is_primary =
            ctx.state.multi_region(&key).and_then(|row| row.primary()) == Some(ctx.region);
        let pending = permitted.key.pending_material().filter(|_| {
            is_primary && !without.is_empty() && permitted.key.staged_material().is_none()
        });
        let material = match (pending, permitted.key.key_type.origin) {
            (Some(pending), _) => {
                let reply = Reply::Introduced(pending.id);
                introduced(self.host.change_nothing(ctx.deadline, reply).await?)?
            }
            (None, Origin::External) => {
                let command = Command::RotateToStagedMaterial { key, without: without.clone() };
                introduced(self.host.change(ctx.deadline, command).await?)?
            }
            (None, Origin::Generated) => {
                self.introduce(ctx.state, ctx.deadline, key, RotationKind::OnDemand).await?
            }
            (None, Origin::CloudHsm | Origin::ExternalKeyStore) => {
                return Err(permitted.key.wrong_origin(permitted.arn.as_str()));
            }
        };
        // Other Regions may have the key. The leader activates the new material once they have it
        // too.
        // The leader records a rotation that does not wait for all Regions.
        if without.is_empty() && !crate::host::invocation::is_repeated() {
            let details = [("rotationType", Value::Str("ON_DEMAND"))];
            self.host.record_event("RotateKey", ctx.state, key, &details);
        }
        let key_id = permitted.arn.as_str().to_owned();
        let response = RotateKeyOnDemandResponse { key_id, awaits_backup: None };
        if key.is_multi_region() {
            if !without.is_empty() {
                let command = LeaderCommand::CompleteRotation { key, material, without };
                self.host.run_on_leader(command, ctx.deadline).await?;
            }
            return Ok(response);
        }
        // From here on the rotation will be completed: if this node or the leader fails now, the
        // next leader does it. As with AWS, GetKeyRotationStatus shows that the rotation is in
        // progress.
        if ctx.state.journal().is_required {
            let has_material =
                |state: &State| state.key(&key).is_some_and(|it| it.material(&material).is_some());
            let is_ready =
                |state: &State| has_material(state) && self.links.may_activate(state, key);
            if Box::pin(self.host.await_backup(ctx.deadline, is_ready)).await.is_err() {
                return Ok(RotateKeyOnDemandResponse { awaits_backup: Some(true), ..response });
            }
        }
        let activated =
            self.host.change(ctx.deadline, Command::ActivateMaterial { key, material }).await;
        if let Err(error) = activated {
            tracing::warn!(%key, %error, "failed to complete a rotation; the leader will complete it");
        }
        Ok(response)
    }

    /// Starts a rotation: generates new key material and introduces it. Returns the id of the
    /// material.
    pub(crate) async fn introduce(
        &self,
        state: &State,
        deadline: std::time::Duration,
        key: KeyId,
        kind: RotationKind,
    ) -> Result<KeyMaterialId, KmsError> {
        let domain_key = self.host.active_domain_key(state).await?;
        let (material, token) =
            self.host.hsm.generate_backing_key(domain_key, key).map_err(|e| hsm_error(&e))?;
        let command = Command::IntroduceMaterial { key, material, token, kind };
        introduced(self.host.change(deadline, command).await?)
    }

    pub(crate) async fn list_key_rotations(
        &self,
        ctx: &CallContext<'_>,
        request: &ListKeyRotationsRequest,
    ) -> Result<ListKeyRotationsResponse, KmsError> {
        let all = request.include_key_material.as_deref() == Some("ALL_KEY_MATERIAL");
        let limit = resolve::limit(request.limit, PAGE_KEYS);
        let from = resolve::marker::<usize>('r', request.marker.as_deref())?.unwrap_or(0);
        let PermittedKey { key, arn, .. } = ctx.key()?;
        if request.include_key_material.is_some() && !key.key_type.is_symmetric_encryption() {
            return Err(KmsError::unsupported(format!(
                "{} cannot be rotated: omit IncludeKeyMaterial",
                arn.as_str()
            )));
        }
        let mut rest = key
            .materials
            .iter()
            .enumerate()
            .skip(from)
            .filter(|(_, material)| all || material.rotated.is_some());
        let page: Vec<(usize, &Material)> = rest.by_ref().take(limit).collect();
        let next_marker =
            rest.next().map(|(position, _)| resolve::marker_of('r', &position.to_string()));
        Ok(ListKeyRotationsResponse {
            rotations: page
                .into_iter()
                .map(|(position, m)| entry(ctx.state, key, arn.as_str(), position, m))
                .collect(),
            truncated: next_marker.is_some(),
            next_marker,
        })
    }

    /// Completes rotations whose second step is missing. The new material is fenced first.
    pub(crate) async fn complete_rotations(&self) -> Result<(), KmsError> {
        // An earlier state may lack changes that a link has brought since.
        let state = self.host.node.state();
        let mut keys = state.open_rotations(usize::MAX);
        keys.retain(|key| self.links.may_activate(&state, *key));
        keys.truncate(ROTATIONS_PER_ROUND);
        if keys.is_empty() {
            return Ok(());
        }
        self.host.node.fence_applied(STEP_TIMEOUT).await.map_err(|error| {
            KmsError::new(ErrorCode::DependencyTimeoutException, error.to_string())
        })?;
        for key in keys {
            let Some(material) = state.key(&key).and_then(|key| key.pending_material().cloned())
            else {
                continue;
            };
            let command = Command::ActivateMaterial { key, material: material.id };
            self.host.change(self.host.step_deadline(), command).await?;
        }
        Ok(())
    }

    pub(crate) async fn start_rotations(&self, state: &State) {
        let now = self.host.node.region_now();
        for key in state.rotations_due(now, ROTATIONS_PER_ROUND) {
            let introduced = self
                .introduce(state, self.host.step_deadline(), key, RotationKind::Automatic)
                .await;
            if let Err(error) = introduced {
                tracing::warn!(%key, %error, "failed to start an automatic rotation");
            } else {
                self.host.record_event(
                    "RotateKey",
                    state,
                    key,
                    &[("rotationType", Value::Str("AUTOMATIC"))],
                );
            }
        }
    }
}

/// Returns the material of the rotation that a command has started.
fn introduced(reply: Reply) -> Result<KeyMaterialId, KmsError> {
    match reply {
        Reply::Introduced(material) => Ok(material),
        other => Err(internal_error("unexpected response type", &format!("{other:?}"))),
    }
}

/// Parses the Regions that a rotation must not wait for.
fn absent_regions(
    ctx: &CallContext<'_>,
    permitted: &PermittedKey,
    names: &[String],
) -> Result<Vec<Region>, KmsError> {
    let here = ctx.state.multi_region(&permitted.key.id).and_then(|row| row.replication.as_ref());
    let known = |name: &String| {
        let region = region_name(name)?;
        let has_replica = here.is_some_and(|here| here.related.contains_key(&region));
        if region == *ctx.region || !has_replica {
            return Err(KmsError::validation(format!(
                "{region} has no replica of {}: `keyward key replication` lists the Regions that a \
                 rotation waits for",
                permitted.arn.as_str()
            )));
        }
        Ok(region)
    };
    names.iter().map(known).collect()
}

fn entry(
    state: &State,
    key: &Key,
    arn: &str,
    position: usize,
    material: &Material,
) -> RotationsListEntry {
    let state = match position.cmp(&(key.current as usize)) {
        std::cmp::Ordering::Less => "NON_CURRENT",
        std::cmp::Ordering::Equal => "CURRENT",
        std::cmp::Ordering::Greater if !state.regions_without_staged_material(key).is_empty() => {
            "PENDING_MULTI_REGION_IMPORT_AND_ROTATION"
        }
        std::cmp::Ordering::Greater => "PENDING_ROTATION",
    };
    let import = key.imports.get(&material.id);
    let imported = import.filter(|import| import.imported.is_some());
    let import_state = if imported.is_some() { "IMPORTED" } else { "PENDING_IMPORT" };
    RotationsListEntry {
        key_id: arn.to_owned(),
        key_material_id: material.id.to_string(),
        key_material_state: state.to_owned(),
        rotation_date: material.rotated.map(|(time, _)| date(time)),
        rotation_type: material.rotated.map(|(_, kind)| kind.name().to_owned()),
        import_state: key.key_type.origin.is_imported().then(|| import_state.to_owned()),
        key_material_description: import.and_then(|import| import.description.clone()),
        expiration_model: imported.map(|import| expiration_model(import.valid_to)),
        valid_to: imported.and_then(|import| import.valid_to).map(date),
    }
}
