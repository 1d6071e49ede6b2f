//! The sum of the sizes of each account's rows. It is an index: it follows from the rows, so it is
//! not stored, and is the same after a restart.

use keyward_model::AccountId;
use rpds::RedBlackTreeMapSync;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Footprint {
    accounts: RedBlackTreeMapSync<AccountId, u64>,
    total: u64,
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

    /// Counts a size, which replaces `old`.
    pub(crate) fn replace(&mut self, old: Option<(AccountId, u64)>, new: (AccountId, u64)) {
        self.update(new, u64::saturating_add);
        if let Some(old) = old {
            self.release(old);
        }
    }

    pub(crate) fn release(&mut self, old: (AccountId, u64)) {
        self.update(old, u64::saturating_sub);
    }
}
