//! The gRPC status of each [`KmsError`].

use std::cell::RefCell;
use std::collections::VecDeque;

use http::{HeaderMap, HeaderName};
use keyward_model::{ErrorCode, KmsError};
use keyward_proto::{rpc, v1};
use prost::Message;
use tonic::metadata::BinaryMetadataValue;
use tonic::{Code, Status};

/// The trailer with the status code.
pub(crate) const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
/// The trailer with the status details.
const DETAILS: &str = "grpc-status-details-bin";
const DETAIL_TYPE: &str = "type.googleapis.com/keyward.v1.ErrorDetail";

const fn grpc_code(code: ErrorCode) -> Code {
    match code {
        ErrorCode::AccessDeniedException => Code::PermissionDenied,
        ErrorCode::UnrecognizedClientException
        | ErrorCode::ExpiredTokenException
        | ErrorCode::ExpiredIdentityTokenException
        | ErrorCode::InvalidIdentityTokenException
        | ErrorCode::IDPRejectedClaimException
        | ErrorCode::IncompleteSignatureException
        | ErrorCode::InvalidSignatureException
        | ErrorCode::RequestExpired
        | ErrorCode::MissingAuthenticationTokenException => Code::Unauthenticated,
        ErrorCode::AlreadyExistsException
        | ErrorCode::CustomKeyStoreNameInUseException
        | ErrorCode::CloudHsmClusterInUseException
        | ErrorCode::XksKeyAlreadyInUseException
        | ErrorCode::XksProxyUriInUseException
        | ErrorCode::XksProxyVpcEndpointServiceInUseException
        | ErrorCode::XksProxyUriEndpointInUseException => Code::AlreadyExists,
        ErrorCode::ConflictException => Code::Aborted,
        ErrorCode::DependencyTimeoutException
        | ErrorCode::ServiceUnavailable
        | ErrorCode::KeyUnavailableException => Code::Unavailable,
        ErrorCode::DisabledException
        | ErrorCode::DeleteConflictException
        | ErrorCode::IDPCommunicationErrorException
        | ErrorCode::DryRunOperationException
        | ErrorCode::CustomKeyStoreInvalidStateException
        | ErrorCode::CustomKeyStoreHasCMKsException
        | ErrorCode::CloudHsmClusterNotActiveException
        | ErrorCode::CloudHsmClusterInvalidConfigurationException
        | ErrorCode::CloudHsmClusterNotRelatedException
        | ErrorCode::XksKeyInvalidConfigurationException
        | ErrorCode::XksProxyUriUnreachableException
        | ErrorCode::XksProxyInvalidConfigurationException
        | ErrorCode::XksProxyInvalidResponseException
        | ErrorCode::XksProxyVpcEndpointServiceInvalidConfigurationException
        | ErrorCode::KMSInvalidStateException => Code::FailedPrecondition,
        ErrorCode::IncorrectKeyException
        | ErrorCode::ExpiredImportTokenException
        | ErrorCode::IncorrectKeyMaterialException
        | ErrorCode::InvalidGrantTokenException
        | ErrorCode::InvalidImportTokenException
        | ErrorCode::KMSInvalidMacException
        | ErrorCode::KMSInvalidSignatureException
        | ErrorCode::InvalidAliasNameException
        | ErrorCode::InvalidArnException
        | ErrorCode::InvalidCiphertextException
        | ErrorCode::InvalidKeyUsageException
        | ErrorCode::InvalidMarkerException
        | ErrorCode::SerializationException
        | ErrorCode::InvalidGrantIdException
        | ErrorCode::MalformedPolicyDocumentException
        | ErrorCode::TagException
        | ErrorCode::IncorrectTrustAnchorException
        | ErrorCode::XksProxyIncorrectAuthenticationCredentialException
        | ErrorCode::ValidationException => Code::InvalidArgument,
        ErrorCode::InternalFailure | ErrorCode::KMSInternalException => Code::Internal,
        ErrorCode::LimitExceededException | ErrorCode::ThrottlingException => {
            Code::ResourceExhausted
        }
        ErrorCode::NotFoundException
        | ErrorCode::CustomKeyStoreNotFoundException
        | ErrorCode::CloudHsmClusterNotFoundException
        | ErrorCode::XksKeyNotFoundException
        | ErrorCode::XksProxyVpcEndpointServiceNotFoundException => Code::NotFound,
        ErrorCode::UnknownOperationException | ErrorCode::UnsupportedOperationException => {
            Code::Unimplemented
        }
    }
}

/// Returns the gRPC status of an error, with its typed detail.
#[must_use]
pub fn status(error: KmsError) -> Status {
    let code = if error.outcome_unknown { Code::DeadlineExceeded } else { grpc_code(error.code) };
    let message = error.to_string();
    let mut details = details(&error, code, &message);
    // These details occur once, so they must not take room in HPACK's table (RFC 7541, section
    // 2.2).
    details.set_sensitive(true);
    let mut status = Status::new(code, message);
    status.metadata_mut().insert_bin(DETAILS, details);
    status
}

/// The number of encoded throttling errors that each thread caches.
const CACHED_ERRORS_MAX: usize = 16;

thread_local! {
    /// The latest throttling errors, encoded. A caller that is over its quota gets the same error
    /// again and again.
    static ENCODED_ERRORS: RefCell<VecDeque<(KmsError, HeaderMap)>> =
        const { RefCell::new(VecDeque::new()) };
}

/// Returns the headers of a response that consists of an error only ("Trailers-Only" in gRPC).
///
/// Throttling errors repeat, so their headers are cached. From the second time on, HPACK may also
/// index the details. Later responses on the connection then contain only an index.
pub(crate) fn trailers_only(error: KmsError) -> HeaderMap {
    if error.throttle.is_none() {
        return encode(error);
    }
    ENCODED_ERRORS.with_borrow_mut(|cached| {
        if let Some((_, headers)) = cached.iter().find(|(cached, _)| *cached == error) {
            return headers.clone();
        }
        let first = encode(error.clone());
        let mut repeated = first.clone();
        if let Some(details) = repeated.get_mut(DETAILS) {
            details.set_sensitive(false);
        }
        cached.truncate(CACHED_ERRORS_MAX - 1);
        cached.push_front((error, repeated));
        first
    })
}

fn encode(error: KmsError) -> HeaderMap {
    status(error).into_http::<()>().into_parts().0.headers
}

fn details(error: &KmsError, code: Code, message: &str) -> BinaryMetadataValue {
    let envelope = rpc::Status {
        code: code as i32,
        message: message.to_owned(),
        details: vec![prost_types::Any {
            type_url: DETAIL_TYPE.to_owned(),
            value: v1::ErrorDetail::from(error).encode_to_vec(),
        }],
    };
    BinaryMetadataValue::from_bytes(&envelope.encode_to_vec())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use keyward_model::Throttle;

    use super::*;

    fn decode_detail(status: &Status) -> Option<v1::ErrorDetail> {
        // A server's status has the details in its metadata, a received one in `details()`.
        let sent = status.metadata().get_bin(DETAILS).and_then(|details| details.to_bytes().ok());
        let details = sent.unwrap_or_else(|| status.details().to_vec().into());
        let envelope = rpc::Status::decode(details).ok()?;
        v1::ErrorDetail::decode(envelope.details.first()?.value.as_slice()).ok()
    }

    #[test]
    fn every_error_has_a_typed_detail() {
        for code in ErrorCode::ALL {
            let status = status(KmsError::new(code, "why"));
            let detail = decode_detail(&status).expect("a detail");
            assert_eq!(detail.code, code.name());
            assert_eq!(detail.retryable, code.is_retryable());
            assert_eq!(detail.message, "why");
            assert!(!detail.outcome_unknown);
        }
        let unknown = status(KmsError::unknown_outcome("late"));
        assert_eq!(unknown.code(), Code::DeadlineExceeded);
        assert!(decode_detail(&unknown).expect("a detail").outcome_unknown);
    }

    #[test]
    fn a_cached_throttling_error_has_the_same_content() {
        let throttling = |retry_after_ms| KmsError {
            throttle: Some(Arc::new(Throttle {
                quota: "q".into(),
                scope: "s".into(),
                limit: 30,
                window_seconds: 1,
                retry_after_ms,
            })),
            ..KmsError::new(ErrorCode::ThrottlingException, "Rate exceeded")
        };
        let decode = |headers: &HeaderMap| {
            let status = Status::from_header_map(headers).expect("a status");
            decode_detail(&status).expect("a detail")
        };
        for round in 0..3 {
            for retry_after_ms in 1..40 {
                let first = trailers_only(throttling(retry_after_ms));
                let repeated = trailers_only(throttling(retry_after_ms));
                assert!(!repeated[DETAILS].is_sensitive());
                for headers in [first, repeated] {
                    let throttle = decode(&headers).throttle.expect("a quota");
                    assert_eq!(throttle.retry_after_milliseconds, retry_after_ms, "round {round}");
                    assert_eq!((throttle.quota.as_str(), throttle.limit), ("q", 30));
                    assert_eq!(headers["grpc-message"], "ThrottlingException:%20Rate%20exceeded");
                    assert_eq!((&headers[GRPC_STATUS], headers.len()), (&"8".parse().unwrap(), 4));
                }
            }
        }
        assert_eq!(ENCODED_ERRORS.with_borrow(VecDeque::len), CACHED_ERRORS_MAX);
        let other = || KmsError::new(ErrorCode::DisabledException, "why");
        assert!((0..2).all(|_| trailers_only(other())[DETAILS].is_sensitive()));
    }
}
