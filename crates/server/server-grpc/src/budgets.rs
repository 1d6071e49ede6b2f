//! Translates the messages of `keyward.v1.QuotaService` about budgets.

use keyward_model::{AccountId, KmsError};
use keyward_proto::v1;
use keyward_service::BudgetList;
use keyward_state::{BudgetScope, BudgetUse};

pub(crate) fn parse_account(text: &str) -> Result<AccountId, KmsError> {
    text.parse().map_err(|_| KmsError::validation("the account of a budget must have 12 digits"))
}

pub(crate) fn parse_scope(request: &v1::SetBudgetRequest) -> Result<BudgetScope, KmsError> {
    match (request.scope.as_str(), request.account.as_deref()) {
        ("all-accounts", None) => Ok(BudgetScope::Region),
        ("each-account", None) => Ok(BudgetScope::EachAccount),
        ("account", Some(account)) => parse_account(account).map(BudgetScope::Account),
        _ => Err(KmsError::validation(
            "the scope of a budget must be all-accounts, each-account, or account with an account",
        )),
    }
}

fn message((scope, budget): (BudgetScope, BudgetUse)) -> v1::Budget {
    let (name, account) = match scope {
        BudgetScope::Region => ("all-accounts", None),
        BudgetScope::EachAccount => ("each-account", None),
        BudgetScope::Account(account) => ("account", Some(account.to_string())),
    };
    v1::Budget {
        scope: name.to_owned(),
        account,
        used_bytes: (scope != BudgetScope::EachAccount).then_some(budget.used),
        limit_bytes: budget.limit,
        is_default: !budget.is_set,
    }
}

pub(crate) fn list_message(list: BudgetList) -> v1::ListBudgetsResponse {
    v1::ListBudgetsResponse {
        budgets: list.budgets.into_iter().map(message).collect(),
        omitted_accounts: list.omitted_accounts as u64,
        enforced: true,
    }
}
