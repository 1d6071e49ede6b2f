//! Estimates how long slow cryptography would wait. A queue that is as long as its callers' patience
//! would spend the processors on results that nobody reads.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_model::limits::CALL_TIMEOUT_DEFAULT;
use keyward_model::{AccountId, ErrorCode, KmsError};
use parking_lot::Mutex;

/// The names of an operation and of a key spec.
pub(super) type WorkKind = (&'static str, &'static str);

/// The cost of work that has not been measured yet.
const FIRST_COST: Duration = Duration::from_millis(2);
/// A caller that leaves after a shorter wait counts as cancelled, not as timed out.
const PATIENCE_MIN: Duration = Duration::from_millis(250);
/// How long the time after which one caller gave up is used as the timeout of its whole account.
const PATIENCE_KEPT: Duration = Duration::from_secs(30);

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
    /// How long the last caller that gave up had waited, and when. AWS's SDKs name no deadline.
    patience: BTreeMap<AccountId, (Duration, Duration)>,
}

/// Admitted work. It counts until this is dropped.
pub(super) struct Admitted<'a, C: Fn() -> Duration> {
    backlog: &'a Backlog,
    payer: AccountId,
    cost: Duration,
    /// `None` once the work has a processor.
    pub(super) waits_since: Option<Duration>,
    clock: C,
}

impl Backlog {
    pub(super) fn new(threads: usize) -> Self {
        Self { threads: threads.try_into().unwrap_or(u32::MAX), inner: Mutex::default() }
    }

    /// Admits work that should end within half of the time that is `left`. An account's first
    /// operations are always admitted, which also corrects an estimate that is too high.
    pub(super) fn admit<C: Fn() -> Duration>(
        &self,
        payer: AccountId,
        kind: WorkKind,
        left: Duration,
        clock: C,
    ) -> Result<Admitted<'_, C>, KmsError> {
        let (Estimates { costs, queued, patience }, now) = (&mut *self.inner.lock(), clock());
        let left = match patience.get(&payer) {
            Some(&(waited, at)) if now < at + PATIENCE_KEPT && left <= CALL_TIMEOUT_DEFAULT => {
                left.min(waited)
            }
            _ => left,
        };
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
        Ok(Admitted { backlog: self, payer, cost, waits_since: Some(now), clock })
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

impl<C: Fn() -> Duration> Drop for Admitted<'_, C> {
    fn drop(&mut self) {
        let (Estimates { queued, patience, .. }, now) =
            (&mut *self.backlog.inner.lock(), (self.clock)());
        if let Some(since) = self.waits_since.filter(|since| now >= *since + PATIENCE_MIN) {
            patience.insert(self.payer, (now - since, now));
        }
        match queued.get_mut(&self.payer) {
            Some((count @ 2.., cost)) => (*count, *cost) = (*count - 1, *cost - self.cost),
            _ => {
                queued.remove(&self.payer);
                patience.retain(|_, (_, at)| now < *at + PATIENCE_KEPT);
            }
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
                backlog
                    .admit(
                        account.parse().unwrap(),
                        kind,
                        Duration::from_millis(left_ms),
                        Duration::default,
                    )
                    .ok()
            };
            (0..1000).map_while(admit).collect()
        };
        let greedy = flood("111111111111", 1000);
        assert_eq!((greedy.len(), flood("222222222222", 1000).len()), (49, 25));
        drop(greedy);
        assert!(backlog.inner.lock().queued.is_empty());
        assert_eq!(flood("111111111111", 1).len(), 2);
    }

    #[test]
    fn callers_that_give_up_shorten_only_their_accounts_queue_and_only_for_a_while() {
        let (backlog, kind, now) = (Backlog::new(1), ("Sign", "RSA_4096"), std::cell::Cell::new(0));
        backlog.measure(kind, Duration::from_millis(100));
        let flood = |digit: &str, seconds| -> Vec<_> {
            let (payer, left) = (digit.repeat(12).parse().unwrap(), Duration::from_secs(seconds));
            std::iter::from_fn(|| {
                backlog.admit(payer, kind, left, || Duration::from_secs(now.get())).ok()
            })
            .collect()
        };
        let impatient = flood("1", 10);
        now.set(1);
        drop(impatient);
        let admitted = |(digit, seconds)| flood(digit, seconds).len();
        assert_eq!([("1", 10), ("2", 10), ("1", 20)].map(admitted), [5, 50, 100]);
        now.set(31);
        assert_eq!(admitted(("1", 10)), 50);
        assert!(backlog.inner.lock().patience.is_empty());
    }
}
