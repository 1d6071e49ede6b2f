//! Findings about grants.

use super::{EXAMPLES_MAX, Explainer, Finding};
use crate::grant::GrantSearch;
use crate::matcher::Match;
use crate::text::shorten;
use crate::{GrantConstraint, GrantOperations, GrantUse, PolicyType};

const PAIRS_BYTES_MAX: usize = 170;

impl Explainer<'_, '_> {
    pub(super) fn allowing_grant(&self) -> Option<Finding> {
        let label = self.evaluation.grant?.label;
        let search = GrantSearch::new(self.request)?;
        let (_, terms) =
            search.candidates(&self.matcher).find(|(_, terms)| terms.label == *label)?;
        let mut text = format!("{label} allows {} for {}", self.action, terms.grantee);
        if search.matches_constraint(terms, &self.matcher) == Match::Maybe {
            text += &format!(" if {}", describe(terms.constraint.as_ref()));
        }
        Some(Finding::new(PolicyType::Resource, &(text + ".")))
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
                "names a deleted principal that had the caller's name".into()
            } else if !covers(terms.operations) {
                format!("allows only {}", terms.operations.names().collect::<Vec<_>>().join(", "))
            } else if search.matches_constraint(terms, &self.matcher) == Match::No {
                let actual = match search.usage {
                    GrantUse::Context(pairs) => shorten(&format!("{pairs:?}"), PAIRS_BYTES_MAX),
                    GrantUse::Child { constraint, .. } => describe(constraint),
                };
                format!("requires {} (actual value: {actual})", describe(terms.constraint.as_ref()))
            } else {
                return None;
            };
            let text = format!("{} does not apply: it {reason}.", terms.label);
            Some(Finding::new(PolicyType::Resource, &text))
        });
        findings.take_while(|_| !self.matcher.is_exhausted()).take(EXAMPLES_MAX).collect()
    }
}

fn describe(constraint: Option<&GrantConstraint>) -> String {
    let text = match constraint {
        Some(GrantConstraint::Equals(pairs)) => format!("EncryptionContextEquals {pairs:?}"),
        Some(GrantConstraint::Subset(pairs)) => format!("EncryptionContextSubset {pairs:?}"),
        None => "no constraint".into(),
    };
    shorten(&text, PAIRS_BYTES_MAX)
}
