//! The headers with which AWS's SDKs mark the attempts of a call.

use http::HeaderMap;
use keyward_model::KmsError;
use keyward_model::limits::INVOCATION_ID_HEADER;
use keyward_service::InvocationId;

/// The header in which AWS SDKs number their attempts, such as `attempt=2; max=5`.
const ATTEMPT_HEADER: &str = "amz-sdk-request";
const EARLIER_ATTEMPT: &str =
    "If the call makes a change, an earlier attempt of it may have taken effect.";

/// Returns the id that the SDK sends with all attempts of a call.
pub(crate) fn invocation_id(headers: &HeaderMap) -> Option<InvocationId> {
    InvocationId::of(headers.get(INVOCATION_ID_HEADER)?.as_bytes())
}

fn attempt(headers: &HeaderMap) -> Option<u32> {
    let mut pairs = headers.get(ATTEMPT_HEADER)?.to_str().ok()?.split(';');
    pairs.find_map(|pair| pair.trim().strip_prefix("attempt=")?.parse().ok())
}

/// Adds a warning to an error that says nothing about earlier attempts, because the node could not
/// look at them. An SDK shows only the error of its last attempt.
pub(crate) fn mention_earlier_attempts(headers: &HeaderMap, error: KmsError) -> KmsError {
    if !error.code.is_retryable() || error.outcome_unknown || attempt(headers) <= Some(1) {
        return error;
    }
    let message = format!("{}. {EARLIER_ATTEMPT}", error.message.trim_end_matches('.'));
    KmsError { message: message.into(), ..error }
}
