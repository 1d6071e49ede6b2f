//! LintPolicies, which checks a document, a key or an account.

use std::collections::BTreeMap;

use keyward_api::ActionResponse;
use keyward_api::Operation;
use keyward_api::actions::parameters as p;
use keyward_api::request_review::Warning;
use keyward_api::responses::Warnings;
use keyward_model::{EntityKind, KeyId, KmsError, Timestamp, key_arn};
use keyward_policy::{GrantUse, PolicyKind, PrincipalName};
use keyward_state::{BREAK_GLASS_ROLE, Document, Entity, Key};

use super::{Analysis, PAGE_MAX, kms_actions};
use crate::access::authenticate::Identity;
use crate::access::authorize::conditions::NO_CONTEXT;
use crate::access::authorize::spellings::could;
use crate::access::authorize::{Requester, principals};
use crate::analysis::lint::{Linter, warning};
use crate::resolve;

/// Lint warns about grants of this age if their key was not used for as long.
const STALE_DAYS: u32 = 90;

/// Returns the first few names, and how many more there are.
fn some_of(names: &[&str]) -> String {
    match names.split_at_checked(5) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

impl Analysis {
    pub(crate) fn lint(&self) -> Result<ActionResponse, KmsError> {
        if let Some(text) = self.request.get(p::PolicyDocument) {
            let kind = match self.request.text(p::PolicyType) {
                "identity" => PolicyKind::Identity,
                "trust" => PolicyKind::Trust,
                "resource" => PolicyKind::Resource,
                _ => PolicyKind::Key,
            };
            let (linter, document) =
                (self.linter("policy"), Document::parse(kind, "policy", text)?);
            let warnings = match kind {
                PolicyKind::Key | PolicyKind::Trust => {
                    linter.bound(&principals::bind(&self.state, document, &[])?)
                }
                PolicyKind::Identity => linter.document(&document, true),
                PolicyKind::Resource => linter.of_resource(&document),
            };
            return Ok(Warnings { warnings, marker: None }.into());
        }
        if self.request.get(p::PolicyType) == Some("trust") && self.request.get(p::KeyId).is_none()
        {
            return self.lint_issuers();
        }
        let key = self.key()?;
        let mut people = self.requesters(format!(
            "arn:aws:iam::{}:",
            key.as_ref().map_or(self.account, |(key, _)| key.account)
        ));
        people.retain(|one| {
            one.identity.entity.is_some_and(|entity| {
                entity.kind != EntityKind::Role || entity.name() != BREAK_GLASS_ROLE
            })
        });
        if let Some((key, _)) = key {
            return Ok(Warnings { warnings: self.lint_key(key, &people), marker: None }.into());
        }
        // First the entities by ARN, and then the keys by id.
        let after =
            resolve::marker::<String>('l', self.request.get(p::Marker))?.unwrap_or_default();
        let after_key = after.parse::<KeyId>().ok();
        let mut entities: Vec<_> = self
            .state
            .entities_in(self.account)
            .filter(|one| after_key.is_none() && one.arn > after)
            .collect();
        entities.sort_by_key(|entity| &entity.arn);
        let of_entities = entities.into_iter().map(|entity| {
            let linter = Linter { home: entity.home, ..self.linter(&entity.arn) };
            (entity.arn.clone(), linter.entity(entity))
        });
        let keys = self.reach.keys(&self.state, self.account, after_key);
        let of_keys = keys
            .filter_map(|id| Some((id.to_string(), self.lint_key(self.state.key(&id)?, &people))));
        Ok(self.page_of_warnings(of_entities.chain(of_keys)))
    }

    /// Checks the trust policies of all accounts that the caller sees, for their issuers.
    fn lint_issuers(&self) -> Result<ActionResponse, KmsError> {
        let after =
            resolve::marker::<String>('l', self.request.get(p::Marker))?.unwrap_or_default();
        let mut roles = BTreeMap::<_, Vec<_>>::new();
        for role in self
            .state
            .entities_below("arn:aws:iam::".to_owned())
            .filter(|one| one.trust.is_some() && self.sees(one.account) && one.arn > after)
        {
            // Linked Regions can have roles of the same name.
            roles.entry(&role.arn).or_default().extend(&role.trust);
        }
        Ok(self.page_of_warnings(roles.into_iter().map(|(arn, trusts)| {
            (
                arn.clone(),
                trusts.iter().flat_map(|it| self.linter(arn).of_issuers(&it.document)).collect(),
            )
        })))
    }

    fn page_of_warnings(
        &self,
        all: impl Iterator<Item = (String, Vec<Warning>)>,
    ) -> ActionResponse {
        let mut warnings = Vec::new();
        for (name, found) in all {
            warnings.extend(found);
            if warnings.len() >= PAGE_MAX.1 || !self.has_time() {
                return Warnings { warnings, marker: Some(resolve::marker_of('l', &name)) }.into();
            }
        }
        Warnings { warnings, marker: None }.into()
    }

    fn linter<'a>(&'a self, resource: &'a str) -> Linter<'a> {
        Linter { state: &self.state, resource, home: self.state.region_id(), account: self.account }
    }

    fn lint_key(&self, key: &Key, people: &[Requester<'_>]) -> Vec<Warning> {
        if self.state.is_aws_managed(key) {
            return Vec::new();
        }
        let arn = &key_arn(&self.region, key.account, key.id);
        let can = |one: &Requester<'_>, action| {
            let check = one.key_check(action, key, arn, GrantUse::Context(&NO_CONTEXT));
            !self.is_late() && check.fixed_denial().is_none() && could(&check.request()).allowed
        };
        let mut warnings = self.linter(arn).bound(self.state.key_policy(key));
        let [put_policy, delete] = [Operation::PutKeyPolicy, Operation::ScheduleKeyDeletion]
            .map(|one| (one, one.action()));
        if !self.until_late(people).any(|one| can(one, put_policy)) {
            warnings.push(warning(
                "no-administrator",
                arn,
                "No principal can change the key policy. If the policy allows the account, allow \
                 kms:PutKeyPolicy in IAM. Otherwise, use break-glass.",
            ));
        }
        let mut warn = |rule, names: Vec<&str>, problem: &str| {
            if !names.is_empty() {
                warnings.push(warning(rule, arn, &format!("{}: {problem}", some_of(&names))));
            }
        };
        let uses: Vec<_> = kms_actions()
            .filter(|(operation, _)| operation.usage() == Some(key.key_type.usage))
            .collect();
        let both = self.until_late(people).filter(|one| {
            (can(one, put_policy) || can(one, delete))
                && uses.iter().any(|action| can(one, *action))
        });
        warn(
            "administrator-can-use",
            both.map(|one| one.identity.arn()).collect(),
            "can administer the key and use it. Give these permissions to different principals.",
        );

        let is_old = |time: Timestamp| time.plus_days(STALE_DAYS) < self.now;
        let is_unused = self.state.key_use(&key.id).is_none_or(|used| is_old(used.at));
        let homes: Vec<_> = self.state.homes().collect();
        let (mut orphaned, mut unused, mut waiting) = (Vec::new(), Vec::new(), Vec::new());
        for grant in self.until_late(self.state.grants_of(key.id, None)) {
            let terms = &grant.terms;
            let service = principals::service_of(&terms.grantee)
                .map(|name| PrincipalName::Service(name.to_owned()));
            let name = service.clone().or_else(|| PrincipalName::parse_aws(&terms.grantee));
            let grantees = name.and_then(|name| principals::find(&self.state, &name, &homes));
            let is_bound = |one: &&Entity| {
                terms.grantee_ids.contains(&one.id)
                    || principals::is_bound_by_name(&self.state, Some(one))
            };
            let is_enabled =
                |one: &&Entity| is_bound(one) && Identity::of(&self.state, one).is_some();
            if service.is_some() && !grantees.iter().flatten().any(is_bound) {
                waiting.push(&*terms.label);
            } else if !grantees.is_some_and(|all| all.is_empty() || all.iter().any(is_enabled)) {
                orphaned.push(&*terms.label);
            } else if is_unused && is_old(grant.created) {
                unused.push(&*terms.label);
            }
        }
        warn(
            "unregistered-service",
            waiting,
            "allows nobody until the grantee is registered as a service of this Region.",
        );
        warn("stale-grant", orphaned, "the grantee is deleted or disabled. Revoke the grant.");
        let wall_now = Timestamp(self.now.0 - self.state.clock_offset_ms);
        let since = Timestamp(self.now.0 - i64::from(STALE_DAYS) * Timestamp::DAY_MS);
        let unknown = self.state.unknown_key_uses(since, wall_now);
        let unknown = unknown.last().map_or(String::new(), |why| format!(" Not covered: {why}."));
        warn(
            "stale-grant",
            unused,
            &format!(
                "nobody has used the key for {STALE_DAYS} days. Revoke the grant if its purpose has ended.{unknown}"
            ),
        );
        warnings
    }
}
