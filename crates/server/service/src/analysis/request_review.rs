//! ReviewRequest, which shows an approver what a request would do. `policy_preview.rs` does that for
//! PutKeyPolicy, in pages.

use std::collections::BTreeSet;

use keyward_api::Operation;
use keyward_api::request_review::{Affected, DeletionReview, Effect, PolicyReview, RequestReview};
use keyward_env::Env;
use keyward_model::{EntityKind, KmsError};
use keyward_policy::{PolicyKind, Reach};
use keyward_state::{Approval, Document, Entity, PolicyChange};
use serde_json::{Value as Json, json};

use super::Analyses;
use super::indirect::token_name;
use super::key_access::Target;
use super::key_access::calls::KeyCalls;
use super::lint::{Linter, warning};
use super::policies::{Analysis, SEARCH_TIME};
use crate::access::authorize::principals;
use crate::identities::context::{ActionContext, date};

/// The most names in a list.
const NAMES_MAX: usize = 200;

impl<E: Env> Analyses<E> {
    pub(crate) async fn review_request(&self, ctx: &ActionContext<'_>) -> Result<Json, KmsError> {
        let request = ctx.approval()?.clone();
        let key = || ctx.state.key(&request.parameter("keyArn")?.rsplit_once('/')?.1.parse().ok()?);
        let mut review = RequestReview::default();
        if let Some(Operation::ScheduleKeyDeletion | Operation::DeleteImportedKeyMaterial) =
            Operation::named(&request.operation)
        {
            let key = key().ok_or_else(|| {
                KmsError::not_found("the key is deleted already: deny the request")
            })?;
            let (target, calls) = (
                Target::new(ctx.requester.region, key),
                self.calls_if(ctx, &[key.id], true).await?,
            );
            let of_deletion =
                move |analysis: &Analysis| analysis.review_deletion(&target, calls.as_ref());
            review.deletion = Some(self.analyze_for(ctx, SEARCH_TIME, of_deletion).await?);
        } else {
            let of_policy = move |analysis: &Analysis| Ok(analysis.review_policy(&request));
            review.policy = self.analyze_for(ctx, SEARCH_TIME, of_policy).await?;
        }
        Ok(json!(review))
    }
}

fn with_effect(effect: Effect, names: impl IntoIterator<Item = String>) -> BTreeSet<Affected> {
    names.into_iter().map(|name| Affected { effect, name }).collect()
}

impl Analysis {
    fn review_deletion(
        &self,
        target: &Target,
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
            last_used: state.key_use(&key.id).and_then(|used| date(used.at)),
            aliases: state.alias_names(key.id).map(|alias| alias.as_str().to_owned()).collect(),
            grants: state.grants_of(key.id, None).count(),
            grantees: grantees.into_iter().take(NAMES_MAX).cloned().collect(),
            other_regions: regions
                .filter(|it| **it != self.region)
                .map(ToString::to_string)
                .collect(),
            is_primary: shared.and_then(|row| row.primary()) == Some(&self.region),
            users: self.key_access(target, "used", false, calls)?,
        })
    }

    fn review_policy(&self, request: &Approval) -> Option<PolicyReview> {
        let change = match Operation::named(&request.operation) {
            Some(Operation::CreateKey | Operation::ReplicateKey) => PolicyChange {
                kind: PolicyKind::Key,
                target: None,
                present: None,
                new: Some(request.parameter("policy")?),
            },
            _ => self.state.policy_change(request)?,
        };
        let [present, new] = [change.present, change.new].map(|text| text.map(str::to_owned));
        let mut review = PolicyReview { present, new, ..PolicyReview::default() };
        if let Err(error) = self.judge(request, &change, &mut review) {
            review.warnings.push(warning("invalid", "policy", &error.message));
        }
        Some(review)
    }

    /// Adds the warnings, and those who are affected. Fails if the call would fail too.
    fn judge(
        &self,
        request: &Approval,
        change: &PolicyChange<'_>,
        review: &mut PolicyReview,
    ) -> Result<(), KmsError> {
        let (home, account) = (self.state.region_id(), request.account());
        let linter = Linter { state: &self.state, resource: "policy", home, account };
        let document =
            change.new.map(|text| Document::parse(change.kind, "policy", text)).transpose()?;
        let affected = match document {
            Some(document) if change.kind != PolicyKind::Identity => {
                let policy = principals::bind(&self.state, document, &[])?;
                review.warnings = linter.bound(&policy);
                if change.kind == PolicyKind::Key {
                    let named =
                        policy.document.policy().principals().iter().filter(|it| it.is_allowed);
                    let name = |span| {
                        policy
                            .document
                            .text()
                            .get(span)
                            .map(|it: &str| it.trim_matches('"').to_owned())
                    };
                    with_effect(Effect::IsNamed, named.filter_map(|it| name(it.span.clone())))
                } else {
                    let path = [
                        request.parameter("path").unwrap_or("/"),
                        request.parameter("roleName").unwrap_or_default(),
                    ];
                    let new = || Entity {
                        home,
                        ..Entity::new(
                            EntityKind::Role,
                            account,
                            EntityKind::Role.arn(account, &path.concat()),
                        )
                    };
                    let role = change.target.cloned().unwrap_or_else(new);
                    self.compare_trust(&role, &Entity { trust: Some(policy), ..role.clone() })
                }
            }
            document => {
                review.warnings.extend(document.iter().flat_map(|it| linter.document(it, true)));
                with_effect(
                    Effect::HasPolicy,
                    change.target.iter().flat_map(|it| self.subject_to(it)),
                )
            }
        };
        review.unlisted = affected.len().saturating_sub(NAMES_MAX);
        review.affected = affected.into_iter().take(NAMES_MAX).collect();
        Ok(())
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
