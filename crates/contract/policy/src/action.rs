//! Matching actions. Actions are case-insensitive.

use crate::Budget;
use crate::matcher::{EmptyContext, Match, Matcher, Mode};
use crate::pattern::Pattern;
use crate::text::hash;

/// The action of a request, hashed once for all statements.
#[derive(Clone, Copy)]
pub(crate) struct Action<'r> {
    name: &'r str,
    hash: u64,
}

impl<'r> Action<'r> {
    pub(crate) fn new(name: &'r str) -> Self {
        Self { name, hash: hash(name.bytes().map(|byte| byte.to_ascii_lowercase().into())) }
    }
}

impl crate::Policy {
    /// Returns the places of the statements whose `Action` or `NotAction` covers an action.
    #[must_use]
    pub fn statements_about(&self, action: &str) -> Vec<usize> {
        let (budget, action) = (Budget::unlimited(), Action::new(action));
        let matcher = Matcher::new(&EmptyContext, Mode::Exact, &budget);
        let places = 0..self.statements.len();
        places.filter(|at| self.statements[*at].actions.matches(action, &matcher)).collect()
    }
}

/// An `Action` or `NotAction` element. The default matches nothing.
#[derive(Debug, Default)]
pub(crate) struct Actions {
    pub(crate) is_negated: bool,
    /// The names without wildcards, sorted by their hashes.
    pub(crate) literals: Vec<(u64, Box<str>)>,
    pub(crate) patterns: Vec<(Pattern, Box<str>)>,
}

impl Actions {
    pub(crate) fn insert_literal(&mut self, name: &str) {
        let hash = Action::new(name).hash;
        self.literals.insert(self.literal_index(hash), (hash, name.into()));
    }

    fn literal_index(&self, hash: u64) -> usize {
        self.literals.partition_point(|(other, _)| *other < hash)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let literals = self.literals.iter().map(|(_, name)| &**name);
        literals.chain(self.patterns.iter().map(|(_, name)| &**name))
    }

    pub(crate) fn matches(&self, action: Action<'_>, matcher: &Matcher<'_>) -> bool {
        let is_listed = self.literals[self.literal_index(action.hash)..]
            .iter()
            .take_while(|(hash, _)| *hash == action.hash)
            .any(|(_, name)| **name == *action.name || name.eq_ignore_ascii_case(action.name))
            || self
                .patterns
                .iter()
                .any(|(pattern, _)| pattern.matches(action.name, matcher) == Match::Yes);
        is_listed != self.is_negated
    }
}
