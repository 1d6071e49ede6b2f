//! What a change would replace, and with what. An approver sees that, a request lapses when it differs,
//! and the record of the change names it. Each RPC declares its subject, and each action its kind of write.

mod identities;
mod keys;
mod objects;
mod operations;
mod parties;
mod region;

use std::borrow::Cow;

use keyward_api::RPCS;
use keyward_api::actions::{Action, Handler};
use keyward_api::guards::Subject;

use crate::identities::asked::Asked;
use crate::state::State;

/// A value before and after a change. If both are the same, the change only depends on it.
#[derive(Debug, PartialEq, Eq)]
pub struct Effect<'a> {
    /// The name of the value.
    pub what: Cow<'a, str>,
    /// `None` if it does not exist yet.
    pub before: Option<Cow<'a, str>>,
    /// `None` if the change removes it.
    pub after: Option<Cow<'a, str>>,
}

impl<'a> Effect<'a> {
    fn new(
        what: impl Into<Cow<'a, str>>,
        before: Option<impl Into<Cow<'a, str>>>,
        after: Option<impl Into<Cow<'a, str>>>,
    ) -> Self {
        Self { what: what.into(), before: before.map(Into::into), after: after.map(Into::into) }
    }

    fn kept(what: impl Into<Cow<'a, str>>, value: Option<impl Into<Cow<'a, str>>>) -> Self {
        let value: Option<Cow<'a, str>> = value.map(Into::into);
        Self::new(what, value.clone(), value)
    }
}

/// Joins items with commas. `None` if there are none.
fn list(items: impl IntoIterator<Item = impl ToString>) -> Option<String> {
    let items = Vec::from_iter(items.into_iter().map(|item| item.to_string()));
    (!items.is_empty()).then(|| items.join(", "))
}

impl Asked<'_> {
    /// Describes the parameters that are present among `names`.
    fn terms(&self, names: &[&str]) -> Option<String> {
        let is_named = |known: &str| names.contains(&known.split('.').next().unwrap_or(known));
        let found = self.parameters.iter().filter(|(name, _)| is_named(name));
        list(found.map(|(name, value)| format!("{name} {value}")))
    }
}

impl State {
    /// Returns the effects of a call, apart from `policy_changes`.
    #[must_use]
    pub fn effects<'a>(&'a self, asked: &Asked<'a>) -> Vec<Effect<'a>> {
        let rpc = RPCS.iter().find(|rpc| rpc.name == asked.operation);
        // IAM has calls of the same names as operators, which name a principal by its ARN.
        let action = Action::named(asked.operation).filter(|_| asked.parameter("arn").is_none());
        let subject = match (action.map(|it| it.handler), rpc) {
            (Some(Handler::Write(kind, write)), _) => {
                return self.effects_in_iam(asked, kind, write);
            }
            (Some(handler), _) => return self.effects_of_action(asked, handler),
            (None, rpc) => rpc.map_or(Subject::Unguarded, |rpc| rpc.subject),
        };
        let on_key = |of: keys::OfKey<'a>| match self.asked_key(asked) {
            Some(key) => of(self, asked, key),
            None => vec![Effect::kept("key", None::<&str>)],
        };
        match subject {
            Subject::NewKey => keys::new_key(asked),
            Subject::KeyState => on_key(keys::state),
            Subject::KeyDeletion => on_key(keys::deletion),
            Subject::KeyDescription => on_key(keys::description),
            Subject::KeyPolicy => on_key(keys::policy),
            Subject::KeyTags => on_key(keys::tags),
            Subject::KeyRotation => on_key(keys::rotation),
            Subject::KeyMaterial => on_key(keys::material),
            Subject::KeyRegions => on_key(keys::regions),
            Subject::KeyGrant => on_key(keys::grant),
            Subject::KeyObject => on_key(objects::object),
            Subject::KeyClient => on_key(objects::client),
            Subject::KmipCertificate => objects::port_certificate(self, asked),
            Subject::KeyAlias => keys::alias(self, asked),
            Subject::KeyStore => keys::store(self, asked),
            Subject::HeldKeys => keys::held(self, asked),
            Subject::Principal => identities::principal(self, asked),
            Subject::Credential => identities::credential(self, asked),
            Subject::Authority => region::authority(self, asked),
            Subject::Link => region::link(self, asked),
            Subject::QuotaLimits => region::quota(self, asked),
            Subject::Budget => region::budget(self, asked),
            Subject::Hsm => region::hsm(self, asked),
            Subject::Member => region::member(self, asked),
            Subject::Roots => region::roots(self, asked),
            Subject::RootKinds => region::root_kinds(self, asked),
            Subject::Risk => region::risk(self, asked),
            Subject::DomainKey => region::domain_key(self),
            Subject::RecoveryKey => region::recovery_key(self, asked),
            Subject::BackupRule => region::backup_rule(self, asked),
            Subject::BackupStore => region::backup_store(self, asked),
            Subject::RegionVersion => region::version(self, asked),
            Subject::AuditTrail => operations::audit_trail(asked),
            Subject::NewInvitation => operations::invitation(),
            Subject::Leader => operations::leader(asked),
            Subject::RegionTime => operations::region_time(self, asked),
            Subject::RootShare => operations::root_share(asked),
            Subject::FaultRules => operations::fault_rules(self, asked),
            Subject::QuotaProfile => operations::quota_profile(self, asked),
            Subject::PeerBundle => operations::peer_bundle(),
            Subject::Primaries => operations::primaries(self, asked),
            Subject::Admission => operations::admission(),
            Subject::Conflicts => operations::conflicts(self, asked),
            Subject::Unguarded => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use keyward_model::AccountId;

    use super::*;

    #[test]
    fn each_rpc_that_a_rule_can_guard_has_an_effect() {
        let key = ("keyId".to_owned(), "11111111-1111-4111-8111-111111111111".to_owned());
        let parameters = &[key, ("arn".to_owned(), "arn:aws:iam::111122223333:user/a".to_owned())];
        let state = State::default();
        for rpc in RPCS.iter().filter(|rpc| rpc.subject != Subject::Unguarded) {
            let (operation, account) = (rpc.name, AccountId::NONE);
            let asked =
                Asked { operation, parameters, account, is_of_operator: true, requester: None };
            assert!(!state.effects(&asked).is_empty(), "{operation}");
        }
    }
}
