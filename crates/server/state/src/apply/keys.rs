//! Keys, aliases, tags and rotation. Semantics and errors follow the AWS KMS API reference.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_api::{Operation, check_state};
use keyward_model::limits::{
    ALIASES_PER_KEY_MAX, KEYS_PER_ACCOUNT_MAX, ON_DEMAND_ROTATIONS_MAX,
    ROTATION_CONFLICT_WINDOW_MS, ROTATION_PERIOD_DAYS_DEFAULT, TAGS_PER_KEY_MAX,
};
use keyward_model::{
    AccountId, AliasName, ErrorCode, KeyId, KeyMaterialId, KeyState, KeyType, KmsError, Timestamp,
    alias_arn, key_arn,
};
use keyward_sealed::SealedToken;

use super::{DONE, Tx};
use crate::access::BoundPolicy;
use crate::command::{Outcome, Reply};
use crate::key_store::StoredKey;
use crate::rows::{Alias, Key, KeyUse, Material, Rotation, RotationKind, Tombstone};
use crate::state::MATERIALS_MAX;

impl Tx<'_> {
    pub(super) fn key_arn(&self, key: &Key) -> String {
        match &self.state.region {
            Some(facts) => key_arn(&facts.region, key.account, key.id),
            None => key.id.to_string(),
        }
    }

    fn alias_arn(&self, account: AccountId, name: &AliasName) -> String {
        match &self.state.region {
            Some(facts) => alias_arn(&facts.region, account, name),
            None => name.to_string(),
        }
    }

    /// Returns the key if it exists and its state allows the operation.
    pub(super) fn key_for(&self, operation: Operation, id: KeyId) -> Result<Arc<Key>, KmsError> {
        let key = self.state.key(&id).ok_or_else(|| {
            KmsError::new(ErrorCode::NotFoundException, format!("Key '{id}' does not exist"))
        })?;
        check_state(operation, key.state, &self.key_arn(key))?;
        Ok(Arc::clone(key))
    }

    /// Changes a key if its state allows the operation.
    fn edit(&mut self, operation: Operation, id: KeyId, change: impl FnOnce(&mut Key)) -> Outcome {
        let mut key = Key::clone(&*self.key_for(operation, id)?);
        if matches!(
            operation,
            Operation::EnableKey | Operation::DisableKey | Operation::ScheduleKeyDeletion
        ) {
            self.end_suspension(&key);
        }
        change(&mut key);
        self.put_key(key);
        DONE
    }

    /// Checks that the account may create a key with this id.
    pub(super) fn check_new_key(&self, id: KeyId, account: AccountId) -> Result<(), KmsError> {
        if self.state.key(&id).is_some() {
            return Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                format!("Key '{id}' already exists"),
            ));
        }
        if self.state.tombstone(&id).is_some() {
            return Err(KmsError::new(
                ErrorCode::NotFoundException,
                format!("Key '{id}' was deleted: a deleted key cannot be created again"),
            ));
        }
        if self.state.account_key_count(account) >= KEYS_PER_ACCOUNT_MAX {
            return Err(KmsError::new(
                ErrorCode::LimitExceededException,
                format!("account {account} has {KEYS_PER_ACCOUNT_MAX} keys, the most allowed"),
            ));
        }
        Ok(())
    }

    pub(super) fn create_key(
        &mut self,
        id: KeyId,
        account: AccountId,
        (description, tags, policy): (&str, &BTreeMap<String, String>, &Option<Arc<BoundPolicy>>),
        key_type: KeyType,
        material: Option<(KeyMaterialId, &SealedToken)>,
        store: Option<Arc<StoredKey>>,
    ) -> Outcome {
        self.check_new_key(id, account)?;
        let (state, materials) = match material {
            Some((id, token)) => {
                self.store_token(&id, token)?;
                (
                    KeyState::Enabled,
                    vec![Material { id, introduced: self.now, rotated: None, kind: None }],
                )
            }
            None if store.is_some() => (KeyState::Enabled, Vec::new()),
            None => (KeyState::PendingImport, Vec::new()),
        };
        let key = Key {
            id,
            account,
            description: description.to_owned(),
            state,
            created: self.date(),
            deletion_date: None,
            deletion_days: 0,
            tags: tags.clone(),
            materials,
            current: 0,
            rotation: Rotation::default(),
            aliases: 0,
            key_type,
            imports: BTreeMap::new(),
            policy: policy.clone(),
            store,
        };
        if id.is_multi_region() {
            self.create_primary(&key)?;
        }
        self.put_key(key);
        DONE
    }

    pub(super) fn create_managed_key(
        &mut self,
        id: KeyId,
        account: AccountId,
        alias: &AliasName,
        (description, policy): (&str, &Arc<BoundPolicy>),
        material: (KeyMaterialId, &SealedToken),
    ) -> Outcome {
        if self.state.alias(account, alias).is_some() {
            return DONE;
        }
        let properties = (description, &BTreeMap::new(), &Some(Arc::clone(policy)));
        self.create_key(id, account, properties, KeyType::default(), Some(material), None)?;
        // Neither step can fail for a new key.
        self.enable_rotation(id, ROTATION_PERIOD_DAYS_DEFAULT.unsigned_abs())?;
        self.create_alias(account, alias, id)
    }

    pub(super) fn put_key_policy(&mut self, id: KeyId, policy: &Arc<BoundPolicy>) -> Outcome {
        let reply =
            self.edit(Operation::PutKeyPolicy, id, |key| key.policy = Some(Arc::clone(policy)))?;
        self.end_policy_approvals(id);
        Ok(reply)
    }

    /// Returns the key if this Region may rotate it to generated material.
    fn rotatable_key_for(&self, operation: Operation, id: KeyId) -> Result<Arc<Key>, KmsError> {
        let key = self.key_for(operation, id)?;
        let arn = self.key_arn(&key);
        if !key.key_type.origin.is_generated() {
            return Err(key.wrong_origin(&arn));
        }
        check_symmetric(&key, &arn)?;
        self.check_primary(&key)?;
        Ok(key)
    }

    /// Stores the material's token. The token must be sealed under a domain key that the Region
    /// knows, or no node could open it. An empty token was scrubbed from the log: the deletion of
    /// its key follows in the same log.
    pub(super) fn store_token(
        &mut self,
        material: &KeyMaterialId,
        token: &SealedToken,
    ) -> Result<(), KmsError> {
        if token.as_bytes().is_empty() {
            self.batch.scrubbed.push(*material);
            return Ok(());
        }
        let known =
            token.domain_key_id().is_some_and(|id| self.state.domain_keys.contains_key(&id));
        if known {
            self.put_token(material, token.as_bytes());
            return Ok(());
        }
        Err(KmsError::new(
            ErrorCode::KMSInternalException,
            "the material is sealed under a domain key that this Region does not know",
        ))
    }

    pub(super) fn set_description(&mut self, key: KeyId, description: &str) -> Outcome {
        self.edit(Operation::UpdateKeyDescription, key, |key| {
            key.description = description.to_owned();
        })
    }

    pub(super) fn set_enabled(&mut self, id: KeyId, enabled: bool) -> Outcome {
        let (operation, state) = match enabled {
            true if self.is_updating(&id) => (Operation::EnableKey, KeyState::Updating),
            true => (Operation::EnableKey, KeyState::Enabled),
            false => (Operation::DisableKey, KeyState::Disabled),
        };
        self.edit(operation, id, |key| key.state = state)
    }

    pub(super) fn schedule_deletion(&mut self, key: KeyId, window_days: u32) -> Outcome {
        let present = self.key_for(Operation::ScheduleKeyDeletion, key)?;
        if self.wait_for_replicas(&present, window_days)? {
            return Ok(Reply::WaitsForReplicas);
        }
        let (date, days) = (self.date().plus_days(window_days), self.stored_days(window_days));
        self.edit(Operation::ScheduleKeyDeletion, key, |key| {
            key.state = KeyState::PendingDeletion;
            (key.deletion_date, key.deletion_days) = (Some(date), days);
        })?;
        Ok(Reply::DeletionDate(date))
    }

    /// Returns the [`Key::deletion_days`] for a waiting period.
    pub(super) fn stored_days(&self, days: u32) -> u8 {
        let is_stored = self.state.version() >= crate::RegionVersion::RETIREMENT;
        u8::try_from(days).ok().filter(|_| is_stored).unwrap_or(0)
    }

    pub(super) fn cancel_deletion(&mut self, key: KeyId) -> Outcome {
        let present = self.key_for(Operation::CancelKeyDeletion, key)?;
        self.stop_waiting_for_replicas(&present)?;
        self.edit(Operation::CancelKeyDeletion, key, |key| {
            key.state =
                if key.needs_import() { KeyState::PendingImport } else { KeyState::Disabled };
            (key.deletion_date, key.deletion_days) = (None, 0);
        })
    }

    pub(super) fn delete_key(&mut self, id: KeyId, date: Timestamp) -> Outcome {
        if self.state.tombstone(&id).is_some() {
            return DONE;
        }
        let key = self.key_for(Operation::DescribeKey, id)?;
        if key.state != KeyState::PendingDeletion
            || key.deletion_date != Some(date)
            || date > self.date()
        {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                format!("{} is not due for deletion", self.key_arn(&key)),
            ));
        }
        self.record_replica_deletion(&id)?;
        self.remove_key(&key);
        self.put_tombstone(Tombstone {
            key: id,
            account: key.account,
            due: date,
            deleted: self.now,
            number: self.state.deletion_count() + 1,
            materials: key.materials.iter().map(|material| material.id).collect(),
        });
        DONE
    }

    /// Records the last uses of keys. Nodes report at different times, so an earlier use never
    /// replaces a later one.
    pub(super) fn record_key_uses(&mut self, uses: &[(KeyId, KeyUse)]) -> Outcome {
        if self.state.key_uses_since.is_none() {
            // An earlier version initialized the Region.
            self.put_key_uses_since(self.now);
        }
        for (key, used) in uses {
            let known = self.state.key_use(key);
            if self.state.key(key).is_some() && known.is_none_or(|known| known.at < used.at) {
                self.put_key_use(*key, *used);
            }
        }
        DONE
    }

    fn alias_target(
        &self,
        operation: Operation,
        account: AccountId,
        target: KeyId,
    ) -> Result<Arc<Key>, KmsError> {
        let key = self.key_for(operation, target)?;
        if key.account != account {
            return Err(KmsError::new(
                ErrorCode::NotFoundException,
                format!("Key '{}' does not exist", self.key_arn(&key)),
            ));
        }
        Ok(key)
    }

    fn change_alias_count(&mut self, target: KeyId, up: bool) -> Outcome {
        let Some(key) = self.state.key(&target) else { return DONE };
        if up && key.aliases >= ALIASES_PER_KEY_MAX {
            return Err(KmsError::new(
                ErrorCode::LimitExceededException,
                format!(
                    "{} has {ALIASES_PER_KEY_MAX} aliases, the most allowed",
                    self.key_arn(key)
                ),
            ));
        }
        let mut key = Key::clone(key);
        key.aliases = if up { key.aliases + 1 } else { key.aliases.saturating_sub(1) };
        self.put_key(key);
        DONE
    }

    pub(super) fn create_alias(
        &mut self,
        account: AccountId,
        name: &AliasName,
        target: KeyId,
    ) -> Outcome {
        self.alias_target(Operation::CreateAlias, account, target)?;
        if self.state.alias(account, name).is_some() {
            return Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                format!("An alias with the name {} already exists", self.alias_arn(account, name)),
            ));
        }
        self.change_alias_count(target, true)?;
        self.put_alias(Alias {
            account,
            name: name.clone(),
            target,
            created: self.now,
            updated: self.now,
        });
        DONE
    }

    fn known_alias(&self, account: AccountId, name: &AliasName) -> Result<Arc<Alias>, KmsError> {
        self.state.alias(account, name).cloned().ok_or_else(|| {
            KmsError::new(
                ErrorCode::NotFoundException,
                format!("Alias {} is not found.", self.alias_arn(account, name)),
            )
        })
    }

    pub(super) fn update_alias(
        &mut self,
        account: AccountId,
        name: &AliasName,
        target: KeyId,
    ) -> Outcome {
        let alias = self.known_alias(account, name)?;
        let new = self.alias_target(Operation::UpdateAlias, account, target)?.key_type;
        // Applications that use the alias must keep working.
        if let Some(old) = self.state.key(&alias.target).map(|key| key.key_type)
            && (old.usage, old.spec.is_asymmetric()) != (new.usage, new.spec.is_asymmetric())
        {
            return Err(KmsError::validation(format!(
                "{name} cannot move from a {} key for {} to a {} key for {}: both keys must have the \
                 same usage, and be both symmetric or both asymmetric",
                old.spec, old.usage, new.spec, new.usage
            )));
        }
        if alias.target != target {
            self.change_alias_count(target, true)?;
            self.change_alias_count(alias.target, false)?;
        }
        self.put_alias(Alias { target, updated: self.now, ..Alias::clone(&alias) });
        DONE
    }

    pub(super) fn delete_alias(&mut self, account: AccountId, name: &AliasName) -> Outcome {
        let alias = self.known_alias(account, name)?;
        self.remove_alias(&alias);
        self.change_alias_count(alias.target, false)
    }

    pub(super) fn tag(&mut self, key: KeyId, tags: &BTreeMap<String, String>) -> Outcome {
        let present = self.key_for(Operation::TagResource, key)?;
        let added = tags.keys().filter(|tag| !present.tags.contains_key(*tag)).count();
        if present.tags.len() + added > TAGS_PER_KEY_MAX {
            return Err(KmsError::new(ErrorCode::LimitExceededException, "Too many tags"));
        }
        self.edit(Operation::TagResource, key, |key| key.tags.extend(tags.clone()))
    }

    pub(super) fn untag(&mut self, key: KeyId, tag_keys: &[String]) -> Outcome {
        self.edit(Operation::UntagResource, key, |key| {
            key.tags.retain(|tag, _| !tag_keys.contains(tag));
        })
    }

    pub(super) fn enable_rotation(&mut self, key: KeyId, period_days: u32) -> Outcome {
        let next = self.date().plus_days(period_days);
        self.rotatable_key_for(Operation::EnableKeyRotation, key)?;
        self.edit(Operation::EnableKeyRotation, key, |key| {
            key.rotation = Rotation { enabled: true, period_days, next, ..key.rotation };
        })
    }

    pub(super) fn disable_rotation(&mut self, key: KeyId) -> Outcome {
        self.rotatable_key_for(Operation::DisableKeyRotation, key)?;
        self.edit(Operation::DisableKeyRotation, key, |key| key.rotation.enabled = false)
    }

    pub(super) fn introduce_material(
        &mut self,
        id: KeyId,
        material: KeyMaterialId,
        token: &SealedToken,
        kind: RotationKind,
    ) -> Outcome {
        let key = self.rotatable_key_for(Operation::RotateKeyOnDemand, id)?;
        let arn = self.key_arn(&key);
        if let Some(pending) = key.pending_material() {
            if kind == RotationKind::Automatic {
                return Ok(Reply::Introduced(pending.id));
            }
            return Err(KmsError::new(
                ErrorCode::ConflictException,
                format!("a rotation of {arn} is under way; try again when it is done"),
            ));
        }
        self.check_material_count(&key)?;
        match kind {
            RotationKind::OnDemand => {
                let due_in = key.rotation.next.0 - self.date().0;
                if key.rotation.enabled && due_in <= ROTATION_CONFLICT_WINDOW_MS {
                    return Err(KmsError::new(
                        ErrorCode::ConflictException,
                        format!("an automatic rotation of {arn} is due within 20 minutes"),
                    ));
                }
                check_on_demand_limit(&key, &arn)?;
            }
            RotationKind::Automatic => {
                if !key.rotation.enabled || key.rotation.next > self.date() {
                    return Err(KmsError::new(
                        ErrorCode::KMSInvalidStateException,
                        format!("no automatic rotation of {arn} is due"),
                    ));
                }
            }
        }
        self.store_token(&material, token)?;
        let now = self.date();
        let introduced = self.introduction_time(&key);
        self.edit(Operation::RotateKeyOnDemand, id, |key| {
            key.materials.push(Material {
                id: material,
                introduced,
                rotated: None,
                kind: Some(kind),
            });
            match kind {
                RotationKind::OnDemand => key.rotation.on_demand += 1,
                RotationKind::Automatic => {
                    key.rotation.next = now.plus_days(key.rotation.period_days);
                }
            }
        })?;
        Ok(Reply::Introduced(material))
    }

    /// Checks that the key has room for another material.
    pub(super) fn check_material_count(&self, key: &Key) -> Result<(), KmsError> {
        // Other Regions would not accept more.
        if key.id.is_multi_region() && key.materials.len() >= MATERIALS_MAX {
            let arn = self.key_arn(key);
            return Err(KmsError::new(
                ErrorCode::LimitExceededException,
                format!(
                    "{arn} has {MATERIALS_MAX} key materials, the most allowed: create a new key"
                ),
            ));
        }
        Ok(())
    }

    /// Returns the time of a new material. Another Region's clock may be ahead, but the new material
    /// must be the latest one in every Region (`merge.rs`).
    pub(super) fn introduction_time(&self, key: &Key) -> Timestamp {
        let latest = key.materials.iter().map(|material| material.introduced).max();
        latest.map_or(self.now, |latest| self.now.max(Timestamp(latest.0.saturating_add(1))))
    }

    /// Makes the pending material encrypt. The rotation completes even if the key was disabled or
    /// scheduled for deletion meanwhile, so that no rotation stays half done.
    pub(super) fn activate_material(&mut self, id: KeyId, material: KeyMaterialId) -> Outcome {
        let key = self.key_for(Operation::DescribeKey, id)?;
        match key.pending_material() {
            Some(pending) if pending.id == material && key.staged_material().is_none() => {
                // Only the primary Region completes the rotation of a multi-Region key. If the
                // primary key is moving, its new Region does.
                self.check_primary(&key)?;
                if self.state.awaits_backup(id, &material) {
                    return Err(KmsError::new(
                        ErrorCode::KMSInvalidStateException,
                        format!(
                            "the rotation of {} has started, and completes once a backup job has \
                             stored the new material: see `keyward backup status`",
                            self.key_arn(&key)
                        ),
                    ));
                }
                let kind = pending.kind.unwrap_or(RotationKind::OnDemand);
                let now = self.now;
                self.edit(Operation::DescribeKey, id, |key| {
                    key.current += 1;
                    let current = key.current as usize;
                    key.materials[current].rotated = Some((now, kind));
                })
            }
            // Another command completed the rotation already.
            _ if key.material(&material).is_some() => DONE,
            _ => Err(KmsError::new(
                ErrorCode::NotFoundException,
                format!("{} has no material {material}", self.key_arn(&key)),
            )),
        }
    }
}

/// Rejects the rotation of an asymmetric or HMAC key.
pub(super) fn check_symmetric(key: &Key, arn: &str) -> Result<(), KmsError> {
    if key.key_type.is_symmetric_encryption() {
        return Ok(());
    }
    Err(KmsError::unsupported(format!(
        "{arn} has key spec {}, and only symmetric encryption keys can be rotated: create a new key",
        key.key_type.spec
    )))
}

pub(super) fn check_on_demand_limit(key: &Key, arn: &str) -> Result<(), KmsError> {
    if key.rotation.on_demand >= ON_DEMAND_ROTATIONS_MAX {
        return Err(KmsError::new(
            ErrorCode::LimitExceededException,
            format!(
                "The on-demand rotations limit has been reached for the given keyId. No \
                 more on-demand rotations can be performed for this key: {arn}"
            ),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Batch, State};

    #[test]
    fn an_account_cannot_exceed_its_limit_on_keys() {
        let account: AccountId = "111122223333".parse().unwrap();
        let (mut state, mut batch) = (State::default(), Batch::default());
        state.key_counts.insert_mut(account, KEYS_PER_ACCOUNT_MAX - 1);
        let now = state.time;
        let mut tx = Tx { state: &mut state, batch: &mut batch, now };
        let mut create = |number| {
            let id = KeyId::from_random([number; 16]);
            tx.create_key(
                id,
                account,
                ("", &BTreeMap::new(), &None),
                KeyType::default(),
                None,
                None,
            )
        };
        create(1).unwrap();
        assert_eq!(create(2).unwrap_err().code, ErrorCode::LimitExceededException);
    }
}
