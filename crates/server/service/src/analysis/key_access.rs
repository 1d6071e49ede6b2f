//! ListKeyAccess, which shows what each principal can do with a key beside what it did.

pub(super) mod calls;
pub(super) mod subjects;

use std::sync::Arc;

use keyward_api::{KeyName, Operation, Plane};
use keyward_env::Env;
use keyward_model::{KeyId, KeyUsage, KmsError, Region, key_arn};
use keyward_policy::{GrantUse, Reach, Request};
use keyward_state::Key;
use serde_json::{Value as Json, json};

use self::calls::KeyCalls;
use self::subjects::Subject;
use super::Analyses;
use super::indirect::{NOT_INCLUDED, Roles};
use super::policies::{Analysis, SEARCH_TIME, kms_actions};
use crate::access::authorize::conditions::NO_CONTEXT;
use crate::access::authorize::{Check, Requester, spellings};
use crate::identities::context::ActionContext;
use crate::resolve::{self, KeyResolver};

/// The most reasons in a row.
const REASONS_MAX: usize = 8;
/// The most principals, and the most tokens, that a row names as able to assume its role.
const ASSUMERS_MAX: usize = 20;

/// An operation, and one of the actions that it needs.
pub(super) type KeyAction = (Operation, &'static str);

/// A key, with what all questions about it need.
pub(super) struct Target {
    pub(super) key: Arc<Key>,
    pub(super) arn: String,
    /// The actions that this type of key has. The cryptographic ones come first.
    pub(super) actions: Vec<KeyAction>,
}

impl Target {
    /// Resolves `KeyId`. An operator who names no account can name any key by its id.
    pub(super) fn of(ctx: &ActionContext<'_>) -> Result<Self, KmsError> {
        let (state, region, text) = (&**ctx.state, ctx.requester.region, ctx.request.text("KeyId"));
        let by_id = || Some(state.key(&text.parse::<KeyId>().ok()?)?.account);
        let account = resolve::account_in(text)
            .or_else(|| by_id().filter(|_| ctx.request.get("Account").is_none()))
            .filter(|_| ctx.requester.identity.is_operator());
        let key = KeyResolver { state, region, account: account.unwrap_or(ctx.account) }
            .own_key(&KeyName { text, member: "keyId", alias: true })?;
        Ok(Self::new(region, key))
    }

    pub(super) fn new(region: &Region, key: &Arc<Key>) -> Self {
        let mut actions: Vec<_> = kms_actions().filter(|(one, _)| applies(*one, key)).collect();
        actions.sort_by_key(|(operation, _)| match operation.plane() {
            Plane::Use => 0,
            Plane::Manage => 1,
            Plane::Read => 2,
        });
        Self { key: Arc::clone(key), arn: key_arn(region, key.account, key.id), actions }
    }

    pub(super) fn check<'a>(&'a self, one: &'a Requester<'a>, action: KeyAction) -> Check<'a> {
        one.key_check(action, &self.key, &self.arn, GrantUse::Context(&NO_CONTEXT))
    }
}

/// Returns false for operations that need no key, and for cryptography that this key cannot do.
fn applies(operation: Operation, key: &Key) -> bool {
    let (usage, is_symmetric) = (key.key_type.usage, key.key_type.is_symmetric_encryption());
    match operation {
        Operation::GetPublicKey => !is_symmetric && usage != KeyUsage::GenerateVerifyMac,
        _ if operation.name().starts_with("GenerateDataKey") => is_symmetric,
        _ => operation.has_key() && operation.usage().is_none_or(|needed| needed == usage),
    }
}

fn group_of(operation: Operation) -> &'static str {
    match operation.plane() {
        Plane::Use => "use",
        Plane::Manage => "manage",
        Plane::Read => "read",
    }
}

/// Like [`spellings::could`], without the reasons. Also returns whether a condition reads a name in
/// two spellings.
pub(super) fn reach_of(request: &Request<'_, '_>) -> (Reach, bool) {
    match spellings::detect(request, keyward_policy::reach) {
        (reach, None) => (reach, false),
        (reach, Some(_)) => (reach.min(Reach::Sometimes), true),
    }
}

impl<E: Env> Analyses<E> {
    pub(crate) async fn list_key_access(&self, ctx: &ActionContext<'_>) -> Result<Json, KmsError> {
        let target = Target::of(ctx)?;
        let sees_access = self.permits(ctx, "keyward:WhoCan").await?;
        let calls = self.calls_on(ctx, &[target.key.id]).await?;
        let show = ctx.request.get("Show").unwrap_or("all");
        let missing = match show {
            "unused" if !sees_access => Some("keyward:WhoCan"),
            "all" => None,
            _ => calls.is_none().then_some("keyward:GetUsage"),
        };
        if let Some(action) = missing {
            let reason = format!("because Show={show} needs it: get the permission, or omit Show");
            return Err(ctx.requester.denied(action, "*", &reason));
        }
        let list = move |analysis: &Analysis| {
            analysis.key_access(&target, analysis.request.text("Show"), sees_access, calls.as_ref())
        };
        self.analyze_for(ctx, SEARCH_TIME, list).await
    }
}

impl Analysis {
    pub(super) fn key_access(
        &self,
        target: &Target,
        show: &str,
        sees_access: bool,
        calls: Option<&KeyCalls>,
    ) -> Result<Json, KmsError> {
        let policy = sees_access.then(|| self.state.key_policy(&target.key));
        let text = self.request.text("Text").to_lowercase();
        let mut subjects = self.subjects(&target.key, policy.as_slice(), calls);
        subjects.retain(|one| {
            let is_shown = match show {
                "unused" => one.calls.last_use().is_none(),
                "used" => one.calls_of.is_none() && one.calls.has_successful_use(),
                "denied" => one.calls_of.is_none() && one.calls.has_denial(),
                _ => true,
            };
            is_shown && one.arn.to_lowercase().contains(&text)
        });
        let roles = Roles::new(self);
        let mut response = self.page_of(("Principals", 'c'), &subjects, |subject| {
            let can = self.can(target, subject);
            let is_listed = match show {
                "unused" => can.iter().any(|((operation, _), ..)| operation.plane() == Plane::Use),
                _ => !can.is_empty() || (subject.calls_of.is_none() && !subject.calls.is_empty()),
            };
            is_listed.then(|| self.row(target, &roles, subject, &can, calls.is_some()))
        })?;
        response["KeyArn"] = target.arn.as_str().into();
        response["KeyState"] = sees_access.then(|| self.state.key_state(&target.key).name()).into();
        response["NotIncluded"] = NOT_INCLUDED.into();
        response["AccessHidden"] = (!sees_access).into();
        KeyCalls::describe(calls, &mut response);
        Ok(response)
    }

    /// Returns the verdict of [`Self::could`].
    pub(super) fn reach(&self, check: &Check<'_>) -> Reach {
        match self.break_glass(check) {
            _ if check.link_denial().is_some() => Reach::Never,
            Some(true) => Reach::Always,
            Some(false) => Reach::Sometimes,
            None if self.is_hidden(check.requester) => {
                self.resource_side(check, reach_of).0.min(Reach::Sometimes)
            }
            None => reach_of(&check.request()).0,
        }
    }

    /// Returns the actions for which some request passes, each with the requester that gets furthest.
    fn can<'a>(
        &self,
        target: &Target,
        subject: &'a Subject<'a>,
    ) -> Vec<(KeyAction, Reach, &'a Requester<'a>)> {
        let best = |action: &KeyAction| {
            let all = subject.requesters.iter();
            all.map(|one| (*action, self.reach(&target.check(one, *action)), one))
                .filter(|(_, reach, _)| *reach != Reach::Never)
                .max_by_key(|(_, reach, _)| *reach)
        };
        self.until_late(&target.actions).filter_map(best).collect()
    }

    fn row(
        &self,
        target: &Target,
        roles: &Roles<'_>,
        subject: &Subject<'_>,
        can: &[(KeyAction, Reach, &Requester<'_>)],
        sees_calls: bool,
    ) -> Json {
        let actions = can.iter().map(|((operation, action), reach, _)| {
            let mut shown = json!({
                "Action": action,
                "Group": group_of(*operation),
                "Conditional": *reach != Reach::Always,
            });
            if sees_calls {
                shown["Unused"] = subject.calls.last(*operation).is_none().into();
            }
            shown
        });
        let has_trust = |one: &Requester<'_>| {
            !self.is_hidden(one) && one.identity.entity.is_some_and(|role| role.trust.is_some())
        };
        // The link of an assumer limits keys, and no single action on them.
        let check = can.first().map(|(action, _, one)| target.check(one, *action));
        let steps = check.map(|check| roles.steps_to(&check)).unwrap_or_default();
        let tokens = check.map(|check| roles.trusted_tokens(&check, &steps)).unwrap_or_default();
        let principals = roles.names(&steps);
        json!({
            "Arn": subject.arn,
            "HasMoreAssumers": principals.len().max(tokens.len()) > ASSUMERS_MAX,
            "AssumableBy": principals.into_iter().take(ASSUMERS_MAX).collect::<Json>(),
            "TrustedTokens": tokens.into_iter().take(ASSUMERS_MAX).collect::<Json>(),
            "CanChangePolicy": can.iter().any(|((operation, _), ..)| *operation == Operation::PutKeyPolicy),
            "Can": actions.collect::<Json>(),
            "Reasons": self.reasons(target, can),
            "Assumable": subject.requesters.iter().any(has_trust),
            "Did": subject.calls.to_json(),
            "CallsOf": subject.calls_of,
        })
    }

    /// Returns the findings of WhoCan. Those that differ only in the action become one.
    fn reasons(&self, target: &Target, can: &[(KeyAction, Reach, &Requester<'_>)]) -> Vec<String> {
        let mut found: Vec<(String, Vec<&str>, String)> = Vec::new();
        for (action, _, one) in self.until_late(can) {
            let explained = self.could(&target.check(one, *action), false);
            for finding in explained.into_iter().flat_map(|(_, explanation)| explanation.findings) {
                let (action, text) = (action.1, finding.text);
                let (start, end) = text.split_once(&format!(" {action}")).unwrap_or((&text, ""));
                match found.iter_mut().find(|known| known.0 == start && known.2 == end) {
                    Some((_, actions, _)) => actions.push(action),
                    None => found.push((start.to_owned(), vec![action], end.to_owned())),
                }
            }
        }
        let sentence = |(start, actions, end): (String, Vec<&str>, String)| match actions[..] {
            _ if end.is_empty() => start,
            [first, second] => format!("{start} {first} and {second}{end}"),
            [first, _, ..] => {
                format!("{start} {first} and {} more actions{end}", actions.len() - 1)
            }
            _ => format!("{start} {}{end}", actions.concat()),
        };
        found.into_iter().take(REASONS_MAX).map(sentence).collect()
    }
}
