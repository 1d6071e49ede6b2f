//! What the removal of a node does to the splits. A lost node whose disk opens nothing can leave like a
//! retired one, so the Region keeps its authority (`docs/decisions/0043-peers-root.md`).

use futures_util::future::join_all;
use keyward_model::{KmsError, NodeId};
use keyward_raft::{Member, NodeEnv};
use keyward_state::State;

use super::Cluster;
use super::splits::peer_of;
use super::status::STATUS_TIMEOUT;
use crate::errors::invalid_state;
use crate::messages::splits::{SplitRequest, SplitResponse};

type Answers = Vec<(NodeId, Result<SplitResponse, String>)>;

fn has_splits(state: &State) -> bool {
    state.roots.keys().any(|id| keyward_hsm::RootKind::Peers.is_of(id))
}

/// Says why the disk of a lost node may have been opened.
fn exposure(answers: Answers) -> Result<(), String> {
    answers.into_iter().try_for_each(|(holder, answer)| match answer {
        Ok(answer) if !answer.has_released => Ok(()),
        Ok(_) => Err(format!(
            "node {holder} has unlocked it, and has not seen it start since (`keyward audit query --event \
             ReleaseRootPad --output json`)"
        )),
        Err(why) => Err(format!("node {holder} may still unlock it ({why})")),
    })
}

impl<E: NodeEnv> Cluster<E> {
    async fn ask_all_but(&self, node: NodeId, request: SplitRequest) -> Answers {
        let mut members = self.host.node.members();
        members.retain(|it| it.node != node);
        let answers =
            join_all(members.iter().map(|it| self.ask_about_splits(it, request.clone()))).await;
        members.iter().map(|it| it.node).zip(answers).collect()
    }

    /// Fails if a member would have nobody to unlock it once this one has left. One that is down unlocks nobody, and
    /// must make room for its successor.
    pub(super) async fn check_holders_without(&self, node: NodeId) -> Result<(), KmsError> {
        let leaving = self.host.node.members().into_iter().find(|it| it.node == node);
        let Some(leaving) = leaving.filter(|_| has_splits(&self.host.node.state())) else {
            return Ok(());
        };
        if self.host.node.status_of(&leaving, STATUS_TIMEOUT * 4).await.is_none() {
            return Ok(());
        }
        let answers = self.ask_all_but(node, SplitRequest::Examine(node)).await;
        match answers.iter().find(|(_, answer)| answer.as_ref().is_ok_and(|it| it.needs_it)) {
            None => Ok(()),
            Some((owner, _)) => Err(invalid_state(format!(
                "only node {node} can unlock node {owner}, so nothing was changed: add another node first, or give \
                 node {owner} a root of another kind (`keyward root add`)"
            ))),
        }
    }

    /// Says why the Region must distrust a lost node.
    pub(super) async fn check_unexposed(&self, node: NodeId) -> Result<(), String> {
        if !self.host.node.state().disks.fresh.contains(&node) {
            return Err("its disk has had a root of another kind than peers".to_owned());
        }
        exposure(self.ask_all_but(node, SplitRequest::Examine(node)).await)
    }

    /// Has the members erase their splits with a node that has left. Those that do not respond do that once they
    /// have caught up. The error says why its disk may still be opened.
    pub(super) async fn erase_splits_with(&self, gone: &Member) -> Result<(), String> {
        if !has_splits(&self.host.node.state()) {
            return Ok(());
        }
        exposure(self.ask_all_but(gone.node, SplitRequest::Erase(peer_of(gone))).await)
    }
}
