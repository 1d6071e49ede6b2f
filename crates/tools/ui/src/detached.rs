//! Work that ends although nobody waits for it any more. Otherwise a change of several calls could
//! stay half done, and the audit trail would record each cancelled call as a failure.

use keyward_env::{Env, RealEnv};
use tokio::sync::oneshot;

use crate::problem::Problem;

/// Runs `work` to its end, even if the returned future is dropped.
pub(crate) async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T, Problem>> + Send + 'static,
) -> Result<T, Problem> {
    let (sender, receiver) = oneshot::channel();
    RealEnv.spawn(async move { drop(sender.send(work.await)) });
    receiver.await.map_err(Problem::unreadable)?
}
