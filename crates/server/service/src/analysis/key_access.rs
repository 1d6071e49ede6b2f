//! ListKeyAccess, which shows what each principal can do with a key beside what it did.

pub(super) mod calls;
pub(super) mod subjects;

use std::sync::Arc;

use keyward_api::ActionResponse;
use keyward_api::actions::parameters as p;
use keyward_api::responses::{AccessRow, AllowedAction, KeyAccess};
use keyward_api::{KeyName, Operation, Plane};
use keyward_model::{KeyId, KeyUsage, KmsError, Region, key_arn};
use keyward_policy::{Finding, GrantUse, Reach, Request};
use keyward_raft::NodeEnv;
use keyward_state::Key;

use self::calls::KeyCalls;
use self::subjects::Subject;
use super::Analyses;
use super::indirect::{ASSUMERS_MAX, NOT_INCLUDED, Roles};
use super::policies::{Analysis, SEARCH_TIME, kms_actions};
use crate::access::authorize::conditions::NO_CONTEXT;
use crate::access::authorize::{Check, Requester, spellings};
use crate::identities::context::ActionContext;
use crate::resolve::{self, KeyResolver};

/// The most reasons in a row.
const REASONS_MAX: usize = 8;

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
        let (state, region, text) =
            (&**ctx.state, ctx.requester.region, ctx.request.text(p::KeyId));
        let by_id = || Some(state.key(&text.parse::<KeyId>().ok()?)?.account);
        let account = resolve::account_in(text)
            .or_else(|| by_id().filter(|_| ctx.request.get(p::Account).is_none()))
            .filter(|_| ctx.requester.identity.is_operator());
        let key = KeyResolver { state, region, account: account.unwrap_or(ctx.account) }
            .own_key(&KeyName { text, member: "keyId", alias: true })?;
        Ok(Self::new(state, region, key))
    }

    pub(super) fn new(state: &keyward_state::State, region: &Region, key: &Arc<Key>) -> Self {
        let serves_kmip = state.object_rows(key.id) > 0 || state.client_grants(&key.id).is_some();
        let mut actions: Vec<_> = kms_actions().filter(|(one, _)| applies(*one, key)).collect();
        actions.retain(|(one, _)| serves_kmip || !one.is_about_objects());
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

impl<E: NodeEnv> Analyses<E> {
    pub(crate) async fn list_key_access(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<ActionResponse, KmsError> {
        let target = Target::of(ctx)?;
        let sees_access = self.permits(ctx, "keyward:WhoCan").await?;
        let calls = self.calls_on(ctx, &[target.key.id]).await?;
        let show = ctx.request.get(p::Show).unwrap_or("all");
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
            analysis
                .key_access(&target, analysis.request.text(p::Show), sees_access, calls.as_ref())
                .map(Into::into)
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
    ) -> Result<KeyAccess, KmsError> {
        let policy = sees_access.then(|| self.state.key_policy(&target.key));
        let text = self.request.text(p::Text).to_lowercase();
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
        let (principals, marker, searched) = self.page_of('c', &subjects, |subject| {
            let can = self.can(target, subject);
            let is_listed = match show {
                "unused" => can.iter().any(|((operation, _), ..)| operation.plane() == Plane::Use),
                _ => !can.is_empty() || (subject.calls_of.is_none() && !subject.calls.is_empty()),
            };
            is_listed.then(|| self.row(target, &roles, subject, &can, calls.is_some()))
        })?;
        let (since, not_covered) = KeyCalls::coverage(calls);
        Ok(KeyAccess {
            key_arn: target.arn.clone(),
            key_state: sees_access.then(|| self.state.key_state(&target.key).name().to_owned()),
            principals,
            marker,
            searched,
            access_hidden: !sees_access,
            usage_hidden: calls.is_none(),
            since,
            not_covered,
            not_included: Some(NOT_INCLUDED.to_owned()),
        })
    }

    /// Returns the verdict of [`Self::could`].
    pub(super) fn reach(&self, check: &Check<'_>) -> Reach {
        match self.break_glass(check) {
            _ if check.fixed_denial().is_some() => Reach::Never,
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
    ) -> AccessRow {
        let actions = can.iter().map(|((operation, action), reach, _)| AllowedAction {
            action: (*action).to_owned(),
            group: group_of(*operation).to_owned(),
            conditional: *reach != Reach::Always,
            unused: sees_calls.then(|| subject.calls.last(*operation).is_none()),
        });
        let has_trust = |one: &Requester<'_>| {
            !self.is_hidden(one) && one.identity.entity.is_some_and(|role| role.trust.is_some())
        };
        // The link of an assumer limits keys, and no single action on them.
        let check = can.first().map(|(action, _, one)| target.check(one, *action));
        let steps = check.map(|check| roles.steps_to(&check)).unwrap_or_default();
        let tokens = check.map(|check| roles.trusted_tokens(&check, &steps)).unwrap_or_default();
        let principals = roles.names(&steps);
        let (reasons, grounds) =
            self.reasons(target, can).into_iter().map(|it| (it.text, it.ground)).unzip();
        AccessRow {
            arn: subject.arn.clone(),
            has_more_assumers: Some(principals.len().max(tokens.len()) > ASSUMERS_MAX),
            assumable_by: Some(principals.into_iter().take(ASSUMERS_MAX).collect()),
            trusted_tokens: Some(tokens.into_iter().take(ASSUMERS_MAX).collect()),
            can_change_policy: Some(
                can.iter().any(|((operation, _), ..)| *operation == Operation::PutKeyPolicy),
            ),
            can: actions.collect(),
            reasons,
            grounds,
            assumable: subject.requesters.iter().any(has_trust),
            did: subject.calls.by_operation(),
            calls_of: subject.calls_of.map(str::to_owned),
        }
    }

    /// Returns the findings of WhoCan. Those that differ only in the action become one.
    fn reasons(&self, target: &Target, can: &[(KeyAction, Reach, &Requester<'_>)]) -> Vec<Finding> {
        let mut found: Vec<(Finding, Vec<&str>)> = Vec::new();
        for (action, _, one) in self.until_late(can) {
            let explained = self.could(&target.check(one, *action), false);
            for finding in explained.into_iter().flat_map(|(_, explanation)| explanation.findings) {
                let finding = finding.for_actions(String::new());
                match found.iter_mut().find(|known| known.0 == finding) {
                    Some((_, actions)) => actions.push(action.1),
                    None => found.push((finding, vec![action.1])),
                }
            }
        }
        let sentence = |(finding, actions): (Finding, Vec<&str>)| {
            finding.for_actions(match actions[..] {
                [first, _, _, ..] => format!("{first} and {} more actions", actions.len() - 1),
                _ => actions.join(" and "),
            })
        };
        found.into_iter().take(REASONS_MAX).map(sentence).collect()
    }
}
