//! Queries and verifications of the trail of any member.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_audit::{CommittedHeads, Filter, ReadError, Verification};
use keyward_model::{ErrorCode, KmsError, NodeId, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::State;
use keyward_trail::{RecordPage, Trail};

use super::Trails;
use super::commits::chain_head;
use crate::access::call::OperatorCall;
use crate::errors::{internal_error, invalid_state};
use crate::messages::{AppRequest, AppResponse, TrailRequest, TrailResponse};
use crate::searches::Searcher;

/// After this time, a request reads no further segment.
const READ_TIME: Duration = Duration::from_millis(400);

/// Returns what a node has committed about its trail.
fn committed_heads(state: &State, node: NodeId) -> CommittedHeads {
    state.audit_chains().get(&node).map_or_else(CommittedHeads::default, |chain| CommittedHeads {
        first: chain.first,
        heads: chain.heads.iter().map(chain_head).collect(),
    })
}

/// What the Region knows about a node's trail. The times are those of the wall clock, as in records.
pub struct KnownTrail {
    /// The committed heads.
    pub committed: CommittedHeads,
    /// When a member last committed a head. A former member may have recorded calls without a head, so
    /// it has the time of its removal. `None` if that is unknown, as after a recovery or a restore.
    pub member_until: Option<Timestamp>,
    /// The last known call before each crash of the node.
    pub crashes: Vec<Timestamp>,
}

fn known_trail(state: &State, node: NodeId, is_member: bool) -> KnownTrail {
    let crashes = state.losses().filter(|loss| loss.node == Some(node) && !loss.was_removed);
    KnownTrail {
        committed: committed_heads(state, node),
        member_until: match is_member {
            true => state.last_head_time(node),
            false => state.removed_by(node),
        },
        crashes: crashes.map(|loss| loss.wall_until).collect(),
    }
}

pub(super) fn wrong_response(node: NodeId) -> KmsError {
    internal_error("a node's response does not match the request", &node)
}

impl<E: NodeEnv> Trails<E> {
    /// Returns the committed heads of members and former members.
    pub async fn audit_heads(
        &self,
        call: OperatorCall,
    ) -> Result<BTreeMap<NodeId, KnownTrail>, KmsError> {
        let state = call.state;
        let nodes = self.all_nodes(&state).into_iter();
        let trail = |node| known_trail(&state, node, self.host.node.has_member(node));
        Ok(nodes.map(|node| (node, trail(node))).collect())
    }

    /// Returns a page of a member's records.
    pub async fn query_audit_trail(
        &self,
        call: OperatorCall,
        node: NodeId,
        filter: Filter,
    ) -> Result<RecordPage, KmsError> {
        self.query_member(node, filter, self.host.remaining(call.deadline)).await
    }

    /// Like [`Self::query_audit_trail`], for the whole history of a member or a former one.
    pub async fn query_audit_history(
        &self,
        call: OperatorCall,
        node: NodeId,
        filter: Filter,
    ) -> Result<super::history::HistoryPage, KmsError> {
        self.search_history(&call.state, node, filter, self.host.remaining(call.deadline) * 3 / 4)
            .await
    }

    pub(super) async fn query_member(
        &self,
        node: NodeId,
        filter: Filter,
        timeout: Duration,
    ) -> Result<RecordPage, KmsError> {
        let token = filter.token.clone();
        let request = match filter.account {
            Some(account) => TrailRequest::Events(Box::new((account, filter, token))),
            None if token.is_empty() => TrailRequest::Query(Box::new(filter)),
            None => TrailRequest::QueryByToken(Box::new((filter, token))),
        };
        match self.read_trail(node, request, timeout).await? {
            TrailResponse::Page(page) => Ok(page),
            _ => Err(wrong_response(node)),
        }
    }

    /// Begins or continues the verification of a member's trail. Takes and returns a
    /// [`Verification`] as JSON.
    pub async fn verify_audit_trail(
        &self,
        call: OperatorCall,
        node: NodeId,
        previous: Option<&str>,
    ) -> Result<String, KmsError> {
        let committed = committed_heads(&call.state, node);
        let verification = match previous {
            None => Verification::new(&committed),
            Some(json) => serde_json::from_str(json).map_err(|_| {
                KmsError::validation("Previous is invalid: send the Json of the previous response")
            })?,
        };
        match self
            .read_trail(
                node,
                TrailRequest::Verify(Box::new(verification)),
                self.host.remaining(call.deadline),
            )
            .await?
        {
            TrailResponse::Verified(result) => serde_json::to_string(&result)
                .map_err(|error| internal_error("failed to encode a verification", &error)),
            _ => Err(wrong_response(node)),
        }
    }

    pub(crate) async fn read_trail(
        &self,
        node: NodeId,
        request: TrailRequest,
        timeout: Duration,
    ) -> Result<TrailResponse, KmsError> {
        if node == self.host.node.id() {
            return self.read_own_trail(request, timeout).await;
        }
        let Some(member) = self.host.node.members().into_iter().find(|member| member.node == node)
        else {
            let why = format!("node {node} is not a member: see `keyward cluster status`");
            return Err(KmsError::new(ErrorCode::NotFoundException, why));
        };
        let request = AppRequest::ReadTrail { request, timeout };
        match self.host.call_peer(node, &member.address, &request, timeout).await {
            Ok(AppResponse::Trail(result)) => result,
            Ok(_) => Err(wrong_response(node)),
            // Not retryable, because no other node has these records.
            Err(why) => Err(invalid_state(format!(
                "node {node} does not respond ({why}): start it, or remove it if it is lost. On its \
                 host, `keyward audit` reads its records with --directory"
            ))),
        }
    }

    pub(crate) async fn read_own_trail(
        &self,
        request: TrailRequest,
        timeout: Duration,
    ) -> Result<TrailResponse, KmsError> {
        let filter = match request {
            TrailRequest::Query(filter) => *filter,
            TrailRequest::QueryByToken(both) => Filter { token: both.1, ..both.0 },
            TrailRequest::Events(all) => Filter { account: Some(all.0), token: all.2, ..all.1 },
            TrailRequest::VerifyFor { account, continues } => {
                let begun = self.verifications.lock().remove(&account).filter(|_| continues);
                let begin = || {
                    Verification::new(&committed_heads(
                        &self.host.node.state(),
                        self.host.node.id(),
                    ))
                };
                let check = self
                    .verify_further(
                        Searcher::Account(account),
                        begun.unwrap_or_else(begin),
                        timeout,
                    )
                    .await?;
                self.verifications.lock().extend((!check.done).then(|| (account, check.clone())));
                return Ok(TrailResponse::Verified(Box::new(check)));
            }
            TrailRequest::Verify(check) => {
                let check = self.verify_further(Searcher::Operator, *check, timeout).await?;
                return Ok(TrailResponse::Verified(Box::new(check)));
            }
            TrailRequest::Store(request) => {
                return self.serve_desk(request, timeout).await.map(TrailResponse::Store);
            }
            TrailRequest::Prune(pruning) => {
                let deadline = self.host.boot_now() + keyward_model::limits::working_time(timeout);
                return self.prune_own_trail(pruning, deadline).await.map(TrailResponse::Pruned);
            }
        };
        let searcher = filter.account.map_or(Searcher::Operator, Searcher::Account);
        let mut page = self
            .read_files(searcher, timeout, move |trail, goes_on| trail.query(&filter, goes_on))
            .await?;
        let alarm = "the trail does not match its committed heads";
        page.damage.extend(self.is_chain_broken().then(|| alarm.to_owned()));
        Ok(TrailResponse::Page(page))
    }

    async fn verify_further(
        &self,
        searcher: Searcher,
        mut check: Verification,
        timeout: Duration,
    ) -> Result<Verification, KmsError> {
        self.read_files(searcher, timeout, |trail, goes_on| {
            trail.verify(&mut check, goes_on).map(|()| check)
        })
        .await
    }

    async fn read_files<T: Send + 'static>(
        &self,
        searcher: Searcher,
        timeout: Duration,
        read: impl FnOnce(&Trail, &dyn Fn() -> bool) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, KmsError> {
        let trail = self.host.audit.trail.clone();
        let trail =
            trail.ok_or_else(|| invalid_state("this node has no audit trail".to_owned()))?;
        let (env, began) = (self.host.env().clone(), self.host.boot_now());
        self.searches
            .search(searcher, began + timeout, move || {
                let result = read(&trail, &|| env.boot_now() < began + READ_TIME);
                result.map_err(|error| invalid_state(format!("{error}: check the node's disk")))
            })
            .await
    }
}
