//! The compiled policies of services' resources. A service sends the text with each request.

use std::collections::BTreeMap;

use keyward_model::{AccountId, KmsError};
use keyward_policy::PolicyKind;
use keyward_raft::NodeEnv;
use keyward_state::Document;
use parking_lot::Mutex;

use super::Identities;
use crate::digest::sha256;

/// The most memory of the compiled policies that a node keeps. A single one can take megabytes.
const CACHED_BYTES_MAX: usize = 64 << 20;

/// Compiled policies by the hash of their text, and the estimate of their memory in bytes.
#[derive(Default)]
pub(super) struct ResourcePolicies(Mutex<(BTreeMap<[u8; 32], Document>, usize)>);

impl ResourcePolicies {
    fn get(&self, hash: &[u8; 32]) -> Option<Document> {
        self.0.lock().0.get(hash).cloned()
    }

    /// Adds a policy. A full cache is emptied first.
    fn insert(&self, hash: [u8; 32], document: Document) {
        let bytes = document.memory_bytes();
        let mut cached = self.0.lock();
        let evicted = (cached.1 + bytes > CACHED_BYTES_MAX).then(|| std::mem::take(&mut *cached));
        if cached.0.insert(hash, document).is_none() {
            cached.1 += bytes;
        }
        // Freeing takes long, so it must not hold the lock.
        drop(cached);
        drop(evicted);
    }
}

impl<E: NodeEnv> Identities<E> {
    /// Compiles the policy of a service's resource, unless this node has it.
    pub(super) async fn resource_policy(
        &self,
        payer: AccountId,
        text: &str,
    ) -> Result<Document, KmsError> {
        let hash = sha256(text.as_bytes());
        if let Some(document) = self.resource_policies.get(&hash) {
            return Ok(document);
        }
        let source = (PolicyKind::Resource, "resource policy", text);
        let document = self.host.costly_decisions.parse(self.host.env(), payer, source).await?;
        self.resource_policies.insert(hash, document.clone());
        Ok(document)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_keeps_many_small_policies_and_few_large_ones() {
        let kept = |values: usize| {
            let text = format!(
                r#"{{"Statement":{{"Effect":"Deny","Principal":"*","Action":"*","Resource":"*",
                "Condition":{{"StringLike":{{"a:b":[{}1]}}}}}}}}"#,
                "1,".repeat(values)
            );
            let document = Document::parse(PolicyKind::Resource, "policy", &text).unwrap();
            let cache = ResourcePolicies::default();
            let insert = |number| {
                cache.insert([number; 32], document.clone());
                assert!(cache.get(&[number; 32]).is_some());
                cache.0.lock().0.len()
            };
            (0..200).map(insert).max().unwrap()
        };
        assert_eq!((kept(10), kept(10_000)), (200, 19));
    }
}
