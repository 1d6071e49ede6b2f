//! Adds and replaces this node's roots of the kind `peers`, and reports what weakens its roots.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keyward_hsm::{HsmError, ROOTS_MAX, RootId, RootKind, RootProvider};
use keyward_model::KmsError;
use keyward_model::root_kinds::{FILE, PEERS};
use keyward_raft::{Member, NodeEnv};
use keyward_splits::{Splits, View};
use keyward_state::{Purpose, RegionVersion, State};

use super::Cluster;
use super::splits::REFRESH_INTERVAL;
use super::status::STATUS_TIMEOUT;
use crate::errors::invalid_state;

const SPEC: &str = "provider = \"peers\"";

/// Fails unless a new root may be of the kind `peers`.
pub(super) fn check_peers_possible(state: &State) -> Result<(), KmsError> {
    state.version().require(RegionVersion::PEER_ROOTS, "a root of the kind peers")?;
    // The replacement of secrets ends with a new recovery key, and may first need a new node.
    if state.recovery_key.is_none() && state.open_replacement().is_none() {
        return Err(KmsError::validation(
            "a root of the kind peers needs a recovery key, which unlocks a node that has lost all others: run \
             `keyward recovery-key create FILE`, and `keyward recovery-key set FILE.pub`",
        ));
    }
    Ok(())
}

/// Returns the kind of root for a joining machine whose operator names none.
pub(super) fn default_root(state: &State) -> Option<&'static str> {
    let is_production = state.region.as_ref().is_some_and(|it| it.purpose == Purpose::Production);
    let kinds = [
        (PEERS, is_production && check_peers_possible(state).is_ok()),
        (FILE, state.accepts_file_roots()),
    ];
    let mut allowed = kinds.into_iter().filter(|it| it.1).map(|it| it.0);
    allowed.find(|kind| state.check_joining_root(kind).is_ok())
}

/// Returns whether a former recovery key or an exposed secret may open a root.
fn is_outdated(root: &RootId, state: &State, view: &View) -> bool {
    let current = state.recovery_key.as_ref().map(|it| &it.public_key);
    state.disks.distrusted_roots.contains(root)
        || view.first_recovery_keys.get(root).is_some_and(|first| Some(first) != current)
        || view.roots.iter().all(|it| it.identity() != root)
}

impl<E: NodeEnv> Cluster<E> {
    pub(super) fn recorded_peer_roots(&self) -> Vec<RootId> {
        let recorded = self.roots.list().into_iter().map(|it| it.id);
        recorded.filter(|id| RootKind::Peers.is_of(id)).collect()
    }

    /// Generates a root, and records it once every member has a pad for it. So each holder unlocks all recorded roots.
    pub(super) async fn add_peer_root(&self) -> Result<Arc<dyn RootProvider>, String> {
        let _owner = self.splits.owner.lock().await;
        let (state, members) = (self.host.node.state(), self.other_members());
        if self.roots.list().len() >= ROOTS_MAX {
            return Err(HsmError::TooManyRoots { roots_max: ROOTS_MAX }.to_string());
        }
        if members.is_empty() && state.recovery_key.is_none() {
            return Err("no other node and no recovery key could unlock this node".to_owned());
        }
        for member in &members {
            if self.host.node.status_of(member, STATUS_TIMEOUT * 4).await.is_none() {
                return Err(format!(
                    "node {0} does not respond, and each member needs a half of the new root: start it, or remove \
                     it (`keyward cluster remove {0}`)",
                    member.node
                ));
            }
        }
        let recorded = self.recorded_peer_roots();
        self.change_splits(move |it| it.keep_roots(&recorded).and_then(|()| it.add_root())).await?;
        self.seal_for_recovery().await?;
        let given = join_all(members.iter().map(|it| self.refresh_split(it))).await;
        for (Member { node, .. }, given) in members.iter().zip(given) {
            given.map_err(|why| {
                format!("node {node} has not stored its half of the new root: {why}")
            })?;
        }
        self.change_splits(Splits::erase_partial_masks).await?;
        self.roots.add(SPEC.to_owned(), Vec::new()).await
    }

    /// Takes the next step of replacing an outdated root.
    pub(super) async fn replace_peer_root(&self) -> Result<(), KmsError> {
        let Some(view) = self.split_view() else { return Ok(()) };
        let (state, recorded) = (self.host.node.state(), self.recorded_peer_roots());
        // A node that runs on another root may still be unlocked.
        let is_due = |root: &&RootId| match view.roots.is_empty() {
            true => state.disks.distrusted_roots.contains(*root),
            false => is_outdated(root, &state, &view),
        };
        let outdated = Vec::from_iter(recorded.iter().filter(is_due));
        if outdated.is_empty() || state.is_paused() || !state.has_admitted(self.host.node.id()) {
            return Ok(());
        }
        let can_add = !view.roots.is_empty()
            && state.root_kinds.check(PEERS).is_ok()
            && (state.recovery_key.is_some() || !self.other_members().is_empty());
        // Otherwise the node does without this root, if it has another one.
        if recorded.len() == 1 && can_add {
            let added = self.add_peer_root().await.map_err(invalid_state)?;
            return self.use_new_root(added).await.map(drop);
        }
        let mut result = Ok(());
        for root in outdated {
            result = self.remove_own_root(root.clone()).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Says why this node might not start by itself, or why a former disk or key might open its root.
    pub(super) fn split_fault(&self, state: &State, since_start: Duration) -> Option<String> {
        let view = self.split_view()?;
        let mut held = view.pairs.iter().filter_map(|it| it.peer.node);
        if let Some(node) = held.find(|it| state.was_removed(*it)) {
            return Some(format!(
                "it has not erased its splits with the removed node {node}: check its disk"
            ));
        }
        if view.roots.is_empty() {
            return None;
        }
        if view.is_unsaved && !view.pairs.is_empty() {
            return Some(
                "it cannot write its splits, and may not start again: check its disk".to_owned(),
            );
        }
        let (members, now) = (self.other_members(), self.host.boot_now());
        if members.is_empty() && state.needs_peers(self.host.node.id()) {
            return Some(
                "no other node can unlock it, so each start needs the recovery key: add nodes"
                    .to_owned(),
            );
        }
        let exchanges = self.splits.exchanges.lock().clone();
        for Member { node, .. } in &members {
            if view.with_node(*node).is_none_or(|it| it.confirmed.is_none()) {
                return Some(format!(
                    "node {node} could not unlock it: check that node, and both disks"
                ));
            }
            let refreshed = exchanges.get(node).and_then(|it| it.refreshed);
            if refreshed.map_or(since_start, |at| now.saturating_sub(at)) > 2 * REFRESH_INTERVAL {
                return Some(format!(
                    "its split with node {node} is more than two days old: check that node"
                ));
            }
        }
        if state.recovery_key.is_none() {
            return Some(
                "no recovery key would unlock it if the other nodes were lost: set one".to_owned(),
            );
        }
        let is_replacing =
            self.recorded_peer_roots().iter().any(|it| is_outdated(it, state, &view));
        is_replacing.then(|| {
            "it replaces its root after a new recovery key, and needs all members for that"
                .to_owned()
        })
    }
}
