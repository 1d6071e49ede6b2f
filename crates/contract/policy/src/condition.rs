//! Evaluating conditions.

use std::cmp::Ordering;

use crate::matcher::{COMPARISON_STEPS, Match, Matcher};
use crate::pattern::{ARN_FIELDS, ArnPattern, Pattern};
use crate::value::{Cidr, Decimal};
use crate::{ConditionKey, Value};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetQualifier {
    ForAllValues,
    ForAnyValue,
}

/// Accepts or rejects the order of the request's value relative to the policy's value.
pub(crate) type Comparison = fn(Ordering) -> bool;

/// An operator with the policy's values. One matching value is enough.
#[derive(Debug)]
pub(crate) enum Test {
    String(Vec<Pattern>),
    Arn(Vec<ArnPattern>),
    Numeric(Comparison, Vec<Decimal>),
    Date(Comparison, Vec<Decimal>),
    Bool(Vec<bool>),
    /// Canonical base64, which is also the form of a binary value in a request.
    Binary(Vec<String>),
    Ip(Vec<Cidr>),
    Null(Vec<bool>),
}

/// One operator applied to one key.
#[derive(Debug)]
pub(crate) struct Condition {
    pub(crate) key: ConditionKey,
    pub(crate) test: Test,
    pub(crate) qualifier: Option<SetQualifier>,
    pub(crate) is_negated: bool,
    pub(crate) if_exists: bool,
    /// The operator, key and values, shortened for explanations.
    pub(crate) summary: Box<str>,
}

impl Condition {
    pub(crate) fn matches(&self, matcher: &Matcher<'_>) -> Match {
        if !matcher.is_known(&self.key) {
            return Match::Maybe;
        }
        let needs_all =
            self.qualifier.map_or(self.is_negated, |set| set == SetQualifier::ForAllValues);
        let mut result = Match::from(needs_all);
        let mut is_absent = true;
        matcher.values(&self.key, |value| {
            is_absent = false;
            let next = self.test.matches(value, matcher).negate_if(self.is_negated);
            result = if needs_all { result.min(next) } else { result.max(next) };
        });
        match &self.test {
            Test::Null(expected) => expected.contains(&is_absent).into(),
            _ if is_absent && self.if_exists => Match::Yes,
            _ => result,
        }
    }

    pub(crate) fn patterns(&self) -> impl Iterator<Item = &Pattern> {
        let (patterns, arns): (&[Pattern], &[ArnPattern]) = match &self.test {
            Test::String(patterns) => (patterns, &[]),
            Test::Arn(arns) => (&[], arns),
            _ => (&[], &[]),
        };
        patterns.iter().chain(arns.iter().flat_map(|arn| &arn.0))
    }

    /// Returns the tested key, then the keys of the variables.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &ConditionKey> {
        std::iter::once(&self.key).chain(self.patterns().flat_map(Pattern::variables))
    }
}

impl Test {
    fn matches(&self, value: Value<'_>, matcher: &Matcher<'_>) -> Match {
        if let Value::Text(text) = value {
            matcher.spend(text.len());
        }
        match self {
            Self::String(patterns) => value
                .with_text(|text| Match::any(patterns, |pattern| pattern.matches(text, matcher))),
            Self::Arn(patterns) => value.with_text(|text| {
                if text.splitn(ARN_FIELDS, ':').count() < ARN_FIELDS {
                    return Match::No;
                }
                Match::any(patterns, |pattern| pattern.matches(text, matcher))
            }),
            Self::Numeric(accepts, limits) => {
                compare(value.to_number(), limits, matcher, |a, b| accepts(a.cmp(b)))
            }
            Self::Date(accepts, limits) => {
                compare(value.to_date(), limits, matcher, |a, b| accepts(a.cmp(b)))
            }
            Self::Bool(expected) => compare(value.to_bool(), expected, matcher, bool::eq),
            Self::Binary(expected) => {
                value.with_text(|text| compare(Some(text), expected, matcher, |a, b| a == b))
            }
            Self::Ip(ranges) => {
                compare(value.to_ip(), ranges, matcher, |ip, range| range.contains(*ip))
            }
            Self::Null(_) => Match::No,
        }
    }
}

/// Compares a converted value with the policy's values. A failed conversion matches nothing.
fn compare<A, E>(
    actual: Option<A>,
    expected: &[E],
    matcher: &Matcher<'_>,
    test: impl Fn(&A, &E) -> bool,
) -> Match {
    matcher.spend(expected.len() * COMPARISON_STEPS);
    actual.is_some_and(|actual| expected.iter().any(|expected| test(&actual, expected))).into()
}
