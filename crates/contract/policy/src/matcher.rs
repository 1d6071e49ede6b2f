//! The state that all comparisons of one decision share: the context and the work limit.

use std::cell::Cell;

use crate::{Budget, ConditionKey, Context, Request, Value, WebIdentity};

/// The work limit of a decision. A step is about the work of comparing one character.
///
/// The parser cannot enforce this limit: the work is a product of the number of policies, their
/// values, and the values of the request.
const STEPS_MAX: usize = 8_000_000;
/// The steps of a comparison, in addition to its characters.
pub(crate) const COMPARISON_STEPS: usize = 8;
/// The steps of reading a condition key, in addition to a search for its name.
const LOOKUP_STEPS: usize = 64;
/// The most that reading a key counts against the work limit, so that a large encryption context
/// does not deny a request. It counts against the budget in full.
const LOOKUP_STEPS_MAX: usize = 4096;

/// A result in three-valued logic: `min` is "and", `max` is "or".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Match {
    No,
    /// The result depends on an unknown value.
    Maybe,
    Yes,
}

impl Match {
    pub(crate) fn negate_if(self, is_negated: bool) -> Self {
        match self {
            Self::No if is_negated => Self::Yes,
            Self::Yes if is_negated => Self::No,
            _ => self,
        }
    }

    pub(crate) fn any<T>(items: &[T], mut test: impl FnMut(&T) -> Self) -> Self {
        let mut result = Self::No;
        for item in items {
            result = result.max(test(item));
            if result == Self::Yes {
                break;
            }
        }
        result
    }

    pub(crate) fn all<T>(items: &[T], mut test: impl FnMut(&T) -> Self) -> Self {
        Self::any(items, |item| test(item).negate_if(true)).negate_if(true)
    }
}

impl From<bool> for Match {
    fn from(matches: bool) -> Self {
        if matches { Self::Yes } else { Self::No }
    }
}

/// The treatment of unknown values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Every value is known.
    Exact,
    /// Unknown values satisfy Allows and avoid Denies.
    BestCase,
    /// Unknown values fail Allows and trigger Denies.
    WorstCase,
}

impl Mode {
    /// Returns whether a statement or grant with this result takes effect.
    pub(crate) fn applies(self, result: Match, is_allow: bool) -> bool {
        result == Match::Yes || (result == Match::Maybe && is_allow == (self == Self::BestCase))
    }
}

/// Reads the context and counts the work of one decision.
pub(crate) struct Matcher<'r> {
    context: &'r dyn Context,
    web_identity: Option<&'r WebIdentity<'r>>,
    pub(crate) mode: Mode,
    /// The budget that is charged for the matcher's steps when the matcher is dropped.
    budget: &'r Budget,
    steps_max: usize,
    steps_left: Cell<usize>,
}

impl Drop for Matcher<'_> {
    fn drop(&mut self) {
        self.budget.spend(self.steps_max - self.steps_left.get());
    }
}

impl<'r> Matcher<'r> {
    pub(crate) fn new(context: &'r dyn Context, mode: Mode, budget: &'r Budget) -> Self {
        let steps_max = STEPS_MAX.min(budget.left());
        Self {
            context,
            web_identity: None,
            mode,
            budget,
            steps_max,
            steps_left: Cell::new(steps_max),
        }
    }

    pub(crate) fn of(request: &'r Request<'_, 'r>, mode: Mode, budget: &'r Budget) -> Self {
        let mut matcher = Self::new(request.context, mode, budget);
        matcher.web_identity = request.principal.web_identity.as_ref();
        matcher
    }

    /// Counts work, and returns whether the limit permits it.
    pub(crate) fn spend(&self, steps: usize) -> bool {
        self.steps_left.set(self.steps_left.get().saturating_sub(steps));
        !self.is_exhausted()
    }

    /// Returns whether comparisons were skipped, which makes their results meaningless.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.steps_left.get() == 0
    }

    pub(crate) fn is_known(&self, key: &ConditionKey) -> bool {
        self.mode == Mode::Exact || self.context.is_known(key)
    }

    /// Counts the work of reading a key, and returns whether the limit permits it.
    pub(crate) fn spend_on_lookup(&self, key: &ConditionKey) -> bool {
        let steps = LOOKUP_STEPS + self.context.lookup_steps(key);
        if steps > LOOKUP_STEPS_MAX {
            self.budget.spend(steps - LOOKUP_STEPS_MAX);
            if self.budget.left() <= self.steps_max - self.steps_left.get() {
                self.steps_left.set(0);
            }
        }
        self.spend(steps.min(LOOKUP_STEPS_MAX))
    }

    pub(crate) fn values(&self, key: &ConditionKey, mut visit: impl FnMut(Value<'_>)) {
        if self.spend_on_lookup(key) {
            self.read(key, &mut |value| {
                if self.spend(COMPARISON_STEPS) {
                    visit(value);
                }
            });
        }
    }

    /// Visits the values of a key without counting the work.
    pub(crate) fn read(&self, key: &ConditionKey, visit: &mut dyn FnMut(Value<'_>)) {
        if !self.web_identity.is_some_and(|identity| identity.values(key, visit)) {
            self.context.values(key, visit);
        }
    }
}

/// A context in which every key is absent.
pub(crate) struct EmptyContext;

impl Context for EmptyContext {
    fn values(&self, _: &ConditionKey, _: &mut dyn FnMut(Value<'_>)) {}
}
