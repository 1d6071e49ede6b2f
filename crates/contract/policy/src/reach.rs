//! What [`could`](crate::could) decides, without its reasons, for questions about many callers.

use crate::evaluate::Evaluation;
use crate::matcher::{Match, Matcher, Mode};
use crate::principal::Level;
use crate::{Budget, Request};

/// Which of a caller's requests for an action are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// No request is allowed.
    Never,
    /// It depends on unknown values.
    Sometimes,
    /// Every request is allowed.
    Always,
}

/// Returns the verdict of [`could`](crate::could) without allocating memory.
#[must_use]
pub fn reach(request: &Request<'_, '_>) -> Reach {
    let passes = |mode| Evaluation::run(request, mode, &Budget::unlimited()).verdict().is_ok();
    match passes(Mode::BestCase) {
        false => Reach::Never,
        true if passes(Mode::WorstCase) => Reach::Always,
        true => Reach::Sometimes,
    }
}

/// A statement of the resource's policy that may apply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applicable {
    /// The zero-based index of the statement.
    pub index: usize,
    /// False for a Deny.
    pub is_allow: bool,
    /// How specifically the statement names the caller.
    pub level: Level,
    /// Whether its conditions and resources match whatever the unknown values are.
    pub is_certain: bool,
    /// True for a Deny whose `NotPrincipal` exempts the caller, unless that has a boundary.
    pub needs_boundary: bool,
}

/// Returns the statements of the resource's policy that may apply. Two policies with the same such
/// statements decide alike. `None` if the search exceeded the work limit.
#[must_use]
pub fn applicable(request: &Request<'_, '_>) -> Option<Vec<Applicable>> {
    let budget = &Budget::unlimited();
    let evaluation = Evaluation::run(request, Mode::BestCase, budget);
    let matcher = Matcher::of(request, Mode::BestCase, budget);
    let statements = request.resource_policy.iter().flat_map(|of| &of.policy.statements);
    let found = statements.enumerate().filter_map(|(index, statement)| {
        let is_allow = statement.is_allow;
        let level = evaluation.level(statement);
        let is_negated = statement.principals.as_ref().is_some_and(|list| list.is_negated);
        let needs_boundary = level.is_none() && is_negated && !is_allow;
        let level = level.or(needs_boundary.then_some(Level::Caller))?;
        let result = evaluation.matches(statement, &matcher);
        let is_certain = result == Match::Yes;
        (result != Match::No).then_some(Applicable {
            index,
            is_allow,
            level,
            is_certain,
            needs_boundary,
        })
    });
    let found = found.collect();
    (!matcher.is_exhausted()).then_some(found)
}
