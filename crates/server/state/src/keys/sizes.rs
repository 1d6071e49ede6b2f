//! Upper estimates of the memory of this part's rows ([`crate::budgets::sizes`]).
//!
//! **These numbers decide whether a command is rejected, so changing one needs a Region version.**

use std::cmp::Ordering;
use std::sync::Arc;

use keyward_model::AccountId;
use keyward_policy::GrantConstraint;

use super::grants::Grant;
use super::import::MaterialDeletion;
use super::multi_region::MultiRegionKey;
use super::rows::{Alias, Key, Tombstone};
use crate::budgets::sizes::{ALLOCATION, Charged, pairs, strings, tree};
use crate::identities::document::Document;
use crate::identities::sizes::{bindings, bound_policy, document};
use crate::keys::KeysPart;

/// A key policy in the order of its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SharedPolicy(Document);

impl Ord for SharedPolicy {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.content().cmp(&other.0.content())
    }
}

impl PartialOrd for SharedPolicy {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A key policy, which all keys of an account that have it share.
fn shared_policy_bytes(policy: &Document) -> u64 {
    (192 + document(policy)) as u64
}

/// The charge includes the key's last use and scheduled events, but not its policy document.
impl Charged for Key {
    fn charge(&self) -> (AccountId, u64) {
        let imports = self.imports.values();
        let imports = imports.map(|one| 256 + strings(&one.description) + one.public_key.len());
        let stored = self.store.as_ref().map_or(0, |stored| {
            320 + 2 * strings(&stored.external_key) + stored.public_key.as_ref().map_or(0, Vec::len)
        });
        let bytes = 1024
            + stored
            + self.description.len()
            + pairs(&self.tags)
            + self.materials.len() * 128
            + tree(self.imports.len(), 96)
            + imports.sum::<usize>()
            + self.policy.as_deref().map_or(0, bindings);
        (self.account, bytes as u64)
    }
}

impl Charged for MultiRegionKey {
    fn charge(&self) -> (AccountId, u64) {
        let replication = self.replication.as_ref().map_or(0, |replication| {
            let initial = replication.related.values().filter_map(|key| key.initial.as_ref());
            let initial = initial.map(|initial| {
                initial.description.len()
                    + pairs(&initial.tags)
                    + initial.policy.as_deref().map_or(0, bound_policy)
            });
            512 + tree(replication.related.len(), 128) + initial.sum::<usize>()
        });
        let deletions = tree(self.deletions.len(), 112) + tree(self.replica_proofs.len(), 96);
        (self.account, (768 + replication + deletions) as u64)
    }
}

impl Charged for Tombstone {
    fn charge(&self) -> (AccountId, u64) {
        (self.account, (448 + self.materials.len() * 32) as u64)
    }
}

/// The account is unknown for deletions from before Region version 5.
impl Charged for MaterialDeletion {
    fn charge(&self) -> (AccountId, u64) {
        self.account.map_or((AccountId::NONE, 0), |account| (account, 384))
    }
}

impl Charged for Alias {
    fn charge(&self) -> (AccountId, u64) {
        (self.account, (896 + 3 * self.name.as_str().len()) as u64)
    }
}

/// A grant counts for the account that issued it, so that a grantee cannot fill the budget of the
/// key's owner.
impl Charged for Grant {
    fn charge(&self) -> (AccountId, u64) {
        let terms = &self.terms;
        let constraint = match &terms.constraint {
            Some(GrantConstraint::Equals(map) | GrantConstraint::Subset(map)) => pairs(map),
            None => 0,
        };
        let ids = terms.grantee_ids.iter().chain(&self.retiring_ids);
        let bytes = 1280
            + self.name.len()
            + terms.label.len()
            + terms.grantee.len()
            + terms.source_arn.as_ref().map_or(0, |arn| ALLOCATION + arn.len())
            + self.retiring.as_ref().map_or(0, |arn| 384 + 2 * arn.len())
            + ids.map(|id| 2 * ALLOCATION + id.len()).sum::<usize>()
            + constraint;
        (self.issuing_account, bytes as u64)
    }
}

impl KeysPart {
    /// Returns a key, which replaces `old`, with the shared copy of its policy. That copy counts once.
    pub(super) fn share_policy(&mut self, old: Option<&Arc<Key>>, mut key: Arc<Key>) -> Arc<Key> {
        if let Some(policy) = &key.policy {
            let slot = (key.account, SharedPolicy(policy.document.clone()));
            let known = self.key_policies.get_key_value(&slot);
            let (slot, keys) = known.map_or((slot, 0), |(slot, keys)| (slot.clone(), *keys));
            let shared = &slot.1.0;
            if keys == 0 {
                self.earlier.footprint.replace(None, (key.account, shared_policy_bytes(shared)));
            }
            if !std::ptr::eq(shared.text(), policy.document.text())
                && let Some(policy) = &mut Arc::make_mut(&mut key).policy
            {
                Arc::make_mut(policy).document = shared.clone();
            }
            self.key_policies.insert_mut(slot, keys + 1);
        }
        if let Some(old) = old {
            self.release_policy(old);
        }
        key
    }

    pub(super) fn release_policy(&mut self, key: &Key) {
        let Some(policy) = &key.policy else { return };
        let slot = (key.account, SharedPolicy(policy.document.clone()));
        match self.key_policies.get_mut(&slot) {
            Some(keys @ 2..) => *keys -= 1,
            _ => {
                self.key_policies.remove_mut(&slot);
                let bytes = shared_policy_bytes(&policy.document);
                self.earlier.footprint.release((key.account, bytes));
            }
        }
    }
}
