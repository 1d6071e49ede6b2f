//! Decides all actions of one principal on one key, for millions of such pairs.

use std::cell::Cell;
use std::collections::BTreeMap;

use keyward_api::Plane;
use keyward_policy::{ConditionKey, Context, Reach, Request, Shapes, Value};

use crate::access::authorize::{Requester, spellings};
use crate::analysis::key_access::{KeyAction, Target};
use crate::analysis::policies::{Analysis, kms_actions};

/// Sets of allowed actions, as bit masks over the indexes of [`Decider::actions`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Can {
    pub(super) sometimes: u64,
    pub(super) always: u64,
}

pub(super) struct Decider<'a> {
    analysis: &'a Analysis,
    /// All actions that use or manage a key.
    pub(super) actions: Vec<KeyAction>,
    shapes: Shapes<'a>,
    known: BTreeMap<Vec<(u8, u64)>, Can>,
}

/// Notices whether a policy reads the one condition key whose value depends on the action.
struct Watching<'a> {
    context: &'a dyn Context,
    saw_it: Cell<bool>,
}

impl Context for Watching<'_> {
    fn values(&self, key: &ConditionKey, visit: &mut dyn FnMut(Value<'_>)) {
        self.saw_it.update(|saw| saw || matches!(key, ConditionKey::TrailingDaysWithoutKeyUsage));
        self.context.values(key, visit);
    }

    fn lookup_steps(&self, key: &ConditionKey) -> usize {
        self.context.lookup_steps(key)
    }

    fn is_known(&self, key: &ConditionKey) -> bool {
        self.context.is_known(key)
    }
}

impl<'a> Decider<'a> {
    pub(super) fn new(analysis: &'a Analysis) -> Self {
        let actions: Vec<_> =
            kms_actions().filter(|(one, _)| one.has_key() && one.plane() != Plane::Read).collect();
        let shapes = Shapes::new(actions.iter().map(|(_, action)| *action));
        Self { analysis, actions, shapes, known: BTreeMap::new() }
    }

    pub(super) fn mask(&self, has: impl Fn(&KeyAction) -> bool) -> u64 {
        self.actions.iter().rev().fold(0, |mask, action| mask << 1 | u64::from(has(action)))
    }

    /// Returns whether only policies and grants decide for a principal.
    pub(super) fn is_ordinary(&self, one: &Requester<'_>) -> bool {
        let (state, identity) = (&self.analysis.state, &one.identity);
        one.account() == self.analysis.account
            && identity.session_arn.is_none()
            && state.narrow_link(&identity.home).is_none()
            && !state.is_break_glass_role(&identity.principal.arn)
    }

    /// `only_policies` says that the principal is ordinary, and has no grant.
    pub(super) fn decide(
        &mut self,
        target: &Target,
        one: &Requester<'_>,
        only_policies: bool,
    ) -> Can {
        let Self { analysis, actions, shapes, known } = self;
        let each_action = || {
            actions.iter().rev().fold(Can::default(), |can, action| {
                let reach = analysis.reach(&target.check(one, *action));
                Can {
                    sometimes: can.sometimes << 1 | u64::from(reach != Reach::Never),
                    always: can.always << 1 | u64::from(reach == Reach::Always),
                }
            })
        };
        if !only_policies {
            return each_action();
        }
        let check = target.check(one, actions[0]);
        let shape = spellings::detect(&check.request(), |request| {
            let context = &Watching { context: request.context, saw_it: false.into() };
            shapes.of(&Request { context, ..*request }).filter(|_| !context.saw_it.get())
        });
        let (Some(shape), None) = shape else { return each_action() };
        let Some(can) = known.get(shape) else {
            return *known.entry(shape.to_vec()).or_insert(each_action());
        };
        debug_assert_eq!(*can, each_action());
        *can
    }
}
