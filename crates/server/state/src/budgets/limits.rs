//! Sets and checks budgets.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use keyward_model::limits::{
    ACCOUNT_BUDGET_BYTES_DEFAULT, BUDGET_BYTES, BUDGETS_MAX, REGION_BUDGET_BYTES_DEFAULT,
};
use keyward_model::{AccountId, KmsError, NodeId, RegionVersion};
use serde::{Deserialize, Serialize};

use crate::budgets::BudgetsPart;
use crate::codec;
use crate::outcome::{DONE, Outcome};
use crate::tables::meta_row;
use crate::tx::Tx;

/// Whose rows a budget limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BudgetScope {
    /// All accounts together.
    Region,
    /// Each account that has no budget of its own.
    EachAccount,
    /// One account.
    Account(AccountId),
}

impl fmt::Display for BudgetScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Region => f.write_str("this Region"),
            Self::EachAccount => f.write_str("each account"),
            Self::Account(account) => write!(f, "account {account}"),
        }
    }
}

/// The budgets that differ from the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Budgets {
    #[serde(with = "codec::Requires::<5>")]
    pub(crate) bytes: BTreeMap<BudgetScope, u64>,
    #[serde(with = "codec::Since::<19>")]
    nodes: BTreeMap<NodeId, NodeMemory>,
}

/// What the memory of one node allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct NodeMemory {
    /// The bytes that it has reported.
    spare: u64,
    /// Those, or more if the Region nearly used them already, so that an upgrade or a new node stops no account.
    budget: u64,
}

meta_row! {
    BudgetsRow: "budgets" in budgets::BudgetsPart, since GUARDS, backup AtOnce;
    fn put_budgets(Budgets) = |part, row| part.limits = Arc::new(row)
}

/// A budget and its use, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BudgetUse {
    /// The estimated memory of the rows. For [`BudgetScope::EachAccount`], zero.
    pub used: u64,
    /// The budget.
    pub limit: u64,
    /// Whether the budget was set for exactly this scope.
    pub is_set: bool,
}

impl BudgetUse {
    /// Returns the used part of the budget. It can be above 1.
    #[must_use]
    pub fn ratio(&self) -> f64 {
        self.used as f64 / self.limit as f64
    }
}

impl BudgetsPart {
    /// Returns the budget that applies to a scope, and its use.
    #[must_use]
    pub fn budget(&self, scope: BudgetScope) -> BudgetUse {
        let set = |scope| self.limits.bytes.get(&scope).copied();
        let of_each = set(BudgetScope::EachAccount).unwrap_or(ACCOUNT_BUDGET_BYTES_DEFAULT);
        let (used, default) = match scope {
            BudgetScope::Region => (self.footprint.total(), self.budget_of_smallest_node()),
            BudgetScope::EachAccount => (0, of_each),
            BudgetScope::Account(account) => (self.footprint.of(account), of_each),
        };
        BudgetUse { used, limit: set(scope).unwrap_or(default), is_set: set(scope).is_some() }
    }

    fn budget_of_smallest_node(&self) -> u64 {
        let members =
            self.limits.nodes.iter().filter(|(id, _)| self.node_certificates.contains_key(id));
        members.map(|(_, it)| it.budget).fold(REGION_BUDGET_BYTES_DEFAULT, u64::min)
    }

    /// Returns how much memory a node can spare for rows, as far as the Region knows.
    #[must_use]
    pub fn spare_bytes_of(&self, node: NodeId) -> u64 {
        self.limits.nodes.get(&node).map_or(REGION_BUDGET_BYTES_DEFAULT, |it| it.spare)
    }

    /// Returns the budgets of the accounts that have rows or a budget of their own.
    pub fn account_budgets(&self) -> impl Iterator<Item = (AccountId, BudgetUse)> {
        let without_rows = self.limits.bytes.keys().filter_map(|scope| match scope {
            BudgetScope::Account(account) if self.footprint.of(*account) == 0 => Some(*account),
            _ => None,
        });
        let accounts = self.footprint.accounts().chain(without_rows);
        accounts.map(|account| (account, self.budget(BudgetScope::Account(account))))
    }

    /// Checks a budget that an operator wants to set. `None` restores the default.
    pub fn check_budget(&self, scope: BudgetScope, bytes: Option<u64>) -> Result<(), KmsError> {
        self.version().require(RegionVersion::GUARDS, "a budget")?;
        let Some(bytes) = bytes else { return Ok(()) };
        if !BUDGET_BYTES.contains(&bytes) {
            return Err(KmsError::validation(format!(
                "a budget of {bytes} bytes is not allowed: choose {} MiB to {} GiB",
                BUDGET_BYTES.start() >> 20,
                BUDGET_BYTES.end() >> 30
            )));
        }
        let is_new = matches!(scope, BudgetScope::Account(_)) && !self.budget(scope).is_set;
        if is_new && self.limits.bytes.len() >= BUDGETS_MAX {
            return Err(KmsError::limit_exceeded(format!(
                "the Region has {BUDGETS_MAX} budgets, the most allowed: reset some, or raise that \
                 of each account"
            )));
        }
        Ok(())
    }

    /// Fails if the account or the Region uses more than its budget. `reserve` is by how many
    /// sixteenths a budget may be exceeded.
    pub(crate) fn check_room(&self, account: AccountId, reserve: u64) -> Result<(), KmsError> {
        if self.version() < RegionVersion::GUARDS {
            return Ok(());
        }
        for scope in [BudgetScope::Account(account), BudgetScope::Region] {
            let BudgetUse { used, limit, .. } = self.budget(scope);
            if used > limit + limit / 16 * reserve {
                return Err(KmsError::limit_exceeded(format!(
                    "{scope} has used up its budget of {} MiB for stored state: delete grants, \
                     keys, policies or other resources, or ask an operator to raise the budget \
                     with `keyward quota budget set`",
                    limit >> 20
                )));
            }
        }
        Ok(())
    }
}

impl Tx<'_, BudgetsPart> {
    /// Gives each account, and the Region, at least twice what it uses when budgets begin to apply.
    pub(crate) fn make_room_for_present_rows(&mut self) {
        let accounts = self.state.footprint.accounts().map(BudgetScope::Account);
        let raised = accounts.chain([BudgetScope::Region]).filter_map(|scope| {
            let budget = self.state.budget(scope);
            (2 * budget.used > budget.limit).then_some((scope, 2 * budget.used))
        });
        let budgets = Budgets { bytes: raised.collect(), ..Budgets::default() };
        if !budgets.bytes.is_empty() {
            self.put_budgets(budgets);
        }
    }

    pub(crate) fn report_memory(&mut self, node: NodeId, spare: u64) -> Outcome {
        self.state.version().require(RegionVersion::RISKS, "a node's memory")?;
        let mut budgets = Budgets::clone(&self.state.limits);
        let budget = spare.max(self.state.footprint.total() / 4 * 5);
        budgets.nodes.insert(node, NodeMemory { spare, budget });
        budgets.nodes.retain(|id, _| self.state.node_certificates.contains_key(id));
        self.put_budgets(budgets);
        DONE
    }

    pub(crate) fn set_budget(&mut self, scope: BudgetScope, bytes: Option<u64>) -> Outcome {
        self.state.check_budget(scope, bytes)?;
        let mut budgets = Budgets::clone(&self.state.limits);
        match bytes {
            Some(bytes) => budgets.bytes.insert(scope, bytes),
            None => budgets.bytes.remove(&scope),
        };
        self.put_budgets(budgets);
        DONE
    }
}
