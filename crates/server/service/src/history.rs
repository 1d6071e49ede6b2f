//! What a return to older state has left for operators to decide.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_model::{ErrorCode, KeyId, KmsError, Region, key_arn};
use keyward_raft::NodeEnv;
use keyward_state::{Command, Conflicts, Destruction, HistoryId, HistoryStart, PeerRegion};

use crate::access::call::OperatorCall;
use crate::errors::not_initialized;
use crate::kms::Kms;

/// The most entries of each list in a [`HistoryReport`], and the most keys in one confirmation.
pub const LISTED_MAX: usize = 1000;
/// A busy link always has changes under way. Up to this lag, it counts as current.
const BEHIND_MS_MAX: u64 = 1000;

/// The Region's history, and what waits for a decision.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct HistoryReport {
    pub id: HistoryId,
    pub start: Option<Arc<HistoryStart>>,
    /// Deletions and expiries whose dates have passed, with the ARNs of their keys.
    pub overdue: Vec<(String, Destruction)>,
    pub overdue_count: u64,
    /// The ARNs of the closed keys.
    pub closed: Vec<String>,
    pub closed_count: u64,
    pub conflicts: Arc<Conflicts>,
    /// The linked Regions whose changes may still add to this report.
    pub unchecked: Vec<Region>,
    /// The snapshots with changes that the Region lacks.
    pub unmerged_snapshots: Vec<String>,
}

impl<E: NodeEnv> Kms<E> {
    /// Describes the Region's history.
    pub async fn describe_history(&self, call: OperatorCall) -> Result<HistoryReport, KmsError> {
        let (state, now) = (call.state, self.host.node.region_now());
        let region = state.region.as_ref().ok_or_else(not_initialized)?.region.clone();
        let links = self.links.link_reports(call.deadline).await?;
        let is_checked = |peer: &PeerRegion| {
            let link = links.iter().find(|link| link.region == peer.region);
            !state.must_compare_with(peer)
                && link.is_some_and(|link| {
                    link.last_contact_ms.is_some()
                        && link.failing.is_none()
                        && link.behind_ms.is_none_or(|ms| ms <= BEHIND_MS_MAX)
                })
        };
        let unchecked = state.peer_regions().filter(|peer| !peer.is_lost && !is_checked(peer));
        let unchecked = unchecked.map(|peer| peer.region.clone()).collect();
        let report = move || {
            let arn = |id: KeyId| Some(key_arn(&region, state.key(&id)?.account, id));
            let overdue = state.destructions_due(now).filter_map(|due| Some((arn(due.key)?, due)));
            let closed: Vec<KeyId> = state.closed_keys().collect();
            HistoryReport {
                id: state.history_id(),
                start: state.history_start.clone(),
                overdue: overdue.take(LISTED_MAX).collect(),
                overdue_count: state.destructions_due(now).count() as u64,
                closed: closed.iter().copied().filter_map(arn).take(LISTED_MAX).collect(),
                closed_count: closed.len() as u64,
                conflicts: Arc::clone(state.conflicts()),
                unchecked,
                unmerged_snapshots: state.unmerged_snapshots(),
            }
        };
        Ok(self.host.env().blocking(report).await)
    }

    /// Executes the overdue deletions and expiries of these keys, and returns their number. Nothing
    /// is executed unless each key has one.
    pub async fn confirm_destructions(
        &self,
        call: OperatorCall,
        keys: &[String],
    ) -> Result<u64, KmsError> {
        if !(1..=LISTED_MAX).contains(&keys.len()) {
            let message = format!("{} keys were named: name 1 to {LISTED_MAX}", keys.len());
            return Err(KmsError::validation(message));
        }
        let parse = |key: &String| {
            let id = key.rsplit_once(":key/").map_or(key.as_str(), |(_, id)| id);
            id.parse().map_err(|e| KmsError::validation(format!("'{key:.200}' is {e}")))
        };
        let named: BTreeSet<KeyId> = keys.iter().map(parse).collect::<Result<_, _>>()?;
        let overdue = call.state.destructions_due(self.host.node.region_now());
        let mut overdue: Vec<_> = overdue.filter(|due| named.contains(&due.key)).collect();
        if let Some(key) = named.iter().find(|key| overdue.iter().all(|due| due.key != **key)) {
            return Err(KmsError::new(
                ErrorCode::NotFoundException,
                format!(
                    "no deletion or expiry of {key} is overdue, and nothing was deleted: `keyward \
                     region history` lists those that are"
                ),
            ));
        }
        // A key that is deleted has no material left to expire.
        overdue.reverse();
        for due in &overdue {
            self.keys.destroy(&call.state, *due, call.deadline).await?;
        }
        Ok(overdue.len() as u64)
    }

    /// Dismisses the first `count` conflicts that the Region ever had.
    pub async fn dismiss_conflicts(&self, call: OperatorCall, count: u64) -> Result<(), KmsError> {
        let last = call.state.conflicts().count;
        if count > last {
            return Err(KmsError::validation(format!(
                "the last conflict has the number {last}, not {count}: see `keyward region history`"
            )));
        }
        self.host.change(call.deadline, Command::DismissConflicts { count }).await.map(drop)
    }
}
