//! How answers about access name the principals of other accounts.
//!
//! An account appears only if the resource names it. All others share one row with a *stranger*, who
//! stands for the accounts that do not exist yet.

use std::collections::BTreeMap;

use keyward_model::{AccountId, PrincipalArn, Timestamp};
use keyward_state::{BoundPolicy, Certifier, Key, Principal, PrincipalKinds, State};

use super::policies::Analysis;
use crate::access::authenticate::Identity;
use crate::access::authorize::{Check, Requester};

/// The name of the row that stands for all accounts which the resource does not name.
pub(super) const EVERYBODY: &str = "*";

/// Returns a user of an account that has no principals. Examples and placeholders do not use its id.
pub(super) fn stranger(state: &State) -> Option<Principal> {
    let users = (907_315_846_221_u64..)
        .map_while(|id| format!("arn:aws:iam::{id}:user/anybody").parse().ok());
    let is_unused = |arn: &PrincipalArn| state.entities_in(arn.account()).next().is_none();
    users.into_iter().find(is_unused).map(|arn| Principal {
        arn,
        kinds: PrincipalKinds::default(),
        disable_counts: BTreeMap::new(),
        created: Timestamp(0),
        certificates: BTreeMap::new(),
        feed_index: 0,
        changed_at: Timestamp(0),
        certifier: Certifier::Region,
    })
}

impl Analysis {
    /// Returns all enabled principals, and the stranger, who stands for all other accounts.
    pub(super) fn everybody(&self) -> Vec<Requester<'_>> {
        let (state, mut all) = (&*self.state, self.requesters(String::new()));
        all.extend(self.stranger.iter().map(|principal| Requester {
            state,
            identity: Identity {
                principal,
                home: state.region_id(),
                entity: None,
                access_key: None,
                session_arn: None,
            },
            region: &self.region,
            now: self.now,
            client: None,
        }));
        all
    }

    /// Returns whether the principal belongs to an account that the caller may not see.
    pub(super) fn is_hidden(&self, one: &Requester<'_>) -> bool {
        (!self.sees(one.account()) && one.identity.service().is_none())
            || self.stranger.as_ref().is_some_and(|it| it.arn.account() == one.account())
    }

    /// Returns the ARN of the account if a policy or a grant of the key has its id, or else [`EVERYBODY`].
    pub(super) fn account_name(
        &self,
        account: AccountId,
        key: Option<&Key>,
        policies: &[&BoundPolicy],
    ) -> String {
        let grants = key.into_iter().flat_map(|key| self.state.grants_of(key.id, None));
        let texts = policies.iter().map(|policy| policy.document.text());
        let id = account.to_string();
        match texts
            .chain(grants.map(|grant| grant.terms.grantee.as_str()))
            .any(|text| text.contains(&id))
        {
            true => account.root_arn(),
            false => EVERYBODY.to_owned(),
        }
    }

    /// Returns the ARN of a check's principal, or what stands for it if it is hidden.
    pub(super) fn name_in(&self, check: &Check<'_>) -> String {
        match self.is_hidden(check.requester) {
            true => {
                self.account_name(check.requester.account(), check.key, check.policy.as_slice())
            }
            false => check.requester.identity.arn().to_owned(),
        }
    }
}
