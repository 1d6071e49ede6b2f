//! The quota of a custom key store. It is taken after authorization, so that callers who may not
//! use a store cannot exhaust it.

use keyward_api::{Operation, Plane, Request};
use keyward_model::{CustomKeyStoreId, KmsError};
use keyward_raft::NodeEnv;

use super::context::{CallContext, PermittedKey};
use crate::quota::Quotas;

/// Returns the stores that a call uses. Only ReEncrypt can have two.
pub(crate) fn stores_of(ctx: &CallContext<'_>) -> [Option<CustomKeyStoreId>; 2] {
    let of = |key: &Option<PermittedKey>| Some(key.as_ref()?.key.store.as_ref()?.store);
    match &***ctx.request {
        Request::GenerateRandom(request) => {
            let own = |id| ctx.state.own_key_store(ctx.requester.account(), id).ok();
            [request.custom_key_store_id.as_deref().and_then(own).map(|store| store.id), None]
        }
        _ if ctx.operation.plane() == Plane::Use => [of(&ctx.key), of(&ctx.ciphertext_key)],
        _ => [None, None],
    }
}

/// Takes one token of each store, and notes the first store for the audit record.
pub(crate) async fn take<E: NodeEnv>(
    quotas: &Quotas<E>,
    ctx: &CallContext<'_>,
    [first, second]: [Option<CustomKeyStoreId>; 2],
) -> Result<(), KmsError> {
    for store in first.into_iter().chain(second.filter(|_| second != first)) {
        ctx.request.key_store.get_or_init(|| store);
        // Verify needs only the stored public key.
        if ctx.operation != Operation::Verify {
            quotas.throttle_store(ctx.state, store, ctx.deadline).await?;
        }
    }
    Ok(())
}
