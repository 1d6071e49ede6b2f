//! The errors that several parts return.

use keyward_hsm::HsmError;
use keyward_model::{ErrorCode, KmsError, Reason};
use keyward_raft::{MembershipError, NotServing};

pub(crate) fn not_initialized() -> KmsError {
    KmsError::new(
        ErrorCode::KMSInvalidStateException,
        "this node belongs to no Region yet: initialize one with `keyward cluster init`, or have \
         an operator add the node",
    )
}

pub(crate) fn not_serving(error: NotServing) -> KmsError {
    KmsError::new(ErrorCode::DependencyTimeoutException, format!("{error}; try another node"))
}

/// Converts an error of the HSM. If the roots have been unavailable for too long, the caller gets
/// the cause, and can retry once a root is available again. Other causes are only logged.
pub(crate) fn hsm_error(error: &HsmError) -> KmsError {
    match error {
        HsmError::RootsUnavailable { .. } | HsmError::FaultyMemory => {
            KmsError::new(ErrorCode::KeyUnavailableException, error.to_string())
        }
        _ => internal_error("the HSM failed", error),
    }
}

/// Creates an error for a failure that the caller cannot fix. The cause is logged, and not returned
/// to the caller.
pub(crate) fn internal_error(what: &'static str, cause: &dyn std::fmt::Display) -> KmsError {
    tracing::error!(%cause, "{what}");
    KmsError::new(ErrorCode::KMSInternalException, what)
}

pub(crate) fn invalid_state(message: String) -> KmsError {
    KmsError::new(ErrorCode::KMSInvalidStateException, message)
}

pub(crate) fn membership_error(error: MembershipError) -> KmsError {
    match error {
        MembershipError::Refused(why) => invalid_state(why),
        MembershipError::IsLeader => invalid_state(error.to_string()).because(Reason::IsLeader),
        MembershipError::Interrupted => KmsError::unknown_outcome(format!(
            "{error}: see `keyward cluster status`, and repeat the command"
        )),
    }
}

pub(crate) fn no_leader() -> KmsError {
    KmsError::new(
        ErrorCode::DependencyTimeoutException,
        "no leader responded in time, and nothing was changed: try again",
    )
}
