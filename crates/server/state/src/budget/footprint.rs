//! The sum of the sizes of each account's rows. It is an index: it follows from the rows, so it is
//! not stored, and is the same after a restart.

use std::cmp::Ordering;
use std::sync::Arc;

use keyward_model::AccountId;
use rpds::RedBlackTreeMapSync;

use super::sizes::{Charged, shared_policy_bytes};
use crate::access::Document;
use crate::rows::Key;

/// A key policy in the order of its content.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SharedPolicy(Document);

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

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Footprint {
    accounts: RedBlackTreeMapSync<AccountId, u64>,
    total: u64,
    /// How many keys have each key policy. The keys of an account share one copy of it in memory.
    key_policies: RedBlackTreeMapSync<(AccountId, SharedPolicy), u32>,
    /// While a command is applied within the budgets: the accounts whose rows it has written.
    pub(crate) touched: Option<Vec<AccountId>>,
}

impl Footprint {
    pub(crate) fn of(&self, account: AccountId) -> u64 {
        self.accounts.get(&account).copied().unwrap_or(0)
    }

    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    pub(crate) fn accounts(&self) -> impl Iterator<Item = AccountId> {
        self.accounts.keys().copied()
    }

    fn update(&mut self, (account, bytes): (AccountId, u64), update: fn(u64, u64) -> u64) {
        self.total = update(self.total, bytes);
        match update(self.of(account), bytes) {
            0 => drop(self.accounts.remove_mut(&account)),
            sum => self.accounts.insert_mut(account, sum),
        }
        if let Some(touched) = self.touched.as_mut().filter(|all| all.last() != Some(&account)) {
            touched.push(account);
        }
    }

    /// Counts a row, which replaces `old`.
    pub(crate) fn put<R: Charged>(&mut self, old: Option<&Arc<R>>, new: &R) {
        self.update(new.charge(), u64::saturating_add);
        if let Some(old) = old {
            self.remove(&**old);
        }
    }

    pub(crate) fn remove<R: Charged>(&mut self, row: &R) {
        self.update(row.charge(), u64::saturating_sub);
    }

    /// Counts a key, which replaces `old`. Returns the key with the shared copy of its policy.
    pub(crate) fn put_key(&mut self, old: Option<&Arc<Key>>, mut key: Arc<Key>) -> Arc<Key> {
        if let Some(policy) = &key.policy {
            let slot = (key.account, SharedPolicy(policy.document.clone()));
            let known = self.key_policies.get_key_value(&slot);
            let (slot, keys) = known.map_or((slot, 0), |(slot, keys)| (slot.clone(), *keys));
            let shared = &slot.1.0;
            if keys == 0 {
                self.update((key.account, shared_policy_bytes(shared)), u64::saturating_add);
            }
            if !std::ptr::eq(shared.text(), policy.document.text())
                && let Some(policy) = &mut Arc::make_mut(&mut key).policy
            {
                Arc::make_mut(policy).document = shared.clone();
            }
            self.key_policies.insert_mut(slot, keys + 1);
        }
        self.put(None, &*key);
        if let Some(old) = old {
            self.remove_key(old);
        }
        key
    }

    pub(crate) fn remove_key(&mut self, key: &Key) {
        self.remove(key);
        let Some(policy) = &key.policy else { return };
        let slot = (key.account, SharedPolicy(policy.document.clone()));
        match self.key_policies.get_mut(&slot) {
            Some(keys @ 2..) => *keys -= 1,
            _ => {
                self.key_policies.remove_mut(&slot);
                let bytes = shared_policy_bytes(&policy.document);
                self.update((key.account, bytes), u64::saturating_sub);
            }
        }
    }
}
