//! SimulateRequest, which decides a request without making it.

use std::collections::BTreeMap;

use keyward_api::ActionResponse;
use keyward_api::actions::parameters as p;
use keyward_api::actions::{ACTIONS, Approval};
use keyward_api::responses::Simulated;
use keyward_api::{Operation, check_state, check_usage};
use keyward_model::ground::Part;
use keyward_model::{EntityKind, KmsError, Reason, SERVICE_ARN_PREFIX};
use keyward_policy::{
    ASSUME_ROLE_WITH_WEB_IDENTITY, Budget, ConditionKey, Finding, GrantConstraint, GrantOperations,
    GrantUse, PrincipalName, Side,
};
use keyward_state::{Entity, Key};

use super::Analysis;
use crate::access::authorize::Check;
use crate::access::authorize::conditions::Assumptions;
use crate::access::authorize::spellings::could;
use crate::access::authorize::trust::TrustCheck;
use crate::analysis::explain::remedy_of;
use crate::analysis::web_identities::{SimulatedToken, trust_check};
use crate::identities::approvals::{IDENTITY_CHANGES, is_named};
use crate::resolve;

impl Analysis {
    pub(in crate::analysis) fn simulated_principal(
        &self,
    ) -> Result<(&Entity, Option<&str>), KmsError> {
        let (text, state) = (self.request.text(p::Principal), &self.state);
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
        let issuer = self.request.pairs(p::Context).find_map(|(name, _)| name.strip_suffix(":sub"));
        for (name, value) in self.request.pairs(p::Context) {
            let known = ConditionKey::parse(name).filter(|key| {
                !matches!(key, ConditionKey::Other(_))
                    || key.is_supported_claim()
                    || issuer.is_some_and(|it| key.further_claim_of(it).is_some())
            });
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
        let name = self.request.text(p::KeyId);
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

    pub(crate) fn simulate(&self) -> Result<ActionResponse, KmsError> {
        let ((entity, session_arn), (operation, action)) =
            (self.simulated_principal()?, self.action()?);
        crate::identities::permissions::require_own_permission(action)?;
        let key = self.key_for(operation)?;
        let parameters =
            &self.assumptions(key.as_ref().map(|(operation, key, _)| (*operation, *key)))?;
        let token = SimulatedToken::of(&self.state, entity, &parameters.0)?;
        let claims = token.as_ref().map(SimulatedToken::claims);
        let presents_token = action == ASSUME_ROLE_WITH_WEB_IDENTITY;
        let default = if presents_token { &entity.arn } else { "*" };
        let resource = key
            .as_ref()
            .map_or(self.request.get(p::ResourceArn).unwrap_or(default), |(.., arn)| arn);
        if presents_token && (token.is_none() || resource != entity.arn) {
            return Err(KmsError::validation(format!(
                "only a token can call {action}: name the role in place of the principal, and pass \
                 --issuer and --subject"
            ))
            .because(Reason::NeedsToken));
        }
        let respond = |allowed: bool, findings: Vec<Finding>, remedy: &str| {
            let (findings, grounds) = findings.into_iter().map(|it| (it.text, it.ground)).unzip();
            let response = Simulated {
                allowed,
                principal: session_arn.unwrap_or(&entity.arn).to_owned(),
                action: action.to_owned(),
                resource: resource.to_owned(),
                findings,
                grounds,
                remedy: remedy.to_owned(),
                issuer: claims.map(|claims| format!("https://{}", claims.issuer())),
                subject: claims.map(|claims| claims.subject.to_owned()),
                audience: claims.map(|claims| claims.audience.to_owned()),
            };
            Ok(response.into())
        };
        let plain = |text| Finding::plain(Side::Caller, text);
        let Some(requester) = self.requester(entity, session_arn) else {
            return respond(
                false,
                vec![plain(format!("{} is disabled.", entity.arn))],
                "Enable it: `keyward principal enable`.",
            );
        };
        if let Some((finding, remedy)) =
            token.as_ref().and_then(|one| one.rejection(&self.state, entity))
        {
            return respond(false, vec![plain(finding)], remedy);
        }
        let trust =
            token.as_ref().map(|it| trust_check(&requester, entity, it.claims(), &it.further));
        if let Some(trust) = trust.filter(|_| presents_token) {
            if is_named(&self.state, "AssumeRole") {
                let finding =
                    "The two-person rule names AssumeRole, and nobody can approve a token.";
                return respond(
                    false,
                    vec![plain(finding.to_owned())],
                    "Remove AssumeRole from the rule.",
                );
            }
            let explanation = TrustCheck { parameters, ..trust }.explain(&Budget::unlimited());
            let (allowed, remedy) = (explanation.allowed, explanation.remedy.text.clone());
            return respond(allowed, explanation.findings, &remedy);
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
        let mut findings = explanation.findings;
        if trust.is_some_and(|trust| !could(&trust.request()).allowed) {
            let text = "The trust policy does not admit this token, so it gets no new session.";
            findings.push(plain(text.to_owned()));
        }
        if let Some((operation, key, arn)) = &key
            && allowed
            && let Err(error) = check_usage(*operation, key.key_type.usage, arn)
                .and_then(|()| check_state(*operation, self.state.key_state(key), arn))
        {
            findings.insert(0, plain(error.message.to_string()));
            return respond(false, findings, remedy_of(Some(error.code.name()), error.reason()));
        }
        let changes_iam = ACTIONS.iter().any(|one| {
            one.permission == action && one.guards.approval == Approval::InIdentityChanges
        });
        let name = action.split_once(':').unwrap_or_default().1;
        let needs_approval =
            is_named(&self.state, name) || (changes_iam && is_named(&self.state, IDENTITY_CHANGES));
        if (needs_approval || changes_iam) && !requester.identity.is_local(&self.state) {
            return respond(
                false,
                vec![plain(format!("{} belongs to another Region.", entity.arn))],
                "Call as a principal of this Region.",
            );
        }
        if allowed && needs_approval {
            let text = "The call also needs the approval of a second person.".to_owned();
            findings.insert(0, Finding { ground: Part::NeedsApproval.into(), ..plain(text) });
        }
        respond(allowed, findings, &remedy)
    }
}
