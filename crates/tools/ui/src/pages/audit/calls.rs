//! Provides the operator that makes the calls of the searches and the verification.

use std::sync::Arc;

use crate::actor::Actor;
use crate::problem::Problem;
use crate::server::Console;

/// Returns the operator, for work that can outlast a request.
pub(super) async fn operator(console: &Console) -> Result<Arc<Actor>, Problem> {
    let (own, operator) = console.credentials.current().await;
    Ok(Arc::new(Actor::new(operator.or(own).ok_or_else(Problem::needs_operator)?)))
}
