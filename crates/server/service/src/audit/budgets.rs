//! The budgets of accounts for the records of permitted calls. Such a call must have its record, so
//! an account that has spent its budget is refused. Neither checking nor charging takes a lock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use keyward_env::LogLimit;
use keyward_model::{AccountId, ErrorCode, KmsError};
use keyward_trail::BUDGET_REFILL_TIME;

/// An account whose budget has been full for this long can be forgotten.
const IDLE_TIME: Duration = Duration::from_secs(10);

/// Each account's budget for the records of its permitted calls, on one node.
#[derive(Clone, Copy, Debug)]
pub struct RecordBudget {
    /// The size in bytes. Each second refills a thousandth.
    pub bytes: u64,
    /// The bytes of a record that are not charged, for calls of KMS and requests to services.
    pub free_record_bytes: u64,
}

impl Default for RecordBudget {
    fn default() -> Self {
        Self { bytes: 1 << 30, free_record_bytes: 4096 }
    }
}

/// What the accounts have spent.
#[derive(Default)]
pub(crate) struct Spending {
    budget: RecordBudget,
    /// When each budget is full again, in nanoseconds of boot time. Full ones can be missing.
    full_at: ArcSwap<BTreeMap<AccountId, Arc<AtomicU64>>>,
    warnings: LogLimit,
}

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl Spending {
    pub(crate) fn new(budget: RecordBudget) -> Self {
        Self { budget, ..Self::default() }
    }

    /// Fails if the account that pays for a caller has no budget left.
    pub(crate) fn check(&self, payer: AccountId, now: Duration) -> Result<(), KmsError> {
        if self.has_budget(payer, now) {
            return Ok(());
        }
        metrics::counter!("keyward_audit_throttled_calls_total").increment(1);
        if let Some(suppressed) = self.warnings.allow(now) {
            tracing::warn!(account = %payer, suppressed, "an account has used up its audit budget");
        }
        Err(KmsError::new(
            ErrorCode::ThrottlingException,
            format!(
                "account {payer} has used up its budget for audit records on this node: try again \
                 later, send smaller requests or fewer calls of IAM and STS, or ask an operator to \
                 raise audit.permitted_budget_bytes"
            ),
        ))
    }

    fn has_budget(&self, payer: AccountId, now: Duration) -> bool {
        let has_room = |full_at: &AtomicU64| {
            full_at.load(Ordering::Relaxed) < nanoseconds(now + BUDGET_REFILL_TIME)
        };
        self.full_at.load().get(&payer).is_none_or(|full_at| has_room(full_at))
    }

    /// Charges a record, which can take more than is left. Services have no account, and pay nothing.
    pub(crate) fn charge(
        &self,
        payer: AccountId,
        (bytes, has_free_bytes): (usize, bool),
        now: impl FnOnce() -> Duration,
    ) {
        let free = if has_free_bytes { self.budget.free_record_bytes } else { 0 };
        let bytes = (bytes as u64).saturating_sub(free);
        if bytes == 0 || payer == AccountId::NONE {
            return;
        }
        let cost = BUDGET_REFILL_TIME.mul_f64(bytes as f64 / self.budget.bytes.max(1) as f64);
        let (now, cost) = (nanoseconds(now()), nanoseconds(cost));
        let spend = |full_at: u64| full_at.max(now).saturating_add(cost);
        if let Some(full_at) = self.full_at.load().get(&payer) {
            full_at.update(Ordering::Relaxed, Ordering::Relaxed, spend);
            return;
        }
        self.full_at.rcu(|all| {
            let mut all = BTreeMap::clone(all);
            let full_at = all.get(&payer).map_or(0, |full_at| full_at.load(Ordering::Relaxed));
            let idle_since = now.saturating_sub(nanoseconds(IDLE_TIME));
            all.retain(|_, full_at| full_at.load(Ordering::Relaxed) >= idle_since);
            all.insert(payer, Arc::new(AtomicU64::new(spend(full_at))));
            all
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::from_secs(5);

    fn account(number: usize) -> AccountId {
        format!("{number:012}").parse().unwrap()
    }

    /// Returns how many such records the budget allows, up to 10,000.
    fn spend(spending: &Spending, payer: AccountId, record: (usize, bool), now: Duration) -> usize {
        let allowed = (0..10_000).take_while(|_| spending.has_budget(payer, now));
        allowed.map(|_| spending.charge(payer, record, || now)).count()
    }

    #[test]
    fn each_account_has_a_budget_that_refills() {
        let spending = Spending::new(RecordBudget { bytes: 500_000, free_record_bytes: 4000 });
        assert_eq!(spend(&spending, account(1), (4000, true), START), 10_000);
        assert_eq!(spend(&spending, account(1), (5000, true), START), 500);
        assert_eq!(spend(&spending, account(2), (5000, false), START), 100);
        assert_eq!(spend(&spending, AccountId::NONE, (5000, false), START), 10_000);
        let later = |time| spend(&spending, account(1), (1000, false), START + time);
        assert_eq!(later(Duration::from_secs(10)), 5);
        assert_eq!(later(9 * BUDGET_REFILL_TIME), 500);
    }

    #[test]
    fn extreme_settings_do_not_overflow() {
        for (bytes, records) in [(0, 1), (u64::MAX, 10_000)] {
            let spending = Spending::new(RecordBudget { bytes, free_record_bytes: 0 });
            let largest = (keyward_audit::RECORD_BYTES_MAX, true);
            assert_eq!(spend(&spending, account(1), largest, START), records);
            (0..20).for_each(|_| spending.charge(account(1), largest, || START));
            assert_eq!(spending.has_budget(account(1), START), bytes > 0);
        }
    }

    #[test]
    fn only_idle_accounts_with_a_full_budget_are_forgotten() {
        let spending = Spending::new(RecordBudget { bytes: 1_000_000, free_record_bytes: 0 });
        spending.charge(account(1), (2_000_000, true), || START);
        (2..100).for_each(|number| spending.charge(account(number), (1, true), || START));
        spending.charge(account(100), (1, true), || START + 2 * IDLE_TIME);
        let kept = Vec::from_iter(spending.full_at.load().keys().copied());
        assert_eq!(kept, [account(1), account(100)]);
    }
}
