//! The names that items had before version 0.1.0 (`docs/reference/earlier-versions.md`).

use std::sync::Arc;

use crate::{CallError, Client, RegionalClient};

pub use crate::connection::Retry as Repeat;
pub use crate::failover::region_independent_key_id as in_any_region;

impl RegionalClient {
    /// The old name of [`RegionalClient::skipped_regions`].
    #[doc(hidden)]
    #[must_use]
    pub fn passed_over(&self) -> Vec<&str> {
        self.skipped_regions()
    }

    /// The old name of [`RegionalClient::call`].
    #[doc(hidden)]
    pub async fn anywhere<T, F, Fut>(&self, call: F) -> Result<(T, &str), CallError>
    where
        F: Fn(Arc<Client>) -> Fut,
        Fut: Future<Output = Result<T, CallError>>,
    {
        self.call(call).await
    }
}
