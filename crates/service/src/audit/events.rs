//! Service events for changes of the Region.
//!
//! Each node records the deletions of keys and the changes of membership that it applies. So the loss
//! of the leader loses neither. The node that proposes a change of roots, domain keys or quotas
//! records that change.

use keyward_audit::{Pair, Value};
use keyward_env::Env;
use keyward_model::{KmsError, key_arn};
use keyward_raft::{Member, Node};
use keyward_state::Command;

use crate::kms::Kms;

/// The last changes that this node has recorded.
pub(crate) struct RecordedChanges {
    /// `None` while a new node receives the Region's past.
    deletions: Option<u64>,
    members: Vec<Member>,
}

impl RecordedChanges {
    pub(crate) fn at_start<E: Env>(node: &Node<E>) -> Self {
        let state = node.state();
        Self {
            deletions: state.region.as_ref().map(|_| state.deletion_count()),
            members: node.members(),
        }
    }
}

/// The name and the details of the event that a command causes.
pub(crate) struct CommandEvent(&'static str, Vec<(&'static str, String)>);

impl CommandEvent {
    pub(crate) fn of(command: &Command) -> Vec<Self> {
        let event = match command {
            Command::RegisterRoot { root, node } => Self(
                "RegisterRoot",
                vec![("rootId", root.to_string()), ("nodeId", node.to_string())],
            ),
            Command::RemoveRoot { root } => {
                Self("DeregisterRoot", vec![("rootId", root.to_string())])
            }
            Command::RemoveNodeRoots { node } => {
                Self("DeregisterRoot", vec![("nodeId", node.to_string())])
            }
            Command::ActivateDomainKey { domain_key } => {
                Self("ActivateDomainKey", vec![("domainKeyId", domain_key.to_string())])
            }
            Command::DeleteQuota { name } => Self::quota(name.to_string(), "none".to_owned()),
            Command::PutQuotas { quotas, .. } => {
                let events = quotas.iter().map(|quota| {
                    let limits: Vec<_> = quota.limits.iter().map(ToString::to_string).collect();
                    Self::quota(quota.name.to_string(), limits.join(", "))
                });
                return events.collect();
            }
            _ => return Vec::new(),
        };
        vec![event]
    }

    fn quota(name: String, limits: String) -> Self {
        Self("ChangeQuota", vec![("quota", name), ("limits", limits)])
    }
}

impl<E: Env> Kms<E> {
    /// Records the events of a command, if it may have taken effect.
    pub(crate) fn record_command_events(
        &self,
        events: &[CommandEvent],
        failure: Option<&KmsError>,
    ) {
        for CommandEvent(name, details) in
            events.iter().filter(|_| super::may_have_changed(failure))
        {
            let mut details: Vec<Pair<'_>> =
                details.iter().map(|(name, value)| (*name, Value::Str(value))).collect();
            details.extend(failure.map(|_| ("outcomeUnknown", Value::Bool(true))));
            self.audit.event(name, self.node.wall_now(), "", &details);
        }
    }

    /// Records the changes that this node has applied since the last call. While the trail fails,
    /// they wait.
    pub(crate) fn record_applied_changes(&self) {
        if self.audit.check().is_err() {
            return;
        }
        let mut recorded = self.recorded_changes.lock();
        let (state, members, now) = (self.node.state(), self.node.members(), self.node.wall_now());
        for deleted in recorded.deletions.into_iter().flat_map(|last| state.deleted_after(last)) {
            let arn = key_arn(&self.audit.region, deleted.account, deleted.key);
            self.audit.event("DeleteKey", now, &arn, &[("deletionDate", Value::Date(deleted.due))]);
        }
        if recorded.deletions.is_some() || self.node.still_serving() {
            recorded.deletions = Some(state.deletion_count());
        }
        if members != recorded.members {
            let [voters, learners]: [Vec<_>; 2] = [true, false].map(|voter| {
                let selected = members.iter().filter(|member| member.voter == voter);
                selected.map(|member| format!("{}={}", member.node, member.address)).collect()
            });
            let details =
                [("voters", Value::StrList(&voters)), ("learners", Value::StrList(&learners))];
            self.audit.event("ChangeMembership", now, "", &details);
            recorded.members = members;
        }
    }
}
