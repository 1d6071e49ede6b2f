//! Voids the requests that a command has outdated.

use keyward_model::{KmsError, RegionVersion};

use crate::command::Command;
use crate::identities::apply::approvals::has_same_policies;
use crate::ids::CallId;
use crate::outcome::{ApprovalStatus, Outcome, VoidCause};
use crate::state::State;
use crate::tx::Tx;

impl Tx<'_, State> {
    /// Makes the change of a call, and removes the approval that the call has used. Other changes can come
    /// between that use and this command, and may have voided the approval.
    pub(super) fn run_as_approved(&mut self, call: CallId, command: &Command) -> Outcome {
        let used = self.state.approvals().values().find(|one| one.used_by == Some(call)).cloned();
        let Some(used) = used else { return self.run_within_budgets(command) };
        if let ApprovalStatus::Void(cause) = used.status {
            return Err(KmsError::access_denied(format!(
                "request {} is void because {}: ask again by repeating the call",
                used.id,
                cause.text()
            )));
        }
        let reply = self.run_within_budgets(command)?;
        self.identities().remove_approvals(|one| one.used_by == Some(call));
        Ok(reply)
    }

    /// Returns the state for [`Self::void_outdated_approvals`], if a command could outdate a request.
    pub(crate) fn state_under_review(&self) -> Option<State> {
        let mut all = self.state.approvals().values();
        (self.state.version() >= RegionVersion::VOID_REQUESTS
            && all.any(|one| one.status.is_live()))
        .then(|| self.state.clone())
    }

    /// Voids the requests whose review would differ from that in the state `before`.
    pub(crate) fn void_outdated_approvals(&mut self, before: &State) {
        let after = self.state.clone();
        // Finding those whom a policy concerns reads all entities of an account.
        let (was, is) = (before.entities(), after.entities());
        let has_other_entities =
            is.iter().any(|(home, is)| was.get(home).is_none_or(|was| !was.rows.ptr_eq(&is.rows)));
        let changed = has_other_entities.then(|| before.with_other_policies(&after));
        self.identities().void_approvals(VoidCause::Outdated, |one| {
            let asked = one.asked();
            before.effects(&asked) != after.effects(&asked)
                || !has_same_policies([before, &after], one)
                || (has_other_entities
                    && (before.concerned_by(&asked) != after.concerned_by(&asked)
                        || before.named_by(&asked) != after.named_by(&asked)))
                || changed.as_ref().is_some_and(|all| before.changes_statement_for(&asked, all))
                || before.has_other_grantees(&after, &asked)
        });
    }
}
