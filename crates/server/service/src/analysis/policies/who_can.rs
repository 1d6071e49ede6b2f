//! WhoCan, which lists the principals for which some request on a key could pass.

use std::collections::{BTreeMap, BTreeSet};

use keyward_api::ActionResponse;
use keyward_api::actions::parameters as p;
use keyward_api::responses::AblePrincipals;
use keyward_model::KmsError;
use keyward_policy::{
    ConditionKey, Context, Explanation, Finding, GrantUse, PrincipalName, Request, Side, Value,
};
use keyward_state::{BoundPolicy, Key};

use super::{Analysis, PAGE_MAX};
use crate::access::authorize::conditions::NO_CONTEXT;
use crate::access::authorize::spellings::could;
use crate::access::authorize::{AllowAll, Check, Requester, principals};
use crate::analysis::indirect::{NOT_INCLUDED, Roles};
use crate::analysis::outsiders::EVERYBODY;
use crate::resolve;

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

impl Analysis {
    pub(crate) fn who_can(&self) -> Result<ActionResponse, KmsError> {
        let (operation, action) = self.action()?;
        let (operation, key, arn) =
            self.key_for(operation)?.ok_or_else(|| KmsError::missing("keyId"))?;
        let policy = self.state.key_policy(key);
        let named = self.named(key, &[policy]);
        let roles = Roles::new(self);
        let sessions = self.sessions(&named);
        // The marker is a number, because the ARNs of other accounts are not the caller's to see.
        let first = resolve::marker::<usize>('w', self.request.get(p::Marker))?.unwrap_or(0);
        let (mut found, mut listed_subjects, mut marker) = (BTreeMap::new(), 0, None);
        for (index, requester) in roles.all.iter().copied().chain(sessions).enumerate().skip(first)
        {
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
            let mut entry = roles.ways_into(&check);

            // A name takes far less room than a row.
            listed_subjects += entry.web_identities.len() + entry.assumable_by.len() / 50;
            (entry.arn, entry.conditional) = (shown.clone(), explanation.conditional);
            entry.findings = explanation.findings.into_iter().map(|it| it.text).collect();
            found.insert(shown, entry);
        }
        let changers = || roles.policy_changers(key, &arn, &named).into_iter().collect();
        let response = AblePrincipals {
            can_change_policy: marker.is_none().then(changers),
            key_arn: arn,
            key_state: self.state.key_state(key).name().to_owned(),
            action: action.to_owned(),
            principals: found.into_values().collect(),
            not_included: Some(NOT_INCLUDED.to_owned()),
            marker,
        };
        Ok(response.into())
    }

    /// Returns the ARNs that the key's grants, its clients or these policies name.
    pub(in crate::analysis) fn named<'a>(
        &'a self,
        key: &Key,
        policies: &[&'a BoundPolicy],
    ) -> BTreeSet<&'a str> {
        let grantees = self.state.grants_of(key.id, None).map(|grant| grant.terms.grantee.as_str());
        let principals = policies.iter().flat_map(|policy| policy.document.policy().principals());
        let arns = principals.filter_map(|one| match &one.name {
            PrincipalName::Arn(arn) | PrincipalName::RoleSession { arn, .. } => Some(arn.as_str()),
            _ => None,
        });
        let clients = self.state.kmip_clients_of(key.id).map(|client| client.arn.as_str());
        grantees.chain(clients).chain(arns).collect()
    }

    /// Returns the role sessions among these ARNs.
    pub(in crate::analysis) fn sessions<'a>(
        &'a self,
        named: &BTreeSet<&'a str>,
    ) -> impl Iterator<Item = Requester<'a>> {
        self.until_late(named).filter(|arn| arn.starts_with("arn:aws:sts:")).filter_map(|arn| {
            let roles = principals::find(&self.state, &PrincipalName::parse_aws(arn)?, &[])?;
            self.requester(roles.first()?, Some(arn))
        })
    }

    /// Decides without the name, the tags and the policies of the principal.
    pub(in crate::analysis) fn resource_side<T>(
        &self,
        check: &Check<'_>,
        decide: impl FnOnce(&Request<'_, '_>) -> T,
    ) -> T {
        decide(&Request {
            policies: &AllowAll(&self.state),
            context: &UnknownPrincipal(check),
            ..check.request()
        })
    }

    /// If break-glass passes the check whatever the policies say, returns whether it is open.
    pub(in crate::analysis) fn break_glass(&self, check: &Check<'_>) -> Option<bool> {
        let (identity, account) = (&check.requester.identity, check.requester.account());
        let seal = self.state.break_glass().get(&account)?;
        let passes = matches!(check.action, "kms:GetKeyPolicy" | "kms:PutKeyPolicy")
            && identity.home == self.state.region_id()
            && self.state.is_break_glass_role(&identity.principal.arn)
            && account == check.account
            && !check.key.is_some_and(|key| self.state.is_aws_managed(key));
        passes.then(|| seal.open(&self.state, self.now).is_some())
    }

    /// Returns the ARN of the principal, and the reasons, if some request passes the check. For an
    /// account that the caller may not see, only the resource's side counts. The name is then that of
    /// [`Self::name_in`], unless the resource names the principal.
    pub(in crate::analysis) fn could(
        &self,
        check: &Check<'_>,
        is_named: bool,
    ) -> Option<(String, Explanation)> {
        if check.fixed_denial().is_some() {
            return None;
        }
        let (identity, account) = (&check.requester.identity, check.requester.account());
        if let Some(is_open) = self.break_glass(check) {
            let text = "Open break-glass can read and replace every key policy.".to_owned();
            let findings = vec![Finding::plain(Side::Caller, text)];
            let conditional = !is_open;
            return Some((
                identity.arn().to_owned(),
                Explanation { allowed: true, conditional, findings, ..could(&check.request()) },
            ));
        }
        if !self.is_hidden(check.requester) {
            return Some((identity.arn().to_owned(), could(&check.request())))
                .filter(|(_, result)| result.allowed);
        }
        let mut result = self.resource_side(check, could);
        result.conditional = true;
        result.findings.truncate(1);
        if !result.allowed {
            return None;
        }
        let name = if is_named { identity.arn().to_owned() } else { self.name_in(check) };
        let text = match name.as_str() {
            EVERYBODY => "The key policy allows accounts that it does not name. Their IAM policies decide too.".to_owned(),
            _ => format!("The key policy or a grant allows it. The IAM policies of account {account} decide too."),
        };
        *result.findings.first_mut()? = Finding::plain(Side::Resource, text);
        Some((name, result))
    }
}
