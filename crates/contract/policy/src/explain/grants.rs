//! Findings about grants.

use super::{EXAMPLES_MAX, Explainer, Finding};
use crate::grant::GrantSearch;
use crate::matcher::Match;
use crate::text::shorten;
use crate::{ConditionKey, GrantConstraint, GrantOperations, GrantUse, PolicyType};
use keyward_model::ground::{Ground, Part};

const PAIRS_BYTES_MAX: usize = 170;

impl Explainer<'_, '_> {
    pub(super) fn allowing_grant(&self) -> Option<Finding> {
        let label = self.evaluation.grant?.label;
        let search = GrantSearch::new(self.request)?;
        let (_, terms) =
            search.candidates(&self.matcher).find(|(_, terms)| terms.label == *label)?;

        let mut clauses = Vec::new();
        if search.matches_source(terms, &self.matcher) == Match::Maybe {
            clauses.push(describe_source(terms.source_arn.as_deref()));
        }
        if search.matches_constraint(terms, &self.matcher) == Match::Maybe {
            clauses.push(describe(terms.constraint.as_ref()));
        }
        Some(Finding::of(
            PolicyType::Resource,
            Ground {
                label: label.clone(),
                actions: self.action.clone(),
                grantee: terms.grantee.clone(),
                detail: clauses.join(" and "),
                ..Part::Allows.into()
            },
        ))
    }

    /// Describes grants that name the caller but do not apply. Grants of the operation come first.
    pub(super) fn grant_near_misses(&self) -> Vec<Finding> {
        let Some(search) = GrantSearch::new(self.request) else { return Vec::new() };
        let covers = |operations: GrantOperations| operations.contains(search.needed);
        let covering =
            search.candidates(&self.matcher).filter(|(_, terms)| covers(terms.operations));
        let others =
            search.candidates(&self.matcher).filter(|(_, terms)| !covers(terms.operations));
        let findings = covering.chain(others).filter_map(|(level, terms)| {
            let reason = if !search.is_bound(level, terms) {
                self.namesake().into()
            } else if !covers(terms.operations) {
                format!("allows only {}", terms.operations.names().collect::<Vec<_>>().join(", "))
            } else if search.matches_source(terms, &self.matcher) == Match::No {
                let mut actual = "absent".to_owned();
                self.matcher.values(&ConditionKey::SourceArn, |value| {
                    actual = value.with_text(|arn| shorten(arn, PAIRS_BYTES_MAX));
                });
                let required = describe_source(terms.source_arn.as_deref());
                let of_child = match search.usage {
                    GrantUse::Context(_) => "",
                    GrantUse::Child { .. } => ", also in the new grant",
                };
                format!("requires {required}{of_child} (actual value: {actual})")
            } else if search.matches_constraint(terms, &self.matcher) == Match::No {
                let actual = match search.usage {
                    GrantUse::Context(pairs) => shorten(&format!("{pairs:?}"), PAIRS_BYTES_MAX),
                    GrantUse::Child { constraint, .. } => describe(constraint),
                };
                format!("requires {} (actual value: {actual})", describe(terms.constraint.as_ref()))
            } else {
                return None;
            };
            let (label, detail) = (terms.label.clone(), format!("it {reason}."));
            Some(Finding::of(PolicyType::Resource, Ground { label, detail, ..Part::Misses.into() }))
        });
        findings.take_while(|_| !self.matcher.is_exhausted()).take(EXAMPLES_MAX).collect()
    }
}

fn describe_source(arn: Option<&str>) -> String {
    format!("SourceArn {}", shorten(arn.unwrap_or_default(), PAIRS_BYTES_MAX))
}

fn describe(constraint: Option<&GrantConstraint>) -> String {
    let text = match constraint {
        Some(GrantConstraint::Equals(pairs)) => format!("EncryptionContextEquals {pairs:?}"),
        Some(GrantConstraint::Subset(pairs)) => format!("EncryptionContextSubset {pairs:?}"),
        None => "no constraint".into(),
    };
    shorten(&text, PAIRS_BYTES_MAX)
}
