//! The results of searches. A row has only what the caller may see, and `hidden` names the
//! permissions for the rest. `searched` is the share of the candidates up to the marker.

use std::collections::BTreeMap;

use keyward_model::NodeId;

use super::{AttachedPolicy, Gap, KeyAccess, Paged, Preview};

objects! {
    FoundKey { key_id: String, key_arn: String, account: String, hidden: Vec<String> } + if_any {
        aliases: Vec<String>,
        key_state: String,
        description: String,
        key_spec: String,
        key_usage: String,
        origin: String,
        key_manager: String,
        multi_region: bool,
        creation_date: String,
        deletion_date: String,
        tags: BTreeMap<String, String>,
        last_used: String,
        last_operation: String,
        last_used_is_hour: bool,
    }

    FoundKeys {
        keys: Vec<FoundKey>,
        marker: Option<String>,
        searched: f64,
        not_covered: Vec<String>,
    }

    GroupOfUser { group_name: String, arn: String }

    HeldCertificate { serial: String, not_after: Option<String>, revoked: bool }

    FoundIdentity {
        arn: String,
        name: String,
        kind: String,
        account: String,
        hidden: Vec<String>,
    } + if_any {
        enabled: bool,
        creation_date: String,
        description: String,
        trust_policy: String,
        home_region: String,
        permissions_boundary: String,
        tags: BTreeMap<String, String>,
        attached_policies: Vec<AttachedPolicy>,
        inline_policies: Vec<String>,
        groups: Vec<GroupOfUser>,
        certificate_expiry: String,
        certificates: Vec<HeldCertificate>,
    }

    FoundIdentities {
        identities: Vec<FoundIdentity>,
        marker: Option<String>,
        searched: f64,
        not_covered: Vec<String>,
    }

    /// Events of one node. They are texts, like AWS's `CloudTrailEvent`.
    EventPage {
        node_id: NodeId,
        nodes: Vec<NodeId>,
        not_covered: Vec<Gap>,
        events: std::collections::VecDeque<String>,
        marker: Option<String>,
    }

    /// The status of one node's trail: `intact`, `broken`, `running` or `not checked`.
    TrailStep {
        node_id: NodeId,
        nodes: Vec<NodeId>,
        not_covered: Vec<Gap>,
        status: String,
    }
}

pages! {
    FoundKeys.keys: FoundKey;
    FoundIdentities.identities: FoundIdentity;
}

/// A page of search results that lists the gaps in what was searched.
pub trait Searched: Paged {
    fn not_covered(&mut self) -> &mut Vec<String>;
}

macro_rules! searched {
    ($($name:ident),+) => {$(
        impl Searched for $name {
            fn not_covered(&mut self) -> &mut Vec<String> {
                &mut self.not_covered
            }
        }
    )+};
}

searched!(FoundKeys, FoundIdentities, KeyAccess, Preview);

impl FoundKey {
    /// Returns the aliases that the caller may see.
    #[must_use]
    pub fn aliases(&self) -> &[String] {
        self.aliases.as_deref().unwrap_or_default()
    }
}
