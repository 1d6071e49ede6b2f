//! Compiled policies.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::action::Actions;
use crate::condition::Condition;
use crate::forbidden::Forbidden;
use crate::matcher::{COMPARISON_STEPS, Match, Matcher};
use crate::pattern::Pattern;
use crate::principal::Principals;
use crate::{ConditionKey, NamedPrincipal, Position};

/// The grammar of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyKind {
    /// A key policy.
    Key,
    /// An identity policy, a permissions boundary or a session policy.
    Identity,
    /// The trust policy of a role.
    Trust,
    /// The policy of a service's resource, such as a bucket. Unlike a key policy, it need not allow a
    /// caller of the resource's own account: an identity policy is enough.
    Resource,
}

/// A compiled policy document.
#[derive(Debug)]
pub struct Policy {
    pub(crate) kind: PolicyKind,
    pub(crate) statements: Vec<Statement>,
    pub(crate) principals: Vec<NamedPrincipal>,
    pub(crate) forbidden: Box<[(Forbidden, Position)]>,
    pub(crate) has_later_syntax: bool,
}

impl Policy {
    /// Returns a policy that explicitly denies everything to everyone. It replaces a stored
    /// document that cannot be parsed.
    #[must_use]
    pub fn deny_all(name: &str) -> Self {
        let statement = Statement {
            label: format!("{name} (cannot be parsed)").into(),
            is_allow: false,
            is_public: false,
            principals: None,
            actions: Actions { is_negated: true, ..Actions::default() },
            resources: Resources::all(),
            conditions: Vec::new(),
        };
        Self {
            kind: PolicyKind::Identity,
            statements: vec![statement],
            principals: Vec::new(),
            forbidden: Box::default(),
            has_later_syntax: false,
        }
    }

    /// Returns the grammar of the document.
    #[must_use]
    pub fn kind(&self) -> PolicyKind {
        self.kind
    }

    /// Returns whether the document has a provider, an unsupported principal or an empty condition.
    /// The binaries of Region version 5 cannot parse these.
    #[must_use]
    pub fn has_later_syntax(&self) -> bool {
        self.has_later_syntax
    }

    /// Returns whether the issuer in a condition key has an IPv6 address, or a character such as `~`
    /// in its path. The binaries of Region version 7 cannot parse such a key.
    #[must_use]
    pub fn has_unusual_issuer(&self) -> bool {
        self.statements.iter().flat_map(Statement::keys).any(ConditionKey::has_unusual_issuer)
    }

    /// Returns every principal in `Principal` and `NotPrincipal` except `*`, in text order.
    #[must_use]
    pub fn principals(&self) -> &[NamedPrincipal] {
        &self.principals
    }

    /// Returns whether a statement has the effect Allow, or else the effect Deny.
    #[must_use]
    pub fn has_effect(&self, is_allow: bool) -> bool {
        self.statements.iter().any(|statement| statement.is_allow == is_allow)
    }
}

#[derive(Debug)]
pub(crate) struct Statement {
    pub(crate) label: Arc<str>,
    pub(crate) is_allow: bool,
    /// True for an Allow for `*` that no condition limits to particular accounts or addresses.
    pub(crate) is_public: bool,
    /// Absent in identity policies.
    pub(crate) principals: Option<Principals>,
    pub(crate) actions: Actions,
    pub(crate) resources: Resources,
    pub(crate) conditions: Vec<Condition>,
}

impl Statement {
    /// Returns the keys of all conditions and variables.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &ConditionKey> {
        self.conditions.iter().flat_map(Condition::keys).chain(self.resources.variables())
    }

    /// Returns the steps of testing the principals and the actions without wildcards.
    pub(crate) fn steps(&self) -> usize {
        let names = self.principals.as_ref().map_or(0, |principals| principals.names.len());
        (2 + names) * COMPARISON_STEPS
    }
}

/// A `Resource` or `NotResource` element. The default matches nothing.
#[derive(Debug, Default)]
pub(crate) struct Resources {
    pub(crate) is_negated: bool,
    pub(crate) patterns: Vec<(Pattern, Box<str>)>,
}

impl Resources {
    pub(crate) fn all() -> Self {
        Self { is_negated: true, patterns: Vec::new() }
    }

    pub(crate) fn variables(&self) -> impl Iterator<Item = &ConditionKey> {
        self.patterns.iter().flat_map(|(pattern, _)| pattern.variables())
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.patterns.iter().map(|(_, name)| &**name)
    }

    pub(crate) fn matches(&self, resource: &str, matcher: &Matcher<'_>) -> Match {
        Match::any(&self.patterns, |(pattern, _)| pattern.matches(resource, matcher))
            .negate_if(self.is_negated)
    }
}
