//! What the backup rule means for the calls that create and use keys.

use keyward_api::Operation;
use keyward_model::{KeyState, KmsError};
use keyward_raft::NodeEnv;
use keyward_state::{BackupCommand, Key};

use super::Keys;
use super::context::CallContext;
use crate::host::invocation::call_id;

/// Returns whether an operation only opens or checks what exists already. Any other one waits for the
/// backup of the material that it uses.
const fn only_opens(operation: Operation) -> bool {
    matches!(
        operation,
        Operation::Decrypt | Operation::Verify | Operation::VerifyMac | Operation::Decapsulate
    )
}

impl<E: NodeEnv> Keys<E> {
    /// Waits until the call may use the current material of a key.
    pub(super) async fn await_current_material(
        &self,
        ctx: &CallContext<'_>,
        key: &Key,
    ) -> Result<(), KmsError> {
        let material = key.current_material().id;
        if ctx.state.awaits_backup(key.id, &material) && !only_opens(ctx.operation) {
            Box::pin(self.host.await_material(ctx.deadline, key.id, material)).await?;
        }
        Ok(())
    }

    /// Completes CreateKey, or a retry of it, once the key is in a backup. If that takes too long, the
    /// key is disabled until a retry succeeds.
    pub(super) async fn await_new_key(
        &self,
        ctx: &CallContext<'_>,
        key: &Key,
    ) -> Result<(), KmsError> {
        let (host, material) = (&self.host, key.current_material().id);
        if let Err(error) = host.await_material(ctx.deadline, key.id, material).await {
            let suspend = BackupCommand::SuspendKey { key: key.id, call: call_id() };
            host.change_backup(ctx.deadline, suspend).await.map_err(|_| unknown(key, &error))?;
            let state = host.state_after_change(ctx.deadline).await?;
            // The confirmation may have come first after all.
            if state.key(&key.id).is_some_and(|key| key.state == KeyState::Enabled) {
                return Ok(());
            }
            let message = format!(
                "{}. Key {} was created and is disabled, unless the SDK's retry of this call succeeds",
                error.message, key.id
            );
            return Err(KmsError::new(error.code, message));
        }
        // Another attempt of the call may have given up while this one waited.
        let is_disabled =
            host.node.state().key(&key.id).is_some_and(|it| it.state == KeyState::Disabled);
        match call_id().filter(|_| is_disabled) {
            Some(call) => host.change_backup(ctx.deadline, BackupCommand::ResumeKey(call)).await,
            None => Ok(()),
        }
    }
}

fn unknown(key: &Key, cause: &KmsError) -> KmsError {
    KmsError::unknown_outcome(format!("key {} was created, but {}", key.id, cause.message))
}
