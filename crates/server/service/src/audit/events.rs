//! Service events for changes of roots, domain keys and quotas. The node that proposes one records it.

use keyward_state::Command;

/// The name and the details of the event that a command causes.
pub(crate) struct CommandEvent(pub(crate) &'static str, pub(crate) Vec<(&'static str, String)>);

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
            Command::RemoveNodeRoots { node } | Command::RetireNode { node } => {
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
