//! Compares what two key policies mean for one action of one caller. A difference that cannot be
//! ruled out counts as a change.

use keyward_model::KmsError;
use keyward_policy::{Applicable, Level, Reach, Request, applicable};
use keyward_state::BoundPolicy;
use serde_json::{Value as Json, json};

use crate::analysis::key_access::reach_of;
use crate::errors::internal_error;

/// How a new policy changes the set of allowed requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Some requests are allowed, and they are the same ones as before.
    Same,
    Gains {
        is_conditional: bool,
    },
    Loses,
    /// Some requests may no longer be allowed, and none is newly allowed.
    Narrowed,
    /// More requests may be allowed, and all that were allowed still are.
    Widened,
    /// Some requests may be newly allowed, and others no longer.
    Changed,
}

impl Change {
    /// Combines the changes of two callers that share a row.
    pub(super) fn and(self, other: Self) -> Self {
        use Change::{Changed, Gains, Loses, Narrowed, Same, Widened};
        match (self, other) {
            _ if self == other => self,
            (Gains { .. }, Gains { .. }) => Gains { is_conditional: true },
            (Same | Loses | Narrowed, Same | Loses | Narrowed) => Narrowed,
            (Same | Gains { .. } | Widened, Same | Gains { .. } | Widened) => Widened,
            _ => Changed,
        }
    }
}

/// A key policy, with what is comparable of its statements.
pub(super) struct Version<'a> {
    pub(super) policy: &'a BoundPolicy,
    /// For each statement, all that can make it depend on the request.
    terms: Vec<Json>,
    /// Whether it has `NotPrincipal` or the principal `*`. Only these treat a role's sessions
    /// differently from the role.
    pub(super) tells_sessions_apart: bool,
}

impl<'a> Version<'a> {
    pub(super) fn of(policy: &'a BoundPolicy) -> Result<Self, KmsError> {
        let document: Json = serde_json::from_str(policy.document.text())
            .map_err(|error| internal_error("failed to read a key policy", &error))?;
        let statements = &document["Statement"];
        let statements = statements.as_array().map_or(std::slice::from_ref(statements), |all| all);
        let terms = statements.iter().map(|one| {
            let terms = json!([one["Condition"], one["Resource"], one["NotResource"]]);
            // Without variables, the resource is known to match, and the version has no effect.
            match terms.to_string().contains("${") {
                true => json!([terms, document["Version"]]),
                false => one["Condition"].clone(),
            }
        });
        let tells_sessions_apart = statements.iter().any(|one| {
            !one["NotPrincipal"].is_null() || one["Principal"].to_string().contains('*')
        });
        Ok(Self { policy, terms: terms.collect(), tells_sessions_apart })
    }

    /// Returns what the policy means for a request that has it. The policies of a hidden caller are
    /// unknown, so it may have a permissions boundary.
    pub(super) fn standing(&self, request: &Request<'_, '_>, is_hidden: bool) -> Standing<'_> {
        let (reach, has_two_spellings) = reach_of(request);
        if reach == Reach::Never || (reach == Reach::Always && !is_hidden) {
            return Standing { reach, has_two_spellings, rules: None };
        }
        let mut found = applicable(request);
        found.iter_mut().for_each(|all| all.retain(|one| is_hidden || !one.needs_boundary));
        let may_deny = found.as_ref().is_none_or(|all| all.iter().any(|one| one.needs_boundary));
        let rule = |one: Applicable| {
            let terms = if one.is_certain { None } else { Some(self.terms.get(one.index)?) };
            Some(Rule { is_allow: one.is_allow, level: one.level, terms })
        };
        Standing {
            reach: if may_deny { Reach::Sometimes } else { reach },
            has_two_spellings,
            rules: found.and_then(|all| all.into_iter().map(rule).collect()),
        }
    }
}

/// A statement that may apply.
struct Rule<'a> {
    is_allow: bool,
    level: Level,
    /// The parts of the statement that depend on the request. `None` if it applies to every
    /// request.
    terms: Option<&'a Json>,
}

/// What a policy means for one action of one caller.
pub(super) struct Standing<'a> {
    reach: Reach,
    has_two_spellings: bool,
    /// The statements that may apply. `None` if they are unknown.
    rules: Option<Vec<Rule<'a>>>,
}

impl Standing<'_> {
    /// Returns true only if this allows every request that `other` allows.
    fn includes(&self, other: &Self) -> bool {
        let has_all = |these: &[Rule<'_>], those: &[Rule<'_>], is_allow| {
            those.iter().filter(|that| that.is_allow == is_allow).all(|that| {
                these.iter().any(|this| {
                    this.is_allow == is_allow
                        && this.level >= that.level
                        && (this.terms.is_none() || this.terms == that.terms)
                })
            })
        };
        (other.has_two_spellings || !self.has_two_spellings)
            && self.rules.as_ref().zip(other.rules.as_ref()).is_some_and(|(own, others)| {
                has_all(own, others, true) && has_all(others, own, false)
            })
    }

    /// Returns `None` if no request passes, before or after.
    pub(super) fn change_to(&self, after: &Self) -> Option<Change> {
        use Reach::{Always, Never, Sometimes};
        Some(match (self.reach, after.reach) {
            (Never, Never) => return None,
            (Never, reach) => Change::Gains { is_conditional: reach == Sometimes },
            (_, Never) => Change::Loses,
            (Always, Always) => Change::Same,
            (Always, Sometimes) => Change::Narrowed,
            (Sometimes, Always) => Change::Widened,
            (Sometimes, Sometimes) => match (self.includes(after), after.includes(self)) {
                (true, true) => Change::Same,
                (true, false) => Change::Narrowed,
                (false, true) => Change::Widened,
                (false, false) => Change::Changed,
            },
        })
    }
}
