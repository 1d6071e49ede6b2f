//! Commands that only the leader can execute.

use std::time::Duration;

use keyward_model::limits::working_time;
use keyward_model::{ErrorCode, KmsError};
use keyward_raft::NodeEnv;
use keyward_raft::{BoxFuture, LeaderCallError};
use keyward_state::codec;

use super::Host;
use crate::errors::{internal_error, no_leader};
use crate::messages::{AppRequest, AppResponse, LeaderCommand, LeaderResponse};

/// How long a node waits before it sends a command again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Executes commands on this node, while it leads.
pub(crate) trait LeaderCommands: Send + Sync {
    fn execute(
        &self,
        command: LeaderCommand,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<LeaderResponse, KmsError>>;
}

impl<E: NodeEnv> Host<E> {
    /// Executes a command here if this node leads, and otherwise on the leader. If the leader is
    /// lost before it responds, this sends the command to the next leader, unless the command must
    /// not run twice.
    pub(crate) async fn run_on_leader(
        &self,
        command: LeaderCommand,
        deadline: Duration,
    ) -> Result<LeaderResponse, KmsError> {
        // A transfer changes no state, and must not wait for a leader whose disk hangs.
        if !matches!(command, LeaderCommand::Transfer { .. }) {
            self.announce_change(deadline).await?;
        }
        let done_before = self.is_already_done(&command);
        let mut lost_leader = None;
        loop {
            // The lost leader no longer leads, so the requested transfer has happened.
            if let (LeaderCommand::Transfer { to: None }, Some(lost)) = (&command, lost_leader)
                && let Some(leader) = self.node.leader_id().filter(|leader| *leader != lost)
            {
                return Ok(LeaderResponse::NewLeader(leader));
            }
            let response = match self.leader.upgrade().filter(|_| self.node.leads()) {
                Some(leader) => Ok(leader.execute(command.clone(), deadline).await),
                None => self.send_to_leader(&command, self.remaining(deadline)).await,
            };
            let error = match response {
                Ok(Err(error))
                    if lost_leader.is_some() && !done_before && is_repeated(&command, &error) =>
                {
                    return Ok(LeaderResponse::Done);
                }
                // The node that received the command does not lead. Try again until the deadline.
                Ok(Err(error))
                    if error.code == ErrorCode::DependencyTimeoutException
                        && !error.outcome_unknown =>
                {
                    error
                }
                Ok(result) => return result,
                Err(LeaderCallError::Rejected(why)) => {
                    let why = format!("the leader returned an error: {why}");
                    return Err(KmsError::unknown_outcome(why));
                }
                Err(LeaderCallError::Lost(leader)) => {
                    if let Some(how) = command.how_to_verify() {
                        return Err(KmsError::unknown_outcome(format!(
                            "node {leader} was lost as the leader before it responded, and the \
                             command may have taken effect: {how}"
                        )));
                    }
                    lost_leader = Some(leader);
                    no_leader()
                }
                Err(LeaderCallError::NoLeader) => no_leader(),
            };
            if self.remaining(deadline).is_zero() {
                return Err(match lost_leader {
                    None => error,
                    Some(leader) => KmsError::unknown_outcome(format!(
                        "node {leader} was lost as the leader before it responded, no other node \
                         was elected in time, and the command may have taken effect: repeat it \
                         once `keyward cluster status` shows a leader"
                    )),
                });
            }
            self.node.env().sleep(RETRY_INTERVAL.min(self.remaining(deadline))).await;
        }
    }

    /// Sends a command to the leader.
    async fn send_to_leader(
        &self,
        command: &LeaderCommand,
        timeout: Duration,
    ) -> Result<Result<LeaderResponse, KmsError>, LeaderCallError> {
        let timeout_ms = u64::try_from(working_time(timeout).as_millis()).unwrap_or(u64::MAX);
        let request = AppRequest::Operate { command: command.clone(), timeout_ms };
        let bytes = self.node.call_leader_until_replaced(codec::encode(&request), timeout).await?;
        match codec::decode(&bytes) {
            Ok(AppResponse::Operated(result)) => Ok(result),
            Ok(other) => Ok(Err(internal_error("unexpected response type", &format!("{other:?}")))),
            Err(error) => Err(LeaderCallError::Rejected(error.to_string())),
        }
    }

    /// Returns whether the members are already as the command would leave them, as far as this node
    /// knows.
    fn is_already_done(&self, command: &LeaderCommand) -> bool {
        let members = self.node.members();
        match command {
            LeaderCommand::AddNode { node, learner, .. } => {
                members.iter().any(|member| member.node == *node && (member.voter || *learner))
            }
            LeaderCommand::RemoveNode { node } => {
                members.iter().all(|member| member.node != *node)
                    && self.node.state().roots_of(*node).next().is_none()
            }
            _ => false,
        }
    }
}

/// Returns whether `error` means that an earlier leader has already executed the command.
fn is_repeated(command: &LeaderCommand, error: &KmsError) -> bool {
    match command {
        LeaderCommand::AddNode { .. } => error.code == ErrorCode::AlreadyExistsException,
        LeaderCommand::RemoveNode { .. } => error.code == ErrorCode::NotFoundException,
        _ => false,
    }
}
