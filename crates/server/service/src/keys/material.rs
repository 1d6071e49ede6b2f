//! Unseals key material for the calls that use it.

use std::sync::Arc;

use keyward_hsm::{BackingKey, HsmError};
use keyward_model::{ErrorCode, KmsError, Origin, Reason};
use keyward_raft::NodeEnv;
use keyward_state::{Key, Material};

use super::Keys;
use super::context::CallContext;
use crate::errors::{hsm_error, internal_error};

impl<E: NodeEnv> Keys<E> {
    /// Returns the unsealed key material, from the HSM's cache or from its sealed token.
    pub(crate) async fn backing_key(
        &self,
        ctx: &CallContext<'_>,
        key: &Key,
        material: &Material,
    ) -> Result<Arc<BackingKey>, KmsError> {
        let cached = self.host.hsm.cached_key(key.key_type.spec, &material.id);
        // Deleted imported material stays in the cache until the next round of eviction.
        match cached.filter(|cached| cached.key_id() == key.id && key.has_token(&material.id)) {
            Some(key) => Ok(key),
            // Boxed: rare, and larger than the rest of a call.
            None => Box::pin(self.unseal(ctx, key, material)).await,
        }
    }

    /// Unseals the key material from its sealed token.
    async fn unseal(
        &self,
        ctx: &CallContext<'_>,
        key: &Key,
        material: &Material,
    ) -> Result<Arc<BackingKey>, KmsError> {
        let not_imported = || {
            let (id, arn) = (material.id, ctx.resolver().arn(key));
            let message =
                format!("key material {id} of {} is pending import in this Region", arn.as_str());
            KmsError::new(ErrorCode::KMSInvalidStateException, message)
                .because(Reason::PendingImport)
        };
        if !key.has_token(&material.id) {
            return Err(not_imported());
        }
        let token = self
            .host
            .node
            .token(material.id)
            .await
            .map_err(|error| internal_error("failed to read a sealed token", &error))?
            .ok_or_else(|| match key.key_type.origin {
                // The material was deleted after this call began.
                Origin::External => not_imported(),
                _ => internal_error("a sealed token is missing", &material.id),
            })?;
        let token = keyward_hsm::SealedToken::from_bytes(token);
        let domain_key = token
            .domain_key_id()
            .ok_or_else(|| internal_error("a sealed token is damaged", &material.id))?;
        self.host.open_domain_key(ctx.state, domain_key).await?;
        let (hsm, node) = (Arc::clone(&self.host.hsm), Arc::clone(&self.host.node));
        let is_generated_here =
            key.key_type.origin == Origin::Generated && !key.id.is_multi_region();
        let (spec, key, material) = (key.key_type.spec, key.id, material.id);
        let unseal = move || {
            let unsealed = hsm.unseal(key, material, &token)?;
            if is_generated_here {
                unsealed.note_sound();
            }
            // The material may have been deleted meanwhile, after it was evicted from memory. And a
            // malicious Region can replicate a key whose material has another spec.
            let has_spec = unsealed.spec() == spec;
            if !has_spec || !node.state().has_token(&key, &material) {
                hsm.evict(&material);
            }
            has_spec.then_some(unsealed).ok_or(HsmError::WrongKeySpec)
        };
        self.compute(ctx, spec, unseal).await?.map_err(|e| hsm_error(&e))
    }
}
