//! Requests of [actions](crate::actions). The constraints on parameters are those of
//! AWS's IAM and STS API references.

use std::collections::BTreeMap;

use keyward_model::{ErrorCode, KmsError};
use ring::digest::{SHA256, digest};

use zeroize::Zeroize;

use crate::actions::Action;
use crate::actions::parameters::{self as p, Flag, List, Number, Pairs, Single};
use crate::member::{Member, Pattern, report, report_missing};

/// The most parameters of a request: enough for a provider with 100 client ids and 50 tags.
const PARAMETERS_MAX: usize = 220;
/// The parameters that hold a file. It could be the wrong one, so records have only its hash.
const FILES: [&str; 2] = ["CaCertificates", "KeySet"];
/// The maximum number of items, and the list parameters to which it applies.
const LISTS_MAX: (usize, [&str; 2]) = (50, ["TagKeys", "TransitiveTagKeys"]);
const PATH: &str = r"/|/[\u0021-\u007E]+/";
const POLICY_PATH: &str = "(/[A-Za-z0-9.,+@=_-]+)*/";
const ROLE_DESCRIPTION: &str = r"[\u0009\u000A\u000D\u0020-\u007E\u00A1-\u00FF]+";
const NAME: &str = r"[A-Za-z0-9_+=,.@-]+";
const PRINTABLE: &str = r"[\u0021-\u007E]+";
const LATIN_1: &str = r"[\u0009\u000A\u000D\u0020-\u00FF]+";
const TAG: &str = r"[\p{L}\p{Z}\p{N}_.:/=+\-@]+";
const ANY: &str = r"[\s\S]+";
const ONE_LINE: &str = r"\P{Cc}+";

/// A parameter. Its name can list several parameters, separated by spaces. `N` is a list's index.
struct Parameter {
    member: Member,
    is_number: bool,
    /// The actions that have these constraints, separated by spaces. Empty for all others.
    actions: &'static str,
}

const fn text(name: &'static str, min: i64, max: i64, pattern: &'static str) -> Parameter {
    let bounds = Some((min, max));
    let pattern = Some(Pattern::new(pattern));
    let member = Member { name, secret: false, bounds, values: &[], pattern, items: None };
    Parameter { member, is_number: false, actions: "" }
}

/// Restricts a declaration to some actions. It must precede the one for all other actions.
const fn only_in(actions: &'static str, mut parameter: Parameter) -> Parameter {
    parameter.actions = actions;
    parameter
}

/// Keeps a parameter out of audit records and errors.
const fn unrecorded(mut parameter: Parameter) -> Parameter {
    parameter.member.secret = true;
    parameter
}

const fn number(name: &'static str, min: i64, max: i64) -> Parameter {
    let mut parameter = text(name, min, max, PRINTABLE);
    parameter.is_number = true;
    parameter
}

const fn one_of(name: &'static str, values: &'static [&'static str]) -> Parameter {
    let mut parameter = text(name, 1, 64, PRINTABLE);
    parameter.member.values = values;
    parameter
}

static PARAMETERS: [Parameter; 59] = [
    text("Account SourceAccount ResourceAccount", 12, 12, "[0-9]+"),
    only_in(
        "CreateUser AttachUserPolicy DetachUserPolicy ListAttachedUserPolicies \
         PutUserPermissionsBoundary DeleteUserPermissionsBoundary ListSSHPublicKeys \
         ListServiceSpecificCredentials DeleteLoginProfile GetLoginProfile",
        text("UserName", 1, 64, NAME),
    ),
    text("RoleName", 1, 64, NAME),
    text(
        "UserName GroupName PolicyName InstanceProfileName ApprovalId Operations.member.N",
        1,
        128,
        NAME,
    ),
    text("RoleSessionName", 2, 64, NAME),
    only_in(
        "CreatePolicy ListPolicies ListAttachedUserPolicies ListAttachedGroupPolicies \
         ListAttachedRolePolicies",
        text("Path PathPrefix", 1, 512, POLICY_PATH),
    ),
    only_in("ListUsers ListGroups ListRoles", text("PathPrefix", 1, 512, r"/[\u0021-\u007F]*")),
    text("Path PathPrefix", 1, 512, PATH),
    // AWS's markers have at most 320 characters. Keyward's contain an ARN.
    text("Marker ActionName Principal KeyId ResourceArn ServiceName", 1, 2048, PRINTABLE),
    text("PolicyArn PermissionsBoundary RoleArn PolicyArns.member.N.arn", 20, 2048, ANY),
    text("SourceArn Approvers.member.N Keepers.member.N", 10, 2048, r"arn:[\u0020-\u007E]+"),
    unrecorded(text("WebIdentityToken", 4, 20_000, ANY)),
    only_in("AssumeRoleWithWebIdentity", text("Policy", 1, 2048, LATIN_1)),
    text("Policy PolicyDocument AssumeRolePolicyDocument", 1, 131_072, LATIN_1),
    only_in("CreatePolicy", text("Description", 0, 1000, ANY)),
    text("Description", 0, 1000, ROLE_DESCRIPTION),
    text("StringToSign", 0, 1000, LATIN_1),
    text("Tags.member.N.Key TagKeys.member.N TransitiveTagKeys.member.N", 1, 128, TAG),
    text("Tags.member.N.Value", 0, 256, TAG),
    text("Context.member.N.Key ContextName Reason", 1, 1000, ONE_LINE),
    text("Context.member.N.Value", 0, 2048, ANY),
    text("VersionId", 2, 128, r"v[1-9][0-9]*(\.[A-Za-z0-9-]*)?"),
    text("ExternalId", 2, 1224, "[A-Za-z0-9_+=,.@:/-]+"),
    text("RequestId", 32, 36, "(-?[0-9a-f]){32}"),
    text("SecretSha256 HolderKeySha256", 64, 64, "[0-9a-f]+"),
    text("Resources.member.N", 1, 2048, ANY),
    text("OpenIDConnectProviderArn", 20, 2048, ANY),
    // An invalid URL can contain a password.
    unrecorded(text("Url", 1, 255, ANY)),
    text("ClientID ClientIDList.member.N", 1, 255, ANY),
    text("ThumbprintList.member.N", 40, 40, ANY),
    unrecorded(text("CaCertificates", 1, 65_536, ANY)),
    unrecorded(text("KeySet", 1, 131_072, ANY)),
    text("GroupBy Since Until UsedSince UnusedSince", 1, 64, PRINTABLE),
    text("Text Issuer Subject EventName ErrorCode", 1, 256, ONE_LINE),
    text("TagKey", 1, 128, ANY),
    text("TagValue", 0, 256, ANY),
    text("KeyState", 1, 64, PRINTABLE),
    text("Actions.member.N", 1, 128, PRINTABLE),
    unrecorded(text("Secret SessionToken Signature", 1, 2048, PRINTABLE)),
    // People swap the id and the secret. So only a value with the form of an id is recorded.
    only_in(
        "GetAccessKeyLastUsed UpdateAccessKey DeleteAccessKey",
        unrecorded(text("AccessKeyId", 16, 128, "[A-Za-z0-9_]+")),
    ),
    unrecorded(text("AccessKeyId", 1, 128, NAME)),
    // The first can contain a session token. The second would be in the record of every request.
    unrecorded(text("CanonicalRequest ResourcePolicy", 1, 20_480, ANY)),
    text("NodeId", 1, 19, "[0-9]+"),
    one_of("Outcome", &["success", "failure", "denied", "waiting"]),
    number("Threshold", 2, 16),
    number("MaxItems", 1, 1000),
    number("MaxSessionDuration", 3600, 43_200),
    only_in("AssumeRole AssumeRoleWithWebIdentity", number("DurationSeconds", 900, 43_200)),
    number("DurationSeconds", 900, 129_600),
    number("ValidSeconds", 60, 7 * 86_400),
    one_of("SetAsDefault OnlyAttached Unrestricted NewestFirst Continue", &["true", "false"]),
    one_of("Status", &["Active", "Inactive", "Expired"]),
    one_of("Scope", &["All", "AWS", "Local"]),
    one_of("EntityFilter", &["User", "Role", "Group", "LocalManagedPolicy", "AWSManagedPolicy"]),
    one_of("PolicyUsageFilter", &["PermissionsPolicy", "PermissionsBoundary"]),
    one_of("AssignmentStatus", &["Assigned", "Unassigned", "Any"]),
    one_of("IdentityKind", &["user", "role", "service", "operator"]),
    one_of("Show", &["all", "unused", "used", "denied"]),
    one_of("PolicyType", &["key", "identity", "trust", "resource"]),
];

/// Returns the declaration of a parameter, such as `UserName` or `Tags.member.3.Key`.
fn declared(action: &Action, name: &str) -> Option<&'static Parameter> {
    let mut parts: Vec<&str> = name.splitn(4, '.').collect();
    if let Some(index) = parts.get_mut(2) {
        index.parse::<u8>().ok().filter(|number| number.to_string() == *index)?;
        *index = "N";
    }
    let name = parts.join(".");
    let has = |names: &str, name: &str| names.split(' ').any(|one| one == name);
    PARAMETERS.iter().find(|Parameter { member, actions, .. }| {
        has(member.name, &name) && (actions.is_empty() || has(actions, action.name()))
    })
}

/// Returns the service and the resource of an ARN.
fn service_and_resource(arn: &str) -> Option<(&str, &str)> {
    let mut fields = arn.strip_prefix("arn:")?.splitn(5, ':');
    arn.bytes().all(|it| it.is_ascii_graphic()).then_some((fields.nth(1)?, fields.nth(2)?))
}

/// Returns `Tags` for `Tags.member.3.Key`.
fn first_part(name: &str) -> &str {
    name.split('.').next().unwrap_or_default()
}

/// Returns whether a URL can contain a password or a token. An `@` in its path is harmless.
fn may_have_secret(url: &str) -> bool {
    // In `https://user:pass/word@host`, the password looks like a port and a path.
    let is_host = |authority: &str| {
        let port = authority.rsplit(']').next().and_then(|rest| rest.split_once(':'));
        !authority.contains('@') && port.is_none_or(|(_, port)| port.parse::<u16>().is_ok())
    };
    let parts = url.strip_prefix("https://").and_then(|rest| rest.split_once('/'));
    url.contains(['?', '#'])
        || (url.contains('@') && !parts.is_some_and(|(authority, _)| is_host(authority)))
}

fn lower_camel_case(name: &str) -> String {
    let (first, rest) = name.split_at_checked(1).unwrap_or((name, ""));
    first.to_lowercase() + rest
}

/// The request of an action. Its values are wiped when it is dropped.
#[derive(Clone)]
pub struct ActionRequest {
    /// The action.
    pub action: &'static Action,
    /// The parameters, as in AWS's Query protocol.
    pub parameters: BTreeMap<String, String>,
}

impl ActionRequest {
    /// Checks all parameters. Rejects those that the action would ignore.
    pub fn validate(&self) -> Result<(), KmsError> {
        if self.parameters.len() > PARAMETERS_MAX {
            return Err(KmsError::validation(format!(
                "a request can have at most {PARAMETERS_MAX} parameters"
            )));
        }
        let Action { required, optional, .. } = self.action;
        let mut violations = Vec::new();
        for (name, value) in &self.parameters {
            let mut known =
                [required, optional, "Account"].into_iter().flat_map(str::split_whitespace);
            let is_known = known.any(|known| known == first_part(name));
            let parameter = match (is_known, declared(self.action, name)) {
                (true, Some(parameter)) => parameter,
                // An empty list.
                (true, None) if value.is_empty() && !name.contains('.') => continue,
                _ => {
                    return Err(KmsError::validation(format!(
                        "Keyward's {} has no parameter '{name:.64}': omit it",
                        self.action.name()
                    )));
                }
            };
            let (member, path) = (&parameter.member, lower_camel_case(name));
            match (parameter.is_number, value.parse()) {
                (false, _) => member.check_text(&path, value, &mut violations),
                (true, Ok(number)) => member.check_bounds(
                    &path,
                    "value",
                    number,
                    Some(&number.to_string()),
                    &mut violations,
                ),
                (true, Err(_)) => {
                    violations.push(format!("Value at '{path}' must be a whole number"))
                }
            }
        }
        let is_missing = |name: &&str| self.parameters.keys().all(|key| first_part(key) != *name);
        report_missing(required.split_whitespace().filter(is_missing))?;
        let other_halves: Vec<String> = self
            .parameters
            .keys()
            .filter_map(|name| match name.rsplit_once('.')? {
                (item, "Key") => Some(format!("{item}.Value")),
                (item, "Value") => Some(format!("{item}.Key")),
                _ => None,
            })
            .collect();
        report_missing(
            other_halves.iter().map(String::as_str).filter(|name| self.value(name).is_none()),
        )?;
        let (items_max, lists) = LISTS_MAX;
        for list in lists.into_iter().filter(|list| self.items(list).count() > items_max) {
            violations.push(format!(
                "Value at '{}' failed to satisfy constraint: Member must have length less than or \
                 equal to {items_max}",
                lower_camel_case(list)
            ));
        }
        report(&violations)?;
        self.check_arns()
    }

    /// Rejects a text that cannot be the ARN that it should be. AWS's model has no patterns for ARNs.
    fn check_arns(&self) -> Result<(), KmsError> {
        for (name, arn) in &self.parameters {
            let parts = || service_and_resource(arn);
            let expected = match first_part(name) {
                "PolicyArn" | "PermissionsBoundary"
                    if !parts().is_some_and(|it| it.0 == "iam" && it.1.starts_with("policy/")) =>
                {
                    "policy"
                }
                "PolicyArns" if !arn.is_empty() && parts().is_none() => "policy",
                "OpenIDConnectProviderArn"
                    if !parts()
                        .is_some_and(|it| it.0 == "iam" && it.1.starts_with("oidc-provider/")) =>
                {
                    "oidc-provider"
                }
                "RoleArn" if parts().is_none() => "role",
                _ => continue,
            };
            return Err(KmsError::new(
                ErrorCode::InvalidArnException,
                format!(
                    "ARN {arn:.256} is not valid: expected arn:aws:iam::ACCOUNT:{expected}/NAME."
                ),
            ));
        }
        Ok(())
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.parameters.get(name).map(String::as_str)
    }

    /// Returns an optional parameter.
    #[must_use]
    pub fn get<P: p::Parameter<Single>>(&self, _: P) -> Option<&str> {
        self.value(P::NAME)
    }

    /// Returns a parameter. Empty if it is absent.
    #[must_use]
    pub fn text(&self, parameter: impl p::Parameter<Single>) -> &str {
        self.get(parameter).unwrap_or_default()
    }

    /// Returns an optional number.
    #[must_use]
    pub fn number<P: p::Parameter<Number>>(&self, _: P) -> Option<u32> {
        self.value(P::NAME)?.parse().ok()
    }

    /// Returns whether a flag is present and true.
    #[must_use]
    pub fn flag<P: p::Parameter<Flag>>(&self, _: P) -> bool {
        self.value(P::NAME) == Some("true")
    }

    fn items<'a>(&'a self, list: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let all = self.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        all.filter(move |(name, _)| first_part(name) == list && *name != list)
    }

    /// Returns the items of a list, in no particular order.
    pub fn list<P: p::Parameter<List>>(&self, _: P) -> impl Iterator<Item = &str> {
        self.items(P::NAME).map(|(_, value)| value)
    }

    /// Returns the items of a list whose items have a `Key` and a `Value`.
    pub fn pairs<P: p::Parameter<Pairs>>(&self, _: P) -> impl Iterator<Item = (&str, &str)> {
        self.items(P::NAME).filter_map(|(name, key)| {
            Some((key, self.value(&format!("{}.Value", name.strip_suffix(".Key")?))?))
        })
    }

    /// Returns the parameters that audit records and approvers see: those that are declared and not
    /// secret, by their names in lower camel case. A file is shown as its hash. Two different
    /// requests can look alike, so no decision may rest on these alone.
    #[must_use]
    pub fn public_parameters(&self) -> Vec<(String, String)> {
        let all = self.parameters.iter().take(PARAMETERS_MAX);
        let is_public = |(name, value): &(&String, &String)| match name.as_str() {
            "AccessKeyId" => {
                value.len() == 20 && (value.starts_with("AKIA") || value.starts_with("ASIA"))
            }
            "Url" => !may_have_secret(value),
            name if FILES.contains(&name) => true,
            name => declared(self.action, name).is_some_and(|parameter| !parameter.member.secret),
        };
        let show = |(name, value): (&String, &String)| {
            let shown = match FILES.contains(&name.as_str()) {
                true => format!("SHA-256 {}", hex::encode(digest(&SHA256, value.as_bytes()))),
                false => value.clone(),
            };
            (lower_camel_case(name), shown)
        };
        all.filter(is_public).map(show).collect()
    }
}

impl Drop for ActionRequest {
    fn drop(&mut self) {
        self.parameters.values_mut().for_each(Zeroize::zeroize);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actions::ACTIONS;

    #[test]
    fn every_parameter_of_every_action_has_constraints() {
        let names = || PARAMETERS.iter().flat_map(|parameter| parameter.member.name.split(' '));
        for action in ACTIONS {
            for name in
                [action.required, action.optional].into_iter().flat_map(str::split_whitespace)
            {
                assert!(names().any(|known| first_part(known) == name), "{name}");
            }
        }
    }

    #[test]
    fn a_secret_in_place_of_an_access_key_id_is_not_recorded() {
        let recorded = |id: &str| {
            let parameters = [("AccessKeyId".to_owned(), id.to_owned())].into();
            let request =
                ActionRequest { action: Action::named("DeleteAccessKey").unwrap(), parameters };
            format!("{:?} {:?}", request.public_parameters(), request.validate()).contains(id)
        };
        assert!(
            recorded("AKIAIOSFODNN7EXAMPLE")
                && !recorded("wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY")
        );
    }

    #[test]
    fn a_url_is_recorded_unless_it_can_contain_a_secret() {
        let is_recorded = |url: &str| {
            let action = Action::named("CreateOpenIDConnectProvider").unwrap();
            let parameters = [("Url".to_owned(), url.to_owned())].into();
            !ActionRequest { action, parameters }.public_parameters().is_empty()
        };
        for url in ["http://a", "https://a/@b", "https://a:8443/b:c@d", "https://[::1]/@b"] {
            assert!(is_recorded(url), "{url}");
        }
        for rest in ["u:p@a", "u@a/b", "u:p/q@a", "a/@b?c", "a#b"] {
            assert!(!is_recorded(&format!("https://{rest}")) && !is_recorded(rest), "{rest}");
        }
    }

    #[test]
    fn parameters_that_would_be_ignored_are_rejected() {
        let is_valid = |name: &str, value: &str| {
            let parameters =
                [("UserName", "a"), (name, value)].map(|(a, b)| (a.to_owned(), b.to_owned()));
            let action = Action::named("CreateUser").unwrap();
            ActionRequest { action, parameters: parameters.into() }.validate().is_ok()
        };
        assert!(is_valid("Tags", "") && is_valid("Path", "/a/"));
        for name in ["Tags", "Tags.member.1.Key", "Tags.member.x.Key", "RoleName", "Path", "é", ""]
        {
            assert!(!is_valid(name, "a"), "{name}");
        }
    }
}
