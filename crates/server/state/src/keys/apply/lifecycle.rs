//! Creates, changes and deletes keys. Semantics and errors follow the AWS KMS API reference.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_api::{Operation, check_state};
use keyward_model::limits::{KEYS_PER_ACCOUNT_MAX, ROTATION_PERIOD_DAYS_DEFAULT, TAGS_PER_KEY_MAX};
use keyward_model::{
    AccountId, AliasName, ErrorCode, KeyId, KeyMaterialId, KeyState, KeyType, KmsError,
    RegionVersion, Timestamp, key_arn,
};
use keyward_sealed::SealedToken;

use crate::identities::document::BoundPolicy;
use crate::keys::KeysPart;
use crate::keys::rows::{Key, KeyUse, Material, Rotation, Tombstone};
use crate::outcome::{DONE, Outcome};
use crate::stores::rows::StoredKey;
use crate::tx::Tx;

impl KeysPart {
    pub(crate) fn key_arn(&self, key: &Key) -> String {
        match &self.region {
            Some(facts) => key_arn(&facts.region, key.account, key.id),
            None => key.id.to_string(),
        }
    }

    /// Returns the key if it exists and its state allows the operation.
    pub(crate) fn key_for(&self, operation: Operation, id: KeyId) -> Result<Arc<Key>, KmsError> {
        let key = self.key(&id).ok_or_else(|| {
            KmsError::new(ErrorCode::NotFoundException, format!("Key '{id}' does not exist"))
        })?;
        check_state(operation, key.state, &self.key_arn(key))?;
        Ok(Arc::clone(key))
    }

    /// Returns the [`Key::deletion_days`] for a waiting period.
    pub(crate) fn stored_days(&self, days: u32) -> u8 {
        let is_stored = self.version() >= RegionVersion::RETIREMENT;
        u8::try_from(days).ok().filter(|_| is_stored).unwrap_or(0)
    }
}

impl Tx<'_, KeysPart> {
    /// Changes a key if its state allows the operation.
    pub(super) fn edit(
        &mut self,
        operation: Operation,
        id: KeyId,
        change: impl FnOnce(&mut Key),
    ) -> Outcome {
        let mut key = Key::clone(&*self.state.key_for(operation, id)?);
        change(&mut key);
        self.put_key(key);
        DONE
    }

    /// Checks that the account may create a key with this id.
    pub(in crate::keys) fn check_new_key(
        &self,
        id: KeyId,
        account: AccountId,
    ) -> Result<(), KmsError> {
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

    pub(crate) fn create_key(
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

    pub(crate) fn create_managed_key(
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

    pub(crate) fn put_key_policy(&mut self, id: KeyId, policy: &Arc<BoundPolicy>) -> Outcome {
        let reply =
            self.edit(Operation::PutKeyPolicy, id, |key| key.policy = Some(Arc::clone(policy)))?;
        self.identities().end_policy_approvals(id);
        Ok(reply)
    }

    /// Stores the material's token. The token must be sealed under a domain key that the Region
    /// knows, or no node could open it. An empty token was scrubbed from the log: the deletion of
    /// its key follows in the same log.
    pub(crate) fn store_token(
        &mut self,
        material: &KeyMaterialId,
        token: &SealedToken,
    ) -> Result<(), KmsError> {
        if token.as_bytes().is_empty() {
            self.batch.note_scrubbed(*material);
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

    pub(crate) fn set_description(&mut self, key: KeyId, description: &str) -> Outcome {
        self.edit(Operation::UpdateKeyDescription, key, |key| {
            key.description = description.to_owned();
        })
    }

    pub(crate) fn cancel_deletion(&mut self, key: KeyId) -> Outcome {
        let present = self.state.key_for(Operation::CancelKeyDeletion, key)?;
        self.stop_waiting_for_replicas(&present)?;
        self.edit(Operation::CancelKeyDeletion, key, |key| {
            key.state =
                if key.needs_import() { KeyState::PendingImport } else { KeyState::Disabled };
            (key.deletion_date, key.deletion_days) = (None, 0);
        })
    }

    pub(crate) fn delete_key(&mut self, id: KeyId, date: Timestamp) -> Outcome {
        if self.state.tombstone(&id).is_some() {
            return DONE;
        }
        let key = self.state.key_for(Operation::DescribeKey, id)?;
        if key.state != KeyState::PendingDeletion
            || key.deletion_date != Some(date)
            || date > self.date()
        {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                format!("{} is not due for deletion", self.state.key_arn(&key)),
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
    pub(crate) fn record_key_uses(&mut self, uses: &[(KeyId, KeyUse)]) -> Outcome {
        if self.state.key_uses_since.is_none() {
            // An earlier version initialized the Region.
            self.put_key_uses_since(self.now);
        }
        for (key, used) in uses {
            let known = self.state.key_use(key);
            if self.state.key(key).is_some() && known.is_none_or(|known| known.at < used.at) {
                self.put_key_use((*key, *used));
            }
        }
        DONE
    }

    pub(crate) fn tag(&mut self, key: KeyId, tags: &BTreeMap<String, String>) -> Outcome {
        let present = self.state.key_for(Operation::TagResource, key)?;
        let added = tags.keys().filter(|tag| !present.tags.contains_key(*tag)).count();
        if present.tags.len() + added > TAGS_PER_KEY_MAX {
            return Err(KmsError::new(ErrorCode::LimitExceededException, "Too many tags"));
        }
        self.edit(Operation::TagResource, key, |key| key.tags.extend(tags.clone()))
    }

    pub(crate) fn untag(&mut self, key: KeyId, tag_keys: &[String]) -> Outcome {
        self.edit(Operation::UntagResource, key, |key| {
            key.tags.retain(|tag, _| !tag_keys.contains(tag));
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::State;
    use crate::store::Batch;

    #[test]
    fn an_account_cannot_exceed_its_limit_on_keys() {
        let account: AccountId = "111122223333".parse().unwrap();
        let (mut state, mut batch) = (State::default(), Batch::default());
        state.key_counts.insert_mut(account, KEYS_PER_ACCOUNT_MAX - 1);
        let now = state.time;
        let mut tx = Tx::<KeysPart>::new(&mut state, &mut batch, now);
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
