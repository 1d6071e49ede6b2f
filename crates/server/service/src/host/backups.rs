//! Waiting for a backup job (`docs/decisions/0037-continuous-backup.md`).

use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_model::{ErrorCode, KeyId, KeyMaterialId, KmsError};
use keyward_raft::NodeEnv;
use keyward_state::{BackupCommand, Command, State};

use super::Host;

/// The longest wait for a job.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The wait for a job that has left a change unconfirmed for [`OVERDUE_MS`].
const WAIT_IF_OVERDUE: Duration = Duration::from_millis(250);
const OVERDUE_MS: i64 = 10_000;
/// A job that has confirmed a change this recently counts as running.
const RECENT_MS: i64 = 1000;

fn no_backup(state: &State) -> KmsError {
    let cause = match state.recovery_key {
        Some(_) => {
            "no backup job has confirmed a change in time, so the job or its store is down or slow"
        }
        None => "the Region has no recovery key, without which no backup counts",
    };
    let message = format!(
        "new key material must be in a backup before it is used, and {cause}. Try again; an operator \
         can see more with `keyward backup status`"
    );
    KmsError::new(ErrorCode::DependencyTimeoutException, message)
}

impl<E: NodeEnv> Host<E> {
    /// Proposes a command about backups. It is never the change of the running call.
    pub(crate) async fn change_backup(
        &self,
        deadline: Duration,
        command: BackupCommand,
    ) -> Result<(), KmsError> {
        self.propose(deadline, self.random(), None, Command::Backup(command)).await.map(drop)
    }

    /// Waits until jobs have brought about a state. The call keeps half of its time for the rest.
    pub(crate) async fn await_backup(
        &self,
        deadline: Duration,
        is_stored: impl Fn(&State) -> bool,
    ) -> Result<(), KmsError> {
        let is_overdue = self.node.state().journal().changes.age_ms(self.node.region_now())
            > OVERDUE_MS
            && self.node.state().journal().is_required;
        let wait = if is_overdue { WAIT_IF_OVERDUE } else { WAIT_MAX };
        match self.node.wait_for(wait.min(self.remaining(deadline) / 2), is_stored).await {
            true => Ok(()),
            false => Err(no_backup(&self.node.state())),
        }
    }

    /// Waits until the backup rule allows the use of a material that this node has.
    pub(crate) async fn await_material(
        &self,
        deadline: Duration,
        key: KeyId,
        material: KeyMaterialId,
    ) -> Result<(), KmsError> {
        let is_stored =
            |state: &State| !state.awaits_backup(key, &material) || on(Bug::UsedBeforeStored);
        self.await_backup(deadline, is_stored).await
    }

    /// Waits until a job confirms a change. Makes an empty one unless a call waits already.
    pub(crate) async fn probe_backup(&self, deadline: Duration) -> Result<(), KmsError> {
        let journal = std::sync::Arc::clone(self.node.state().journal());
        if journal.awaited <= journal.changes.stored {
            let probed = self.change_backup(deadline, BackupCommand::Probe).await;
            probed.map_err(|_| super::no_change())?;
        }
        let wanted = journal.awaited.max(journal.changes.stored + 1);
        self.await_backup(deadline, |state| state.journal().changes.stored >= wanted).await
    }

    /// Fails if the backup rule is on, and no job is running.
    pub(crate) async fn require_backup_job(
        &self,
        state: &State,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        let journal = state.journal();
        let is_recent = |at: keyward_model::Timestamp| self.node.region_now().0 - at.0 < RECENT_MS;
        let is_running =
            || journal.confirmed.is_some_and(is_recent) && journal.base <= journal.changes.stored;
        match !journal.is_required || is_running() {
            true => Ok(()),
            false => Box::pin(self.probe_backup(deadline)).await,
        }
    }
}
