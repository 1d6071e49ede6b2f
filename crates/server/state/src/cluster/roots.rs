//! Roots and domain keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::{DomainKeyId, ErrorCode, KmsError, NodeId, Reason};
use keyward_sealed::{RootCopy, RootId, SealedDomainKey};

use super::rows::{DomainKey, RegionFacts, Root};
use crate::cluster::ClusterPart;
use crate::cluster::rows::{DomainKeysTable, RootsTable};
use crate::outcome::{DONE, Outcome};
use crate::tx::Tx;

/// The most roots of one node.
const ROOTS_PER_NODE_MAX: usize = keyward_sealed::ROOTS_MAX;

impl Tx<'_, ClusterPart> {
    pub(crate) fn register_root(&mut self, root: &RootId, node: NodeId) -> Outcome {
        if let Some(known) = self.state.roots.get(root) {
            if known.node == node {
                return DONE;
            }
            return Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                format!("root {root} belongs to node {}: a root is never shared", known.node),
            ));
        }
        self.state.root_kinds.check(root.provider())?;
        if self.state.roots_of(node).count() >= ROOTS_PER_NODE_MAX {
            return Err(KmsError::new(
                ErrorCode::LimitExceededException,
                format!("node {node} has {ROOTS_PER_NODE_MAX} roots, the most allowed"),
            ));
        }
        self.add_root(Root { id: root.clone(), node });
        DONE
    }

    pub(crate) fn remove_node_roots(&mut self, node: NodeId) -> Outcome {
        // The node's id is never given to another node.
        let mut counters = BTreeMap::clone(&self.state.counters);
        counters.entry(node).or_default();
        self.put_counters(counters);
        let roots: Vec<Root> = self.state.roots_of(node).cloned().collect();
        if roots.len() == self.state.roots.len() && !roots.is_empty() {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                format!(
                    "node {node} has the last root: without that root no key can be opened again"
                ),
            ));
        }
        for root in roots {
            self.delete_root(&root);
        }
        self.remove_node_certificate(node);
        DONE
    }

    pub(crate) fn remove_registered_root(&mut self, id: &RootId) -> Outcome {
        let Some(root) = self.state.roots.get(id).cloned() else { return DONE };
        let others: Vec<RootId> = self
            .state
            .roots_of(root.node)
            .filter(|other| other.id != *id)
            .map(|other| other.id.clone())
            .collect();
        if others.is_empty() {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                format!("{id} is the last root of node {}: add another one first", root.node),
            )
            .because(Reason::LastRoot));
        }
        let missing = self.state.domain_keys.values().find(|key| {
            let copies = &key.sealed.copies;
            copies.iter().any(|copy| copy.root == *id)
                && copies.iter().all(|copy| !others.contains(&copy.root))
        });
        if let Some(key) = missing {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                format!(
                    "no other root of node {} has a copy of domain key {} yet: try again when `keyward \
                     root list` shows one",
                    root.node, key.sealed.id
                ),
            ));
        }
        self.delete_root(&root);
        DONE
    }

    pub(crate) fn delete_root(&mut self, root: &Root) {
        let keys: Vec<DomainKey> =
            self.state.domain_keys.values().map(|k| DomainKey::clone(k)).collect();
        for mut key in keys {
            let before = key.sealed.copies.len();
            key.sealed.copies.retain(|copy| copy.root != root.id);
            if key.sealed.copies.is_empty() {
                // No node can open this key any more. Nothing is sealed under it, because it was
                // never active: a key becomes active only when each node has a copy.
                self.remove_domain_key(key.sealed.id);
            } else if key.sealed.copies.len() < before {
                self.put_domain_key(key);
            }
        }
        self.remove_root(root);
    }

    pub(crate) fn add_domain_key(&mut self, sealed: &SealedDomainKey) -> Outcome {
        if self.state.domain_keys.contains_key(&sealed.id) {
            return DONE;
        }
        // A root that was removed meanwhile must not be able to open the key. A new root gets its
        // copy once the root is registered.
        let mut sealed = sealed.clone();
        sealed.copies.retain(|copy| self.state.roots.contains_key(&copy.root));
        if sealed.copies.is_empty() {
            return Err(KmsError::new(
                ErrorCode::AccessDeniedException,
                format!("domain key {} is sealed for no registered root", sealed.id),
            ));
        }
        self.put_domain_key(DomainKey { sealed, created: self.now });
        DONE
    }

    fn known_domain_key(&self, id: DomainKeyId) -> Result<DomainKey, KmsError> {
        self.state.domain_keys.get(&id).map(|k| DomainKey::clone(k)).ok_or_else(|| {
            KmsError::new(ErrorCode::NotFoundException, format!("domain key {id} does not exist"))
        })
    }

    pub(crate) fn add_root_copy(&mut self, id: DomainKeyId, copy: &RootCopy) -> Outcome {
        let mut key = self.known_domain_key(id)?;
        if !self.state.roots.contains_key(&copy.root) {
            return Err(KmsError::new(
                ErrorCode::AccessDeniedException,
                format!("root {} is not registered: an operator adds its node first", copy.root),
            ));
        }
        if key.sealed.copies.iter().all(|known| known.root != copy.root) {
            key.sealed.copies.push(copy.clone());
            self.put_domain_key(key);
        }
        DONE
    }

    pub(crate) fn activate_domain_key(&mut self, id: DomainKeyId) -> Outcome {
        let key = self.known_domain_key(id)?;
        // One copy per node is enough: the node's other roots get theirs when they are reachable.
        if let Some(node) = self.state.node_without(&key.sealed) {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                format!("node {node} has no copy of domain key {id} yet"),
            ));
        }
        let Some(facts) = self.state.region.as_deref() else { return DONE };
        let facts = RegionFacts { active_domain_key: id, ..facts.clone() };
        self.put_region(facts);
        DONE
    }

    pub(crate) fn remove_domain_key(&mut self, id: keyward_model::DomainKeyId) {
        self.batch.delete::<DomainKeysTable>(&id);
        Arc::make_mut(&mut self.state.rows.domain_keys).remove(&id);
    }

    pub(crate) fn remove_root(&mut self, root: &Root) {
        self.batch.delete::<RootsTable>(&root.id);
        Arc::make_mut(&mut self.state.rows.roots).remove(&root.id);
        self.forget_disk(root);
    }
}
