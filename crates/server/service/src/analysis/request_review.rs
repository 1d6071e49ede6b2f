//! ReviewRequest, which shows an approver what a request would do. `policy_preview.rs` does that for
//! PutKeyPolicy, in pages.

use std::collections::BTreeSet;

use keyward_api::ActionResponse;
use keyward_api::Operation;
use keyward_api::request_review::{
    Affected, Assumers, Change, DeletionReview, Effect, Place, PolicyReview, RequestReview, Warning,
};
use keyward_model::{EntityKind, KmsError};
use keyward_policy::{PolicyKind, Reach};
use keyward_raft::NodeEnv;
use keyward_state::{Asked, Document, Entity, PolicyChange};
use serde_json::Value as Json;

use super::Analyses;
use super::changed_actions::changed_actions;
use super::indirect::{Roles, token_name};
use super::key_access::Target;
use super::key_access::calls::KeyCalls;
use super::lint::{Linter, warning};
use super::policies::{Analysis, SEARCH_TIME};
use crate::access::authorize::principals;
use crate::identities::context::{ActionContext, date};
use crate::keys::Keys;

/// The most names in a list.
const NAMES_MAX: usize = 200;
/// The principals that can assume a role are always searched for this many roles of a policy, even
/// if the time is up.
const ROLES_MIN: usize = 5;

impl<E: NodeEnv> Analyses<E> {
    pub(crate) async fn review_request(
        &self,
        ctx: &ActionContext<'_>,
        keys: &Keys<E>,
    ) -> Result<ActionResponse, KmsError> {
        let request = ctx.approval()?.clone();
        let key = || {
            ctx.state.key(&request.asked().parameter("keyArn")?.rsplit_once('/')?.1.parse().ok()?)
        };
        let asked = request.asked();
        let sees_present = ctx.requester.identity.is_operator() || !asked.is_across_accounts();
        let effects =
            ctx.state.effects(&asked).into_iter().filter(|it| sees_present || it.before.is_none());
        let changes = effects.map(|it| Change {
            what: it.what.into(),
            before: it.before.map(Into::into),
            after: it.after.map(Into::into),
        });
        let mut review = RequestReview { changes: changes.collect(), ..RequestReview::default() };
        if let Some(Operation::ScheduleKeyDeletion | Operation::DeleteImportedKeyMaterial) =
            Operation::named(&request.operation)
        {
            let key = key().ok_or_else(|| {
                KmsError::not_found("the key is deleted already: deny the request")
            })?;
            let (target, calls) = (
                Target::new(ctx.state, ctx.requester.region, key),
                self.calls_if(ctx, &[key.id], true).await?,
            );
            let (latest, silent) = self.with_latest_uses(ctx, keys).await?;
            let last_used = keys.last_use(&latest, &key.id).and_then(|used| date(used.at));
            let of_deletion = move |analysis: &Analysis| {
                analysis.review_deletion(&target, last_used, calls.as_ref())
            };
            let mut deletion = self.analyze_for(ctx, SEARCH_TIME, of_deletion).await?;
            let gap = |node| format!("node {node} did not respond, so the last use may be later");
            deletion.users.not_covered.extend(silent.into_iter().map(gap));
            review.deletion = Some(deletion);
        } else {
            let of_policy =
                move |analysis: &Analysis| Ok(analysis.review_policies(&request.asked()));
            review.policies = self.analyze_for(ctx, SEARCH_TIME, of_policy).await?;
        }
        Ok(review.into())
    }
}

fn with_effect(effect: Effect, names: impl IntoIterator<Item = String>) -> BTreeSet<Affected> {
    names.into_iter().map(|name| Affected { effect, name, assumers: None }).collect()
}

/// Returns the principals in the Allows of a valid policy. Those with `NotPrincipal` name everybody.
fn allowed_names(document: &Document) -> Vec<String> {
    fn each(value: &Json) -> &[Json] {
        value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
    }
    let policy: Json = serde_json::from_str(document.text()).unwrap_or_default();
    let allows = each(&policy["Statement"]).iter().filter(|one| one["Effect"] != "Deny");
    let names = allows.flat_map(|one| match one["Principal"].as_object() {
        Some(kinds) => kinds
            .values()
            .flat_map(each)
            .map(|name| name.as_str().map_or_else(|| name.to_string(), str::to_owned))
            .collect(),
        None => vec![super::outsiders::EVERYBODY.to_owned()],
    });
    names.collect()
}

impl Analysis {
    fn review_deletion(
        &self,
        target: &Target,
        last_used: Option<String>,
        calls: Option<&KeyCalls>,
    ) -> Result<DeletionReview, KmsError> {
        let (state, key) = (&self.state, &target.key);
        let grantees: BTreeSet<_> =
            state.grants_of(key.id, None).map(|grant| &grant.terms.grantee).collect();
        let shared = state.multi_region(&key.id);
        let regions =
            shared.iter().flat_map(|row| &row.replication).flat_map(|it| it.related.keys());
        Ok(DeletionReview {
            key_spec: key.key_type.spec.name().to_owned(),
            key_usage: key.key_type.usage.name().to_owned(),
            last_used,
            aliases: state.alias_names(key.id).map(|alias| alias.as_str().to_owned()).collect(),
            grants: state.grants_of(key.id, None).count(),
            grantees: grantees.into_iter().take(NAMES_MAX).cloned().collect(),
            objects: state.object_count(key.id),
            other_regions: regions
                .filter(|it| **it != self.region)
                .map(ToString::to_string)
                .collect(),
            is_primary: shared.and_then(|row| row.primary()) == Some(&self.region),
            users: self.key_access(target, "used", false, calls)?,
        })
    }

    fn review_policies(&self, request: &Asked<'_>) -> Vec<PolicyReview> {
        let changes = match (Operation::named(request.operation), request.parameter("policy")) {
            (Some(Operation::CreateKey | Operation::ReplicateKey), text @ Some(_)) => {
                vec![PolicyChange::adding(Place::Key, text)]
            }
            _ => self.state.policy_changes(request),
        };
        let roles = Roles::new(self);
        let review = |change: &PolicyChange<'_>| {
            let (warnings, affected) = self.judge(request, change).unwrap_or_else(|error| {
                (vec![warning("invalid", "policy", &error.message)], BTreeSet::new())
            });
            let [gained_actions, lost_actions] = changed_actions(change);
            PolicyReview {
                gained_actions,
                lost_actions,
                place: change.place,
                present: change.present.map(str::to_owned),
                new: change.new.map(str::to_owned),
                warnings,
                unlisted: affected.len().saturating_sub(NAMES_MAX),
                affected: self.with_assumers(&roles, affected.into_iter().take(NAMES_MAX)),
            }
        };
        self.until_late(&changes).map(review).collect()
    }

    /// A review has no pages, so it marks the roles for which no time is left.
    fn with_assumers(
        &self,
        roles: &Roles<'_>,
        all: impl Iterator<Item = Affected>,
    ) -> Vec<Affected> {
        let mut searched = 0;
        let mut assumers = |name: &str| {
            let sessions = self.sessions(&BTreeSet::from([name])).collect::<Vec<_>>();
            let named = roles.all.iter().filter(|one| one.identity.arn() == name).chain(&sessions);
            named.filter(|one| roles.role_of(one).is_some()).find_map(|role| {
                searched += 1;
                match searched <= ROLES_MIN || self.has_time() {
                    true => roles.assumers(&role.identity_check(Operation::ListKeys.action(), "*")),
                    false => Some(Assumers { names: Vec::new(), is_partial: true }),
                }
            })
        };
        all.map(|one| Affected { assumers: assumers(&one.name), ..one }).collect()
    }

    /// Fails if the call would fail too.
    fn judge(
        &self,
        request: &Asked<'_>,
        change: &PolicyChange<'_>,
    ) -> Result<(Vec<Warning>, BTreeSet<Affected>), KmsError> {
        let (home, account) = (self.state.region_id(), request.account);
        let linter = Linter { state: &self.state, resource: "policy", home, account };
        let parse = |kind| Document::parse(kind, "policy", change.new.unwrap_or_default());
        let holders =
            |effect| with_effect(effect, change.target.iter().flat_map(|it| self.subject_to(it)));
        Ok(match change.place {
            Place::Key => {
                let policy = principals::bind(&self.state, parse(PolicyKind::Key)?, &[])?;
                let mut warnings = linter.bound(&policy);
                warnings.extend(request.parameter("bypassPolicyLockoutSafetyCheck").map(|_| {
                    warning(
                        "lockout-bypassed",
                        "policy",
                        "Nothing checks that anybody can change this policy again.",
                    )
                }));
                (warnings, with_effect(Effect::IsNamed, allowed_names(&policy.document)))
            }
            Place::Trust => {
                let policy = principals::bind(&self.state, parse(PolicyKind::Trust)?, &[])?;
                let (path, name) =
                    (request.parameter("path").unwrap_or("/"), request.parameter("roleName"));
                let arn =
                    EntityKind::Role.arn(account, &format!("{path}{}", name.unwrap_or_default()));
                let new = || Entity { home, ..Entity::new(EntityKind::Role, account, arn) };
                let role = change.target.cloned().unwrap_or_else(new);
                (
                    linter.bound(&policy),
                    self.compare_trust(&role, &Entity { trust: Some(policy), ..role.clone() }),
                )
            }
            Place::Boundary if change.new.is_none() => (Vec::new(), holders(Effect::LosesBoundary)),
            Place::Identity if change.new.is_none() => (Vec::new(), holders(Effect::HasPolicy)),
            Place::Identity | Place::Boundary => {
                (linter.document(&parse(PolicyKind::Identity)?, true), holders(Effect::HasPolicy))
            }
        })
    }

    fn compare_trust(&self, before: &Entity, after: &Entity) -> BTreeSet<Affected> {
        let everybody = self.everybody();
        let [before, after] = [before, after].map(|role| -> BTreeSet<String> {
            let checks =
                self.until_late(&everybody).map(|one| one.role_check("sts:AssumeRole", role));
            let names = checks
                .filter(|check| self.reach(check) != Reach::Never)
                .map(|check| self.name_in(&check));
            let tokens = role.trust.iter().flat_map(|it| it.document.policy().trusted_subjects());
            names.chain(tokens.map(token_name)).collect()
        });
        [
            (Effect::GainsRole, &after - &before),
            (Effect::LosesRole, &before - &after),
            (Effect::KeepsRole, &after & &before),
        ]
        .into_iter()
        .flat_map(|(effect, names)| with_effect(effect, names))
        .collect()
    }

    /// Returns the users, groups and roles to which the policies of an entity apply.
    fn subject_to(&self, target: &Entity) -> BTreeSet<String> {
        let mut found = BTreeSet::from([target.arn.clone()]);
        // A policy reaches a user through at most one group.
        for _ in 0..2 {
            for one in self.until_late(self.state.entities_in(target.account)) {
                if one.home == target.home && one.references().any(|arn| found.contains(arn)) {
                    found.insert(one.arn.clone());
                }
            }
        }
        found.retain(|arn| target.kind != EntityKind::Policy || *arn != target.arn);
        found
    }
}
