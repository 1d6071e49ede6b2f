//! Service events for the changes that a node applies. Each node records the deletions of keys and the
//! changes of membership. So the loss of the leader loses neither.

use keyward_audit::Value;
use keyward_model::key_arn;
use keyward_raft::NodeEnv;
use keyward_raft::{Member, Node};

use super::Trails;

/// The last changes that this node has recorded.
pub(crate) struct RecordedChanges {
    /// The number of the last recorded deletion. `None` while a new node is still catching up.
    deletions: Option<u64>,
    members: Vec<Member>,
}

impl RecordedChanges {
    pub(crate) fn at_start<E: NodeEnv>(node: &Node<E>) -> Self {
        let state = node.state();
        Self {
            deletions: state.region.as_ref().map(|_| state.deletion_count()),
            members: node.members(),
        }
    }
}

impl<E: NodeEnv> Trails<E> {
    /// Records the changes that this node has applied since the last call. While the trail fails,
    /// they wait.
    pub(crate) fn record_applied_changes(&self) {
        if self.host.audit.check().is_err() {
            return;
        }
        self.record_authors();
        let mut recorded = self.recorded_changes.lock();
        let (state, members, now) =
            (self.host.node.state(), self.host.node.members(), self.host.node.record_time());
        for deleted in recorded.deletions.into_iter().flat_map(|last| state.deleted_after(last)) {
            let arn = key_arn(&self.host.audit.region, deleted.account, deleted.key);
            let place = state.place().and_then(|it| it.label());
            self.host.audit.event_for(
                (&keyward_audit::Audience::of(deleted.account), place.as_deref()),
                "DeleteKey",
                now,
                &arn,
                &[("deletionDate", Value::Date(deleted.due))],
            );
        }
        if recorded.deletions.is_some() || self.host.node.still_serving() {
            recorded.deletions = Some(state.deletion_count());
        }
        if members != recorded.members {
            let [voters, learners]: [Vec<_>; 2] = [true, false].map(|voter| {
                let selected = members.iter().filter(|member| member.voter == voter);
                selected.map(|member| format!("{}={}", member.node, member.address)).collect()
            });
            let details =
                [("voters", Value::StrList(&voters)), ("learners", Value::StrList(&learners))];
            self.host.audit.event("ChangeMembership", now, "", &details);
            recorded.members = members;
        }
    }
}
