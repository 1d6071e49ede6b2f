//! Repeats the steps of a setup. On a busy machine, any call can time out or meet an election.

use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_model::ErrorCode;
use keyward_terminal::{Exit, Failure};

use super::READY_TIMEOUT;

const RETRY_DELAY: Duration = Duration::from_millis(200);

pub(super) fn has_code(failure: &Failure, code: ErrorCode) -> bool {
    failure.code() == Some(code.name())
}

fn is_transient(failure: &Failure) -> bool {
    failure.exit() == Exit::Unknown
        || failure.to_json()["Error"]["Retryable"] == true
        // A new node has answered too slowly, or the previous one is still being added.
        || has_code(failure, ErrorCode::KMSInvalidStateException)
}

/// Repeats a step until it succeeds, or fails for good. The step must be safe to repeat.
pub(super) async fn repeat<T, E: Into<Failure>>(
    mut step: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, Failure> {
    let end = RealEnv.boot_now() + READY_TIMEOUT;
    loop {
        match step().await.map_err(Into::into) {
            Err(failure) if is_transient(&failure) && RealEnv.boot_now() < end => {
                RealEnv.sleep(RETRY_DELAY).await;
            }
            result => return result,
        }
    }
}

/// Like [`repeat`], for a step that creates something. Returns `None` if that exists, for example
/// after an attempt whose outcome was unknown.
pub(super) async fn create<T, E: Into<Failure>>(
    step: impl AsyncFnMut() -> Result<T, E>,
) -> Result<Option<T>, Failure> {
    match repeat(step).await {
        Err(failure) if has_code(&failure, ErrorCode::AlreadyExistsException) => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use keyward_client::CallError;

    use super::*;

    fn error(code: ErrorCode, outcome_unknown: bool) -> CallError {
        CallError {
            code: Some(code.name().to_owned()),
            message: String::new(),
            retryable: code.is_retryable() && !outcome_unknown,
            outcome_unknown,
            throttle: None,
        }
    }

    #[tokio::test]
    async fn a_step_is_repeated_only_after_transient_errors() {
        let mut errors = vec![
            error(ErrorCode::AccessDeniedException, false),
            error(ErrorCode::AlreadyExistsException, false),
            error(ErrorCode::DependencyTimeoutException, true),
            error(ErrorCode::DependencyTimeoutException, false),
            error(ErrorCode::KMSInvalidStateException, false),
        ];
        assert!(create(async || Err::<(), _>(errors.pop().unwrap())).await.unwrap().is_none());
        assert_eq!(errors.len(), 1);
        let denied = create(async || Err::<(), _>(errors.pop().unwrap())).await.unwrap_err();
        assert!(has_code(&denied, ErrorCode::AccessDeniedException));
    }
}
