//! The backup rule: operators set it, and the confirmations of jobs release the material that waits.

use std::sync::Arc;

use keyward_model::KmsError;
use keyward_raft::NodeEnv;
use keyward_state::{BackupCommand, Journal, JournalPosition, Lookup, State};

use super::Cluster;
use super::last_backup::check_text;
use crate::access::call::OperatorCall;
use crate::access::call::require_job;
use crate::errors::{internal_error, invalid_state};

/// Under the rule, an idle Region makes a change this often, so that a dead job raises the alert.
const IDLE_PROBE_MS: i64 = 5 * 60_000;

impl<E: NodeEnv> Cluster<E> {
    /// Turns the rule on or off. Once it has turned it on, all material is in a backup, or waits.
    pub async fn set_backup_rule(
        &self,
        call: OperatorCall,
        is_required: bool,
        reason: &str,
    ) -> Result<(), KmsError> {
        if !is_required || !reason.is_empty() {
            check_text("Reason", reason.trim())?;
        }
        if is_required && !call.state.journal().is_required && call.state.recovery_key.is_some() {
            self.host.probe_backup(call.deadline).await.map_err(|_| {
                invalid_state(
                    "no backup job has confirmed a change in time, so the rule stays off: start \
                     `keyward backup run --follow`, and wait until it has stored its snapshot"
                        .to_owned(),
                )
            })?;
        }
        self.host.change_backup(call.deadline, BackupCommand::SetRule(is_required)).await?;
        tracing::warn!(by = %call.caller.principal, enabled = is_required, "the backup rule was set");
        if !is_required {
            return Ok(());
        }
        let last = self.host.state_after_change(call.deadline).await?.journal().changes.total;
        let stored =
            self.host.await_backup(call.deadline, |it| it.journal().changes.stored >= last);
        stored.await.map_err(|_| {
            let why = "the rule is on, but no job has confirmed that. Keys of the last seconds may \
                       be in use without a backup: see `keyward backup status`";
            invalid_state(why.to_owned())
        })
    }

    /// Returns the latest state, and why new material cannot be used now, if that is so.
    pub async fn backup_status(
        &self,
        call: OperatorCall,
    ) -> Result<(Arc<State>, Option<&'static str>), KmsError> {
        let blocked = match (call.state.journal().is_required, &call.state.recovery_key) {
            (false, _) => None,
            (true, None) => Some("the Region has no recovery key"),
            (true, Some(_)) => (self.host.probe_backup(call.deadline).await.is_err())
                .then_some("no job confirms changes, so the job or its store is down or slow"),
        };
        Ok((self.host.node.state(), blocked))
    }

    /// Records that a store can restore the state at a position.
    pub async fn confirm_backup(
        &self,
        call: OperatorCall,
        position: JournalPosition,
    ) -> Result<(), KmsError> {
        require_job(&call)?;
        let confirmation = match self.look_up(&call, position).await? {
            Lookup::Passed(confirmation) => confirmation,
            // The store is far behind, and the next snapshot confirms more.
            Lookup::Forgotten => return Ok(()),
            Lookup::Unknown => {
                let number = position.number;
                return Err(invalid_state(format!(
                    "this Region has not made that change {number}: store a new snapshot"
                )));
            }
        };
        if position.number <= call.state.journal().changes.stored {
            return Ok(());
        }
        self.host.change_backup(call.deadline, BackupCommand::Confirm(confirmation)).await
    }

    /// Looks for a position in the journal, also among the changes that only other nodes have applied.
    pub(super) async fn look_up(
        &self,
        call: &OperatorCall,
        position: JournalPosition,
    ) -> Result<Lookup, KmsError> {
        self.catch_up_with(call, position).await?;
        let found = self.host.node.read_consistent(move |rows, _| Journal::look_up(rows, position));
        found.await.map_err(|error| internal_error("failed to read the journal", &error))
    }

    /// As the leader, makes a change for the jobs if they have had none for a while.
    pub(crate) async fn probe_idle_backup(&self, state: &State) -> Result<(), KmsError> {
        let Journal { is_required, changes, confirmed, .. } = **state.journal();
        let is_old =
            || confirmed.is_some_and(|at| self.host.node.region_now().0 - at.0 > IDLE_PROBE_MS);
        if is_required && changes.unstored() == 0 && is_old() {
            self.host.change_backup(self.host.step_deadline(), BackupCommand::Probe).await?;
        }
        Ok(())
    }
}
