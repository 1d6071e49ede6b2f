//! Estimates how long slow cryptography would wait. A queue that is as long as its callers' patience
//! would spend the processors on results that nobody reads.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_model::{AccountId, ErrorCode, KmsError};
use parking_lot::Mutex;

/// The names of an operation and of a key spec.
pub(super) type WorkKind = (&'static str, &'static str);

/// The cost of work that has not been measured yet.
const FIRST_COST: Duration = Duration::from_millis(2);

pub(super) struct Backlog {
    threads: u32,
    inner: Mutex<Estimates>,
}

#[derive(Default)]
struct Estimates {
    /// Moving averages.
    costs: BTreeMap<WorkKind, Duration>,
    /// The number and the cost of the admitted operations.
    queued: BTreeMap<AccountId, (u32, Duration)>,
}

/// Admitted work. It counts until this is dropped.
pub(super) struct Admitted<'a> {
    backlog: &'a Backlog,
    payer: AccountId,
    cost: Duration,
}

impl Backlog {
    pub(super) fn new(threads: usize) -> Self {
        Self { threads: threads.try_into().unwrap_or(u32::MAX), inner: Mutex::default() }
    }

    /// Admits work that should end within half of the time that is `left`. An account's first
    /// operations are always admitted, which also corrects an estimate that is too high.
    pub(super) fn admit(
        &self,
        payer: AccountId,
        kind: WorkKind,
        left: Duration,
    ) -> Result<Admitted<'_>, KmsError> {
        let Estimates { costs, queued } = &mut *self.inner.lock();
        let cost = costs.get(&kind).copied().unwrap_or(FIRST_COST);
        let (count, own) = queued.get(&payer).copied().unwrap_or_default();
        // Accounts take turns, so each gets as many as the payer meanwhile.
        let before = queued.values().map(|&(all, cost)| cost * all.min(count) / all);
        let wait = before.sum::<Duration>() / self.threads;
        if count >= self.threads && wait + cost > left / 2 {
            let message = format!(
                "this node's processors are busy for {} ms, which is too long for this call's \
                 deadline: try again later, or allow more time",
                wait.as_millis()
            );
            return Err(KmsError::new(ErrorCode::ThrottlingException, message));
        }
        queued.insert(payer, (count + 1, own + cost));
        Ok(Admitted { backlog: self, payer, cost })
    }

    pub(super) fn measure(&self, kind: WorkKind, took: Duration) {
        self.inner
            .lock()
            .costs
            .entry(kind)
            .and_modify(|it| *it = (*it * 7 + took) / 8)
            .or_insert(took);
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let queued = &mut self.backlog.inner.lock().queued;
        match queued.get_mut(&self.payer) {
            Some((count @ 2.., cost)) => (*count, *cost) = (*count - 1, *cost - self.cost),
            _ => drop(queued.remove(&self.payer)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_cut_to_its_deadline_and_leaves_room_for_other_accounts() {
        let (backlog, kind) = (Backlog::new(2), ("Sign", "RSA_4096"));
        backlog.measure(kind, Duration::from_millis(20));
        let flood = |account: &str, left_ms| -> Vec<_> {
            let admit = |_| {
                backlog.admit(account.parse().unwrap(), kind, Duration::from_millis(left_ms)).ok()
            };
            (0..1000).map_while(admit).collect()
        };
        let greedy = flood("111111111111", 1000);
        assert_eq!((greedy.len(), flood("222222222222", 1000).len()), (49, 25));
        drop(greedy);
        assert!(backlog.inner.lock().queued.is_empty());
        assert_eq!(flood("111111111111", 1).len(), 2);
    }
}
