//! Operators' changes of what a link grants. `access/authorize/links.rs` enforces it.

use std::sync::Arc;

use keyward_model::{AccountId, KmsError, Region};
use keyward_raft::NodeEnv;
use keyward_state::{AccessKey, Command, LinkTrust, State, TrustedKeys};

use super::RegionLinks;
use crate::access::call::OperatorCall;
use crate::resolve::region_name;

/// Maximum number of accounts that a link names.
const ACCOUNTS_MAX: usize = 1000;
/// Maximum number of access keys that the response to a change lists.
const LISTED_AFTER_CHANGE_MAX: usize = 10_000;
/// Maximum number of access keys that the status of a link lists.
pub(super) const LISTED_IN_STATUS_MAX: usize = 100;

/// The access keys and sessions whose secrets another Region could get before its link was narrowed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExposedAccessKeys {
    /// The first of these access keys, ordered by id.
    pub listed: Vec<Arc<AccessKey>>,
    /// The total number of exposed access keys.
    pub count: u64,
}

/// Validates what an operator names for a narrow link.
pub fn parse_link_trust(accounts: &[String], keys: &str) -> Result<LinkTrust, KmsError> {
    if !(1..=ACCOUNTS_MAX).contains(&accounts.len()) {
        return Err(KmsError::validation(format!(
            "the link names {} accounts: specify 1 to {ACCOUNTS_MAX}",
            accounts.len()
        )));
    }
    let parse = |text: &String| match text.parse() {
        Ok(AccountId::NONE) => Err(KmsError::validation(format!(
            "{text} is the account of services, and a narrow link cannot name it: register each \
             service in this Region too"
        ))),
        parsed => parsed.map_err(|e| KmsError::validation(format!("'{text:.40}' is {e}"))),
    };
    let known =
        [TrustedKeys::Replicated, TrustedKeys::All].into_iter().find(|one| one.name() == keys);
    let constraint = "Member must satisfy enum value set: [replicated, all]";
    Ok(LinkTrust {
        accounts: accounts.iter().map(parse).collect::<Result<_, _>>()?,
        keys: known.ok_or_else(|| KmsError::constraint_on("keys", keys, constraint))?,
        narrowed: None,
    })
}

impl<E: NodeEnv> RegionLinks<E> {
    /// Replaces what a link grants. Without `trust`, the link becomes wide.
    pub async fn trust_region(
        &self,
        call: OperatorCall,
        region: &str,
        trust: Option<LinkTrust>,
    ) -> Result<ExposedAccessKeys, KmsError> {
        let region = region_name(region)?;
        let command = Command::TrustRegion { region: region.clone(), trust };
        self.host.change(call.deadline, command).await?;
        self.exposed_after_change(&call, &region).await
    }

    /// Returns the access keys to replace, once a change of the link with `region` is acknowledged.
    pub async fn exposed_after_change(
        &self,
        call: &OperatorCall,
        region: &Region,
    ) -> Result<ExposedAccessKeys, KmsError> {
        let state = self.host.admit(call.deadline).await.map_err(|_| {
            KmsError::unknown_outcome(
                "the link was changed, but this node has not applied that yet; `keyward region \
                 status` lists the access keys to replace",
            )
        })?;
        Ok(self.exposed(&state, region, LISTED_AFTER_CHANGE_MAX))
    }

    pub(super) fn exposed(
        &self,
        state: &State,
        region: &Region,
        limit: usize,
    ) -> ExposedAccessKeys {
        let Some(peer) = state.peer_region(region) else { return ExposedAccessKeys::default() };
        let mut keys = state.exposed_access_keys(peer, self.host.node.region_now());
        let listed: Vec<_> = keys.by_ref().take(limit).cloned().collect();
        ExposedAccessKeys { count: (listed.len() + keys.count()) as u64, listed }
    }
}
