//! The response of `keyward:ReviewRequest`: what a request that waits for approval would do.

use serde::{Deserialize, Serialize};

/// What a request for approval would do. Every review has `Changes`, and some kinds of request fill
/// a further member.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RequestReview {
    /// What the request changes, or depends on, apart from `Policies`.
    pub changes: Vec<Change>,
    /// The reviews of policies. Filled for a change in IAM, and for the policy of a new key.
    pub policies: Vec<PolicyReview>,
    /// The review of a deletion. Set if the request deletes a key or its material.
    pub deletion: Option<DeletionReview>,
}

/// A value before and after a request. If both are the same, the request only depends on it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Change {
    /// Its name, such as `key of alias/orders`.
    pub what: String,
    /// The value before the request. `None` if it does not exist yet.
    pub before: Option<String>,
    /// The value after the request. `None` if the request removes it.
    pub after: Option<String>,
}

/// What a request does to one policy.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PolicyReview {
    /// What the policy is for.
    pub place: Place,
    /// The current policy. `None` if the request adds a policy.
    pub present: Option<String>,
    /// The new policy. `None` if the request removes one.
    pub new: Option<String>,
    /// The actions that the change may allow in further requests.
    pub gained_actions: Vec<String>,
    /// The actions that the new policy may allow in fewer requests.
    pub lost_actions: Vec<String>,
    /// What `policy lint` says about the new policy.
    pub warnings: Vec<Warning>,
    /// The callers whose access changes. Those who gain access come first.
    pub affected: Vec<Affected>,
    /// The number of affected callers that are not listed.
    pub unlisted: usize,
}

/// What a policy is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Place {
    #[default]
    Identity,
    Boundary,
    Trust,
    Key,
}

impl Place {
    /// Returns its name in a heading.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Identity => "Identity policy",
            Self::Boundary => "Permissions boundary",
            Self::Trust => "Trust policy",
            Self::Key => "Key policy",
        }
    }
}

/// A likely mistake in a policy.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Warning {
    /// The name of the check.
    pub rule: String,
    /// The ARN of what has the policy, or `policy`.
    pub resource: String,
    /// The mistake, and its fix.
    pub message: String,
    /// The location in the policy and the rest of the text, if the message begins with a location.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<keyward_model::ground::Spot>,
}

/// A caller whose access a new policy affects.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Affected {
    /// How the caller's access changes.
    pub effect: Effect,
    /// An ARN, `*` for everybody, or the subject and the provider of tokens.
    pub name: String,
    /// For a role, the callers that are affected in the same way because they can assume it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assumers: Option<Assumers>,
}

/// The callers that can assume a role, directly or through other roles.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Assumers {
    /// The first of them, in the form of [`Affected::name`].
    pub names: Vec<String>,
    /// Whether the list may be incomplete.
    pub is_partial: bool,
}

/// How a new policy changes a caller's access.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Effect {
    GainsRole,
    LosesRole,
    KeepsRole,
    LosesBoundary,
    HasPolicy,
    IsNamed,
}

impl Effect {
    /// Returns the words that follow a name.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::GainsRole => "can newly assume the role",
            Self::LosesRole => "can no longer assume the role",
            Self::KeepsRole => "can still assume the role, under the new conditions",
            Self::LosesBoundary => "gains all that its policies allow beyond this boundary",
            Self::HasPolicy => "is subject to the changed lines",
            Self::IsNamed => "is named in an Allow, whose conditions apply",
        }
    }
}

/// What depends on a key.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DeletionReview {
    /// The key spec, such as `SYMMETRIC_DEFAULT`.
    pub key_spec: String,
    /// The key usage, such as `ENCRYPT_DECRYPT`.
    pub key_usage: String,
    /// The last cryptographic call, in RFC 3339.
    pub last_used: Option<String>,
    /// The names of its aliases.
    pub aliases: Vec<String>,
    /// The number of its grants.
    pub grants: usize,
    /// The first few grantees of the key's grants.
    pub grantees: Vec<String>,
    /// The number of its KMIP objects.
    pub objects: usize,
    /// The other Regions that have the key.
    pub other_regions: Vec<String>,
    /// Whether it is the primary of a multi-Region key.
    pub is_primary: bool,
    /// The principals that have used the key in the last 90 days, as `keyward:ListKeyAccess`
    /// returns them.
    pub users: crate::responses::KeyAccess,
}
