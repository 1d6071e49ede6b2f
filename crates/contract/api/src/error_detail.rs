//! An error as Keyward's own clients get it.

use keyward_model::{KmsError, Reason};

use crate::messages::{ErrorDetail, Throttle};

impl From<&KmsError> for ErrorDetail {
    fn from(error: &KmsError) -> Self {
        let (reason, subject) = error.reason_and_subject();
        Self {
            reason: Some(if reason == Reason::Plain { "" } else { reason.name() }.to_owned()),
            subject: subject.map(str::to_owned),
            code: error.code.name().to_owned(),
            retryable: error.code.is_retryable(),
            message: error.message.to_string(),
            outcome_unknown: error.outcome_unknown,
            throttle: error.throttle.as_deref().map(|throttle| Throttle {
                quota: throttle.quota.to_string(),
                scope: throttle.scope.to_string(),
                limit: throttle.limit,
                window_seconds: throttle.window_seconds,
                retry_after_milliseconds: throttle.retry_after_ms,
            }),
        }
    }
}
