//! Checks linearizability: whether operations that overlapped in time could have happened one after
//! the other, each at some moment between its call and its return, with the responses that their
//! callers received.
//!
//! The algorithm is that of Wing and Gong (1993) in Lowe's just-in-time form ("Testing for
//! linearizability", 2017). It processes events in order, and keeps all configurations that explain
//! the events so far. A configuration is a state, and the set of operations under way that have
//! happened already. Equal configurations are kept once, which is the memoization. An operation
//! with an unknown outcome never returns: it may happen at any time after its call, or never. So if
//! two configurations differ only in such operations, the one in which fewer have happened can do
//! everything that the other can. Only that one is kept.
//!
//! Linearizability is local (Herlihy and Wing, 1990): each object's history is checked by itself.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::history::{OperationOutcome, Step};

/// A sequential object.
pub trait Model {
    /// The object's state.
    type State: Clone + Ord;
    /// An operation with the response that its caller received. An operation with an unknown
    /// outcome counts as successful.
    type Operation;

    /// Returns the state after the operation. Returns `None` if the operation cannot have that
    /// response in this state.
    fn apply(state: &Self::State, operation: &Self::Operation) -> Option<Self::State>;
}

/// One operation.
#[derive(Clone, Debug)]
struct Call<O> {
    operation: O,
    began: Step,
    end: OperationOutcome,
}

/// The operations on one object.
#[derive(Clone, Debug)]
pub struct Operations<O>(Vec<Call<O>>);

impl<O> Default for Operations<O> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

/// The kind of an event. Calls precede returns of the same step, so such operations overlap.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Call,
    Return,
}

impl<O> Operations<O> {
    /// Records that an operation begins, with an unknown outcome. Returns its number.
    pub fn begin(&mut self, operation: O, began: Step) -> usize {
        self.0.push(Call { operation, began, end: OperationOutcome::Unknown });
        self.0.len() - 1
    }

    /// Records the outcome of an operation, and the operation with its response.
    pub fn ended(&mut self, number: usize, operation: O, end: OperationOutcome) {
        self.0[number].operation = operation;
        self.0[number].end = end;
    }

    fn events(&self) -> Vec<(Step, Event, usize)> {
        let mut events = Vec::with_capacity(2 * self.0.len());
        for (number, call) in self.0.iter().enumerate() {
            if call.end != OperationOutcome::Rejected {
                events.push((call.began, Event::Call, number));
            }
            if let OperationOutcome::Acknowledged(ended) = call.end {
                events.push((ended, Event::Return, number));
            }
        }
        events.sort_unstable();
        events
    }

    /// Checks that the operations are linearizable, beginning with the state `first`.
    ///
    /// # Errors
    /// The operation with the first return that no order explains, and the steps of its call and
    /// return.
    pub fn check<M: Model<Operation = O>>(&self, first: M::State) -> Result<(), (&O, Step, Step)> {
        let mut configurations = Configurations::default();
        configurations.add(Configuration {
            state: first,
            returns: Set::new(),
            unknown: Set::new(),
        });
        let mut under_way = Set::new();
        for (step, event, number) in self.events() {
            if event == Event::Call {
                under_way.insert(number);
                continue;
            }
            configurations = self.explain::<M>(configurations, &under_way, number);
            under_way.remove(&number);
            if configurations.0.is_empty() {
                let call = &self.0[number];
                return Err((&call.operation, call.began, step));
            }
        }
        Ok(())
    }

    /// Returns all configurations that follow from `seen` and in which the operation has happened.
    fn explain<M: Model<Operation = O>>(
        &self,
        mut seen: Configurations<M::State>,
        under_way: &Set,
        number: usize,
    ) -> Configurations<M::State> {
        let mut explained = Configurations::default();
        let mut unexplored: VecDeque<_> = seen.all().collect();
        while let Some(mut before) = unexplored.pop_front() {
            if before.returns.remove(&number) {
                explained.add(before);
                continue;
            }
            let happened =
                |next: &&usize| before.returns.contains(*next) || before.unknown.contains(*next);
            for next in under_way.iter().filter(|next| !happened(next)) {
                let call = &self.0[*next];
                let Some(state) = M::apply(&before.state, &call.operation) else { continue };
                let mut after = Configuration { state, ..before.clone() };
                match call.end {
                    OperationOutcome::Acknowledged(_) => after.returns.insert(*next),
                    OperationOutcome::Unknown | OperationOutcome::Rejected => {
                        after.unknown.insert(*next)
                    }
                };
                if seen.add(after.clone()) {
                    unexplored.push_back(after);
                }
            }
        }
        explained
    }
}

/// Operations by number.
type Set = BTreeSet<usize>;

#[derive(Clone)]
struct Configuration<S> {
    state: S,
    /// Operations that have happened and will return.
    returns: Set,
    /// Operations with an unknown outcome that have happened.
    unknown: Set,
}

/// The configurations that explain the events so far. For each state and set of operations that
/// will return, it has the smallest sets of operations with an unknown outcome.
struct Configurations<S>(BTreeMap<(S, Set), Vec<Set>>);

impl<S> Default for Configurations<S> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<S: Clone + Ord> Configurations<S> {
    /// Adds a configuration. Returns false if another one can do everything that this one can.
    fn add(&mut self, new: Configuration<S>) -> bool {
        let sets = self.0.entry((new.state, new.returns)).or_default();
        if sets.iter().any(|set| set.is_subset(&new.unknown)) {
            return false;
        }
        sets.retain(|set| !new.unknown.is_subset(set));
        sets.push(new.unknown);
        true
    }

    fn all(&self) -> impl Iterator<Item = Configuration<S>> {
        self.0.iter().flat_map(|((state, returns), sets)| {
            sets.iter().map(|unknown| Configuration {
                state: state.clone(),
                returns: returns.clone(),
                unknown: unknown.clone(),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A register with read, write, and compare-and-swap.
    struct Register;

    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum RegisterOperation {
        Write(u32),
        Read(u32),
        /// A successful compare-and-swap: the old and the new value.
        Swap(u32, u32),
        /// A failed compare-and-swap: the expected value.
        NoSwap(u32),
    }
    use RegisterOperation::{NoSwap, Read, Swap, Write};

    impl Model for Register {
        type State = u32;
        type Operation = RegisterOperation;

        fn apply(state: &u32, operation: &RegisterOperation) -> Option<u32> {
            match *operation {
                Write(value) => Some(value),
                Read(value) => (*state == value).then_some(value),
                Swap(from, to) => (*state == from).then_some(to),
                NoSwap(from) => (*state != from).then_some(*state),
            }
        }
    }

    /// Returns the operation that no order explains. Each entry is an operation, the step of its
    /// call, and the step of its return. A return of 0 means an unknown outcome.
    fn unexplained(calls: &[(RegisterOperation, Step, Step)]) -> Option<RegisterOperation> {
        let mut operations = Operations::default();
        for (operation, began, ended) in calls {
            let number = operations.begin(*operation, *began);
            if *ended > 0 {
                operations.ended(number, *operation, OperationOutcome::Acknowledged(*ended));
            }
        }
        operations.check::<Register>(0).err().map(|(operation, ..)| *operation)
    }

    #[test]
    fn sequential_operations_have_one_order() {
        assert_eq!(unexplained(&[]), None);
        assert_eq!(unexplained(&[(Write(1), 1, 2), (Read(1), 3, 4), (Swap(1, 2), 5, 6)]), None);
        assert_eq!(unexplained(&[(Write(1), 1, 2), (Read(0), 3, 4)]), Some(Read(0)));
        assert_eq!(unexplained(&[(Write(1), 1, 2), (Swap(0, 2), 3, 4)]), Some(Swap(0, 2)));
        assert_eq!(unexplained(&[(Write(1), 1, 2), (NoSwap(1), 3, 4)]), Some(NoSwap(1)));
        assert_eq!(
            unexplained(&[(Read(1), 1, 2), (Write(1), 3, 4)]),
            Some(Read(1)),
            "not before its call"
        );
    }

    #[test]
    fn operations_that_overlap_may_happen_in_either_order() {
        assert_eq!(unexplained(&[(Write(1), 1, 9), (Write(2), 2, 8), (Read(1), 10, 11)]), None);
        assert_eq!(unexplained(&[(Write(1), 1, 9), (Write(2), 2, 8), (Read(2), 10, 11)]), None);
        // Only one of the two orders can have happened.
        let both = [(Write(1), 1, 9), (Write(2), 2, 8), (Read(1), 10, 11), (Read(2), 12, 13)];
        assert_eq!(unexplained(&both), Some(Read(2)));
        // A read returns the new value and a later read the old one, while the write is under way.
        assert_eq!(
            unexplained(&[(Write(1), 1, 20), (Read(1), 2, 3), (Read(0), 4, 5)]),
            Some(Read(0))
        );
        assert_eq!(unexplained(&[(Write(1), 1, 20), (Read(1), 2, 6), (Read(0), 4, 5)]), None);
        // Of two swaps of the same value, one must fail.
        assert_eq!(unexplained(&[(Swap(0, 1), 1, 9), (NoSwap(0), 2, 8)]), None);
        let twice = unexplained(&[(Swap(0, 1), 1, 9), (Swap(0, 2), 2, 8)]);
        assert_eq!(twice, Some(Swap(0, 1)));
        // The failed swap overlaps a write that begins later, and which explains the failure.
        assert_eq!(unexplained(&[(NoSwap(0), 1, 10), (Write(1), 5, 12), (Read(1), 13, 14)]), None);
        assert_eq!(unexplained(&[(NoSwap(0), 1, 4), (Write(1), 5, 12)]), Some(NoSwap(0)));
    }

    #[test]
    fn an_operation_with_an_unknown_outcome_may_happen_at_any_time_or_never() {
        let late = [(Write(1), 1, 0), (Read(0), 5, 6), (Read(0), 7, 8), (Read(1), 90, 91)];
        assert_eq!(unexplained(&late), None);
        assert_eq!(
            unexplained(&[(Write(1), 1, 0), (Write(2), 5, 6), (Read(2), 7, 8)]),
            None,
            "never"
        );
        assert_eq!(
            unexplained(&[(Write(1), 1, 0), (Write(2), 5, 6), (Read(1), 7, 8)]),
            None,
            "after"
        );
        // The write takes effect once, and not before its call.
        let twice = [(Write(1), 1, 0), (Read(1), 3, 4), (Write(2), 5, 6), (Read(1), 7, 8)];
        assert_eq!(unexplained(&twice), Some(Read(1)));
        assert_eq!(unexplained(&[(Read(1), 1, 2), (Write(1), 3, 0)]), Some(Read(1)));
        // The swap cannot happen at the only time that would explain the read.
        let swapped = [(Swap(1, 2), 1, 0), (Read(2), 3, 4), (Write(1), 5, 6)];
        assert_eq!(unexplained(&swapped), Some(Read(2)));
    }

    #[test]
    fn a_rejected_operation_never_happens() {
        let mut operations = Operations::default();
        let write = operations.begin(Write(1), 1);
        operations.ended(write, Write(1), OperationOutcome::Rejected);
        let read = operations.begin(Read(1), 3);
        operations.ended(read, Read(1), OperationOutcome::Acknowledged(4));
        assert!(operations.check::<Register>(0).is_err());
        assert!(operations.check::<Register>(1).is_ok());
    }

    #[test]
    fn many_unknown_outcomes_are_cheap() {
        let mut calls: Vec<_> = (0..12).map(|value| (Write(value), 1, 0)).collect();
        calls.extend((0..60).map(|number| (Write(100 + number), 10 + 2 * u64::from(number), 11)));
        for (number, call) in calls.iter_mut().skip(12).enumerate() {
            call.2 = call.1 + 1 + (number as u64 % 2) * 2;
        }
        assert_eq!(unexplained(&calls), None);
        calls.push((Read(7), 900, 901));
        assert_eq!(unexplained(&calls), None);
        calls.push((Read(999), 902, 903));
        assert_eq!(unexplained(&calls), Some(Read(999)));
    }
}
