//! Grants.

use std::sync::Arc;

use keyward_api::Operation;
use keyward_model::limits::GRANTS_PER_KEY_MAX;
use keyward_model::{KeyId, KmsError};

use super::{DONE, Tx};
use crate::access::{Grant, GrantId};
use crate::codec;
use crate::command::Outcome;
use crate::store::Table;

impl Tx<'_> {
    pub(super) fn create_grant(&mut self, grant: &Grant) -> Outcome {
        let key = self.key_for(Operation::CreateGrant, grant.key)?;
        // Equal requests with a name have the same id.
        if self.state.grant(key.id, grant.id).is_some() {
            return DONE;
        }
        if self.state.grants.count(&key.id) >= GRANTS_PER_KEY_MAX {
            return Err(KmsError::limit_exceeded(format!(
                "{} has {GRANTS_PER_KEY_MAX} grants, the most allowed: retire or revoke some",
                self.key_arn(&key)
            )));
        }
        let grant = Grant { created: self.now, ..grant.clone() };
        self.batch.put(
            Table::Grants,
            codec::row_key(&(grant.key, grant.id)),
            codec::encode(&grant),
        );
        self.state.index_grant(Arc::new(grant));
        DONE
    }

    pub(super) fn delete_grant(&mut self, key: KeyId, id: GrantId) -> Outcome {
        let grant = self.state.grant(key, id).cloned();
        self.remove_grant(
            &*grant.ok_or_else(|| KmsError::not_found("The key has no grant with this id."))?,
        );
        DONE
    }

    pub(super) fn remove_grant(&mut self, grant: &Grant) {
        self.batch.delete(Table::Grants, codec::row_key(&(grant.key, grant.id)));
        self.state.footprint.remove(grant);
        self.state.grants.remove(grant);
    }
}

#[cfg(test)]
mod tests {
    use keyward_model::{AccountId, ErrorCode, KeyType, Timestamp};
    use keyward_policy::{GrantOperations, GrantTerms};

    use super::*;
    use crate::{Batch, Key, State};

    #[test]
    fn a_key_cannot_exceed_its_limit_on_grants() {
        let (key, account, now) = (KeyId::from_random([1; 16]), AccountId::NONE, Timestamp(0));
        let mut tx = Tx { state: &mut State::default(), batch: &mut Batch::default(), now };
        tx.create_key(key, account, ("", &[].into(), &None), KeyType::default(), None, None)
            .unwrap();
        let created = Key::clone(tx.state.key(&key).unwrap());
        tx.put_key(Key { state: keyward_model::KeyState::Enabled, ..created });
        let mut create = |number: usize| {
            let label = format!("{number:032}");
            let id = label.as_bytes().try_into().unwrap();
            let terms = GrantTerms {
                label: label.into(),
                grantee: account.root_arn(),
                grantee_ids: Vec::new(),
                operations: GrantOperations::default(),
                constraint: None,
                source_arn: None,
            };
            tx.create_grant(&Grant {
                key,
                id,
                name: String::new(),
                created: now,
                issuing_account: account,
                retiring: None,
                retiring_ids: Vec::new(),
                terms: Arc::new(terms),
            })
        };
        assert!((0..GRANTS_PER_KEY_MAX).all(|number| create(number).is_ok()));
        assert_eq!(create(GRANTS_PER_KEY_MAX).unwrap_err().code, ErrorCode::LimitExceededException);
        create(0).expect("a retry creates no grant");
    }
}
