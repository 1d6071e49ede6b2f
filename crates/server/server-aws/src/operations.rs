//! The operation that a request to KMS names: `X-Amz-Target: TrentService.Encrypt`.

use http::HeaderMap;
use keyward_api::Operation;
use keyward_model::{ErrorCode, KmsError};

use crate::sigv4::X_AMZ_TARGET;

const TARGET_PREFIX: &str = "TrentService.";
/// What the audit trail records instead of the name of an operation that AWS does not have.
pub(crate) const UNKNOWN: &str = "Unknown";

fn target(headers: &HeaderMap) -> Option<&str> {
    headers.get(X_AMZ_TARGET)?.to_str().ok()?.strip_prefix(TARGET_PREFIX)
}

/// Returns the operation that a request names.
pub(crate) fn operation(headers: &HeaderMap) -> Result<Operation, KmsError> {
    let name = target(headers).unwrap_or_default();
    if let Some(operation) = Operation::named(name) {
        return Ok(operation);
    }
    let message = "the header X-Amz-Target must be 'TrentService.' and an operation of AWS KMS, as \
                   in TrentService.Encrypt";
    Err(KmsError::new(ErrorCode::UnknownOperationException, message))
}

/// Returns the name of the operation for the audit trail. Clients cannot put other text into it.
pub(crate) fn recorded_name(headers: &HeaderMap) -> &'static str {
    target(headers).and_then(Operation::named).map_or(UNKNOWN, Operation::name)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn headers(target: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(X_AMZ_TARGET, HeaderValue::from_str(target).expect("a value"));
        headers
    }

    #[test]
    fn a_target_leads_to_its_operation() {
        let encrypt = headers("TrentService.Encrypt");
        assert_eq!(operation(&encrypt), Ok(Operation::Encrypt));
        assert_eq!(recorded_name(&encrypt), "Encrypt");

        for name in keyward_api::AWS_OPERATIONS {
            let target = headers(&format!("TrentService.{name}"));
            assert_eq!(operation(&target).map(Operation::name), Ok(name));
        }

        for unknown in ["", "Encrypt", "TrentService.encrypt", "DynamoDB_20120810.ListTables"] {
            let error = operation(&headers(unknown)).expect_err("an unknown operation");
            assert_eq!(error.code, ErrorCode::UnknownOperationException);
            assert_eq!(recorded_name(&headers(unknown)), "Unknown");
        }
        assert!(operation(&HeaderMap::new()).is_err());
    }
}
