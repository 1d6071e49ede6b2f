//! The name and the HTTP status under which a caller of AWS's protocols gets an error.
//!
//! An [`ErrorCode`] has KMS's name. IAM and STS have names of their own for the same errors.

use std::time::Duration;

use keyward_model::{ErrorCode, KmsError, Reason};

/// A service of AWS that Keyward provides. Keyward's own actions belong to IAM.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum AwsService {
    Kms,
    Sts,
    Iam,
}

/// An error as a caller of AWS's protocols gets it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AwsError {
    /// The error code, for example `NoSuchEntity`.
    pub name: &'static str,
    /// The HTTP status.
    pub status: u16,
}

/// Creates the error for a request whose body has stalled. SDKs retry it.
#[must_use]
pub fn request_timeout(waited: Duration) -> KmsError {
    KmsError::validation(format!(
        "The body of the request did not arrive within {} s: send it again.",
        waited.as_secs()
    ))
    .because(Reason::RequestTimeout)
}

/// Creates the error for a session policy that has too many characters.
#[must_use]
pub fn packed_policy_too_large(chars: usize, chars_max: usize) -> KmsError {
    KmsError::validation(format!(
        "Packed policy consumes {}% of allotted space: a session can have a policy of at most \
         {chars_max} characters.",
        (chars * 100).div_ceil(chars_max)
    ))
    .because(Reason::SessionTooLarge)
}

/// Creates the error for a session that is too large with all that its token adds.
#[must_use]
pub fn packed_session_too_large(percent: usize) -> KmsError {
    KmsError::validation(format!(
        "Packed policy consumes {percent}% of allotted space: shorten the session policies, or \
         the tags and claims of the token."
    ))
    .because(Reason::SessionTooLarge)
}

/// Returns the name and the HTTP status that a caller of `service` gets for an error.
#[must_use]
pub fn aws_error(service: AwsService, error: &KmsError) -> AwsError {
    use AwsService::{Iam, Kms, Sts};
    use ErrorCode as E;
    let (code, reason) = (error.code, error.reason());
    let short = code.name().strip_suffix("Exception").unwrap_or(code.name());
    let (name, status) = match (service, code) {
        (_, E::ValidationException) if reason == Reason::RequestTimeout => ("RequestTimeout", 408),
        (Kms, _) => (code.name(), code.http_status()),
        (Sts, E::ValidationException) if reason == Reason::SessionTooLarge => {
            ("PackedPolicyTooLarge", 400)
        }
        (Sts, E::ExpiredIdentityTokenException) => ("ExpiredTokenException", 400),
        (Sts, E::IDPRejectedClaimException) => (short, 403),
        (Sts, E::TagException) => ("InvalidParameterValue", 400),
        (Sts, E::InvalidArnException) => ("ValidationError", 400),
        (Sts, E::KMSInternalException | E::KeyUnavailableException) => ("InternalFailure", 500),
        (Iam, E::KMSInternalException | E::KeyUnavailableException) => ("ServiceFailure", 500),
        (_, E::ServiceUnavailable | E::InternalFailure) => (short, code.http_status()),
        (_, E::DependencyTimeoutException) => ("ServiceUnavailable", 503),
        (_, E::AccessDeniedException)
        | (_, E::ExpiredTokenException | E::MissingAuthenticationTokenException) => (short, 403),
        (_, E::InvalidSignatureException) => ("SignatureDoesNotMatch", 403),
        (_, E::UnrecognizedClientException) => ("InvalidClientTokenId", 403),
        (_, E::NotFoundException) => ("NoSuchEntity", 404),
        (_, E::AlreadyExistsException) => ("EntityAlreadyExists", 409),
        (_, E::ConflictException) => ("ConcurrentModification", 409),
        (_, E::DeleteConflictException | E::LimitExceededException) => (short, 409),
        (_, E::UnknownOperationException) => ("InvalidAction", 400),
        (_, E::SerializationException) => ("MalformedQueryString", 400),
        (_, E::TagException | E::InvalidArnException | E::KMSInvalidStateException) => {
            ("InvalidInput", 400)
        }
        (_, E::ValidationException | E::InvalidMarkerException) => ("ValidationError", 400),
        _ => (short, code.http_status()),
    };
    AwsError { name, status }
}

#[cfg(test)]
mod tests {
    use super::AwsService::{Iam, Kms, Sts};
    use super::*;

    #[test]
    fn each_service_has_its_own_names_for_errors_that_sdks_retry() {
        let names =
            |error: KmsError| [Kms, Iam, Sts].map(|service| aws_error(service, &error).name);
        assert_eq!(names(request_timeout(Duration::ZERO)), ["RequestTimeout"; 3]);
        assert_eq!(
            names(KmsError::new(ErrorCode::KMSInternalException, "")),
            ["KMSInternalException", "ServiceFailure", "InternalFailure"]
        );
        assert_eq!(
            names(KmsError::unknown_outcome("")),
            ["DependencyTimeoutException", "ServiceUnavailable", "ServiceUnavailable"]
        );
        for (code, service) in ErrorCode::ALL.into_iter().flat_map(|it| [(it, Iam), (it, Sts)]) {
            let AwsError { name, status } = aws_error(service, &KmsError::new(code, ""));
            assert_eq!(status >= 500 || name == "Throttling", code.is_retryable(), "{code}");
        }
    }
}
