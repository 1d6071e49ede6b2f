//! The limits of narrow links. They apply to every decision about a caller whose principal belongs
//! to another Region, or whose session derives from such a principal. No policy lifts them, nor
//! the rule that only a key's clients get its objects.

use keyward_api::Operation;
use keyward_api::actions::{self, ACTIONS};
use keyward_api::guards::Reach;
use keyward_model::{AccountId, KeyId, Region};
use keyward_policy::{Explanation, Finding, Side};
use keyward_state::{LinkTrust, State, TrustedKeys};

use super::{Check, Requester};

const NO_CLIENT: &str = "only a KMIP client of the key can do that";

impl<'a> Requester<'a> {
    /// Returns the narrow links through which the caller counts here.
    pub(crate) fn narrow_links(&self) -> impl Iterator<Item = (&'a Region, &'a LinkTrust)> {
        let earlier = self.identity.session().into_iter().flat_map(|session| {
            // A session from before Region version 5 records only its source.
            session.ancestors.iter().map(|one| one.principal.home).chain([session.source.home])
        });
        let (state, homes) = (self.state, std::iter::once(self.identity.home).chain(earlier));
        homes.filter_map(move |home| state.narrow_link(&home))
    }

    /// Returns the keys that these links name.
    pub(crate) fn key_reach(&self) -> KeyReach {
        let limiting =
            self.narrow_links().filter(|(_, trust)| trust.keys == TrustedKeys::Replicated);
        KeyReach(limiting.map(|(region, _)| region.clone()).collect())
    }
}

/// The keys that a caller reaches: those that each of these Regions has too. Calls on one key, lists,
/// searches and reports all ask this.
pub(crate) struct KeyReach(Vec<Region>);

impl KeyReach {
    pub(crate) fn is_limited(&self) -> bool {
        !self.0.is_empty()
    }

    /// Returns why the caller does not reach a key, if so. `None` stands for any further key.
    pub(crate) fn denial(&self, state: &State, key: Option<&KeyId>) -> Option<String> {
        let lacks = |region: &&Region| key.is_none_or(|key| !state.is_replicated_in(key, region));
        let region = self.0.iter().find(lacks)?;
        Some(format!(
            "the link with {region} names only replicated keys, which that Region has too"
        ))
    }

    pub(crate) fn includes(&self, state: &State, key: &KeyId) -> bool {
        self.0.iter().all(|region| state.is_replicated_in(key, region))
    }

    /// Returns the keys of an account that the caller reaches, by their ids.
    pub(crate) fn keys<'a>(
        &'a self,
        state: &'a State,
        account: AccountId,
        after: Option<KeyId>,
    ) -> impl Iterator<Item = KeyId> + 'a {
        // The ids of multi-Region keys sort after all others.
        let after = after.max(self.is_limited().then(|| KeyId::from_parts(false, [u8::MAX; 16])));
        let next = move |after| state.list_keys(account, after, 1).items.pop();
        std::iter::successors(next(after), move |id| next(Some(*id)))
            .filter(move |id| self.includes(state, id))
    }
}

/// Returns whether an action of KMS changes something that belongs to no key, such as a custom key
/// store.
fn changes_more_than_keys(action: &str) -> bool {
    Operation::ALL.iter().any(|operation| {
        operation.rpc().reach == Reach::WideLinks && operation.action().eq_ignore_ascii_case(action)
    })
}

fn shows_all_keys(permission: &str) -> bool {
    ACTIONS
        .iter()
        .any(|it| it.guards.reach == actions::Reach::AllKeys && it.permission == permission)
}

impl Check<'_> {
    /// Returns why no policy can allow this, if so.
    pub(crate) fn fixed_denial(&self) -> Option<String> {
        self.link_denial().or_else(|| self.needs_client().then(|| NO_CLIENT.to_owned()))
    }

    /// Returns whether the action is only for the clients of its key, and the caller is none.
    fn needs_client(&self) -> bool {
        let Some(key) = self.key.filter(|_| self.action.ends_with("Object")) else { return false };
        let Requester { state, identity, .. } = self.requester;
        let client = state.kmip_client(&identity.principal.arn).filter(|it| it.key == key.id);
        !client.is_some_and(|it| it.user_id == identity.id() && identity.is_local(state))
            && Operation::ALL
                .iter()
                .any(|it| it.is_only_for_clients() && it.action() == self.action)
    }

    /// Returns why a link does not grant this, if so.
    fn link_denial(&self) -> Option<String> {
        let Requester { state, identity, .. } = self.requester;
        self.requester.narrow_links().find_map(|(region, trust)| {
            if !trust.accounts.contains(&self.account) {
                return Some(format!(
                    "the link with {region} does not name account {}",
                    self.account
                ));
            }
            if (self.key.is_some() || self.action == "kms:CreateKey" || shows_all_keys(self.action))
                && let Some(why) =
                    self.requester.key_reach().denial(state, self.key.map(|key| &key.id))
            {
                return Some(why);
            }
            if changes_more_than_keys(self.action) {
                return Some(format!(
                    "the link with {region} is narrow, so it grants only changes of keys, their \
                     aliases and their grants: call as a principal of this Region"
                ));
            }
            // Otherwise that Region would choose who gets sessions that count as local.
            let is_borrowed_role = state
                .narrow_link(&identity.home)
                .is_some_and(|(of, _)| of == region)
                && identity.session().is_some_and(|session| session.source.home != identity.home);
            (is_borrowed_role && self.action == "sts:AssumeRole").then(|| {
                format!(
                    "the link with {region} is narrow, so only principals of that Region can use \
                     its roles to assume further ones"
                )
            })
        })
    }

    /// Replaces an explanation that allows, if no policy can allow this.
    pub(super) fn limit_by_fixed_rules(&self, explanation: Explanation) -> Explanation {
        let Some(reason) = self.fixed_denial().filter(|_| explanation.allowed) else {
            return explanation;
        };
        let finding = |text| Finding::plain(Side::Caller, text);
        let remedy = match self.link_denial() {
            Some(_) => {
                "Call as a principal of this Region, or ask an operator to change the link with \
                 `keyward region trust`."
            }
            None => "Call as a client of the key: see `keyward kmip client add`.",
        };
        Explanation {
            allowed: false,
            conditional: false,
            findings: vec![finding(format!("The policies allow it, but {reason}."))],
            remedy: finding(remedy.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn narrow_links_lack_only_the_changes_of_custom_key_stores_and_new_kmip_clients() {
        for operation in Operation::ALL {
            let name = operation.name();
            let is_denied = changes_more_than_keys(operation.action());
            assert_eq!(
                is_denied,
                name.ends_with("CustomKeyStore") || name == "AddKmipClient",
                "{name}"
            );
        }
    }
}
