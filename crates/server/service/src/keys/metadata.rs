//! Operations on keys, aliases and tags.

use std::collections::BTreeSet;

use keyward_api::{
    AliasListEntry, CancelKeyDeletionRequest, CancelKeyDeletionResponse, CreateAliasRequest,
    CreateAliasResponse, CreateKeyRequest, CreateKeyResponse, DeleteAliasRequest,
    DeleteAliasResponse, DescribeKeyRequest, DescribeKeyResponse, DisableKeyRequest,
    DisableKeyResponse, EnableKeyRequest, EnableKeyResponse, KeyListEntry, KeyMetadata, KeyName,
    ListAliasesRequest, ListAliasesResponse, ListKeysRequest, ListKeysResponse,
    ListResourceTagsRequest, ListResourceTagsResponse, ScheduleKeyDeletionRequest,
    ScheduleKeyDeletionResponse, Tag, TagResourceRequest, TagResourceResponse,
    UntagResourceRequest, UntagResourceResponse, UpdateAliasRequest, UpdateAliasResponse,
    UpdateKeyDescriptionRequest, UpdateKeyDescriptionResponse, XksKeyConfigurationType, date,
};
use keyward_hsm::NewMaterial;
use keyward_model::limits::{PAGE_ALIASES, PAGE_KEYS, PAGE_TAGS, PENDING_WINDOW_DAYS_DEFAULT};
use keyward_model::{
    AliasName, ErrorCode, KeyId, KeySpec, KeyState, KeyType, KeyUsage, KmsError, Region, key_arn,
};
use keyward_raft::NodeEnv;
use keyward_state::{Command, Key, Reply, State};

use super::Keys;
use super::context::CallContext;
use super::import::expiration_model;
use super::multi_region::configuration;
use super::store_keys::concerns_store;
use crate::errors::{hsm_error, internal_error};
use crate::resolve;
use crate::resolve::key_type;

impl<E: NodeEnv> Keys<E> {
    pub(crate) async fn create_key(
        &self,
        ctx: &CallContext<'_>,
        request: &CreateKeyRequest,
    ) -> Result<CreateKeyResponse, KmsError> {
        let description = request.description.clone().unwrap_or_default();
        let tags = resolve::tags(&request.tags)?;
        let key_type = key_type(request)?;
        self.host.require_backup_job(ctx.state, ctx.deadline).await?;

        let domain_key = self.host.active_domain_key(ctx.state).await?;
        let bytes = self.host.random();
        let key = match request.multi_region {
            Some(true) => KeyId::from_parts(true, bytes),
            _ => KeyId::from_random(bytes),
        };
        let key = self.chosen_id(request, &tags).unwrap_or(key);
        let mut chosen = self.seal_chosen(ctx, key, key_type).await?.into_iter();
        if concerns_store(request, key_type) {
            self.create_in_store(ctx, request, key, key_type).await?;
            return self.created(ctx, key).await;
        }
        let account = ctx.requester.account();
        let bypass = request.bypass_policy_lockout_safety_check;
        let policy = match &request.policy {
            Some(text) => {
                Some(self.new_key_policy(ctx, text, bypass, (ctx.region, key), &tags).await?)
            }
            None => None,
        };
        let command = match key_type.origin.is_imported() {
            true => {
                Command::CreateExternalKey { key, account, description, tags, key_type, policy }
            }
            false => {
                let sealed = match key_type.spec {
                    _ if let Some(sealed) = chosen.next() => Ok(sealed),
                    KeySpec::SymmetricDefault => {
                        self.host.hsm.generate_backing_key(domain_key, key)
                    }
                    spec => self.host.hsm.seal_material(
                        domain_key,
                        key,
                        NewMaterial::Generated(&self.generate(ctx, spec).await?),
                    ),
                };
                let (material, token) = sealed.map_err(|e| hsm_error(&e))?;
                Command::CreateKey {
                    key,
                    account,
                    description,
                    tags,
                    material,
                    token,
                    key_type,
                    policy,
                }
            }
        };
        ctx.request.unnamed_key.get_or_init(|| key);
        self.host.change(ctx.deadline, command).await?;
        for sealed in chosen {
            Box::pin(self.rotate_to(ctx, key, sealed)).await?;
        }
        self.created(ctx, key).await
    }

    async fn created(
        &self,
        ctx: &CallContext<'_>,
        key: KeyId,
    ) -> Result<CreateKeyResponse, KmsError> {
        // The change is acknowledged, so this node has applied it, or will do so within a moment.
        let state = self.state_with(ctx, |state| state.key(&key).is_some()).await;
        let created = state.key(&key).ok_or_else(|| {
            KmsError::unknown_outcome(format!(
                "key {key} was created, but this node has not applied the change yet"
            ))
        })?;
        if state.journal().is_required {
            Box::pin(self.await_new_key(ctx, created)).await?;
        }
        Ok(CreateKeyResponse { key_metadata: Some(metadata(&state, ctx.region, created)) })
    }

    /// Returns this node's state once `condition` holds, or at the deadline.
    pub(crate) async fn state_with(
        &self,
        ctx: &CallContext<'_>,
        condition: impl Fn(&keyward_state::State) -> bool,
    ) -> std::sync::Arc<keyward_state::State> {
        let env = self.host.env();
        loop {
            let state = self.host.node.state();
            if condition(&state) || env.boot_now() >= ctx.deadline {
                return state;
            }
            env.sleep(std::time::Duration::from_millis(2)).await;
        }
    }

    pub(crate) async fn describe_key(
        &self,
        ctx: &CallContext<'_>,
        _: &DescribeKeyRequest,
    ) -> Result<DescribeKeyResponse, KmsError> {
        let key = &ctx.key()?.key;
        Ok(DescribeKeyResponse { key_metadata: Some(metadata(ctx.state, ctx.region, key)) })
    }

    pub(crate) async fn list_keys(
        &self,
        ctx: &CallContext<'_>,
        request: &ListKeysRequest,
    ) -> Result<ListKeysResponse, KmsError> {
        let limit = resolve::limit(request.limit, PAGE_KEYS);
        let after = resolve::marker::<KeyId>('k', request.marker.as_deref())?;
        let account = ctx.requester.account();
        let reach = ctx.requester.key_reach();
        let mut keys = Vec::from_iter(reach.keys(ctx.state, account, after).take(limit + 1));
        let has_more = keys.len() > limit;
        keys.truncate(limit);
        let next_marker =
            keys.last().filter(|_| has_more).map(|last| resolve::marker_of('k', &last.to_string()));
        let entry = |id: KeyId| KeyListEntry {
            key_id: id.to_string(),
            key_arn: key_arn(ctx.region, account, id),
        };
        Ok(ListKeysResponse {
            keys: keys.into_iter().map(entry).collect(),
            truncated: next_marker.is_some(),
            next_marker,
        })
    }

    pub(crate) async fn update_key_description(
        &self,
        ctx: &CallContext<'_>,
        request: &UpdateKeyDescriptionRequest,
    ) -> Result<UpdateKeyDescriptionResponse, KmsError> {
        let key = ctx.key()?.key.id;
        let command = Command::SetDescription { key, description: request.description.clone() };
        self.host.change(ctx.deadline, command).await?;
        Ok(UpdateKeyDescriptionResponse {})
    }

    pub(crate) async fn enable_key(
        &self,
        ctx: &CallContext<'_>,
        _: &EnableKeyRequest,
    ) -> Result<EnableKeyResponse, KmsError> {
        let key = ctx.key()?.key.id;
        self.host.change(ctx.deadline, Command::SetEnabled { key, enabled: true }).await?;
        Ok(EnableKeyResponse {})
    }

    pub(crate) async fn disable_key(
        &self,
        ctx: &CallContext<'_>,
        _: &DisableKeyRequest,
    ) -> Result<DisableKeyResponse, KmsError> {
        let key = ctx.key()?.key.id;
        self.host.change(ctx.deadline, Command::SetEnabled { key, enabled: false }).await?;
        Ok(DisableKeyResponse {})
    }

    pub(crate) async fn schedule_key_deletion(
        &self,
        ctx: &CallContext<'_>,
        request: &ScheduleKeyDeletionRequest,
    ) -> Result<ScheduleKeyDeletionResponse, KmsError> {
        let window_days = request.pending_window_in_days.unwrap_or(PENDING_WINDOW_DAYS_DEFAULT);
        let permitted = ctx.key()?;
        let command = Command::ScheduleDeletion {
            key: permitted.key.id,
            window_days: window_days.unsigned_abs(),
        };
        let (state, deletion_date) = match self.host.change(ctx.deadline, command).await? {
            Reply::DeletionDate(time) => (KeyState::PendingDeletion, Some(date(time))),
            Reply::WaitsForReplicas => (KeyState::PendingReplicaDeletion, None),
            other => return Err(internal_error("unexpected response type", &format!("{other:?}"))),
        };
        let objects = Some(ctx.state.object_count(permitted.key.id)).filter(|count| *count > 0);
        let mut last_use = None;
        if objects.is_some() {
            // Nobody can use the key any more, so these reports make the last uses final.
            Box::pin(self.collect_key_uses(ctx.deadline)).await;
            last_use = self.last_use(&self.host.node.state(), &permitted.key.id);
        }
        Ok(ScheduleKeyDeletionResponse {
            object_count: objects.map(|count| count.try_into().unwrap_or(i32::MAX)),
            last_used_date: last_use.map(|it| date(it.at)),
            key_id: permitted.arn.as_str().to_owned(),
            deletion_date,
            key_state: state.name().to_owned(),
            pending_window_in_days: window_days,
        })
    }

    pub(crate) async fn cancel_key_deletion(
        &self,
        ctx: &CallContext<'_>,
        _: &CancelKeyDeletionRequest,
    ) -> Result<CancelKeyDeletionResponse, KmsError> {
        let permitted = ctx.key()?;
        self.host.change(ctx.deadline, Command::CancelDeletion { key: permitted.key.id }).await?;
        Ok(CancelKeyDeletionResponse { key_id: permitted.arn.as_str().to_owned() })
    }

    pub(crate) async fn create_alias(
        &self,
        ctx: &CallContext<'_>,
        request: &CreateAliasRequest,
    ) -> Result<CreateAliasResponse, KmsError> {
        let name = resolve::alias_name(&request.alias_name)?;
        if name.is_reserved() {
            return Err(KmsError::new(
                ErrorCode::InvalidAliasNameException,
                "alias names that begin with alias/aws/ are reserved: choose another",
            ));
        }
        let target = &ctx.key()?.key;
        let command = Command::CreateAlias { account: target.account, name, target: target.id };
        self.host.change(ctx.deadline, command).await?;
        Ok(CreateAliasResponse {})
    }

    pub(crate) async fn update_alias(
        &self,
        ctx: &CallContext<'_>,
        request: &UpdateAliasRequest,
    ) -> Result<UpdateAliasResponse, KmsError> {
        let name = resolve::alias_name(&request.alias_name)?;
        let target = &ctx.key()?.key;
        let command = Command::UpdateAlias { account: target.account, name, target: target.id };
        self.host.change(ctx.deadline, command).await?;
        Ok(UpdateAliasResponse {})
    }

    pub(crate) async fn delete_alias(
        &self,
        ctx: &CallContext<'_>,
        request: &DeleteAliasRequest,
    ) -> Result<DeleteAliasResponse, KmsError> {
        let name = resolve::alias_name(&request.alias_name)?;
        let account = ctx.requester.account();
        let target = ctx.key()?.key.id;
        ctx.request.unnamed_key.get_or_init(|| target);
        self.host.change(ctx.deadline, Command::DeleteAlias { account, name }).await?;
        Ok(DeleteAliasResponse {})
    }

    pub(crate) async fn list_aliases(
        &self,
        ctx: &CallContext<'_>,
        request: &ListAliasesRequest,
    ) -> Result<ListAliasesResponse, KmsError> {
        let limit = resolve::limit(request.limit, PAGE_ALIASES);
        let after = resolve::marker::<AliasName>('a', request.marker.as_deref())?;
        let resolver = ctx.resolver();
        let target = match &request.key_id {
            Some(text) => {
                Some(resolver.own_key(&KeyName { text, member: "keyId", alias: false })?.id)
            }
            None => None,
        };
        let (state, reach) = (ctx.state, ctx.requester.key_reach());
        let of_key = |key| state.list_aliases(resolver.account, key, after.as_ref(), limit);
        let page = match target {
            None if !reach.is_limited() => of_key(None),
            Some(_) => of_key(target),
            None => {
                let names = reach
                    .keys(state, resolver.account, None)
                    .flat_map(|key| state.alias_names(key));
                let names = BTreeSet::from_iter(names.filter(|name| Some(*name) > after.as_ref()));
                let aliases =
                    names.iter().take(limit).filter_map(|name| state.alias(resolver.account, name));
                keyward_state::Page {
                    items: aliases.cloned().collect(),
                    truncated: names.len() > limit,
                }
            }
        };
        let next_marker = match (page.truncated, page.items.last()) {
            (true, Some(last)) => Some(resolve::marker_of('a', last.name.as_str())),
            _ => None,
        };
        let entry = |alias: &keyward_state::Alias| AliasListEntry {
            alias_name: alias.name.to_string(),
            alias_arn: keyward_model::alias_arn(ctx.region, alias.account, &alias.name),
            target_key_id: alias.target.to_string(),
            creation_date: Some(date(alias.created)),
            last_updated_date: Some(date(alias.updated)),
        };
        Ok(ListAliasesResponse {
            aliases: page.items.iter().map(|alias| entry(alias)).collect(),
            truncated: next_marker.is_some(),
            next_marker,
        })
    }

    pub(crate) async fn tag_resource(
        &self,
        ctx: &CallContext<'_>,
        request: &TagResourceRequest,
    ) -> Result<TagResourceResponse, KmsError> {
        let tags = resolve::tags(&request.tags)?;
        let key = ctx.key()?.key.id;
        self.host.change(ctx.deadline, Command::Tag { key, tags }).await?;
        Ok(TagResourceResponse {})
    }

    pub(crate) async fn untag_resource(
        &self,
        ctx: &CallContext<'_>,
        request: &UntagResourceRequest,
    ) -> Result<UntagResourceResponse, KmsError> {
        request.tag_keys.iter().try_for_each(|tag| resolve::tag_key(tag))?;
        let key = ctx.key()?.key.id;
        self.host
            .change(ctx.deadline, Command::Untag { key, tag_keys: request.tag_keys.clone() })
            .await?;
        Ok(UntagResourceResponse {})
    }

    pub(crate) async fn list_resource_tags(
        &self,
        ctx: &CallContext<'_>,
        request: &ListResourceTagsRequest,
    ) -> Result<ListResourceTagsResponse, KmsError> {
        let limit = resolve::limit(request.limit, PAGE_TAGS);
        let after = resolve::marker::<String>('t', request.marker.as_deref())?;
        let key = &ctx.key()?.key;
        let mut rest = key
            .tags
            .iter()
            .filter(|(tag, _)| after.as_ref().is_none_or(|after| *tag > after))
            .map(|(key, value)| Tag { tag_key: key.clone(), tag_value: value.clone() });
        let tags: Vec<Tag> = rest.by_ref().take(limit).collect();
        let next_marker = match (rest.next(), tags.last()) {
            (Some(_), Some(last)) => Some(resolve::marker_of('t', &last.tag_key)),
            _ => None,
        };
        Ok(ListResourceTagsResponse { tags, truncated: next_marker.is_some(), next_marker })
    }
}

/// Returns the names of a key's algorithms if the key has this usage, and nothing otherwise.
pub(crate) fn algorithms(key_type: KeyType, usage: KeyUsage) -> Vec<String> {
    let algorithms = if key_type.usage == usage { key_type.algorithms() } else { &[] };
    algorithms.iter().map(ToString::to_string).collect()
}

/// Returns what DescribeKey shows of a key.
pub(crate) fn metadata(state: &State, region: &Region, key: &Key) -> KeyMetadata {
    let multi_region = state.multi_region(&key.id).and_then(|row| row.replication.as_ref());
    let key_type = key.key_type;
    let has_material_id = key_type.is_symmetric_encryption() && !key.materials.is_empty();
    // Expired material is unusable, even while its deletion waits for an operator.
    let has_expired = key.valid_to().is_some_and(|date| date <= state.date());
    let key_state = match state.key_state(key) {
        KeyState::Enabled if has_expired => KeyState::PendingImport,
        other => other,
    };
    let is_imported = key_type.origin.is_imported()
        && !key.needs_import()
        && key_state != KeyState::PendingImport;
    let stored = key.store.as_deref();
    let cluster = stored.and_then(|stored| state.key_store(&stored.store)?.cluster());
    let external_key = stored.and_then(|stored| stored.external_key.clone());
    KeyMetadata {
        custom_key_store_id: stored.map(|stored| stored.store.to_string()),
        cloud_hsm_cluster_id: cluster.map(str::to_owned),
        xks_key_configuration: external_key.map(|id| XksKeyConfigurationType { id }),
        aws_account_id: key.account.to_string(),
        key_id: key.id.to_string(),
        arn: key_arn(region, key.account, key.id),
        creation_date: Some(date(key.created)),
        enabled: key_state == KeyState::Enabled,
        description: key.description.clone(),
        key_usage: key_type.usage.to_string(),
        key_state: key_state.name().to_owned(),
        deletion_date: key.deletion_date.map(date),
        origin: key_type.origin.to_string(),
        key_manager: if state.is_aws_managed(key) { "AWS" } else { "CUSTOMER" }.to_owned(),
        key_spec: key_type.spec.to_string(),
        customer_master_key_spec: key_type.spec.to_string(),
        encryption_algorithms: algorithms(key_type, KeyUsage::EncryptDecrypt),
        signing_algorithms: algorithms(key_type, KeyUsage::SignVerify),
        mac_algorithms: algorithms(key_type, KeyUsage::GenerateVerifyMac),
        key_agreement_algorithms: algorithms(key_type, KeyUsage::KeyAgreement),
        encapsulation_algorithms: algorithms(key_type, KeyUsage::EncapsulateDecapsulate),
        expiration_model: is_imported.then(|| expiration_model(key.valid_to())),
        valid_to: key.valid_to().filter(|_| is_imported).map(date),
        multi_region: multi_region.is_some(),
        current_key_material_id: match has_material_id {
            true => key.current_material().id.to_string(),
            false => String::new(),
        },
        multi_region_configuration: configuration(state, region, key),
        pending_deletion_window_in_days: multi_region
            .and_then(|here| here.window_days)
            .map(|days| i32::try_from(days).unwrap_or(i32::MAX)),
    }
}
