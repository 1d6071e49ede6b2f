//! Principals and their credentials, IAM, sessions, the two-person rule and break-glass.

pub(crate) mod access_keys;
pub(crate) mod approvals;
pub(crate) mod break_glass;
mod break_glass_changes;
pub(crate) mod context;
mod decisions;
pub(crate) mod development;
pub(crate) mod guarded_shares;
pub(crate) mod iam_read;
pub(crate) mod iam_write;
mod keepers;
pub(crate) mod limits;
mod oidc_providers;
pub(crate) mod permissions;
pub(crate) mod principals;
pub(crate) mod request_digest;
mod resource_policies;
pub(crate) mod retries;
mod service_scopes;
pub(crate) mod services;
pub(crate) mod sessions;
pub(crate) mod signing_keys;
pub(crate) mod web_identity;
pub(crate) mod web_tokens;

use std::sync::Arc;

use keyward_model::KmsError;
use keyward_raft::NodeEnv;
use keyward_state::State;

use crate::access::call::Caller;
use crate::certificates::Certificates;
use crate::host::Host;
use access_keys::AccessKeys;
use limits::ActionLimits;
use resource_policies::ResourcePolicies;

/// Identities and sessions on one node.
pub struct Identities<E: NodeEnv> {
    host: Arc<Host<E>>,
    certificates: Arc<Certificates<E>>,
    access_keys: AccessKeys,
    action_limits: ActionLimits,
    /// The policies that services have sent.
    resource_policies: ResourcePolicies,
    /// Rate-limits the warning about unrestricted services. It is given hours instead of seconds.
    unrestricted_service_log: keyward_env::LogLimit,
}

impl<E: NodeEnv> Identities<E> {
    pub(crate) fn new(host: &Arc<Host<E>>, certificates: &Arc<Certificates<E>>) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            certificates: Arc::clone(certificates),
            access_keys: AccessKeys::default(),
            action_limits: ActionLimits::default(),
            resource_policies: ResourcePolicies::default(),
            unrestricted_service_log: keyward_env::LogLimit::new(),
        })
    }

    /// Counts a call of an action against the rate limit of its principal.
    pub fn check_action_rate(&self, caller: &Caller) -> Result<(), KmsError> {
        self.action_limits.calls.take(&caller.principal, 1, self.host.boot_now())
    }

    /// Remembers that an authenticated caller has used its access key, if it has one.
    pub(crate) fn record_use(&self, caller: &Caller) {
        if let Some(id) = caller.access_key_id() {
            self.access_keys.record_call(caller, id, self.host.node.region_now());
        }
    }

    /// Wipes the secrets of access keys that were disabled or deleted.
    pub(crate) fn evict_disabled(&self, state: &State) {
        self.access_keys.evict_disabled(state);
    }
}
