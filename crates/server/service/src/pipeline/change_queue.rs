//! Throttles changes that would wait in the log until their callers have given up. Such a change
//! would still take effect, and delay all later ones.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_model::{AccountId, ErrorCode, KmsError};
use parking_lot::Mutex;

/// So many calls of one operation and account are always admitted. So a flood throttles neither
/// another account nor a revocation, and an estimate that is too high gets corrected.
const ALWAYS_ADMITTED: u32 = 64;

/// An account, and the number of an operation.
type Flow = (AccountId, Option<usize>);

/// The changes in flight on one node.
#[derive(Default)]
pub(crate) struct ChangeQueue(Mutex<BTreeMap<Flow, InFlight>>);

#[derive(Default)]
struct InFlight {
    count: u32,
    /// A moving average of the waiting time that each change ahead in the queue adds.
    cost: Option<Duration>,
}

/// An admitted change. It counts until this is dropped.
pub(crate) struct Queued<'a, C: Fn() -> Duration> {
    queue: &'a ChangeQueue,
    flow: Flow,
    place: u32,
    began: Duration,
    clock: C,
}

impl ChangeQueue {
    /// Admits a change that should end within half of the time until its deadline.
    pub(crate) fn enter<C: Fn() -> Duration>(
        &self,
        flow: Flow,
        deadline: Duration,
        clock: C,
    ) -> Result<Queued<'_, C>, KmsError> {
        let (began, mut flows) = (clock(), self.0.lock());
        let InFlight { count, cost } = flows.entry(flow).or_default();
        let wait = cost.unwrap_or_default() * *count;
        if *count >= ALWAYS_ADMITTED && wait > deadline.saturating_sub(began) / 2 {
            let message = format!(
                "{count} such changes wait on this node, which are too many for this call's deadline: try again later, or allow more time"
            );
            return Err(KmsError::new(ErrorCode::ThrottlingException, message));
        }
        *count += 1;
        Ok(Queued { queue: self, flow, place: *count, began, clock })
    }
}

impl<C: Fn() -> Duration> Drop for Queued<'_, C> {
    fn drop(&mut self) {
        let took = (self.clock)().saturating_sub(self.began) / self.place.max(ALWAYS_ADMITTED);
        let mut flows = self.queue.0.lock();
        match flows.get_mut(&self.flow) {
            Some(InFlight { count: count @ 2.., cost }) => {
                (*count, *cost) = (*count - 1, Some(cost.map_or(took, |it| (it * 31 + took) / 32)));
            }
            _ => drop(flows.remove(&self.flow)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_cut_to_its_deadline_and_throttles_no_other_operation() {
        let (queue, now) = (ChangeQueue::default(), std::cell::Cell::new(Duration::ZERO));
        let enter = |operation| {
            let flow = ("111122223333".parse().unwrap(), Some(operation));
            queue.enter(flow, now.get() + Duration::from_secs(1), || now.get()).ok()
        };
        let mut flood: Vec<_> = (0..100).map_while(|_| enter(1)).collect();
        now.set(Duration::from_millis(200));
        flood.pop();
        flood.extend((0..1000).map_while(|_| enter(1)));
        assert_eq!(flood.len(), 251);
        assert!(enter(2).is_some());
        drop(flood);
        assert!(queue.0.lock().is_empty());
    }
}
