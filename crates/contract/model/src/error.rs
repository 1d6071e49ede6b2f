//! The errors of the key service. Their messages follow the AWS KMS API reference and recorded responses.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::schema::Detail;
use crate::text::Text;
use crate::{ErrorCode, Reason};

/// An error of the key service, as every API returns it.
#[derive(Clone, Eq, Debug, Serialize, Deserialize)]
pub struct KmsError {
    /// The AWS error name.
    pub code: ErrorCode,
    /// What failed, and the fix. Empty for errors that AWS sends without a message on purpose.
    pub message: Text,
    /// True if the call may have taken effect: it was forwarded, and no response came in time.
    pub outcome_unknown: bool,
    /// The exceeded quota, if the error is a ThrottlingException because of a quota.
    pub throttle: Option<Arc<Throttle>>,
    /// Before Region version 18, the encoded form has no reason. So read it with [`Self::reason`].
    #[serde(with = "Detail::<18>")]
    pub reason: Reason,
    /// The detail that goes with the reason, such as a request id or a line number.
    #[serde(with = "Detail::<18>")]
    pub subject: Option<Arc<Text>>,
    /// What was denied. It is not serialized, because the node that decides also writes the audit
    /// record.
    #[serde(skip)]
    pub denied: Option<Arc<Denied>>,
}

/// What the message of a denial says, for its audit record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denied {
    /// The cause.
    pub by: DeniedBy,
    /// The permission that the caller lacks.
    pub action: String,
    /// The resource, if the caller may learn of it.
    pub resource: Option<String>,
}

/// The cause of a denial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum DeniedBy {
    /// The role that a token asks for does not exist, or does not trust it.
    RoleOfToken,
    /// The policies do not allow the call, or its resource does not exist.
    Policies,
    /// A rule that no policy changes.
    #[serde(other)]
    FixedRule,
}

impl DeniedBy {
    /// Returns its name in audit records.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::RoleOfToken => "RoleOfToken",
            Self::Policies => "Policies",
            Self::FixedRule => "FixedRule",
        }
    }
}

/// Compares only the fields that every Region version stores.
impl PartialEq for KmsError {
    fn eq(&self, other: &Self) -> bool {
        (self.code, &self.message, self.outcome_unknown, &self.throttle)
            == (other.code, &other.message, other.outcome_unknown, &other.throttle)
    }
}

/// The quota that throttled a call.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Throttle {
    /// The quota's name.
    pub quota: Text,
    /// The account or principal whose calls the quota counts.
    pub scope: Text,
    /// The number of calls that a window allows.
    pub limit: u64,
    /// The length of the window.
    pub window_seconds: u64,
    /// The time after which the caller may retry, in milliseconds.
    pub retry_after_ms: u64,
}

impl KmsError {
    /// Creates an `UnsupportedOperationException`.
    #[must_use]
    pub fn unsupported(message: impl Into<Text>) -> Self {
        Self::new(ErrorCode::UnsupportedOperationException, message)
    }

    /// Creates an `AccessDeniedException`.
    pub fn access_denied(message: impl Into<Text>) -> Self {
        Self::new(ErrorCode::AccessDeniedException, message)
    }

    /// Creates a `NotFoundException`.
    pub fn not_found(message: impl Into<Text>) -> Self {
        Self::new(ErrorCode::NotFoundException, message)
    }

    /// Creates a `LimitExceededException`.
    pub fn limit_exceeded(message: impl Into<Text>) -> Self {
        Self::new(ErrorCode::LimitExceededException, message)
    }

    /// Creates a `MalformedPolicyDocumentException`.
    pub fn malformed_policy(message: impl Into<Text>) -> Self {
        Self::new(ErrorCode::MalformedPolicyDocumentException, message)
    }

    /// Creates an error with a message.
    pub fn new(code: ErrorCode, message: impl Into<Text>) -> Self {
        Self {
            code,
            message: message.into(),
            outcome_unknown: false,
            throttle: None,
            reason: Reason::Plain,
            subject: None,
            denied: None,
        }
    }

    /// Sets the reason.
    #[must_use]
    pub fn because(self, reason: Reason) -> Self {
        Self { reason, ..self }
    }

    /// Sets a reason that has a subject.
    #[must_use]
    pub fn about(self, reason: Reason, subject: impl ToString) -> Self {
        Self { reason, subject: Some(Arc::new(subject.to_string().into())), ..self }
    }

    /// Returns the reason, also of an error that was encoded before Region version 18.
    #[must_use]
    pub fn reason(&self) -> Reason {
        self.reason_and_subject().0
    }

    /// Like [`Self::reason`], and returns what the reason is about.
    #[must_use]
    pub fn reason_and_subject(&self) -> (Reason, Option<&str>) {
        match self.reason {
            Reason::Unstated => crate::stored_texts::reason(self.code.name(), &self.message),
            reason => (reason, self.subject.as_deref().map(Text::as_str)),
        }
    }

    /// Creates a `ValidationException`. `detail` should follow AWS's wording.
    pub fn validation(detail: impl Into<Text>) -> Self {
        Self::new(ErrorCode::ValidationException, detail)
    }

    /// Creates the error for one violated constraint, with the invalid value.
    #[must_use]
    pub fn constraint_on(member: &str, value: &str, constraint: &str) -> Self {
        Self::validation(format!(
            "1 validation error detected: Value '{value}' at '{member}' failed to satisfy \
             constraint: {constraint}"
        ))
    }

    /// Creates the error for a missing required member.
    #[must_use]
    pub fn missing(member: &str) -> Self {
        Self::validation(format!(
            "1 validation error detected: Value null at '{member}' failed to satisfy constraint: \
             Member must not be null"
        ))
    }

    /// Creates the error for a call whose deadline passed after it was sent to the cluster. The
    /// call may have taken effect.
    #[must_use]
    pub fn unknown_outcome(message: impl Into<Text>) -> Self {
        Self { outcome_unknown: true, ..Self::new(ErrorCode::DependencyTimeoutException, message) }
    }

    /// Creates the result of a call that must get no response: its protocol closes the connection.
    #[must_use]
    pub fn withheld() -> Self {
        Self { outcome_unknown: true, ..Self::new(ErrorCode::ConflictException, "") }
    }

    /// Returns whether this is [`Self::withheld`]. A real conflict has a known outcome.
    #[must_use]
    pub fn is_withheld(&self) -> bool {
        self.outcome_unknown && self.code == ErrorCode::ConflictException && self.message.is_empty()
    }

    /// Creates an `InvalidCiphertextException`. Like AWS's, it has no message, so it does not
    /// reveal which check failed.
    #[must_use]
    pub const fn invalid_ciphertext() -> Self {
        Self {
            code: ErrorCode::InvalidCiphertextException,
            message: Text::Static(""),
            reason: Reason::Plain,
            subject: None,
            denied: None,
            outcome_unknown: false,
            throttle: None,
        }
    }

    /// Says what a denial denies, and why.
    #[must_use]
    pub fn denying(self, by: DeniedBy, action: &str, resource: Option<&str>) -> Self {
        let resource = resource.map(|it| format!("{it:.300}"));
        Self { denied: Some(Arc::new(Denied { by, action: action.to_owned(), resource })), ..self }
    }
}

impl fmt::Display for KmsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.message.is_empty() {
            f.write_str(self.code.name())
        } else {
            write!(f, "{}: {}", self.code, self.message)
        }
    }
}

impl std::error::Error for KmsError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_is_listed_once_and_named_as_its_variant() {
        let mut names: Vec<_> = ErrorCode::ALL.iter().map(|c| c.name()).collect();
        for code in ErrorCode::ALL {
            assert_eq!(code.name(), format!("{code:?}"));
        }
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), ErrorCode::ALL.len());
    }
}
