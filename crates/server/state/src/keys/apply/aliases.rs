//! Aliases. Semantics and errors follow the AWS KMS API reference.

use std::sync::Arc;

use keyward_api::Operation;
use keyward_model::limits::ALIASES_PER_KEY_MAX;
use keyward_model::{AccountId, AliasName, ErrorCode, KeyId, KmsError, alias_arn};

use crate::keys::KeysPart;
use crate::keys::rows::{Alias, Key};
use crate::outcome::{DONE, Outcome};
use crate::tx::Tx;

impl Tx<'_, KeysPart> {
    fn alias_arn(&self, account: AccountId, name: &AliasName) -> String {
        match &self.state.region {
            Some(facts) => alias_arn(&facts.region, account, name),
            None => name.to_string(),
        }
    }

    fn alias_target(
        &self,
        operation: Operation,
        account: AccountId,
        target: KeyId,
    ) -> Result<Arc<Key>, KmsError> {
        let key = self.state.key_for(operation, target)?;
        if key.account != account {
            return Err(KmsError::new(
                ErrorCode::NotFoundException,
                format!("Key '{}' does not exist", self.state.key_arn(&key)),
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
                    self.state.key_arn(key)
                ),
            ));
        }
        let mut key = Key::clone(key);
        key.aliases = if up { key.aliases + 1 } else { key.aliases.saturating_sub(1) };
        self.put_key(key);
        DONE
    }

    pub(crate) fn create_alias(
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

    pub(crate) fn update_alias(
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

    pub(crate) fn delete_alias(&mut self, account: AccountId, name: &AliasName) -> Outcome {
        let alias = self.known_alias(account, name)?;
        self.remove_alias(&alias);
        self.change_alias_count(alias.target, false)
    }
}
