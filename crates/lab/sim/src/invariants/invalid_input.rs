//! **Invalid input gets a clear, typed error and changes nothing** (invariant 10). Two checks would
//! notice a change. Reads of keys and descriptions would show a value that no valid change has
//! written (`crates/lab/check/src/history.rs`). And `RequestedQuotas` checks that an operator requested
//! each quota of each node.

use std::collections::BTreeMap;
use std::fmt::Debug;

use keyward_model::{ErrorCode, KmsError};

use super::quotas::QuotaMeters;
use crate::cluster::Cluster;
use crate::reference_model::ReferenceModel;

/// What is wrong with an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidInput {
    /// A key id that does not exist.
    UnknownKey,
    /// A text that is not a key id.
    MalformedId,
    /// A description that is too long.
    LongDescription,
    /// A waiting period that is too short or too long.
    WaitingPeriod,
    /// A call about quotas.
    Quota(InvalidQuota),
}

/// What is wrong with a call about quotas. Negative limits cannot occur, because the fields are
/// unsigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidQuota {
    /// No limit.
    Empty,
    /// A limit of zero.
    Zero,
    /// A burst of zero.
    ZeroBurst,
    /// A limit that is too large to count.
    Absurd,
    /// A burst that is too large to count.
    AbsurdBurst,
    /// A burst that is too small to count across nodes.
    SmallBurst,
    /// A burst for a window that allows no burst.
    LongBurst,
    /// Two limits for the same window.
    Twice,
    /// A limit for a short window that exceeds the limit for the long one.
    Conflict,
    /// A limit for a long window that the limit for the short one makes unreachable.
    NeverReached,
    /// A principal that does not exist.
    UnknownPrincipal,
    /// The removal of a quota that does not exist.
    UnknownQuota,
    /// A quota profile that does not exist.
    UnknownProfile,
    /// A caller who is not an operator.
    NoOperator,
}

impl InvalidQuota {
    /// All invalid calls about quotas.
    pub const ALL: [Self; 14] = [
        Self::Empty,
        Self::Zero,
        Self::ZeroBurst,
        Self::Absurd,
        Self::AbsurdBurst,
        Self::SmallBurst,
        Self::LongBurst,
        Self::Twice,
        Self::Conflict,
        Self::NeverReached,
        Self::UnknownPrincipal,
        Self::UnknownQuota,
        Self::UnknownProfile,
        Self::NoOperator,
    ];

    const fn code(self) -> ErrorCode {
        match self {
            Self::UnknownPrincipal | Self::UnknownQuota => ErrorCode::NotFoundException,
            Self::NoOperator => ErrorCode::AccessDeniedException,
            _ => ErrorCode::ValidationException,
        }
    }

    /// Returns a part of the message that the error must have. An error that fits another mistake
    /// is not clear.
    const fn message_part(self) -> &'static str {
        match self {
            Self::Empty => "at least one limit",
            Self::Zero | Self::ZeroBurst => "a limit of 0 a ",
            Self::Absurd | Self::AbsurdBurst => "is too large: at most ",
            Self::SmallBurst => "is too small for ",
            Self::LongBurst => "name a burst with a limit a second",
            Self::Twice => "two limits a ",
            Self::Conflict => "raise the limit of the longer window",
            Self::NeverReached => "can never be reached",
            Self::UnknownPrincipal => "does not exist: `keyward principal list`",
            Self::UnknownQuota => "does not exist: `keyward quota list`",
            Self::UnknownProfile => "profile",
            Self::NoOperator => "is not an operator",
        }
    }
}

impl InvalidInput {
    const fn code(self) -> ErrorCode {
        match self {
            Self::UnknownKey | Self::MalformedId => ErrorCode::NotFoundException,
            Self::LongDescription | Self::WaitingPeriod => ErrorCode::ValidationException,
            Self::Quota(invalid) => invalid.code(),
        }
    }

    const fn message_part(self) -> &'static str {
        match self {
            Self::Quota(invalid) => invalid.message_part(),
            _ => "",
        }
    }
}

/// Checks the response to an invalid input. It must be the input's own error, or the error of a
/// node that cannot serve.
///
/// # Errors
/// Returns what is wrong with the response.
pub fn check<T: Debug>(invalid: InvalidInput, result: &Result<T, KmsError>) -> Result<(), String> {
    let is_clear = |error: &KmsError| {
        !error.message.is_empty() && error.message.contains(invalid.message_part())
    };
    match result {
        Err(error) if error.outcome_unknown => Err(format!("{invalid:?} WAS PROPOSED: {error:?}")),
        Err(error) if error.code == ErrorCode::DependencyTimeoutException => Ok(()),
        Err(error) if error.code == invalid.code() && is_clear(error) => Ok(()),
        other => Err(format!("A WRONG RESPONSE to invalid input, {invalid:?}: {other:?}")),
    }
}

/// The quotas of all nodes, as of the last check.
#[derive(Debug, Default)]
pub(super) struct RequestedQuotas {
    /// The revision of the quotas on each machine.
    checked: BTreeMap<usize, u64>,
}

impl RequestedQuotas {
    /// Checks that an operator requested every quota of every node.
    pub(super) fn check(
        &mut self,
        cluster: &Cluster,
        meters: &QuotaMeters,
        model: &mut ReferenceModel,
    ) {
        for index in cluster.machines() {
            let Some(running) = cluster.running(index) else { continue };
            let state = running.kms.node().state();
            let revision = state.quotas_revision();
            if self.checked.insert(index, revision) == Some(revision) {
                continue;
            }
            for quota in state.quotas() {
                if !meters.was_requested(quota) {
                    let node = cluster.id(index);
                    model.add_violation(format!(
                        "A QUOTA THAT NOBODY REQUESTED on node {node}: {quota:?}"
                    ));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn accepted_invalid_input_and_wrong_errors_are_found() {
        let error = |code| Err::<keyward_api::Response, _>(KmsError::new(code, "text"));
        assert!(
            check(
                InvalidInput::WaitingPeriod,
                &Ok(keyward_api::Response::from(keyward_api::EnableKeyResponse {}))
            )
            .is_err()
        );
        assert!(check(InvalidInput::WaitingPeriod, &error(ErrorCode::ValidationException)).is_ok());
        assert!(check(InvalidInput::UnknownKey, &error(ErrorCode::ValidationException)).is_err());
        assert!(check(InvalidInput::UnknownKey, &error(ErrorCode::NotFoundException)).is_ok());
        assert!(check(InvalidInput::UnknownKey, &error(ErrorCode::KMSInternalException)).is_err());
        let silent = Err::<(), _>(KmsError::new(ErrorCode::NotFoundException, ""));
        assert!(check(InvalidInput::MalformedId, &silent).is_err());
        let unknown = Err::<(), _>(KmsError::unknown_outcome("it may have taken effect"));
        assert!(check(InvalidInput::LongDescription, &unknown).is_err());
    }

    #[test]
    fn the_error_must_fit_what_is_wrong_with_a_quota() {
        let rejected = |text| Err::<(), _>(KmsError::validation(text));
        let twice = rejected("two limits a second: name one");
        assert!(check(InvalidInput::Quota(InvalidQuota::Twice), &twice).is_ok());
        assert!(check(InvalidInput::Quota(InvalidQuota::Zero), &twice).is_err());
        for invalid in InvalidQuota::ALL {
            assert!(check(InvalidInput::Quota(invalid), &Ok(())).is_err(), "{invalid:?}");
            assert!(
                check(InvalidInput::Quota(invalid), &rejected("invalid")).is_err(),
                "{invalid:?}"
            );
        }
    }
}
