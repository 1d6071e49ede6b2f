//! The work that several decisions may do together.

use std::cell::Cell;

use crate::evaluate::Evaluation;
use crate::matcher::Mode;
use crate::{Allowed, Denial, Explanation, Request};

/// A number of steps, from which decisions and explanations take their work. A step is about the
/// work of comparing one character. The same request always takes the same steps.
///
/// Once the budget [is spent](Self::is_spent), every decision stops early and denies. Its reasons
/// are then meaningless: decide again with a larger budget.
#[derive(Debug)]
pub struct Budget(Cell<usize>);

impl Budget {
    /// Creates a budget of this many steps.
    #[must_use]
    pub const fn new(steps: usize) -> Self {
        Self(Cell::new(steps))
    }

    /// Creates a budget that leaves only the work limit of each decision.
    #[must_use]
    pub const fn unlimited() -> Self {
        Self::new(usize::MAX)
    }

    /// Returns the steps that are left.
    #[must_use]
    pub fn left(&self) -> usize {
        self.0.get()
    }

    /// Returns whether a decision or an explanation was cut short.
    #[must_use]
    pub fn is_spent(&self) -> bool {
        self.left() == 0
    }

    /// Takes steps, or all that are left.
    pub fn spend(&self, steps: usize) {
        self.0.set(self.left().saturating_sub(steps));
    }

    /// Like [`evaluate()`](crate::evaluate()), within this budget.
    ///
    /// # Errors
    /// Returns the reason for a denial.
    pub fn evaluate<'a>(&self, request: &Request<'a, '_>) -> Result<Allowed<'a>, Denial> {
        Evaluation::run(request, Mode::Exact, self).verdict()
    }

    /// Like [`explain()`](crate::explain()), within this budget.
    #[must_use]
    pub fn explain(&self, request: &Request<'_, '_>) -> Explanation {
        crate::explain::explain_within(request, self)
    }
}
