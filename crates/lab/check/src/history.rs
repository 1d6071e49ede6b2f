//! Checks that reads return the last acknowledged write, or a later one.
//!
//! A [`History`] contains the writes to one object: the state of a key, an alias, or a description.
//! It has the steps at which each write began and was acknowledged. A read that began after an
//! acknowledgement must return that write or a later one. A write with an unknown outcome may take
//! effect at any time, even long after its caller gave up.

use std::collections::BTreeMap;

use keyward_model::NodeId;

/// Orders events: a step of a simulated run, or a microsecond of a real one.
pub type Step = u64;

/// The outcome of an operation, as far as its caller knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationOutcome {
    /// The operation is under way, or its caller cannot tell whether it took effect.
    Unknown,
    /// The operation was acknowledged at that step.
    Acknowledged(Step),
    /// The operation was rejected: it never takes effect.
    Rejected,
}

#[derive(Clone, Debug)]
struct Write<V> {
    value: V,
    began: Step,
    end: OperationOutcome,
}

/// All writes to one object.
#[derive(Clone, Debug)]
pub struct History<V> {
    writes: Vec<Write<V>>,
    /// The last value that each node returned, and the step at which that read ended.
    shown: BTreeMap<NodeId, (Step, V)>,
}

/// Identifies a write of a history.
#[derive(Clone, Copy, Debug)]
pub struct WriteId(usize);

impl<V: Clone + PartialEq + std::fmt::Debug> History<V> {
    /// Returns the history of an object that has been `value` from the beginning.
    #[must_use]
    pub fn new(value: V) -> Self {
        let first = Write { value, began: 0, end: OperationOutcome::Acknowledged(0) };
        Self { writes: vec![first], shown: BTreeMap::new() }
    }

    /// Records that a write begins.
    pub fn begin(&mut self, value: V, step: Step) -> WriteId {
        self.writes.push(Write { value, began: step, end: OperationOutcome::Unknown });
        WriteId(self.writes.len() - 1)
    }

    /// Sets a later start for a write that reached a node only at that step.
    pub fn began(&mut self, write: WriteId, step: Step) {
        self.writes[write.0].began = step;
    }

    /// Records the outcome of a write.
    pub fn ended(&mut self, write: WriteId, end: OperationOutcome) {
        self.writes[write.0].end = end;
    }

    /// Returns the last write that was acknowledged before `step` and wrote another value than
    /// `value`.
    fn last_overwrite(&self, step: Step, value: &V) -> Option<&Write<V>> {
        self.writes
            .iter()
            .filter(|write| write.value != *value)
            .filter(|write| matches!(write.end, OperationOutcome::Acknowledged(at) if at < step))
            .max_by_key(|write| write.began)
    }

    /// Checks that a read from step `began` to `ended` may return `value`. Returns the reason if it
    /// may not.
    pub fn check_read(&self, value: &V, began: Step, ended: Step) -> Result<(), String> {
        let overwrite = self.last_overwrite(began, value);
        let overwrite_began = overwrite.map_or(0, |write| write.began);
        let possible = self.writes.iter().any(|write| {
            write.value == *value
                && write.began <= ended
                && match write.end {
                    OperationOutcome::Rejected => false,
                    OperationOutcome::Unknown => true,
                    OperationOutcome::Acknowledged(at) => {
                        overwrite.is_none() || at > overwrite_began
                    }
                }
        });
        if possible {
            return Ok(());
        }
        let last = match overwrite {
            Some(Write { value, began, end: OperationOutcome::Acknowledged(at) }) => {
                format!(
                    "{value:?} (began at step {began}, acknowledged at {at}) was the last write"
                )
            }
            _ => "it was never written".to_owned(),
        };
        Err(format!("a read from step {began} to {ended} saw {value:?}, but {last}"))
    }

    /// Checks that a node may return `value` in a read from step `began` to `ended`, after the
    /// values that it returned before (monotonic reads). Returns the reason if it may not. Records
    /// the read.
    pub fn check_monotonic_read(
        &mut self,
        node: NodeId,
        value: &V,
        began: Step,
        ended: Step,
    ) -> Result<(), String> {
        let before = self.shown.get(&node).filter(|(at, _)| *at < began);
        let backwards = before.filter(|(_, shown)| self.precedes(value, shown)).map(|(at, shown)| {
            format!("a read from step {began} to {ended} saw {value:?}, after one until {at} saw {shown:?}")
        });
        if self.shown.get(&node).is_none_or(|(at, _)| *at < ended) {
            self.shown.insert(node, (ended, value.clone()));
        }
        backwards.map_or(Ok(()), Err)
    }

    /// Whether every write of `old` was acknowledged before any write of `new` began.
    fn precedes(&self, old: &V, new: &V) -> bool {
        let first = self.writes_of(new).map(|write| write.began).min();
        first.is_some_and(|first| {
            self.writes_of(old)
                .all(|write| matches!(write.end, OperationOutcome::Acknowledged(at) if at < first))
        })
    }

    fn writes_of(&self, value: &V) -> impl Iterator<Item = &Write<V>> {
        self.writes
            .iter()
            .filter(move |write| write.end != OperationOutcome::Rejected && write.value == *value)
    }

    /// Whether every write's outcome is known, so that reads are unambiguous.
    #[must_use]
    pub fn is_certain(&self) -> bool {
        self.writes.iter().all(|write| write.end != OperationOutcome::Unknown)
    }

    /// Returns the value of the last acknowledged write.
    #[must_use]
    pub fn last_acknowledged(&self) -> Option<&V> {
        let acknowledged = |w: &&Write<V>| matches!(w.end, OperationOutcome::Acknowledged(_));
        let last = self.writes.iter().filter(acknowledged).max_by_key(|write| write.began);
        last.map(|write| &write.value)
    }

    /// Returns the number of acknowledged writes, without the initial value.
    #[must_use]
    pub fn acknowledged(&self) -> usize {
        self.writes.iter().filter(|w| matches!(w.end, OperationOutcome::Acknowledged(_))).count()
            - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_after_an_acknowledgement_returns_that_write() {
        let mut history = History::new("on");
        let off = history.begin("off", 10);
        assert!(history.check_read(&"on", 12, 13).is_ok(), "not acknowledged yet");
        assert!(history.check_read(&"off", 12, 13).is_ok(), "in flight");
        history.ended(off, OperationOutcome::Acknowledged(20));
        assert!(history.check_read(&"on", 19, 25).is_ok(), "began before");
        assert!(history.check_read(&"on", 21, 25).is_err());
        let on = history.begin("on", 30);
        assert!(history.check_read(&"on", 21, 29).is_err(), "ended before the next write began");
        assert!(history.check_read(&"on", 21, 31).is_ok());
        history.ended(on, OperationOutcome::Rejected);
        assert!(history.check_read(&"on", 40, 41).is_err());
    }

    #[test]
    fn a_write_with_an_unknown_outcome_may_take_effect_at_any_time_or_never() {
        let mut history = History::new(0);
        let one = history.begin(1, 10);
        history.ended(one, OperationOutcome::Unknown);
        let two = history.begin(2, 20);
        history.ended(two, OperationOutcome::Acknowledged(25));
        assert!(history.check_read(&1, 30, 31).is_ok());
        assert!(history.check_read(&2, 30, 31).is_ok());
        assert!(history.check_read(&0, 30, 31).is_err());
        assert!(!history.is_certain());
    }

    #[test]
    fn reads_of_one_node_are_monotonic() {
        let mut history = History::new('a');
        let b = history.begin('b', 10);
        assert!(history.check_monotonic_read(1, &'b', 11, 12).is_ok(), "in flight");
        assert!(history.check_monotonic_read(2, &'a', 13, 14).is_ok(), "another node");
        assert!(history.check_monotonic_read(1, &'b', 13, 15).is_ok());
        assert!(history.check_monotonic_read(1, &'a', 14, 16).is_ok(), "both at once");
        assert!(history.check_monotonic_read(1, &'b', 17, 18).is_ok());
        let why = history.check_monotonic_read(1, &'a', 19, 20).unwrap_err();
        assert!(why.contains("saw 'a', after one until 18 saw 'b'"), "{why}");
        history.ended(b, OperationOutcome::Acknowledged(30));
        // A value that is written again cannot be distinguished from its earlier write.
        let again = history.begin('a', 40);
        history.ended(again, OperationOutcome::Unknown);
        assert!(history.check_monotonic_read(1, &'a', 43, 44).is_ok(), "it took effect");
        assert!(history.check_monotonic_read(1, &'b', 45, 46).is_ok());
    }

    #[test]
    fn an_overwritten_value_does_not_come_back() {
        let mut history = History::new('a');
        for (value, began, at) in [('b', 10, 15), ('c', 20, 25)] {
            let write = history.begin(value, began);
            history.ended(write, OperationOutcome::Acknowledged(at));
        }
        assert!(history.check_read(&'b', 22, 23).is_ok(), "c is in flight");
        assert!(history.check_read(&'b', 30, 31).is_err());
        assert!(history.check_read(&'a', 16, 17).is_err());
        assert!(history.check_read(&'d', 30, 31).is_err());
    }
}
