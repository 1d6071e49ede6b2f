//! Constraints on the encryption context.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::matcher::{COMPARISON_STEPS, Matcher};
use crate::text::{eq_ignore_case, fold_case, hash};
use crate::{GrantUse, search_steps};

type Pairs = BTreeMap<String, String>;

/// The encryption context that a grant requires. Names ignore case, but values do not. A
/// required name must not have another value in a second spelling.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GrantConstraint {
    /// The request must have exactly these pairs.
    Equals(BTreeMap<String, String>),
    /// The request must have at least these pairs.
    Subset(BTreeMap<String, String>),
}

impl GrantConstraint {
    pub(super) fn permits(&self, usage: GrantUse<'_>, matcher: &Matcher<'_>) -> bool {
        let actual = usage.pairs();
        match (self, usage) {
            (Self::Subset(required), _) => {
                contains(actual, required, matcher) && !contradicts(actual, required, matcher)
            }
            (Self::Equals(_), GrantUse::Child { constraint: None | Some(Self::Subset(_)), .. }) => {
                false
            }
            (Self::Equals(required), _) => {
                actual.len() == required.len()
                    && contains(actual, required, matcher)
                    && contains(required, actual, matcher)
            }
        }
    }
}

impl<'r> GrantUse<'r> {
    pub(super) fn pairs(self) -> &'r Pairs {
        match self {
            Self::Context(pairs) => pairs,
            Self::Child { constraint, .. } => required_pairs(constraint),
        }
    }
}

pub(super) fn required_pairs(constraint: Option<&GrantConstraint>) -> &Pairs {
    static EMPTY: Pairs = Pairs::new();
    match constraint {
        Some(GrantConstraint::Equals(pairs) | GrantConstraint::Subset(pairs)) => pairs,
        None => &EMPTY,
    }
}

fn contains(all: &Pairs, part: &Pairs, matcher: &Matcher<'_>) -> bool {
    part.iter().all(|(name, value)| {
        matcher.spend(all.len() * COMPARISON_STEPS)
            && all.iter().any(|(other_name, other_value)| {
                value == other_value
                    && matcher.spend(name.len())
                    && eq_ignore_case(name, other_name)
            })
    })
}

/// Returns whether `actual` has a required name in a second spelling, with a value that is not
/// required. One spelling could satisfy the constraint, while the caller is after the other one.
fn contradicts(actual: &Pairs, required: &Pairs, matcher: &Matcher<'_>) -> bool {
    actual.iter().any(|(name, value)| {
        if !matcher.spend(search_steps(required.len(), name)) {
            return true;
        }
        let mut same = required.iter().filter(|(other, _)| eq_ignore_case(name, other)).peekable();
        same.peek().is_some() && same.all(|(_, other)| other != value)
    })
}

/// A Bloom filter of pairs. It rejects most grants without reading their constraints.
#[derive(Clone, Copy, Debug)]
pub(super) struct PairFilter(u128);

impl PairFilter {
    pub(super) const ALL: Self = Self(u128::MAX);

    pub(super) fn new(pairs: &Pairs) -> Self {
        let mut bits = 0;
        for (name, value) in pairs {
            let hash = hash(name.chars().map(fold_case).chain(value.chars()).map(u32::from));
            // The multiplication spreads the last characters to the high bits.
            let mixed = (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            for byte in &mixed.to_be_bytes()[..4] {
                bits |= 1 << (byte % 128);
            }
        }
        Self(bits)
    }

    pub(super) fn may_contain(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}
