//! Decides which calls a paused Region serves: those that show its status, unlock its nodes, and
//! lead to finalizing its upgrade (`docs/decisions/0022-region-versions.md`).

use keyward_api::actions::Handler;
use keyward_model::KmsError;
use keyward_state::State;

use super::metrics::CallName;

const RPCS: [&str; 7] = [
    "ClusterStatus",
    "ListRoots",
    "SubmitShare",
    // The only way back after finalizing.
    "SaveSnapshot",
    // Finalizing needs every member, so a lost one must be removed.
    "RemoveNode",
    "TransferLeadership",
    "FinalizeUpgrade",
];

/// Fails unless the paused Region serves the call.
#[cold]
pub(super) fn confine(state: &State, name: CallName) -> Result<(), KmsError> {
    let is_served = match name {
        CallName::Operation(_) => false,
        CallName::Rpc(rpc) => RPCS.contains(&rpc.name),
        CallName::Action(action) => match action.handler {
            // The two-person rule can guard the RPCs.
            Handler::GetCallerIdentity
            | Handler::ListApprovals
            | Handler::ReviewRequest
            | Handler::ApproveRequest
            | Handler::DenyRequest => true,
            // Finalizing looks for roles that it would open to strangers, and somebody must correct those.
            Handler::LintPolicies => true,
            _ => {
                matches!(action.name(), "GetRole" | "UpdateAssumeRolePolicy")
                    && !state.changing_roles(state.version()).is_empty()
            }
        },
    };
    if is_served { Ok(()) } else { state.check_not_paused() }
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_name_is_that_of_an_rpc() {
        for name in super::RPCS {
            assert!(keyward_api::RPCS.iter().any(|rpc| rpc.name == name), "{name}");
        }
    }
}
