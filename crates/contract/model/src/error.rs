//! The errors of the key service: AWS's error names, whether a retry can help, and Keyward's
//! messages.
//!
//! Names and messages follow the AWS KMS API reference and recorded responses. Any operation may
//! return `ValidationException`, `ThrottlingException`, `AccessDeniedException` or an error of the
//! request's signature.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::Reason;
use crate::schema::LaterVariant;
use crate::text::Text;

/// An AWS error name.
///
/// The stored outcomes of commands have error codes, which are decoded by position. Add new codes
/// **at the end**, with [`LaterVariant`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum ErrorCode {
    /// The caller is not authorized to do this.
    AccessDeniedException,
    /// The caller's certificate is revoked, expired or unknown.
    UnrecognizedClientException,
    /// A resource with that name exists already.
    AlreadyExistsException,
    /// Another change of the same kind is in progress.
    ConflictException,
    /// A dependency, such as a quorum, did not respond in time.
    DependencyTimeoutException,
    /// The key is disabled.
    DisabledException,
    /// The call would have succeeded, but `DryRun` is set.
    DryRunOperationException,
    /// The ciphertext was encrypted under another key than the one in the request.
    IncorrectKeyException,
    /// The alias name is invalid.
    InvalidAliasNameException,
    /// The ARN is malformed, or the operation does not accept ARNs of its kind.
    InvalidArnException,
    /// The ciphertext cannot be decrypted: it was altered, it is of another origin, or the
    /// encryption context differs.
    InvalidCiphertextException,
    /// The key usage or the algorithm is incompatible with the operation.
    InvalidKeyUsageException,
    /// The pagination marker is invalid.
    InvalidMarkerException,
    /// An internal error.
    KMSInternalException,
    /// The key's state does not allow the operation.
    KMSInvalidStateException,
    /// The key material is temporarily unavailable.
    KeyUnavailableException,
    /// A resource quota is exceeded (not a request quota).
    LimitExceededException,
    /// The key, alias, principal or node does not exist.
    NotFoundException,
    /// A tag is invalid.
    TagException,
    /// The request rate exceeds a quota or a limit of the node.
    ThrottlingException,
    /// Keyward does not support the operation, or not for this kind of key.
    UnsupportedOperationException,
    /// The request is malformed, or a member has an invalid value.
    ValidationException,
    /// The session token of the request is expired.
    ExpiredTokenException,
    /// The `Authorization` header is malformed, or a part of it is missing.
    IncompleteSignatureException,
    /// The signature does not match the request, or its date is too far from the server's time.
    InvalidSignatureException,
    /// The request is not signed.
    MissingAuthenticationTokenException,
    /// The request is not valid JSON, or the value of a member has the wrong type.
    SerializationException,
    /// The `X-Amz-Target` header names no operation.
    UnknownOperationException,
    /// The import token is older than 24 hours.
    ExpiredImportTokenException,
    /// The imported key material is malformed, or is not the material of the key.
    IncorrectKeyMaterialException,
    /// The grant token belongs to no grant.
    InvalidGrantTokenException,
    /// The import token is malformed, or belongs to another key.
    InvalidImportTokenException,
    /// The MAC does not match the message.
    KMSInvalidMacException,
    /// The signature in a Verify request does not match the message.
    KMSInvalidSignatureException,
    /// The policy is invalid, or would lock its author out.
    MalformedPolicyDocumentException,
    /// The grant id is malformed.
    InvalidGrantIdException,
    /// An IAM entity cannot be deleted while others depend on it.
    DeleteConflictException,
    /// The web identity token is malformed, or its issuer, signature or audience is not accepted.
    #[serde(with = "LaterVariant::<8>")]
    InvalidIdentityTokenException,
    /// The web identity token is expired.
    #[serde(with = "LaterVariant::<8>")]
    ExpiredIdentityTokenException,
    /// The keys of the token's issuer cannot be fetched.
    #[serde(with = "LaterVariant::<8>")]
    IDPCommunicationErrorException,
    /// The web identity token is valid, but one of its claims is not accepted.
    #[serde(with = "LaterVariant::<8>")]
    IDPRejectedClaimException,
    /// The account has no custom key store with this id or name.
    #[serde(with = "LaterVariant::<9>")]
    CustomKeyStoreNotFoundException,
    /// The connection state of the custom key store does not allow the operation.
    #[serde(with = "LaterVariant::<9>")]
    CustomKeyStoreInvalidStateException,
    /// Another custom key store of the account has this name.
    #[serde(with = "LaterVariant::<9>")]
    CustomKeyStoreNameInUseException,
    /// The custom key store cannot be deleted, because it has keys.
    #[serde(with = "LaterVariant::<9>")]
    CustomKeyStoreHasCMKsException,
    /// No HSM with this cluster id is registered for the account.
    #[serde(with = "LaterVariant::<9>")]
    CloudHsmClusterNotFoundException,
    /// Another custom key store uses the HSM.
    #[serde(with = "LaterVariant::<9>")]
    CloudHsmClusterInUseException,
    /// The HSM cannot be reached.
    #[serde(with = "LaterVariant::<9>")]
    CloudHsmClusterNotActiveException,
    /// The HSM, or the way to it, is not set up for a custom key store.
    #[serde(with = "LaterVariant::<9>")]
    CloudHsmClusterInvalidConfigurationException,
    /// The HSM is not the one that has the store's keys.
    #[serde(with = "LaterVariant::<9>")]
    CloudHsmClusterNotRelatedException,
    /// The trust anchor is not that of the HSM.
    #[serde(with = "LaterVariant::<9>")]
    IncorrectTrustAnchorException,
    /// The external key does not exist.
    #[serde(with = "LaterVariant::<9>")]
    XksKeyNotFoundException,
    /// Another KMS key of the store uses the external key.
    #[serde(with = "LaterVariant::<9>")]
    XksKeyAlreadyInUseException,
    /// The external key is not an enabled AES-256 key that encrypts and decrypts.
    #[serde(with = "LaterVariant::<9>")]
    XksKeyInvalidConfigurationException,
    /// Another custom key store has this endpoint and path.
    #[serde(with = "LaterVariant::<9>")]
    XksProxyUriInUseException,
    /// Another custom key store has this endpoint, and cannot share it.
    #[serde(with = "LaterVariant::<9>")]
    XksProxyUriEndpointInUseException,
    /// The XKS proxy cannot be reached.
    #[serde(with = "LaterVariant::<9>")]
    XksProxyUriUnreachableException,
    /// The XKS proxy has rejected the credential.
    #[serde(with = "LaterVariant::<9>")]
    XksProxyIncorrectAuthenticationCredentialException,
    /// The XKS proxy is not set up as the request says.
    #[serde(with = "LaterVariant::<9>")]
    XksProxyInvalidConfigurationException,
    /// The response of the XKS proxy cannot be used.
    #[serde(with = "LaterVariant::<9>")]
    XksProxyInvalidResponseException,
    /// The VPC endpoint service does not exist. Keyward has none.
    #[serde(with = "LaterVariant::<9>")]
    XksProxyVpcEndpointServiceNotFoundException,
    /// Another custom key store uses the VPC endpoint service. Only a fault rule causes this.
    #[serde(with = "LaterVariant::<15>")]
    XksProxyVpcEndpointServiceInUseException,
    /// The VPC endpoint service is not set up for a custom key store. Only a fault rule causes this.
    #[serde(with = "LaterVariant::<15>")]
    XksProxyVpcEndpointServiceInvalidConfigurationException,
    /// The service fails for a while. Only a fault rule causes this.
    #[serde(with = "LaterVariant::<15>")]
    ServiceUnavailable,
    /// The service fails for an unknown reason. Only a fault rule causes this.
    #[serde(with = "LaterVariant::<15>")]
    InternalFailure,
    /// The date of the request is too far from the present. Only a fault rule causes this.
    #[serde(with = "LaterVariant::<15>")]
    RequestExpired,
}

impl ErrorCode {
    /// All codes, for tables and tests.
    pub const ALL: [Self; 66] = [
        Self::AccessDeniedException,
        Self::UnrecognizedClientException,
        Self::AlreadyExistsException,
        Self::ConflictException,
        Self::DependencyTimeoutException,
        Self::DisabledException,
        Self::DryRunOperationException,
        Self::IncorrectKeyException,
        Self::InvalidAliasNameException,
        Self::InvalidArnException,
        Self::InvalidCiphertextException,
        Self::InvalidKeyUsageException,
        Self::InvalidMarkerException,
        Self::KMSInternalException,
        Self::KMSInvalidStateException,
        Self::KeyUnavailableException,
        Self::LimitExceededException,
        Self::NotFoundException,
        Self::TagException,
        Self::ThrottlingException,
        Self::UnsupportedOperationException,
        Self::ValidationException,
        Self::ExpiredTokenException,
        Self::IncompleteSignatureException,
        Self::InvalidSignatureException,
        Self::MissingAuthenticationTokenException,
        Self::SerializationException,
        Self::UnknownOperationException,
        Self::ExpiredImportTokenException,
        Self::IncorrectKeyMaterialException,
        Self::InvalidGrantTokenException,
        Self::InvalidImportTokenException,
        Self::KMSInvalidMacException,
        Self::KMSInvalidSignatureException,
        Self::MalformedPolicyDocumentException,
        Self::InvalidGrantIdException,
        Self::DeleteConflictException,
        Self::InvalidIdentityTokenException,
        Self::ExpiredIdentityTokenException,
        Self::IDPCommunicationErrorException,
        Self::IDPRejectedClaimException,
        Self::CustomKeyStoreNotFoundException,
        Self::CustomKeyStoreInvalidStateException,
        Self::CustomKeyStoreNameInUseException,
        Self::CustomKeyStoreHasCMKsException,
        Self::CloudHsmClusterNotFoundException,
        Self::CloudHsmClusterInUseException,
        Self::CloudHsmClusterNotActiveException,
        Self::CloudHsmClusterInvalidConfigurationException,
        Self::CloudHsmClusterNotRelatedException,
        Self::IncorrectTrustAnchorException,
        Self::XksKeyNotFoundException,
        Self::XksKeyAlreadyInUseException,
        Self::XksKeyInvalidConfigurationException,
        Self::XksProxyUriInUseException,
        Self::XksProxyUriEndpointInUseException,
        Self::XksProxyUriUnreachableException,
        Self::XksProxyIncorrectAuthenticationCredentialException,
        Self::XksProxyInvalidConfigurationException,
        Self::XksProxyInvalidResponseException,
        Self::XksProxyVpcEndpointServiceNotFoundException,
        Self::XksProxyVpcEndpointServiceInUseException,
        Self::XksProxyVpcEndpointServiceInvalidConfigurationException,
        Self::ServiceUnavailable,
        Self::InternalFailure,
        Self::RequestExpired,
    ];

    /// Returns the name as AWS writes it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::AccessDeniedException => "AccessDeniedException",
            Self::UnrecognizedClientException => "UnrecognizedClientException",
            Self::AlreadyExistsException => "AlreadyExistsException",
            Self::ConflictException => "ConflictException",
            Self::DependencyTimeoutException => "DependencyTimeoutException",
            Self::DisabledException => "DisabledException",
            Self::DryRunOperationException => "DryRunOperationException",
            Self::IncorrectKeyException => "IncorrectKeyException",
            Self::InvalidAliasNameException => "InvalidAliasNameException",
            Self::InvalidArnException => "InvalidArnException",
            Self::InvalidCiphertextException => "InvalidCiphertextException",
            Self::InvalidKeyUsageException => "InvalidKeyUsageException",
            Self::InvalidMarkerException => "InvalidMarkerException",
            Self::KMSInternalException => "KMSInternalException",
            Self::KMSInvalidStateException => "KMSInvalidStateException",
            Self::KeyUnavailableException => "KeyUnavailableException",
            Self::LimitExceededException => "LimitExceededException",
            Self::NotFoundException => "NotFoundException",
            Self::TagException => "TagException",
            Self::ThrottlingException => "ThrottlingException",
            Self::UnsupportedOperationException => "UnsupportedOperationException",
            Self::ValidationException => "ValidationException",
            Self::ExpiredTokenException => "ExpiredTokenException",
            Self::IncompleteSignatureException => "IncompleteSignatureException",
            Self::InvalidSignatureException => "InvalidSignatureException",
            Self::MissingAuthenticationTokenException => "MissingAuthenticationTokenException",
            Self::SerializationException => "SerializationException",
            Self::UnknownOperationException => "UnknownOperationException",
            Self::ExpiredImportTokenException => "ExpiredImportTokenException",
            Self::IncorrectKeyMaterialException => "IncorrectKeyMaterialException",
            Self::InvalidGrantTokenException => "InvalidGrantTokenException",
            Self::InvalidImportTokenException => "InvalidImportTokenException",
            Self::KMSInvalidMacException => "KMSInvalidMacException",
            Self::KMSInvalidSignatureException => "KMSInvalidSignatureException",
            Self::MalformedPolicyDocumentException => "MalformedPolicyDocumentException",
            Self::InvalidGrantIdException => "InvalidGrantIdException",
            Self::DeleteConflictException => "DeleteConflictException",
            Self::InvalidIdentityTokenException => "InvalidIdentityTokenException",
            Self::ExpiredIdentityTokenException => "ExpiredIdentityTokenException",
            Self::IDPCommunicationErrorException => "IDPCommunicationErrorException",
            Self::IDPRejectedClaimException => "IDPRejectedClaimException",
            Self::CustomKeyStoreNotFoundException => "CustomKeyStoreNotFoundException",
            Self::CustomKeyStoreInvalidStateException => "CustomKeyStoreInvalidStateException",
            Self::CustomKeyStoreNameInUseException => "CustomKeyStoreNameInUseException",
            Self::CustomKeyStoreHasCMKsException => "CustomKeyStoreHasCMKsException",
            Self::CloudHsmClusterNotFoundException => "CloudHsmClusterNotFoundException",
            Self::CloudHsmClusterInUseException => "CloudHsmClusterInUseException",
            Self::CloudHsmClusterNotActiveException => "CloudHsmClusterNotActiveException",
            Self::CloudHsmClusterInvalidConfigurationException => {
                "CloudHsmClusterInvalidConfigurationException"
            }
            Self::CloudHsmClusterNotRelatedException => "CloudHsmClusterNotRelatedException",
            Self::IncorrectTrustAnchorException => "IncorrectTrustAnchorException",
            Self::XksKeyNotFoundException => "XksKeyNotFoundException",
            Self::XksKeyAlreadyInUseException => "XksKeyAlreadyInUseException",
            Self::XksKeyInvalidConfigurationException => "XksKeyInvalidConfigurationException",
            Self::XksProxyUriInUseException => "XksProxyUriInUseException",
            Self::XksProxyUriEndpointInUseException => "XksProxyUriEndpointInUseException",
            Self::XksProxyUriUnreachableException => "XksProxyUriUnreachableException",
            Self::XksProxyIncorrectAuthenticationCredentialException => {
                "XksProxyIncorrectAuthenticationCredentialException"
            }
            Self::XksProxyInvalidConfigurationException => "XksProxyInvalidConfigurationException",
            Self::XksProxyInvalidResponseException => "XksProxyInvalidResponseException",
            Self::XksProxyVpcEndpointServiceInUseException => {
                "XksProxyVpcEndpointServiceInUseException"
            }
            Self::XksProxyVpcEndpointServiceInvalidConfigurationException => {
                "XksProxyVpcEndpointServiceInvalidConfigurationException"
            }
            Self::ServiceUnavailable => "ServiceUnavailable",
            Self::InternalFailure => "InternalFailure",
            Self::RequestExpired => "RequestExpired",
            Self::XksProxyVpcEndpointServiceNotFoundException => {
                "XksProxyVpcEndpointServiceNotFoundException"
            }
        }
    }

    /// Returns the HTTP status that AWS KMS sends with the error. Errors of callers always have
    /// status 400, including the errors for which HTTP defines another status, such as 404.
    #[must_use]
    pub const fn http_status(self) -> u16 {
        match self {
            Self::KMSInternalException | Self::KeyUnavailableException | Self::InternalFailure => {
                500
            }
            Self::DependencyTimeoutException | Self::ServiceUnavailable => 503,
            _ => 400,
        }
    }

    /// Returns true if the same call may succeed later without a change.
    #[must_use]
    pub const fn is_retryable(self) -> bool {
        matches!(
            self,
            Self::DependencyTimeoutException
                | Self::KMSInternalException
                | Self::KeyUnavailableException
                | Self::ThrottlingException
                | Self::ServiceUnavailable
                | Self::InternalFailure
        )
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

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
    /// The stored form has no reason, so read it with [`Self::reason`].
    #[serde(skip)]
    pub reason: Reason,
    /// What the reason is about.
    #[serde(skip)]
    pub subject: Option<Arc<Text>>,
}

/// Compares what is stored.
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

    /// Returns the reason, also of an error that was stored or has come from another node.
    #[must_use]
    pub fn reason(&self) -> Reason {
        match self.reason {
            Reason::Unstated => crate::stored_texts::reason(self.code.name(), &self.message).0,
            reason => reason,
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
            outcome_unknown: false,
            throttle: None,
        }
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
