//! Calls that end although nobody waits for them any more. The trail records a cancelled call as a
//! failure, so a list that stops waiting would fill itself with its own errors.

use std::sync::Arc;

use keyward_env::{Env, RealEnv};
use tokio::sync::oneshot;

use crate::actor::Actor;
use crate::problem::Problem;
use crate::server::Console;

/// Returns the operator, for work that can outlast a request.
pub(super) async fn operator(console: &Console) -> Result<Arc<Actor>, Problem> {
    let (own, operator) = console.credentials.current().await;
    Ok(Arc::new(Actor::new(operator.or(own).ok_or_else(Problem::needs_operator)?)))
}

/// Runs `work` to its end, even if the returned future is dropped.
pub(super) async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T, Problem>> + Send + 'static,
) -> Result<T, Problem> {
    let (sender, receiver) = oneshot::channel();
    RealEnv.spawn(async move { drop(sender.send(work.await)) });
    receiver.await.map_err(Problem::unreadable)?
}
