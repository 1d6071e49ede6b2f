//! The TLS keys that nodes have replaced (`docs/decisions/0042-sealed-node-keys.md`).

use std::sync::Arc;

use keyward_model::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::cluster::ClusterPart;
use crate::codec;
use crate::ids::Fingerprint;
use crate::outcome::{DONE, Outcome};
use crate::tables::meta_row;
use crate::tx::Tx;

/// The most replacements that the state keeps. A node replaces its key at one upgrade, and otherwise
/// together with the authority, after which the former key has no accepted certificate anyway.
const KEY_REPLACEMENTS_MAX: usize = 256;

/// A node's change to another TLS key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyReplacement {
    /// The node.
    #[serde(with = "codec::Requires::<19>")]
    pub node: NodeId,
    /// SHA-256 of the former public key.
    pub former: Fingerprint,
    /// SHA-256 of the new public key.
    pub next: Fingerprint,
    /// The number of the replacement of secrets that has asked for it.
    pub secrets: Option<u64>,
    /// SHA-256 of the certificate of the authority that has certified the former key, if that was
    /// still the Region's.
    pub authority: Option<Fingerprint>,
    /// When the last certificate of the former key expires.
    pub not_after: Timestamp,
    /// Whether the node uses the new key. Until then members accept both, and afterwards only the new one.
    pub is_complete: bool,
}

meta_row! {
    KeyReplacementsRow: "key_replacements" in cluster::ClusterPart, since SEALED_NODE_KEYS, backup AtOnce;
    fn put_key_replacements(Vec<KeyReplacement>) =
        |part, row| part.rows.key_replacements = Arc::new(row)
}

impl ClusterPart {
    /// Returns the replacement that a node has announced, and not completed.
    #[must_use]
    pub fn open_key_replacement(&self, node: NodeId) -> Option<&KeyReplacement> {
        self.key_replacements.iter().find(|it| it.node == node && !it.is_complete)
    }

    /// Returns the replacements that a node has completed.
    pub fn replaced_keys(&self, node: NodeId) -> impl Iterator<Item = &KeyReplacement> {
        self.key_replacements.iter().filter(move |it| it.node == node && it.is_complete)
    }
}

impl Tx<'_, ClusterPart> {
    /// Records a replacement, in the place of the node's open one.
    pub(crate) fn record_key_replacement(&mut self, replacement: &KeyReplacement) -> Outcome {
        let node = replacement.node;
        // The node may have been removed, or may have sent the command twice.
        if self.state.roots_of(node).next().is_none()
            || self.state.replaced_keys(node).any(|it| it.former == replacement.former)
        {
            return DONE;
        }
        let mut all = Vec::clone(&self.state.key_replacements);
        all.retain(|it| it.node != node || it.is_complete);
        all.push(replacement.clone());
        all.drain(..all.len().saturating_sub(KEY_REPLACEMENTS_MAX));
        self.put_key_replacements(all);
        DONE
    }
}
