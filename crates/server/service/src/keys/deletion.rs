//! Keys that are pending deletion or deleted, on each node.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keyward_api::{
    GetKeyDeletionStatusRequest, GetKeyDeletionStatusResponse, KeyDeletionNode, date,
};
use keyward_model::{KeyId, KmsError, key_arn};
use keyward_raft::Member;
use keyward_raft::NodeEnv;
use keyward_state::{InBackups, State, Tombstone};

use super::Keys;
use super::context::CallContext;

/// How long a node may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// Uses of keys that are pending deletion are logged at most this often. The metric counts all of
/// them.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

/// Warns that a key is still used although it is pending deletion.
#[derive(Debug, Default)]
pub(crate) struct PendingDeletionAlarm {
    /// When the next use may be logged, in nanoseconds of boot time.
    next_log_ns: AtomicU64,
    /// The number of uses since the last one that was logged.
    suppressed: AtomicU64,
}

impl PendingDeletionAlarm {
    pub(crate) fn record_use(&self, key: &str, by: &str, now: Duration) {
        metrics::counter!("keyward_pending_deletion_uses_total").increment(1);
        let now_ns = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
        let next = self.next_log_ns.load(Ordering::Relaxed);
        let after = now_ns.saturating_add(u64::try_from(WARNING_INTERVAL.as_nanos()).unwrap_or(0));
        let is_due = now_ns >= next
            && self
                .next_log_ns
                .compare_exchange(next, after, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok();
        if !is_due {
            self.suppressed.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let suppressed = self.suppressed.swap(0, Ordering::Relaxed);
        tracing::warn!(
            key,
            by,
            suppressed,
            "a key that is pending deletion is still used: cancel the deletion (`keyward key \
             cancel-deletion`) if the key is needed"
        );
    }
}

impl<E: NodeEnv> Keys<E> {
    /// Evicts the unsealed material of deleted keys and deleted imports from this node's memory.
    pub(crate) fn evict_deleted(&self, state: &State) {
        let last = self.last_evicted_deletion.load(Ordering::Relaxed);
        for tombstone in state.deleted_after(last) {
            for material in &tombstone.materials {
                self.host.hsm.evict(material);
            }
        }
        state.materials_deleted_after(last).for_each(|material| self.host.hsm.evict(material));
        self.last_evicted_deletion.fetch_max(state.deletion_count(), Ordering::Relaxed);
    }

    pub(crate) async fn get_key_deletion_status(
        &self,
        ctx: &CallContext<'_>,
        request: &GetKeyDeletionStatusRequest,
    ) -> Result<GetKeyDeletionStatusResponse, KmsError> {
        let members = self.host.node.members();
        let requests =
            members.iter().map(|member| self.host.node.status_of(member, STATUS_TIMEOUT));
        let statuses = futures_util::future::join_all(requests).await;
        let tombstone = ctx.tombstone(&request.key_id);
        let is_purged = |status: &Option<keyward_raft::NodeStatus>| {
            let purged = status.as_ref().map_or(0, |status| status.purged);
            tombstone.is_some_and(|tombstone| purged >= tombstone.number)
        };
        let node =
            |(member, status): (&Member, Option<keyward_raft::NodeStatus>)| KeyDeletionNode {
                node_id: member.node,
                address: member.address.clone(),
                reachable: status.is_some(),
                purged: is_purged(&status),
            };
        let nodes = members.iter().zip(statuses).map(node).collect();
        let deleted =
            tombstone.map(|it| it.deleted).or_else(|| ctx.key.as_ref()?.key.deletion_date);
        let held = deleted.map(|at| ctx.state.in_backups(at, self.host.node.region_now()));
        let (in_backups, in_backups_until) = match held {
            None | Some(InBackups::Unknown) => (None, None),
            Some(InBackups::No) => (Some(false), None),
            Some(InBackups::Until(end)) => (Some(true), end.map(date)),
        };
        if let Some(tombstone) = tombstone {
            return Ok(GetKeyDeletionStatusResponse {
                key_id: key_arn(ctx.region, tombstone.account, tombstone.key),
                key_state: "Deleted".to_owned(),
                deletion_date: Some(date(tombstone.due)),
                deleted_date: Some(date(tombstone.deleted)),
                nodes,
                in_backups,
                in_backups_until,
            });
        }
        let permitted = ctx.key()?;
        Ok(GetKeyDeletionStatusResponse {
            key_id: permitted.arn.as_str().to_owned(),
            key_state: ctx.state.key_state(&permitted.key).name().to_owned(),
            deletion_date: permitted.key.deletion_date.map(date),
            deleted_date: None,
            nodes,
            in_backups,
            in_backups_until,
        })
    }
}

impl CallContext<'_> {
    /// Returns the tombstone of a deleted key of the caller's account, by key id or key ARN.
    pub(crate) fn tombstone(&self, key: &str) -> Option<&Tombstone> {
        let id: KeyId = key.rsplit_once(":key/").map_or(key, |(_, id)| id).parse().ok()?;
        let tombstone = self.state.tombstone(&id)?;
        (tombstone.account == self.requester.account()).then_some(tombstone)
    }
}
