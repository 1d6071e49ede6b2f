//! Grants.

use std::ops::Bound;
use std::sync::Arc;

use keyward_api::Operation;
use keyward_model::limits::GRANTS_PER_KEY_MAX;
use keyward_model::{AccountId, KeyId, KmsError, Timestamp};
use keyward_policy::{GrantConstraint, GrantOperations, GrantSet, GrantTerms};
use rpds::{HashTrieMapSync, RedBlackTreeMapSync};
use serde::{Deserialize, Deserializer, Serialize};

use super::key_map::KeyIdHashBuilder;
use crate::codec;
use crate::keys::KeysPart;
use crate::outcome::{DONE, Outcome};
use crate::tables::{encoded, table};
use crate::tx::Tx;

/// Identifies a grant of a key.
pub type GrantId = [u8; 32];

/// A permission to use one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The key.
    pub key: KeyId,
    /// The grant's id.
    pub id: GrantId,
    /// The name. Empty if the grant has none.
    pub name: String,
    /// When the grant was created. Applying the command sets it.
    pub created: Timestamp,
    /// The account of the principal that created the grant.
    pub issuing_account: AccountId,
    /// The retiring principal, in the form of a grantee.
    pub retiring: Option<String>,
    /// The unique ids that this ARN stood for when the grant was created.
    pub retiring_ids: Vec<String>,
    /// Who may do what.
    #[serde(serialize_with = "StoredTerms::serialize", deserialize_with = "shared_terms")]
    pub terms: Arc<GrantTerms>,
}

table! {
    /// Grants.
    GrantsTable: Grants = 21, "grants" in keys::KeysPart, since OLDEST,
    backup AtOnce, restore Changes, link Changes, budget Counts;
    row Arc<Grant>, key (KeyId, GrantId) as encoded;
    key_of |grant| (grant.key, grant.id);
    replaces |part, grant| part.grant(grant.key, grant.id);
    index index_grant(Arc<Grant>) = |part, grant| part.grants.insert(grant);
    unindex |part, grant| part.grants.remove(grant);
    fn put_grant;
}

/// The format of [`GrantTerms`], whose crate knows no schemas.
#[derive(Serialize, Deserialize)]
#[serde(remote = "GrantTerms", rename = "GrantTerms")]
struct StoredTerms {
    label: Arc<str>,
    grantee: String,
    grantee_ids: Vec<String>,
    operations: GrantOperations,
    constraint: Option<GrantConstraint>,
    #[serde(with = "codec::Since::<6>")]
    source_arn: Option<Box<str>>,
}

fn shared_terms<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<GrantTerms>, D::Error> {
    StoredTerms::deserialize(deserializer).map(Arc::new)
}

/// The grants of a Region.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Grants {
    rows: RedBlackTreeMapSync<(KeyId, GrantId), Arc<Grant>>,
    /// The number of grants of each key, and their index for decisions.
    sets: HashTrieMapSync<KeyId, (usize, GrantSet), KeyIdHashBuilder>,
    by_retiring: RedBlackTreeMapSync<(String, KeyId, GrantId), Arc<Grant>>,
}

impl Grants {
    /// Returns the key of each grant.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &KeyId> {
        self.rows.keys().map(|(key, _)| key)
    }

    pub(crate) fn count(&self, key: &KeyId) -> usize {
        self.sets.get(key).map_or(0, |(count, _)| *count)
    }

    /// Inserts a new grant.
    pub(crate) fn insert(&mut self, grant: Arc<Grant>) {
        if !self.sets.contains_key(&grant.key) {
            self.sets.insert_mut(grant.key, Default::default());
        }
        if let Some((count, set)) = self.sets.get_mut(&grant.key) {
            *count += 1;
            set.insert(Arc::clone(&grant.terms));
        }
        if let Some(retiring) = grant.retiring.clone() {
            self.by_retiring.insert_mut((retiring, grant.key, grant.id), Arc::clone(&grant));
        }
        self.rows.insert_mut((grant.key, grant.id), grant);
    }

    /// Removes an existing grant.
    pub(crate) fn remove(&mut self, grant: &Grant) {
        match self.sets.get_mut(&grant.key) {
            Some((count @ 2.., set)) => {
                *count -= 1;
                set.remove(&grant.terms);
            }
            _ => drop(self.sets.remove_mut(&grant.key)),
        }
        if let Some(retiring) = grant.retiring.clone() {
            self.by_retiring.remove_mut(&(retiring, grant.key, grant.id));
        }
        self.rows.remove_mut(&(grant.key, grant.id));
    }
}

impl KeysPart {
    /// Returns a grant of a key.
    #[must_use]
    pub fn grant(&self, key: KeyId, id: GrantId) -> Option<&Arc<Grant>> {
        self.grants.rows.get(&(key, id))
    }

    pub(crate) fn grant_count(&self, key: &KeyId) -> usize {
        self.grants.count(key)
    }

    /// Returns the grants of a key, for a decision.
    #[must_use]
    pub fn grant_set(&self, key: &KeyId) -> Option<&GrantSet> {
        self.grants.sets.get(key).map(|(_, set)| set)
    }

    /// Returns whether no grant was written between this state and a later one.
    pub(crate) fn has_grants_of(&self, later: &Self) -> bool {
        self.grants.rows.ptr_eq(&later.grants.rows)
    }

    /// Returns the grants of a key by id, beginning after `after`.
    pub fn grants_of(
        &self,
        key: KeyId,
        after: Option<GrantId>,
    ) -> impl Iterator<Item = &Arc<Grant>> {
        let from = after.map_or(Bound::Included((key, [0; 32])), |id| Bound::Excluded((key, id)));
        let rows = self.grants.rows.range((from, Bound::Unbounded));
        rows.map(|(_, grant)| grant).take_while(move |grant| grant.key == key)
    }

    /// Returns the grants with this retiring principal, beginning after `after`.
    pub fn retirable_grants<'a>(
        &'a self,
        arn: &str,
        after: Option<(KeyId, GrantId)>,
    ) -> impl Iterator<Item = &'a Arc<Grant>> {
        let from = match after {
            Some((key, id)) => Bound::Excluded((arn.to_owned(), key, id)),
            None => Bound::Included((arn.to_owned(), KeyId::from_parts(false, [0; 16]), [0; 32])),
        };
        let rows = self.grants.by_retiring.range((from, Bound::Unbounded));
        rows.take_while(move |((retiring, ..), _)| retiring == arn).map(|(_, grant)| grant)
    }
}

impl Tx<'_, KeysPart> {
    pub(crate) fn create_grant(&mut self, grant: &Grant) -> Outcome {
        let key = self.state.key_for(Operation::CreateGrant, grant.key)?;
        // Equal requests with a name have the same id.
        if self.state.grant(key.id, grant.id).is_some() {
            return DONE;
        }
        if self.state.grants.count(&key.id) >= GRANTS_PER_KEY_MAX {
            return Err(KmsError::limit_exceeded(format!(
                "{} has {GRANTS_PER_KEY_MAX} grants, the most allowed: retire or revoke some",
                self.state.key_arn(&key)
            )));
        }
        let grant = Grant { created: self.now, ..grant.clone() };
        self.put_grant(Arc::new(grant));
        DONE
    }

    pub(crate) fn delete_grant(&mut self, key: KeyId, id: GrantId) -> Outcome {
        let grant = self.state.grant(key, id).cloned();
        self.remove_grant(
            &grant.ok_or_else(|| KmsError::not_found("The key has no grant with this id."))?,
        );
        DONE
    }

    pub(crate) fn remove_grant(&mut self, grant: &Arc<Grant>) {
        self.remove::<GrantsTable>(grant);
    }
}

#[cfg(test)]
mod tests {
    use keyward_model::{ErrorCode, KeyType};

    use super::*;
    use crate::keys::rows::Key;

    use crate::store::Batch;

    #[test]
    fn a_key_cannot_exceed_its_limit_on_grants() {
        let (key, account, now) = (KeyId::from_random([1; 16]), AccountId::NONE, Timestamp(0));
        let (state, batch) = (&mut KeysPart::default(), &mut Batch::default());
        let mut tx = Tx::new(state, batch, now);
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
