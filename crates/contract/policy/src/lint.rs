//! Warnings about valid documents that probably do not do what their authors intend.

use crate::action::Actions;
use crate::condition::{Condition, SetQualifier, Test};
use crate::matcher::{EmptyContext, Match, Matcher, Mode};
use crate::policy::Statement;
use crate::text::{excerpt, strip_prefix_ignore_case};
use crate::trust::{literal_wildcard, other_issuer};
use crate::{Budget, ConditionKey, Policy};
use keyward_model::ground::{Label, Spot};

/// A likely mistake in a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// The name of the rule, such as `public-principal`.
    pub rule: &'static str,
    /// The statement, the problem, and the fix.
    pub message: String,
    /// The location and the problem, in structured form.
    pub at: Option<Spot>,
}

impl Policy {
    /// Returns the mistakes that are visible in the document alone, at most one for each rule and
    /// statement. `kms_actions` lists the actions that exist, such as `kms:Encrypt`.
    #[must_use]
    pub fn lint(&self, kms_actions: &[&str]) -> Vec<Warning> {
        let mut warnings = Vec::new();
        for statement in &self.statements {
            let problems = [
                ("public-principal", public_principal(statement)),
                ("allow-not-principal", allow_not_principal(statement)),
                ("allow-not-action", allow_not_action(statement)),
                ("no-effect", no_effect(statement)),
                ("unknown-condition-key", unknown_condition_key(self, statement)),
                ("any-subject", self.any_subject(statement)),
                ("federated-action", self.federated_action(statement)),
                ("other-issuer", other_issuer(statement)),
                ("literal-wildcard", literal_wildcard(statement)),
                ("unsupported-claim", self.unsupported_claim(statement)),
                ("for-all-values-without-null", for_all_values_without_null(statement)),
                ("alias-as-resource", alias_as_resource(statement)),
                ("unknown-action", unknown_action(statement, kms_actions)),
            ];
            warnings.extend(problems.into_iter().filter_map(|(rule, problem)| {
                let problem = problem?;
                let message = format!("{}: {problem}", statement.label);
                let at = match Label::parse(&statement.label) {
                    Some(Label::Statement { number, line, .. }) => {
                        Some(Spot { statement: Some(number), line, problem })
                    }
                    _ => None,
                };
                Some(Warning { rule, message, at })
            }));
        }
        warnings
    }

    /// Returns an action that applies to no resource of its statement. `actions_on` returns the
    /// actions that exist for a resource, which can have wildcards.
    #[must_use]
    pub fn inapplicable_action<'a>(
        &self,
        actions_on: impl Fn(&str) -> Vec<&'a str>,
    ) -> Option<&str> {
        self.statements.iter().find_map(|Statement { actions, resources, .. }| {
            let known = match actions.is_negated || resources.is_negated {
                true => actions_on("*"),
                false => resources.names().flat_map(&actions_on).collect(),
            };
            unmatched(actions, &known).first().copied()
        })
    }
}

fn public_principal(statement: &Statement) -> Option<String> {
    let principals = statement.principals.as_ref()?;
    let is_public = statement.is_allow && principals.has_everyone && !principals.is_negated;
    (is_public && !statement.conditions.iter().any(limits_callers)).then(|| {
        "the principal \"*\" allows every account. Name the principals, or add a condition on \
         aws:PrincipalAccount."
            .into()
    })
}

/// Returns whether a condition requires a value that other accounts cannot choose.
pub(crate) fn limits_callers(condition: &Condition) -> bool {
    use ConditionKey::{
        CallerAccount, FederatedProvider, Other, PrincipalAccount, PrincipalArn,
        PrincipalServiceName, SourceAccount, SourceArn, SourceIp, UserId,
    };
    let identifies_caller = matches!(
        condition.key,
        CallerAccount
            | FederatedProvider
            | PrincipalAccount
            | PrincipalArn
            | PrincipalServiceName
            | ConditionKey::PrincipalServiceNamesList
            | SourceAccount
            | SourceArn
            | SourceIp
            | UserId
            | Other(_)
    );
    let is_specific = match &condition.test {
        Test::String(patterns) => !patterns.iter().any(|pattern| pattern.matches_everything()),
        // The fifth field of an ARN is the account.
        Test::Arn(arns) => {
            arns.iter().all(|arn| arn.0.get(4).is_some_and(|account| !account.matches_everything()))
        }
        Test::Ip(ranges) => !ranges.iter().any(|range| range.prefix_bits == 0),
        _ => false,
    };
    // Any account can register any issuer.
    identifies_caller
        && !condition.key.is_supported_claim()
        && is_specific
        && !condition.is_negated
        && requires_key(condition)
}

pub(crate) fn requires_key(condition: &Condition) -> bool {
    let budget = Budget::unlimited();
    condition.matches(&Matcher::new(&EmptyContext, Mode::Exact, &budget)) == Match::No
}

fn allow_not_principal(statement: &Statement) -> Option<String> {
    (statement.is_allow && statement.principals.as_ref()?.is_negated).then(|| {
        "Allow with NotPrincipal allows all other principals of all accounts. Use Principal.".into()
    })
}

fn allow_not_action(statement: &Statement) -> Option<String> {
    (statement.is_allow && statement.actions.is_negated)
        .then(|| "Allow with NotAction also allows future actions. Use Action.".into())
}

fn no_effect(Statement { actions, resources, .. }: &Statement) -> Option<String> {
    let missing = if !actions.is_negated && actions.names().next().is_none() {
        "Action"
    } else if !resources.is_negated && resources.patterns.is_empty() {
        "Resource"
    } else {
        return None;
    };
    Some(format!("a statement without {missing} has no effect. Add {missing}."))
}

fn unknown_condition_key(policy: &Policy, statement: &Statement) -> Option<String> {
    let mut keys = statement.keys().filter(|key| {
        !key.is_supported_claim()
            && !policy.is_unsupported_claim(key)
            && !policy.is_further_claim(key)
    });
    // The S3 server states its own keys.
    let is_unknown = |name| strip_prefix_ignore_case(name, "s3:").is_none();
    let key = excerpt(
        &keys.find(|key| matches!(key, ConditionKey::Other(name) if is_unknown(name)))?.to_string(),
    );
    let fix = match key.starts_with("https://") {
        true => "Write the issuer without https://.",
        false => "Correct or remove the key.",
    };
    Some(format!("no request has the condition key {key}. {fix}"))
}

fn for_all_values_without_null(statement: &Statement) -> Option<String> {
    let is_required = |key| {
        statement.conditions.iter().any(|other| other.key.is_same(key) && requires_key(other))
    };
    let condition = statement.conditions.iter().find(|condition| {
        statement.is_allow
            && condition.qualifier == Some(SetQualifier::ForAllValues)
            && !is_required(&condition.key)
    })?;
    let key = excerpt(&condition.key.to_string());
    Some(format!(
        "ForAllValues also matches requests without {key}. Add a Null condition with \"false\"."
    ))
}

fn alias_as_resource(Statement { actions, resources, .. }: &Statement) -> Option<String> {
    let is_alias = |arn: &str| arn.contains(":alias/");
    let alias = excerpt(resources.names().find(|arn| is_alias(arn))?);
    let is_key_action =
        |name: &str| name == "*" || (is_kms(name) && !name.to_ascii_lowercase().contains("alias"));
    let has_key_action = actions.is_negated || actions.names().any(is_key_action);
    (has_key_action && resources.names().all(is_alias)).then(|| {
        format!(
            "the alias {alias} never stands for its key. Use the key ARN or kms:ResourceAliases."
        )
    })
}

fn unknown_action(Statement { actions, .. }: &Statement, kms_actions: &[&str]) -> Option<String> {
    let name = excerpt(unmatched(actions, kms_actions).into_iter().find(|name| is_kms(name))?);
    Some(format!("{name} matches no KMS action. Correct or remove the action."))
}

/// Returns the names and patterns that match none of the known actions.
fn unmatched<'a>(actions: &'a Actions, known: &[&str]) -> Vec<&'a str> {
    let literals = actions
        .literals
        .iter()
        .map(|(_, name)| &**name)
        .filter(|name| !known.iter().any(|known| known.eq_ignore_ascii_case(name)));
    let patterns = actions.patterns.iter().filter_map(|(pattern, name)| {
        let budget = Budget::unlimited();
        let matcher = Matcher::new(&EmptyContext, Mode::Exact, &budget);
        (Match::any(known, |known| pattern.matches(known, &matcher)) == Match::No)
            .then_some(&**name)
    });
    literals.chain(patterns).collect()
}

fn is_kms(action: &str) -> bool {
    strip_prefix_ignore_case(action, "kms:").is_some()
}
