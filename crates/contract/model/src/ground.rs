//! The structured evidence behind a finding about policies.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The part that a statement, a grant or the lack of one played in the decision on a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Part {
    Allows,
    Denies,
    /// An Allow that differs from the request in one element.
    Misses,
    /// A record names a statement whose Sid imitates the end of its label.
    Unclear,
    NoResourceAllow,
    NoIdentityAllow,
    NeedsApproval,
    /// The finding is only for people. Also any part of a later version.
    #[default]
    #[serde(other)]
    Other,
}

impl Part {
    /// Returns its name in JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Allows => "Allows",
            Self::Denies => "Denies",
            Self::Misses => "Misses",
            Self::Unclear => "Unclear",
            Self::NoResourceAllow => "NoResourceAllow",
            Self::NoIdentityAllow => "NoIdentityAllow",
            Self::NeedsApproval => "NeedsApproval",
            Self::Other => "Other",
        }
    }
}

/// The typed form of a finding. Members that do not apply are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Ground {
    /// What was found.
    pub part: Part,
    /// The statement or the grant, as a [`Label`].
    pub label: Arc<str>,
    /// The action, or a description of several actions.
    pub actions: String,
    /// Whether the statement names only the caller's account, whose IAM policies then decide.
    pub is_for_account: bool,
    /// The grantee of a grant.
    pub grantee: String,
    /// Human-readable text: the conditions or, for a statement that does not match, what it
    /// requires.
    pub detail: String,
    /// Whether it is a Deny with `NotPrincipal`.
    pub has_exemptions: bool,
}

/// The placeholder in a detail for a value that is not known.
pub const UNKNOWN_VALUE: &str = "depends on the request";

impl From<Part> for Ground {
    fn from(part: Part) -> Self {
        Self { part, ..Self::default() }
    }
}

impl Ground {
    /// Returns the sentence about a statement or a grant.
    #[must_use]
    pub fn sentence(&self) -> Option<String> {
        let Self { label, detail, .. } = self;
        let exemptions = match self.has_exemptions {
            true => {
                " NotPrincipal exempts a caller only if it names the account, the user or \
                 role, and any session. A caller with a permissions boundary is never exempt."
            }
            false => "",
        };
        match self.part {
            Part::Allows => Some(format!("{label} allows {}.", self.scope())),
            Part::Denies => {
                Some(format!("{label} explicitly denies {}.{exemptions}", self.scope()))
            }
            Part::Misses => Some(format!("{label} does not apply: {detail}")),
            _ => None,
        }
    }

    /// Returns the words for what is allowed or denied, to whom, and when.
    #[must_use]
    pub fn scope(&self) -> String {
        let whom = if self.is_for_account { "the caller's account" } else { &self.grantee };
        let clauses = [(" for ", whom), (" if ", &self.detail)]
            .into_iter()
            .filter(|(_, text)| !text.is_empty());
        clauses.fold(self.actions.clone(), |all, (word, text)| all + word + text)
    }
}

/// The place of a warning, and its text without that place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Spot {
    /// The number of the statement, if the warning is about all of it.
    pub statement: Option<usize>,
    /// Counted from 1.
    pub line: usize,
    /// The mistake, and its fix.
    pub problem: String,
}

/// The stored name of a policy. The names of policies and identities in it have no spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum PolicyName<'a> {
    Key,
    Resource,
    Trust { role: &'a str },
    Inline { name: &'a str, kind: &'a str, holder: &'a str },
    Managed(&'a str),
    Other(&'a str),
}

impl fmt::Display for PolicyName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key => f.write_str("key policy"),
            Self::Resource => f.write_str("resource policy"),
            Self::Trust { role } => write!(f, "trust policy of role {role}"),
            Self::Inline { name, kind, holder } => {
                write!(f, "inline policy {name} of {kind} {holder}")
            }
            Self::Managed(name) => write!(f, "policy {name}"),
            Self::Other(name) => f.write_str(name),
        }
    }
}

/// The identifier of a grant or a statement, such as `key policy, statement 2 (Sid A), line 9`. Audit
/// records have it, so its form never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Label<'a> {
    Grant(&'a str),
    /// Numbers count from 1. The Sid is empty if there is none, and can be shortened.
    Statement {
        policy: PolicyName<'a>,
        number: usize,
        sid: &'a str,
        line: usize,
    },
}

impl fmt::Display for Label<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Grant(id) => write!(f, "grant {id}"),
            Self::Statement { policy, number, sid: "", line } => {
                write!(f, "{policy}, statement {number}, line {line}")
            }
            Self::Statement { policy, number, sid, line } => {
                write!(f, "{policy}, statement {number} (Sid {sid}), line {line}")
            }
        }
    }
}

impl<'a> Label<'a> {
    /// Reads a whole label. A Sid can have any text.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        if let Some(id) = text.strip_prefix("grant ") {
            return Some(Self::Grant(id));
        }
        let (name, rest) = text.split_once(", statement ")?;
        let (rest, line) = rest.rsplit_once(", line ")?;
        let (number, sid) =
            rest.strip_suffix(')').and_then(|it| it.split_once(" (Sid ")).unwrap_or((rest, ""));
        let policy = match name.split(' ').collect::<Vec<_>>()[..] {
            ["key", "policy"] => PolicyName::Key,
            ["resource", "policy"] => PolicyName::Resource,
            ["trust", "policy", "of", "role", role] => PolicyName::Trust { role },
            ["inline", "policy", name, "of", kind, holder] => {
                PolicyName::Inline { name, kind, holder }
            }
            ["policy", name] => PolicyName::Managed(name),
            _ => PolicyName::Other(name),
        };
        Some(Self::Statement {
            policy,
            number: number.parse().ok()?,
            sid,
            line: line.parse().ok()?,
        })
    }

    /// Returns whether it belongs to the resource's account, and not to the caller's.
    #[must_use]
    pub const fn is_of_resource(self) -> bool {
        use PolicyName::{Key, Resource, Trust};
        matches!(
            self,
            Self::Grant(_) | Self::Statement { policy: Key | Resource | Trust { .. }, .. }
        )
    }
}
