//! Findings about statements.

use keyward_model::ground::{Ground, Part, UNKNOWN_VALUE};
use std::sync::Arc;

use super::{EXAMPLES_MAX, Explainer, Finding};
use crate::condition::Condition;
use crate::matcher::{COMPARISON_STEPS, Match};
use crate::policy::Statement;
use crate::principal::Level;
use crate::text::{excerpt, shorten};
use crate::{ConditionKey, PolicyType};

/// More values of a key than an excerpt can show.
const VALUES_MAX: usize = 26;

/// The element in which a statement differs from a request, the most informative first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mismatch {
    RecreatedPrincipal,
    /// The index of the first condition that fails.
    Condition(usize),
    Resource,
    Action,
    Principal,
}

impl Explainer<'_, '_> {
    fn statements_of(&self, wanted: PolicyType) -> impl Iterator<Item = &Statement> {
        self.statements
            .iter()
            .filter(move |(policy_type, _)| *policy_type == wanted)
            .map(|(_, statement)| *statement)
    }

    fn denies_with(
        &self,
        policy_type: PolicyType,
        result: Match,
    ) -> impl Iterator<Item = &Statement> {
        self.statements_of(policy_type)
            .filter(|statement| !statement.is_allow && self.evaluation.level(statement).is_some())
            .filter(move |deny| self.evaluation.matches(deny, &self.matcher) == result)
            .take_while(|_| !self.matcher.is_exhausted())
            .take(EXAMPLES_MAX)
    }

    pub(super) fn denies(&self, policy_type: PolicyType) -> impl Iterator<Item = &Statement> {
        self.denies_with(policy_type, Match::Yes)
    }

    pub(super) fn avoidable_denies(&self) -> impl Iterator<Item = Finding> {
        PolicyType::ALL.into_iter().flat_map(move |policy_type| {
            self.denies_with(policy_type, Match::Maybe)
                .map(move |deny| self.describe(policy_type, deny))
        })
    }

    pub(super) fn allowing_statement(
        &self,
        policy_type: PolicyType,
        label: &Arc<str>,
    ) -> Option<Finding> {
        let statement = self
            .statements_of(policy_type)
            .find(|statement| Arc::ptr_eq(&statement.label, label))?;
        Some(self.describe(policy_type, statement))
    }

    /// Describes a statement that applies, or that may apply.
    pub(super) fn describe(&self, policy_type: PolicyType, statement: &Statement) -> Finding {
        let mut clauses = Vec::new();
        if self.evaluation.matches_resource(statement, &self.matcher) == Match::Maybe {
            clauses.push(format!("the resource satisfies {}", resources(statement)));
        }
        let mut conditions: Vec<_> = statement.conditions.iter().collect();
        conditions.sort_by_cached_key(|one| {
            self.evaluation.matches_condition(statement, one, &self.matcher)
        });
        clauses.extend(
            conditions
                .iter()
                .take(EXAMPLES_MAX)
                .map(|condition| self.condition(policy_type, statement, condition)),
        );
        if conditions.len() > EXAMPLES_MAX {
            clauses.push(format!("{} more", conditions.len() - EXAMPLES_MAX));
        }
        let ground = Ground {
            part: if statement.is_allow { Part::Allows } else { Part::Denies },
            label: Arc::clone(&statement.label),
            actions: self.action.clone(),
            is_for_account: self.evaluation.level(statement) == Some(Level::Account),
            grantee: String::new(),
            detail: clauses.join(" and "),
            has_exemptions: !statement.is_allow
                && statement.principals.as_ref().is_some_and(|list| list.is_negated),
        };
        Finding::of(policy_type, ground)
    }

    /// Describes the Allows that almost apply.
    pub(super) fn near_misses(&self, policy_type: PolicyType) -> impl Iterator<Item = Finding> {
        let mut misses: Vec<_> = self
            .statements_of(policy_type)
            .filter(|statement| statement.is_allow)
            .filter_map(|statement| Some((self.mismatch(statement)?, statement)))
            .take_while(|_| !self.matcher.is_exhausted())
            .collect();
        misses.sort_by_key(|(mismatch, _)| *mismatch);
        misses.into_iter().take(EXAMPLES_MAX).map(move |(mismatch, statement)| {
            let reason = match mismatch {
                Mismatch::RecreatedPrincipal => self.namesake().into(),
                Mismatch::Condition(index) => format!(
                    "requires {}",
                    self.condition(policy_type, statement, &statement.conditions[index])
                ),
                Mismatch::Resource => format!("covers only {}", resources(statement)),
                Mismatch::Action => format!("does not cover the action {}", self.action),
                Mismatch::Principal => "covers only other principals".into(),
            };
            let (label, detail) = (Arc::clone(&statement.label), format!("it {reason}."));
            Finding::of(policy_type, Ground { label, detail, ..Part::Misses.into() })
        })
    }

    /// Returns the label of an Allow that fails only by its conditions.
    pub(super) fn allow_with_unmet_condition(&self, policy_type: PolicyType) -> Option<&str> {
        let mut allows = self.statements_of(policy_type).filter(|statement| statement.is_allow);
        allows
            .find(|allow| matches!(self.mismatch(allow), Some(Mismatch::Condition(_))))
            .map(|allow| &*allow.label)
    }

    /// Returns `None` if the statement applies, or differs in several elements.
    fn mismatch(&self, statement: &Statement) -> Option<Mismatch> {
        let has_principal = self.evaluation.level(statement).is_some();
        let has_action = statement.actions.matches(self.evaluation.action, &self.matcher);
        let has_resource = self.evaluation.matches_resource(statement, &self.matcher) != Match::No;
        match (has_principal, has_action, has_resource) {
            (true, true, true) => statement
                .conditions
                .iter()
                .position(|one| {
                    self.evaluation.matches_condition(statement, one, &self.matcher) == Match::No
                })
                .map(Mismatch::Condition),
            (true, true, false) => Some(Mismatch::Resource),
            (true, false, true) => Some(Mismatch::Action),
            (false, true, true) => {
                let if_bound = statement.principals.as_ref()?.allows(&self.request.principal, true);
                Some(if_bound.map_or(Mismatch::Principal, |_| Mismatch::RecreatedPrincipal))
            }
            _ => None,
        }
    }

    /// Describes a condition with the actual values of its key and its variables.
    fn condition(
        &self,
        policy_type: PolicyType,
        statement: &Statement,
        condition: &Condition,
    ) -> String {
        let actual = |key| match self.evaluation.unusable(statement, key) {
            Some(reason) => reason.to_owned(),
            None => self.actual(policy_type, key),
        };
        let mut text = format!("{} (actual value: {}", condition.summary, actual(&condition.key));
        for key in condition.keys().skip(1).take(EXAMPLES_MAX) {
            text += &format!("; {key}: {}", actual(key));
        }
        text + ")"
    }

    fn actual(&self, policy_type: PolicyType, key: &ConditionKey) -> String {
        use ConditionKey::{
            KeyOrigin, KeySpec, KeyUsage, MultiRegion, MultiRegionKeyType, PrincipalTag,
            ResourceAliases, ResourceTag,
        };
        let belongs_to_other_side = match key {
            PrincipalTag(_) => policy_type == PolicyType::Resource,
            KeyOrigin | KeySpec | KeyUsage | MultiRegion | MultiRegionKeyType | ResourceAliases
            | ResourceTag(_) => policy_type != PolicyType::Resource,
            _ => false,
        };
        if !self.matcher.is_known(key) {
            return UNKNOWN_VALUE.into();
        }
        if belongs_to_other_side && self.request.is_cross_account() {
            return "private to the other account".into();
        }
        let mut values = Vec::new();
        self.matcher.spend_on_lookup(key);
        self.matcher.read(key, &mut |value| {
            self.matcher.spend(COMPARISON_STEPS);
            if values.len() < VALUES_MAX {
                values.push(format!("{:?}", value.with_text(excerpt)));
            }
        });
        if values.is_empty() { "absent".into() } else { excerpt(&values.join(", ")) }
    }
}

fn resources(statement: &Statement) -> String {
    let element = if statement.resources.is_negated { "NotResource" } else { "Resource" };
    let names: Vec<_> = statement.resources.names().collect();
    format!("{element} [{}]", shorten(&names.join(", "), 200))
}
