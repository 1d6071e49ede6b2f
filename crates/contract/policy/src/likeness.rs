//! Finds requests that are decided alike for a whole list of actions, so that a question about many
//! callers and resources needs each decision only once.

use std::collections::BTreeMap;

use crate::action::Action;
use crate::evaluate::{Evaluation, visit_policies};
use crate::matcher::{Match, Matcher, Mode};
use crate::policy::Statement;
use crate::{Budget, Request};

/// The steps that must remain in the work limit. With fewer, the same request might exceed the
/// limit with another action.
const SPARE_STEPS: usize = 4_000_000;

/// Computes the *shape* of requests: what each statement says about them, apart from their action. The policies
/// must outlive it.
pub struct Shapes<'a> {
    actions: Vec<Action<'a>>,
    /// A bit for each of the actions that a statement names.
    masks: BTreeMap<*const Statement, u64>,
    shape: Vec<(u8, u64)>,
}

impl<'a> Shapes<'a> {
    /// # Panics
    /// With more than 64 actions.
    #[must_use]
    pub fn new(actions: impl IntoIterator<Item = &'a str>) -> Self {
        let actions: Vec<_> = actions.into_iter().map(Action::new).collect();
        assert!(actions.len() <= u64::BITS as usize);
        Self { actions, masks: BTreeMap::new(), shape: Vec::new() }
    }

    /// Requests with one shape have the same [`reach`](crate::reach) for each action, if their contexts
    /// do not depend on the action. That holds within an account, and without a grant for the caller.
    pub fn of(&mut self, request: &Request<'_, '_>) -> Option<&[(u8, u64)]> {
        let budget = &Budget::unlimited();
        let (matcher, mut evaluation) =
            (Matcher::of(request, Mode::BestCase, budget), Evaluation::new(request));
        let Self { actions, masks, shape } = self;
        shape.clear();
        visit_policies(request, |kind, policy| {
            evaluation.outcome_mut(kind).has_policy = true;
            shape.push((kind as u8, 0));
            for statement in policy.statements.iter().filter(|one| matcher.spend(one.steps())) {
                let Some(level) = evaluation.level(statement) else { continue };
                let result = evaluation.matches_any_action(statement, &matcher);
                if result != Match::No {
                    let bit =
                        |mask, action: &Action<'_>| {
                            mask << 1
                                | u64::from(statement.actions.matches(
                                    *action,
                                    &Matcher::of(request, Mode::BestCase, budget),
                                ))
                        };
                    let mask =
                        *masks.entry(statement).or_insert_with(|| actions.iter().fold(0, bit));
                    shape.push((
                        (result as u8) << 6 | (level as u8) << 4 | u8::from(statement.is_allow),
                        mask,
                    ));
                }
            }
        });
        matcher.spend(SPARE_STEPS).then_some(shape)
    }
}
