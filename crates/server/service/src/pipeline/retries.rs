//! Recognizes the retry of a change (`docs/decisions/0023-safe-retries.md`).

use std::sync::Arc;

use keyward_env::sabotage::{Bug, on};
use keyward_raft::NodeEnv;
use keyward_state::{CallAttempt, Frozen, PrincipalRef, State};

use super::{Attempt, Kind};
use crate::digest::sha256;
use crate::host::invocation::Invocation;

/// An attempt of a change that has an invocation id.
pub(super) struct Retriable {
    pub(super) invocation: Arc<Invocation>,
    /// The state on which the attempt is authorized and served.
    pub(super) state: Arc<State>,
}

/// Finds out what earlier attempts of a call have done. Returns `None` if it cannot have any.
///
/// Nodes of all versions must compute the same id. It names no credential, because an SDK may
/// renew a session between two attempts.
pub(super) fn look_up<E: NodeEnv>(
    call: &impl Kind<E>,
    attempt: &Attempt<'_, E>,
) -> Option<Retriable> {
    let (identity, caller) = attempt.identity.as_ref().zip(call.properties().caller)?;
    let (invocation_id, request) = call.invocation().filter(|_| !on(Bug::InvocationIdIgnored))?;
    let principal = |all: Frozen, PrincipalRef { arn, home, created }| {
        all.text(arn.as_str()).array(&home).number(created.0.cast_unsigned())
    };
    let all = Frozen::default()
        .text("keyward call")
        .array(&attempt.state.region_id())
        .array(&invocation_id.0)
        .text(identity.arn())
        .each([identity.reference(), identity.source()], principal)
        .array(&request);
    let this = CallAttempt {
        id: sha256(&all.into_bytes()),
        payer: caller.payer,
        request_id: attempt.trace.request_id,
        session_token: None,
    };
    let invocation = Arc::new(Invocation::new(this, attempt.state, attempt.date));
    let state = match &invocation.receipt {
        Some(receipt) => Arc::new(attempt.state.with_removed_row(receipt)),
        None => Arc::clone(attempt.state),
    };
    Some(Retriable { invocation, state })
}
