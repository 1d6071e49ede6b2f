//! Operators set and list the budgets of stored state. `keyward_state` counts and enforces them.

use keyward_model::{AccountId, KmsError};
use keyward_raft::NodeEnv;
use keyward_state::{BudgetScope, BudgetUse, Command};

use super::Quotas;
use crate::access::call::OperatorCall;

/// Maximum number of accounts in a list of budgets.
const LISTED_ACCOUNTS_MAX: usize = 1000;

/// Budgets and their use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BudgetList {
    /// The Region, each account, and then the fullest accounts.
    pub budgets: Vec<(BudgetScope, BudgetUse)>,
    /// The number of further accounts.
    pub omitted_accounts: usize,
}

impl<E: NodeEnv> Quotas<E> {
    /// Lists the budgets of all accounts, or of one.
    #[must_use]
    pub fn list_budgets(&self, call: &OperatorCall, account: Option<AccountId>) -> BudgetList {
        let state = &call.state;
        let mut accounts = match account {
            Some(account) => vec![(account, state.budget(BudgetScope::Account(account)))],
            None => state.account_budgets().collect(),
        };
        accounts.sort_by(|(_, a), (_, b)| b.ratio().total_cmp(&a.ratio()));
        let omitted_accounts = accounts.len().saturating_sub(LISTED_ACCOUNTS_MAX);
        accounts.truncate(LISTED_ACCOUNTS_MAX);
        let accounts = accounts.into_iter().map(|(account, _)| BudgetScope::Account(account));
        let scopes = [BudgetScope::Region, BudgetScope::EachAccount].into_iter().chain(accounts);
        BudgetList {
            budgets: scopes.map(|scope| (scope, state.budget(scope))).collect(),
            omitted_accounts,
        }
    }

    /// Sets a budget, in bytes. `None` restores the default.
    pub async fn set_budget(
        &self,
        call: OperatorCall,
        scope: BudgetScope,
        bytes: Option<u64>,
    ) -> Result<(), KmsError> {
        call.state.check_budget(scope, bytes)?;
        self.host.change(call.deadline, Command::SetBudget { scope, bytes }).await?;
        tracing::warn!(by = %call.caller.principal, %scope, bytes, "a budget was set");
        Ok(())
    }
}
