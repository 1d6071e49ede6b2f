//! Questions about access that need no call: simulate, who-can and lint. They use the same
//! [`Check`] as calls do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyward_api::actions::ACTIONS;
use keyward_api::{ActionRequest, KeyName, Operation, check_state, check_usage};
use keyward_env::Env;
use keyward_model::{
    AccountId, EntityKind, KeyId, KmsError, Region, SERVICE_ARN_PREFIX, Timestamp, key_arn,
};
use keyward_policy::{
    ASSUME_ROLE_WITH_WEB_IDENTITY, Budget, ConditionKey, Context, Explanation, Finding,
    GrantConstraint, GrantOperations, GrantUse, PolicyKind, PrincipalName, Request, Side, Value,
};
use keyward_state::{BREAK_GLASS_ROLE, Document, Entity, Key, State};
use serde_json::{Value as Json, json};

use super::Analyses;
use super::explain::remedy_of;
use super::lint::{Linter, warning};
use super::web_identities::{SimulatedToken, subjects_that_pass, trust_check};
use crate::access::authenticate::Identity;
use crate::access::authorize::conditions::{Assumptions, NO_CONTEXT};
use crate::access::authorize::spellings::could;
use crate::access::authorize::trust::TrustCheck;
use crate::access::authorize::{AllowAll, Check, Requester, principals};
use crate::identities::approvals::{IDENTITY_CHANGES, is_named};
use crate::identities::context::ActionContext;
use crate::resolve;
use crate::resolve::KeyResolver;
use crate::searches::{Searcher, took_too_long};

/// A page ends after this time, or with this many results.
const PAGE_MAX: (Duration, usize) = (Duration::from_secs(1), 200);
/// The most subjects that `who-can` lists for a role.
const WEB_IDENTITIES_MAX: usize = 200;
/// Lint warns about grants of this age if their key was not used for as long.
const STALE_DAYS: u32 = 90;

/// A question, with everything that another thread needs to respond to it.
pub(crate) struct Analysis {
    state: Arc<State>,
    region: Region,
    now: Timestamp,
    request: ActionRequest,
    account: AccountId,
    is_operator: bool,
    /// Returns the boot time.
    clock: Box<dyn Fn() -> Duration + Send>,
    page_end: Duration,
    deadline: Duration,
}

impl<E: Env> Analyses<E> {
    pub(crate) async fn analyze(
        &self,
        ctx: &ActionContext<'_>,
        respond: fn(&Analysis) -> Result<Json, KmsError>,
    ) -> Result<Json, KmsError> {
        let env = self.host.env().clone();
        let analysis = Analysis {
            state: Arc::clone(ctx.state),
            region: ctx.requester.region.clone(),
            now: ctx.requester.now,
            request: ActionRequest {
                action: ctx.request.action,
                parameters: ctx.request.parameters.clone(),
            },
            account: ctx.account,
            is_operator: ctx.requester.identity.is_operator(),
            page_end: env.boot_now() + PAGE_MAX.0,
            deadline: ctx.deadline,
            clock: Box::new(move || env.boot_now()),
        };
        self.searches
            .search(Searcher::of(&ctx.requester), ctx.deadline, move || {
                let response = respond(&analysis)?;
                if analysis.is_late() { Err(took_too_long()) } else { Ok(response) }
            })
            .await
    }
}

/// Hides the name and tags of another account's principal, which conditions could otherwise probe.
struct UnknownPrincipal<'a>(&'a dyn Context);

impl Context for UnknownPrincipal<'_> {
    fn values(&self, key: &ConditionKey, visit: &mut dyn FnMut(Value<'_>)) {
        if self.is_known(key) {
            self.0.values(key, visit);
        }
    }

    fn lookup_steps(&self, key: &ConditionKey) -> usize {
        self.0.lookup_steps(key)
    }

    fn is_known(&self, key: &ConditionKey) -> bool {
        use ConditionKey::{PrincipalArn, PrincipalTag, PrincipalType, UserId, UserName};
        self.0.is_known(key)
            && !key.is_of_token()
            && !matches!(key, PrincipalArn | PrincipalTag(_) | PrincipalType | UserId | UserName)
    }
}

pub(super) fn kms_actions() -> impl Iterator<Item = (Operation, &'static str)> {
    Operation::ALL
        .iter()
        .flat_map(|operation| operation.actions().into_iter().map(|action| (*operation, action)))
}

fn findings(explanation: Explanation) -> Vec<String> {
    explanation.findings.into_iter().map(|finding| finding.text).collect()
}

/// Returns the first few names, and how many more there are.
fn some_of(names: &[&str]) -> String {
    match names.split_at_checked(5) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

impl Analysis {
    /// Returns whether the page can take a further result.
    fn has_time(&self) -> bool {
        (self.clock)() < self.page_end.min(self.deadline)
    }

    /// Returns whether the deadline has passed. Loops then end early, and their result is discarded.
    fn is_late(&self) -> bool {
        (self.clock)() >= self.deadline
    }

    fn until_late<T>(&self, items: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        items.into_iter().take_while(|_| !self.is_late())
    }

    fn sees(&self, account: AccountId) -> bool {
        self.is_operator || account == self.account
    }

    fn requester<'a>(
        &'a self,
        entity: &Entity,
        session_arn: Option<&'a str>,
    ) -> Option<Requester<'a>> {
        let identity = Identity { session_arn, ..Identity::of(&self.state, entity)? };
        Some(Requester {
            state: &self.state,
            identity,
            region: &self.region,
            now: self.now,
            client: None,
        })
    }

    /// Returns the enabled principals whose ARN begins with `prefix`.
    fn requesters(&self, prefix: String) -> Vec<Requester<'_>> {
        self.until_late(self.state.entities_below(prefix))
            .filter_map(|entity| self.requester(entity, None))
            .collect()
    }

    fn key(&self) -> Result<Option<(&Key, String)>, KmsError> {
        let Some(text) = self.request.get("KeyId") else { return Ok(None) };
        let account =
            resolve::account_in(text).filter(|_| self.is_operator).unwrap_or(self.account);
        let key = KeyResolver { state: &self.state, region: &self.region, account }
            .own_key(&KeyName { text, member: "keyId", alias: true })?;
        Ok(Some((key, key_arn(&self.region, key.account, key.id))))
    }

    /// Parses an action, such as `kms:GenerateDataKey` or `generate-data-key`. Returns its KMS
    /// operation too.
    fn action(&self) -> Result<(Option<Operation>, &'static str), KmsError> {
        let text = self.request.text("ActionName");
        let wanted = text.replace('-', "");
        let others = ACTIONS
            .iter()
            .map(|action| action.permission)
            .chain(["sts:TagSession"])
            .map(|action| (None, action));
        let mut all =
            kms_actions().map(|(operation, action)| (Some(operation), action)).chain(others);
        all.find(|(_, action)| {
            action
                .split(':')
                .skip(1)
                .chain([*action])
                .any(|name| name.eq_ignore_ascii_case(&wanted))
        })
        .ok_or_else(|| {
            KmsError::validation(format!(
                "'{text}' is not an action: name one such as kms:Decrypt or kms:ReEncryptFrom"
            ))
        })
    }

    /// Returns the key in the request, if the operation is decided on a key.
    fn key_for(
        &self,
        operation: Option<Operation>,
    ) -> Result<Option<(Operation, &Key, String)>, KmsError> {
        if operation == Some(Operation::RetireGrant) {
            return Err(KmsError::validation(
                "each grant says who may retire it: see `keyward grant list`",
            ));
        }
        match (operation.filter(|operation| operation.has_key()), self.key()?) {
            (Some(operation), Some((key, arn))) => Ok(Some((operation, key, arn))),
            (Some(_), None) if !self.request.text("ResourceArn").contains(":alias/") => {
                Err(KmsError::validation("this action needs a key: name one with --key-id"))
            }
            (None, Some(_)) => Err(KmsError::validation(
                "this action has no key, and IAM policies decide it alone",
            )),
            _ => Ok(None),
        }
    }

    fn simulated_principal(&self) -> Result<(&Entity, Option<&str>), KmsError> {
        let (text, state) = (self.request.text("Principal"), &self.state);
        let (entity, session_arn) = match (text.split_once('/'), PrincipalName::parse_aws(text)) {
            (Some(("user", name)), _) => {
                (state.entity_named(EntityKind::User, self.account, name), None)
            }
            (Some(("role", name)), _) => {
                (state.entity_named(EntityKind::Role, self.account, name), None)
            }
            (Some(("service", name)), _) => {
                (state.entities_at(&format!("{SERVICE_ARN_PREFIX}{name}")).next(), None)
            }
            (_, Some(PrincipalName::RoleSession { account, role, .. })) => {
                (state.entity_named(EntityKind::Role, account, &role), Some(text))
            }
            _ => (state.entities_at(text).find(|entity| entity.principal_arn().is_some()), None),
        };
        let entity =
            entity.filter(|entity| self.sees(entity.account) || entity.kind == EntityKind::Service);
        let unknown = || {
            KmsError::not_found(format!(
                "'{text}' is not a principal of account {}: use user/NAME, role/NAME, service/NAME or an ARN",
                self.account
            ))
        };
        Ok((entity.ok_or_else(unknown)?, session_arn))
    }

    fn assumptions(&self, key: Option<(Operation, &Key)>) -> Result<Assumptions<'_>, KmsError> {
        let mut values = Vec::new();
        for (name, value) in self.request.pairs("Context") {
            let known = ConditionKey::parse(name)
                .filter(|key| !matches!(key, ConditionKey::Other(_)) || key.is_supported_claim());
            values.push((
                known.ok_or_else(|| {
                    KmsError::validation(format!(
                        "unknown condition key '{name}': use one like kms:EncryptionContext:NAME or ISSUER:sub"
                    ))
                })?,
                value,
            ));
        }
        // What a call without optional parameters would have.
        let name = self.request.text("KeyId");
        let mut defaults =
            Vec::from_iter(name.find("alias/").map(|at| (ConditionKey::RequestAlias, &name[at..])));
        defaults.extend(key.and_then(|(operation, key)| {
            match operation {
                Operation::Sign | Operation::Verify => Some((ConditionKey::MessageType, "RAW")),
                Operation::ScheduleKeyDeletion => {
                    Some((ConditionKey::ScheduleKeyDeletionPendingWindowInDays, "30"))
                }
                Operation::EnableKeyRotation => Some((ConditionKey::RotationPeriodInDays, "365")),
                Operation::Encapsulate | Operation::Decapsulate => {
                    Some((ConditionKey::EncapsulationAlgorithm, "ML_KEM"))
                }
                Operation::PutKeyPolicy => {
                    Some((ConditionKey::BypassPolicyLockoutSafetyCheck, "false"))
                }
                _ => (operation.usage().is_some() && key.key_type.is_symmetric_encryption())
                    .then_some((ConditionKey::EncryptionAlgorithm, "SYMMETRIC_DEFAULT")),
            }
        }));
        defaults.retain(|(default, _)| values.iter().all(|(key, _)| key != default));
        Ok(Assumptions([values, defaults].concat()))
    }

    pub(crate) fn simulate(&self) -> Result<Json, KmsError> {
        let ((entity, session_arn), (operation, action)) =
            (self.simulated_principal()?, self.action()?);
        let key = self.key_for(operation)?;
        let parameters =
            &self.assumptions(key.as_ref().map(|(operation, key, _)| (*operation, *key)))?;
        let token = SimulatedToken::of(&self.state, entity, &parameters.0)?;
        let claims = token.as_ref().map(SimulatedToken::claims);
        let presents_token = action == ASSUME_ROLE_WITH_WEB_IDENTITY;
        let default = if presents_token { &entity.arn } else { "*" };
        let resource = key
            .as_ref()
            .map_or(self.request.get("ResourceArn").unwrap_or(default), |(.., arn)| arn);
        if presents_token && (token.is_none() || resource != entity.arn) {
            return Err(KmsError::validation(format!(
                "only a token can call {action}: name the role in place of the principal, and pass \
                 --issuer and --subject"
            )));
        }
        let respond = |allowed: bool, findings: Vec<String>, remedy: &str| {
            let mut response = json!({
                "Allowed": allowed,
                "Principal": session_arn.unwrap_or(&entity.arn),
                "Action": action,
                "Resource": resource,
                "Findings": findings,
                "Remedy": remedy,
            });
            if let Some(claims) = claims {
                response["Issuer"] = format!("https://{}", claims.issuer()).into();
                response["Subject"] = claims.subject.into();
                response["Audience"] = claims.audience.into();
            }
            Ok(response)
        };
        let Some(requester) = self.requester(entity, session_arn) else {
            return respond(
                false,
                vec![format!("{} is disabled.", entity.arn)],
                "Enable it: `keyward principal enable`.",
            );
        };
        if let Some((finding, remedy)) =
            token.as_ref().and_then(|one| one.rejection(&self.state, entity))
        {
            return respond(false, vec![finding], remedy);
        }
        let trust = claims.map(|claims| trust_check(&requester, entity, claims));
        if let Some(trust) = trust.filter(|_| presents_token) {
            if is_named(&self.state, "AssumeRole") {
                let finding =
                    "The two-person rule names AssumeRole, and nobody can approve a token.";
                return respond(
                    false,
                    vec![finding.to_owned()],
                    "Remove AssumeRole from the rule.",
                );
            }
            let explanation = TrustCheck { parameters, ..trust }.explain(&Budget::unlimited());
            let (allowed, remedy) = (explanation.allowed, explanation.remedy.text.clone());
            return respond(allowed, findings(explanation), &remedy);
        }
        let context: BTreeMap<_, _> = parameters
            .0
            .iter()
            .filter_map(|(key, value)| match key {
                ConditionKey::EncryptionContext(name) => {
                    Some((name.to_string(), (*value).to_owned()))
                }
                _ => None,
            })
            .collect();
        let constraint = (!context.is_empty()).then(|| GrantConstraint::Subset(context.clone()));
        let granted = parameters.0.iter().filter(|(key, _)| *key == ConditionKey::GrantOperations);
        let grant_use = match operation {
            Some(Operation::CreateGrant) => GrantUse::Child {
                operations: granted
                    .filter_map(|(_, name)| GrantOperations::named(name))
                    .fold(GrantOperations::default(), GrantOperations::union),
                constraint: constraint.as_ref(),
                source_arn: parameters
                    .0
                    .iter()
                    .find(|(key, _)| *key == ConditionKey::GrantConstraintSourceArn)
                    .map(|(_, arn)| *arn),
            },
            _ => GrantUse::Context(&context),
        };
        let target = self.state.entities_at(resource).find(|target| self.sees(target.account));
        let check = match (&key, target) {
            (Some((operation, key, arn)), _) => {
                requester.key_check((*operation, action), key, arn, grant_use)
            }
            (None, Some(role)) if action.starts_with("sts:") => requester.role_check(action, role),
            (None, None) if action.starts_with("sts:") => {
                return Err(KmsError::validation(
                    "the resource must be the ARN of a role of your account",
                ));
            }
            (None, _) => Check {
                account: resolve::account_in(resource).unwrap_or(entity.account),
                tags: target.map(|target| &target.tags),
                ..requester.identity_check(action, resource)
            },
        };
        let explanation =
            Check { parameters, simulated_claims: claims.as_ref(), ..check }.explain();
        let (allowed, remedy) = (explanation.allowed, explanation.remedy.text.clone());
        let mut findings = findings(explanation);
        if trust.is_some_and(|trust| !could(&trust.request()).allowed) {
            let text = "The trust policy does not admit this token, so it gets no new session.";
            findings.push(text.to_owned());
        }
        if let Some((operation, key, arn)) = &key
            && allowed
            && let Err(error) = check_usage(*operation, key.key_type.usage, arn)
                .and_then(|()| check_state(*operation, self.state.key_state(key), arn))
        {
            findings.insert(0, error.message.to_string());
            return respond(false, findings, remedy_of(Some(error.code.name()), &error.message));
        }
        let changes_iam = ACTIONS
            .iter()
            .any(|one| one.permission == action && one.service() == "iam" && one.changes());
        let name = action.split_once(':').unwrap_or_default().1;
        let needs_approval =
            is_named(&self.state, name) || (changes_iam && is_named(&self.state, IDENTITY_CHANGES));
        if (needs_approval || changes_iam) && !requester.identity.is_local(&self.state) {
            return respond(
                false,
                vec![format!("{} belongs to another Region.", entity.arn)],
                "Call as a principal of this Region.",
            );
        }
        if allowed && needs_approval {
            findings.insert(0, "The call also needs the approval of a second person.".to_owned());
        }
        respond(allowed, findings, &remedy)
    }

    pub(crate) fn who_can(&self) -> Result<Json, KmsError> {
        let (operation, action) = self.action()?;
        let (operation, key, arn) =
            self.key_for(operation)?.ok_or_else(|| KmsError::missing("keyId"))?;
        let policy = self.state.key_policy(key).document.policy();
        let mut named: BTreeSet<&str> =
            self.state.grants_of(key.id, None).map(|grant| grant.terms.grantee.as_str()).collect();
        named.extend(policy.principals().iter().filter_map(|one| match &one.name {
            PrincipalName::Arn(arn) | PrincipalName::RoleSession { arn, .. } => Some(arn.as_str()),
            _ => None,
        }));
        let all = self.requesters(String::new());
        let sessions = self
            .until_late(&named)
            .filter(|arn| arn.starts_with("arn:aws:sts:"))
            .filter_map(|arn| {
                self.requester(
                    principals::find(&self.state, &PrincipalName::parse_aws(arn)?, &[])?.first()?,
                    Some(arn),
                )
            });
        // The marker is a number, because the ARNs of other accounts are not the caller's to see.
        let first = resolve::marker::<usize>('w', self.request.get("Marker"))?.unwrap_or(0);
        let (mut found, mut listed_subjects, mut marker) = (BTreeMap::new(), 0, None);
        for (index, requester) in all.iter().copied().chain(sessions).enumerate().skip(first) {
            if index > first && (found.len() + listed_subjects >= PAGE_MAX.1 || !self.has_time()) {
                marker = Some(resolve::marker_of('w', &index.to_string()));
                break;
            }
            let check =
                requester.key_check((operation, action), key, &arn, GrantUse::Context(&NO_CONTEXT));
            let Some((shown, explanation)) =
                self.could(&check, named.contains(requester.identity.arn()))
            else {
                continue;
            };
            let role = requester
                .identity
                .entity
                .filter(|role| role.trust.is_some() && self.sees(role.account));
            let assumers = role.iter().flat_map(|role| {
                self.until_late(&all)
                    // A session has the limits of its source's link.
                    .filter(|one| Check { requester: one, ..check }.link_denial().is_none())
                    .map(|one| one.role_check("sts:AssumeRole", role))
                    .filter_map(|step| Some((self.could(&step, false)?.0, step)))
            });
            let assumers: Vec<_> = assumers.collect();
            let chained = assumers
                .iter()
                .filter(|(_, step)| self.sees(step.requester.account()))
                .map(|(_, step)| (step, Some(&check)));
            let mut subjects: Vec<_> = self
                .until_late(role.map(|_| (&check, None)).into_iter().chain(chained))
                .flat_map(|(first, next)| subjects_that_pass(first, next))
                .take(WEB_IDENTITIES_MAX + 1)
                .collect();
            let has_more = subjects.len() > WEB_IDENTITIES_MAX;
            subjects.truncate(WEB_IDENTITIES_MAX);
            listed_subjects += subjects.len();
            let entry = json!({
                "Arn": shown,
                "Conditional": explanation.conditional,
                "Findings": findings(explanation),
                "AssumableBy": BTreeSet::from_iter(assumers.iter().map(|(arn, _)| arn)),
                "WebIdentities": subjects,
                "HasMoreWebIdentities": has_more,
            });
            found.insert(shown, entry);
        }
        Ok(json!({
            "KeyArn": arn,
            "KeyState": self.state.key_state(key).name(),
            "Action": action,
            "Principals": found.into_values().collect::<Json>(),
            "Marker": marker,
        }))
    }

    /// Returns the ARN of the principal, and the reasons, if some request passes the check. For an
    /// account that the caller may not see, only the resource's side counts. The ARN is then that of
    /// the account, unless the resource names the principal.
    fn could(&self, check: &Check<'_>, is_named: bool) -> Option<(String, Explanation)> {
        if check.link_denial().is_some() {
            return None;
        }
        let (identity, account) = (&check.requester.identity, check.requester.account());
        if let Some(seal) = self.state.break_glass.get(&account)
            && identity.home == self.state.region_id()
            && self.state.is_break_glass_role(&identity.principal.arn)
            && account == check.account
            && !check.key.is_some_and(|key| self.state.is_aws_managed(key))
            && matches!(check.action, "kms:GetKeyPolicy" | "kms:PutKeyPolicy")
        {
            let text = "Open break-glass can read and replace every key policy.".to_owned();
            let findings = vec![Finding { side: Side::Caller, text }];
            let conditional = seal.open(&self.state, self.now).is_none();
            return Some((
                identity.arn().to_owned(),
                Explanation { allowed: true, conditional, findings, ..could(&check.request()) },
            ));
        }
        if self.sees(account) || identity.service().is_some() {
            return Some((identity.arn().to_owned(), could(&check.request())))
                .filter(|(_, result)| result.allowed);
        }
        let mut result = could(&Request {
            policies: &AllowAll(&self.state),
            context: &UnknownPrincipal(check),
            ..check.request()
        });
        result.conditional = true;
        result.findings.truncate(1);
        result.findings.first_mut()?.text = format!(
            "The key policy or a grant allows it. The IAM policies of account {account} decide too."
        );
        result.allowed.then(|| {
            (if is_named { identity.arn().to_owned() } else { account.root_arn() }, result)
        })
    }

    pub(crate) fn lint(&self) -> Result<Json, KmsError> {
        if let Some(text) = self.request.get("PolicyDocument") {
            let kind = match self.request.text("PolicyType") {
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
            return Ok(json!({"Warnings": warnings}));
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
            return Ok(json!({"Warnings": self.lint_key(key, &people)}));
        }
        // First the entities by ARN, and then the keys by id.
        let after = resolve::marker::<String>('l', self.request.get("Marker"))?.unwrap_or_default();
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
        let next_key = |after| self.state.list_keys(self.account, after, 1).items.pop();
        let keys = std::iter::successors(next_key(after_key), |id| next_key(Some(*id)));
        let of_keys = keys
            .filter_map(|id| Some((id.to_string(), self.lint_key(self.state.key(&id)?, &people))));
        let mut warnings = Vec::new();
        for (name, found) in of_entities.chain(of_keys) {
            warnings.extend(found);
            if warnings.len() >= PAGE_MAX.1 || !self.has_time() {
                return Ok(json!({"Warnings": warnings, "Marker": resolve::marker_of('l', &name)}));
            }
        }
        Ok(json!({"Warnings": warnings}))
    }

    fn linter<'a>(&'a self, resource: &'a str) -> Linter<'a> {
        Linter { state: &self.state, resource, home: self.state.region_id(), account: self.account }
    }

    fn lint_key(&self, key: &Key, people: &[Requester<'_>]) -> Vec<Json> {
        if self.state.is_aws_managed(key) {
            return Vec::new();
        }
        let arn = &key_arn(&self.region, key.account, key.id);
        let can = |one: &Requester<'_>, action| {
            let check = one.key_check(action, key, arn, GrantUse::Context(&NO_CONTEXT));
            !self.is_late() && check.link_denial().is_none() && could(&check.request()).allowed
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
