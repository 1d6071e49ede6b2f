//! What was seen in one scenario: the application's operations, and the calls that the nodes received.

use std::collections::{BTreeMap, BTreeSet};

use keyward_node::WatchedCall;

use crate::application::Outcome;

/// The number of consecutive successes that count as a recovery.
pub const STREAK: usize = 3;

/// A run or a probe. Times are those of the wall clock, like those of calls.
#[derive(Clone)]
pub struct Operation {
    pub began_ms: i64,
    pub ended_ms: i64,
    pub outcome: Outcome,
    /// The calls that began during it or in the pause after it, in order.
    pub calls: Vec<WatchedCall>,
}

impl Operation {
    pub fn succeeded(&self) -> bool {
        self.outcome == Outcome::Succeeded
    }

    pub fn took_ms(&self) -> i64 {
        self.ended_ms - self.began_ms
    }

    /// Returns whether a rule has selected one of its calls.
    pub fn is_hit(&self) -> bool {
        self.calls.iter().any(is_hit)
    }

    /// Returns the largest group of calls that have something in common.
    pub fn largest_group<'a, T: Ord>(
        &'a self,
        common: impl Fn(&'a WatchedCall) -> Option<T>,
    ) -> Vec<&'a WatchedCall> {
        let mut groups = BTreeMap::<T, Vec<_>>::new();
        for call in &self.calls {
            common(call).into_iter().for_each(|it| groups.entry(it).or_default().push(call));
        }
        groups.into_values().max_by_key(Vec::len).unwrap_or_default()
    }
}

#[derive(Default)]
pub struct Trial {
    pub title: String,
    /// When the fault began.
    pub began_ms: i64,
    pub ended_ms: i64,
    pub before: Vec<Operation>,
    pub during: Vec<Operation>,
    pub after: Vec<Operation>,
}

impl Trial {
    /// Returns whether the application has met the fault.
    pub fn has_reached(&self) -> bool {
        self.during.iter().any(|it| !it.succeeded() || !it.calls.is_empty())
    }

    pub fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.before.iter().chain(&self.during).chain(&self.after)
    }
}

pub fn calls(operations: &[Operation]) -> impl Iterator<Item = &WatchedCall> {
    operations.iter().flat_map(|operation| &operation.calls)
}

/// Returns the keys of the successful calls.
pub fn keys(operations: &[Operation]) -> BTreeSet<String> {
    calls(operations).filter(|call| call.succeeded).flat_map(|call| call.keys.clone()).collect()
}

/// Returns the trailing run of successful operations.
pub fn streak(operations: &[Operation]) -> &[Operation] {
    &operations[operations.iter().rposition(|it| !it.succeeded()).map_or(0, |at| at + 1)..]
}

/// Returns whether a fault rule hit the call. A call that still hangs counts too, because it is not
/// marked as injected yet.
pub fn is_hit(call: &WatchedCall) -> bool {
    call.is_injected || call.ended_ms.is_none()
}

/// Returns whether the successes at the end have used KMS.
pub fn is_served(operations: &[Operation]) -> bool {
    calls(streak(operations)).any(|call| call.succeeded)
}

/// Returns the keys without which operations like these cannot go on. A key under which the application
/// has only encrypted something at its beginning gave it nothing that it could keep.
pub fn needed_keys(usual: &[Operation], at_start: &[WatchedCall]) -> BTreeSet<String> {
    let (first, steady) = usual.split_at(usize::from(usual.len() > 1));
    let gives = |call: &&WatchedCall| !["Encrypt", "DescribeKey"].contains(&&*call.operation);
    let early = calls(first).chain(at_start).filter(|call| call.succeeded).filter(gives);
    early.flat_map(|call| call.keys.clone()).chain(keys(steady)).collect()
}
