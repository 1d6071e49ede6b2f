//! Grants, and the search for a grant that allows a request.

mod constraint;
mod operations;
mod set;

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;

pub use self::constraint::GrantConstraint;
use self::constraint::PairFilter;
pub use self::operations::GrantOperations;
pub use self::set::GrantSet;
use self::set::Grantee;
use crate::matcher::{COMPARISON_STEPS, Match, Matcher, Mode};
use crate::principal::Level;
use crate::{ConditionKey, Principal, Request};

/// The steps of reading a grant's terms, which are seldom in the processor's cache.
const TERMS_STEPS: usize = 2 * COMPARISON_STEPS;

/// The parts of a grant that decisions depend on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantTerms {
    /// `grant <id>`, unique among the grants of a key.
    pub label: Arc<str>,
    /// The ARN of a user, role, role session, account or service, or the name of a service.
    pub grantee: String,
    /// The caller's unique id must be in this list, unless the grantee is an account.
    pub grantee_ids: Vec<String>,
    /// The allowed operations.
    pub operations: GrantOperations,
    /// The required encryption context.
    pub constraint: Option<GrantConstraint>,
    /// The required value of `aws:SourceArn`.
    pub source_arn: Option<Box<str>>,
}

/// The parameters of a request that a grant must cover.
#[derive(Clone, Copy)]
pub enum GrantUse<'r> {
    /// The encryption context of the request, which may be empty.
    Context(&'r BTreeMap<String, String>),
    /// The grant that CreateGrant would create. One parent grant must cover all fields.
    Child {
        /// The operations of the new grant.
        operations: GrantOperations,
        /// The constraint of the new grant.
        constraint: Option<&'r GrantConstraint>,
        /// The source ARN that the new grant requires.
        source_arn: Option<&'r str>,
    },
}

/// The comparison of one request with the grants of a key.
pub(crate) struct GrantSearch<'a, 'r> {
    set: &'a GrantSet,
    caller: Principal<'r>,
    pub(crate) usage: GrantUse<'r>,
    pub(crate) needed: GrantOperations,
}

impl<'a, 'r> GrantSearch<'a, 'r> {
    /// Returns `None` if grants cannot allow this kind of request.
    pub(crate) fn new(request: &Request<'a, 'r>) -> Option<Self> {
        let (set, usage) = request.grants?;
        request.resource_policy?;
        let mut needed = GrantOperations::of_action(request.action)?;
        if let GrantUse::Child { operations, .. } = usage {
            needed = needed.union(operations);
        }
        Some(Self { set, caller: request.principal, usage, needed })
    }

    /// Returns the caller's identities, the most specific first.
    fn grantees(&self) -> impl Iterator<Item = (Level, Grantee<'r>)> {
        let Principal { arn, account, session_arn, service, .. } = self.caller;
        let alias = service.or(session_arn).map(|name| (Level::Caller, Grantee::Arn(name)));
        let level = service.map_or(self.caller.arn_level(), |_| Level::Caller);
        // A service belongs to no account.
        let account = service.is_none().then_some((Level::Account, Grantee::Account(account)));
        alias.into_iter().chain([(level, Grantee::Arn(arn))]).chain(account)
    }

    /// Returns every grant that names the caller, until the work limit is reached.
    pub(crate) fn candidates(
        &self,
        matcher: &Matcher<'_>,
    ) -> impl Iterator<Item = (Level, &'a GrantTerms)> {
        let all = self.grantees().flat_map(|(level, grantee)| {
            self.set.of(grantee).flatten().map(move |entry| (level, &*entry.terms))
        });
        all.take_while(|_| matcher.spend(TERMS_STEPS))
    }

    /// Returns the matching grant with the most specific grantee and the lowest label.
    pub(crate) fn find(&self, matcher: &Matcher<'_>) -> Option<(Level, &'a GrantTerms)> {
        let uses_filter = matcher.mode == Mode::Exact && self.has_constraints();
        let filter = LazyCell::new(|| {
            if uses_filter { PairFilter::new(self.usage.pairs()) } else { PairFilter::ALL }
        });
        for (level, grantee) in self.grantees() {
            for entries in self.set.of(grantee) {
                if !matcher.spend(entries.len()) {
                    return None;
                }
                let filter = *filter;
                for entry in entries {
                    if filter.may_contain(entry.pairs)
                        && entry.operations.contains(self.needed)
                        && matcher.spend(TERMS_STEPS)
                        && self.is_bound(level, &entry.terms)
                        && matcher.mode.applies(self.matches_source(&entry.terms, matcher), true)
                        && matcher
                            .mode
                            .applies(self.matches_constraint(&entry.terms, matcher), true)
                    {
                        return Some((level, &entry.terms));
                    }
                }
            }
        }
        None
    }

    fn has_constraints(&self) -> bool {
        !GrantOperations::UNCONSTRAINED.contains(self.needed)
    }

    /// Returns false if the grant was for an earlier principal with the caller's name.
    pub(crate) fn is_bound(&self, level: Level, terms: &GrantTerms) -> bool {
        level == Level::Account
            || self.caller.is_bound_by_name
            || terms.grantee_ids.iter().any(|id| id == self.caller.id)
    }

    /// Tests the constraint SourceArn. It applies to everything but retiring the grant.
    pub(crate) fn matches_source(&self, terms: &GrantTerms, matcher: &Matcher<'_>) -> Match {
        let Some(required) = terms.source_arn.as_deref() else { return Match::Yes };
        match self.usage {
            GrantUse::Child { source_arn, .. } if source_arn != Some(required) => Match::No,
            _ if Some(self.needed) == GrantOperations::named("RetireGrant") => Match::Yes,
            // Only a service states a source.
            _ if self.caller.service.is_none() => Match::No,
            _ if !matcher.is_known(&ConditionKey::SourceArn) => Match::Maybe,
            _ => {
                let mut is_equal = false;
                matcher.values(&ConditionKey::SourceArn, |value| {
                    is_equal |=
                        matcher.spend(required.len()) && value.with_text(|arn| arn == required);
                });
                is_equal.into()
            }
        }
    }

    pub(crate) fn matches_constraint(&self, terms: &GrantTerms, matcher: &Matcher<'_>) -> Match {
        match terms.constraint.as_ref().filter(|_| self.has_constraints()) {
            None => Match::Yes,
            Some(_) if matcher.mode != Mode::Exact => Match::Maybe,
            Some(constraint) => constraint.permits(self.usage, matcher).into(),
        }
    }
}
