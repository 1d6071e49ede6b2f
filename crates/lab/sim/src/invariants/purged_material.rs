//! **Deleted keys leave the disks** (`docs/decisions/0010-purging-deleted-keys.md`). Once every
//! node has reported that it has purged a deleted key, the key's sealed material is in no file of
//! any running node: not in the state, not in the log, and not in overwritten parts of either.

use std::collections::BTreeMap;

use keyward_model::{KeyMaterialId, NodeId};
use keyward_state::{Store, Table};

use crate::cluster::Cluster;
use crate::reference_model::ReferenceModel;

/// How many bytes of a token are searched for. They come from its middle, which is random.
const SEARCHED_BYTES: usize = 24;

/// All sealed tokens that were seen so far.
#[derive(Debug, Default)]
pub struct PurgedMaterial {
    tokens: BTreeMap<KeyMaterialId, Vec<u8>>,
    /// The machines whose tokens have all been collected. Their node, its last applied entry and
    /// the number of known keys at that time show whether there can be new tokens.
    all_seen: BTreeMap<usize, (NodeId, u64, usize)>,
}

impl PurgedMaterial {
    /// Collects the tokens of existing keys.
    pub(super) fn collect_tokens(&mut self, cluster: &Cluster, model: &ReferenceModel) {
        for index in cluster.machines() {
            let Some(running) = cluster.running(index) else { continue };
            let (state, store) = (running.kms.node().state(), cluster.state_store(index));
            let seen = (cluster.id(index), state.applied, model.keys.len());
            if self.all_seen.get(&index) == Some(&seen) {
                continue;
            }
            let mut all = true;
            for key in &model.keys {
                let Some(key) = key.id.parse().ok().and_then(|id| state.key(&id)) else { continue };
                for material in &key.materials {
                    if self.tokens.contains_key(&material.id) {
                        continue;
                    }
                    match store.get(Table::Tokens, material.id.bytes()) {
                        Ok(Some(token)) => drop(self.tokens.insert(material.id, token)),
                        _ => all = false,
                    }
                }
            }
            if all {
                self.all_seen.insert(index, seen);
            }
        }
    }

    /// Searches all disks for tokens of deleted keys, after every node has reported that it holds
    /// none.
    pub(super) fn check_final(&self, cluster: &Cluster, model: &mut ReferenceModel) {
        for index in cluster.machines() {
            let Some(running) = cluster.running(index) else { continue };
            let (state, purged) = (running.kms.node().state(), running.kms.node().status().purged);
            let disks = [("state", cluster.state_store(index)), ("log", cluster.log_store(index))];
            // The node may have deleted more keys since its report. Their numbers are higher.
            for tombstone in state.deleted_after(0).filter(|tomb| tomb.number <= purged) {
                for material in &tombstone.materials {
                    let Some(token) = self.tokens.get(material) else { continue };
                    let middle = &token[(token.len() - SEARCHED_BYTES) / 2..][..SEARCHED_BYTES];
                    for (name, disk) in &disks {
                        if disk.holds(middle) {
                            let (node, key) = (cluster.id(index), tombstone.key);
                            model.add_violation(format!(
                                "NOT PURGED: the {name} of node {node} holds the sealed material of key {key}"
                            ));
                        }
                    }
                    if running
                        .kms
                        .hsm()
                        .cached_key(keyward_model::KeySpec::SymmetricDefault, material)
                        .is_some()
                    {
                        let (node, key) = (cluster.id(index), tombstone.key);
                        model
                            .add_violation(format!("NOT PURGED: key {key} is open on node {node}"));
                    }
                }
            }
        }
    }
}
