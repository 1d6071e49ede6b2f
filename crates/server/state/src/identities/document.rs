//! Stored policies.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use keyward_model::limits::POLICY_BYTES_MAX;
use keyward_model::{AccountId, KmsError, Reason, RegionVersion};
use keyward_policy::{Policy, PolicyKind, ResourcePolicy};
use serde::{Deserialize, Serialize};

/// The text of a policy. Each node compiles it once, when a decision first needs it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Document(Arc<Source>);

#[derive(Debug, Serialize, Deserialize)]
struct Source {
    kind: PolicyKind,
    /// The name in explanations.
    name: String,
    text: String,
    #[serde(skip)]
    compiled: OnceLock<Policy>,
}

impl PartialEq for Document {
    fn eq(&self, other: &Self) -> bool {
        let (a, b) = (&self.0, &other.0);
        (a.kind, &a.name, &a.text) == (b.kind, &b.name, &b.text)
    }
}

impl Eq for Document {}

fn malformed(error: keyward_policy::PolicyError) -> KmsError {
    KmsError::malformed_policy(error.to_string()).about(Reason::PolicyLine, error.position.line)
}

impl Document {
    /// Compiles the policy in a request. Explanations call it `name`. A policy that is to be stored
    /// must pass [`Self::check_new`] too.
    pub fn parse(kind: PolicyKind, name: &str, text: &str) -> Result<Self, KmsError> {
        if text.len() > POLICY_BYTES_MAX {
            return Err(KmsError::limit_exceeded(format!(
                "The policy has {} bytes: shorten it to at most {POLICY_BYTES_MAX}.",
                text.len()
            )));
        }
        let policy = Policy::parse(kind, name, text).map_err(malformed)?;
        Ok(Self(Arc::new(Source {
            kind,
            name: name.to_owned(),
            text: text.to_owned(),
            compiled: policy.into(),
        })))
    }

    /// Rejects a new policy that AWS rejects, or that a node of this Region version cannot parse.
    /// `is_managed` is true for a version of a managed policy.
    pub fn check_new(&self, is_managed: bool, version: RegionVersion) -> Result<(), KmsError> {
        if let Some(error) = self.policy().forbidden(is_managed).next() {
            return Err(malformed(error));
        }
        self.needs().map_or(Ok(()), |(needed, syntax)| {
            version.require(needed, &format!("a policy with {syntax}"))
        })
    }

    /// Returns the first Region version whose binaries parse the policy, and the reason. `None` if
    /// all do.
    fn needs(&self) -> Option<(RegionVersion, &'static str)> {
        if self.policy().has_unusual_issuer() {
            let syntax = "an IPv6 address or a special character in the issuer of a condition key";
            return Some((RegionVersion::WEB_IDENTITY, syntax));
        }
        let syntax = "a federated principal or an empty condition";
        self.policy().has_later_syntax().then_some((RegionVersion::SAFE_RETRIES, syntax))
    }

    /// Returns the name in explanations.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    pub(super) fn built_in(kind: PolicyKind, name: String, text: String) -> Self {
        Self(Arc::new(Source { kind, name, text, compiled: OnceLock::new() }))
    }

    /// Returns the policy as its author wrote it.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.0.text
    }

    /// Returns the text, the name and the kind: all that distinguishes documents.
    pub(crate) fn content(&self) -> (&str, &str, u8) {
        (&self.0.text, &self.0.name, self.0.kind as u8)
    }

    /// Returns the size that IAM's limits count: characters without white space.
    #[must_use]
    pub fn chars(&self) -> usize {
        self.text().chars().filter(|c| !c.is_ascii_whitespace()).count()
    }

    /// Returns the compiled policy. Another Region can send an invalid one, which denies everything.
    #[must_use]
    pub fn policy(&self) -> &Policy {
        let Source { kind, name, text, compiled } = &*self.0;
        compiled.get_or_init(|| {
            let name = &name[..name.floor_char_boundary(512)];
            let parsed = (text.len() <= POLICY_BYTES_MAX).then(|| Policy::parse(*kind, name, text));
            parsed.and_then(Result::ok).unwrap_or_else(|| Policy::deny_all(name))
        })
    }
}

/// A key policy or a trust policy, bound to the principals that existed when it was written. A
/// later principal with the same name gets nothing from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BoundPolicy {
    /// The policy.
    pub document: Document,
    /// The ARNs of the principals that the policy allows something, by unique id.
    pub principals: BTreeMap<String, String>,
}

impl BoundPolicy {
    /// Returns whether this is the [`closed_key_policy`] of an account.
    pub(crate) fn is_closed(&self) -> bool {
        let rest = self.document.text().strip_prefix(CLOSED_POLICY_START);
        let account = rest.and_then(|rest| rest.strip_suffix(CLOSED_POLICY_END));
        account.is_some_and(|account| account.parse::<AccountId>().is_ok())
    }

    /// Returns the policy for a decision about the caller with this unique id.
    #[must_use]
    pub fn for_caller(&self, id: &str) -> ResourcePolicy<'_> {
        ResourcePolicy {
            policy: self.document.policy(),
            is_bound_to_caller: self.principals.contains_key(id),
        }
    }
}

/// Returns AWS's default key policy, which lets the IAM policies of the account decide.
#[must_use]
pub fn default_key_policy(account: AccountId) -> BoundPolicy {
    let text = keyward_policy::default_key_policy(account);
    let document = Document::built_in(PolicyKind::Key, "key policy".to_owned(), text);
    BoundPolicy { document, principals: BTreeMap::new() }
}

/// How the text of [`closed_key_policy`] begins. Keys are stored with it, so it never changes.
const CLOSED_POLICY_START: &str = r#"{"Version":"2012-10-17","Id":"keyward-closed-1","Statement":[{"Sid":"The policy of this key was lost in a restore","Effect":"Allow","Action":["kms:PutKeyPolicy","kms:GetKeyPolicy","kms:DescribeKey","kms:DisableKey","kms:List*"],"Resource":"*","Principal":{"AWS":"arn:aws:iam::"#;
const CLOSED_POLICY_END: &str = r#":root"}}]}"#;

/// Returns the policy of a key whose own policy is unknown. Nobody can use or enable the key. The
/// IAM policies of the account decide who may give it a policy.
#[must_use]
pub fn closed_key_policy(account: AccountId) -> BoundPolicy {
    let text = format!("{CLOSED_POLICY_START}{account}{CLOSED_POLICY_END}");
    let document = Document::built_in(PolicyKind::Key, "key policy".to_owned(), text);
    BoundPolicy { document, principals: BTreeMap::new() }
}
