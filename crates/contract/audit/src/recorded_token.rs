//! The issuer and the subject in a record of a web identity.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The token that a call presented, or that the caller's session derives from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordedToken<'a> {
    /// The ARN of the provider.
    pub provider: &'a str,
    /// The issuer's URL without `https://`.
    pub issuer: &'a str,
    /// The subject. This is untrusted text.
    pub subject: &'a str,
}

impl<'a> RecordedToken<'a> {
    /// Reads a record's `userIdentity`. `None` unless the call has a verified token behind it.
    #[must_use]
    pub fn of(identity: &'a Value) -> Option<Self> {
        let caller = identity["identityProvider"].as_str().zip(identity["userName"].as_str());
        Self::of_parts(caller, identity.get("sessionContext"))
    }

    /// `caller` is the provider and the subject of a call that presented the token.
    pub(crate) fn of_parts(
        caller: Option<(&'a str, &'a str)>,
        session: Option<&'a Value>,
    ) -> Option<Self> {
        let (provider, subject) = caller.or_else(|| {
            let data = &session?["webIdFederationData"];
            let mut attributes = data["attributes"].as_object()?.iter();
            let (_, subject) = attributes.find(|(name, _)| name.ends_with(":sub"))?;
            data["federatedProvider"].as_str().zip(subject.as_str())
        })?;
        Some(Self { provider, issuer: provider.split_once(":oidc-provider/")?.1, subject })
    }
}

/// Selects records by their [`RecordedToken`]. The default matches every record.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TokenFilter {
    /// The issuer's URL, with or without `https://`.
    pub issuer: Option<String>,
    /// The whole subject.
    pub subject: Option<String>,
}

impl TokenFilter {
    /// Returns whether the filter matches every record.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.issuer.is_none() && self.subject.is_none()
    }

    /// Returns whether a record with this token, or without one, matches.
    #[must_use]
    pub fn matches(&self, token: Option<RecordedToken<'_>>) -> bool {
        let Some(token) = token else { return self.is_empty() };
        let is_issuer = |url: &str| url.trim_prefix("https://") == token.issuer;
        self.issuer.as_deref().is_none_or(is_issuer)
            && self.subject.as_deref().is_none_or(|subject| subject == token.subject)
    }
}
