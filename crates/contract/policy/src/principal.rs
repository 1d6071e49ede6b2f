//! Callers, and the names that policies use for them.

use std::ops::Range;

use keyward_model::AccountId;

use crate::{PolicyKind, Position, WebIdentity, issuer_of};

/// The endings of the names of AWS's services, in all partitions.
const AWS_SERVICE_DOMAINS: [&str; 10] = [
    ".amazonaws.com",
    ".amazonaws.com.cn",
    ".amazonaws.eu",
    ".amazonaws-us-gov.com",
    ".amazon.com",
    ".aws.internal",
    ".c2s.ic.gov",
    ".sc2s.sgov.gov",
    ".cloud.adc-e.uk",
    ".csp.hci.ic.gov",
];

/// Returns whether this is the name of a service of AWS, such as `logs.eu-west-1.amazonaws.com`.
#[must_use]
pub fn is_aws_service(name: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    AWS_SERVICE_DOMAINS.iter().any(|domain| name.ends_with(domain)) && name.split('.').all(is_label)
}

/// An authenticated caller.
#[derive(Clone, Copy, Debug)]
pub struct Principal<'a> {
    /// The account of the user or role.
    pub account: AccountId,
    /// The ARN of the user or role.
    pub arn: &'a str,
    /// The unique id of the user or role.
    pub id: &'a str,
    /// The ARN of the role session. A role can also call without a session.
    pub session_arn: Option<&'a str>,
    /// The name of a service that calls for itself. The resource policy alone decides such calls.
    pub service: Option<&'a str>,
    /// True if policies and grants that name the caller count even if they are older than it.
    pub is_bound_by_name: bool,
    /// The token that the caller presents, or that its session began with.
    pub web_identity: Option<WebIdentity<'a>>,
}

impl<'a> Principal<'a> {
    /// Returns the holder of a token who asks for a session. `account` is that of the provider.
    #[must_use]
    pub fn of_token(account: AccountId, identity: WebIdentity<'a>) -> Self {
        Self {
            account,
            arn: identity.provider,
            id: "",
            session_arn: None,
            service: None,
            is_bound_by_name: false,
            web_identity: Some(identity),
        }
    }

    /// Returns the token of a caller that has no session yet.
    pub(crate) fn token(&self) -> Option<&WebIdentity<'a>> {
        self.web_identity.as_ref().filter(|identity| identity.provider == self.arn)
    }

    /// Returns the level at which `arn` names the caller.
    pub(crate) fn arn_level(&self) -> Level {
        let resource = self.arn.get("arn:aws:iam::111122223333:".len()..);
        if resource.is_some_and(|name| name.starts_with("user/")) {
            Level::Caller
        } else {
            Level::Role
        }
    }
}

/// How specifically a statement or grant names a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// The account, whose IAM policies decide too.
    Account,
    /// The role.
    Role,
    /// The user, the role session, the service, or everyone.
    Caller,
}

/// A principal as a policy names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PrincipalName {
    /// A whole account.
    Account(AccountId),
    /// A user or a role.
    Arn(String),
    /// One session of a role.
    RoleSession {
        /// The account of the role.
        account: AccountId,
        /// The name of the role, without its path.
        role: String,
        /// The ARN of the session.
        arn: String,
    },
    /// A service principal.
    Service(String),
    /// The ARN of an OpenID Connect provider. It stands for the holders of its tokens.
    Provider(String),
    /// A kind of principal that only AWS has, such as a SAML provider. No caller is one.
    Unsupported(String),
}

impl PrincipalName {
    /// Parses an account id, or the ARN of an account, user, role or role session.
    #[must_use]
    pub fn parse_aws(text: &str) -> Option<Self> {
        let of_sts = || text.strip_circumfix("arn:aws:sts::", ":root")?.parse().ok();
        if let Some(account) = text.parse().ok().or_else(|| root_account(text)).or_else(of_sts) {
            return Some(Self::Account(account));
        }
        let (service, rest) = text.strip_prefix("arn:aws:")?.split_once("::")?;
        let (account, resource) = rest.split_once(':')?;
        let account = account.parse().ok()?;
        let (kind, rest) = resource.split_once('/')?;
        let (path, name) = rest.rsplit_once('/').unwrap_or(("", rest));
        let is_path = path.bytes().all(|byte| byte.is_ascii_graphic() && !b"*?".contains(&byte));
        match (service, kind) {
            ("iam", "user" | "role") if is_path && is_name(name) => Some(Self::Arn(text.into())),
            ("sts", "assumed-role") if is_name(path) && is_name(name) => {
                Some(Self::RoleSession { account, role: path.into(), arn: text.into() })
            }
            _ => None,
        }
    }

    pub(crate) fn parse_service(text: &str) -> Option<Self> {
        is_name(text).then(|| Self::Service(text.into()))
    }

    /// Parses a provider or a principal that only AWS has, if AWS takes it in this kind of policy.
    pub(crate) fn parse_other(policy: PolicyKind, kind: &str, text: &str) -> Option<Self> {
        let after = |service: &str, resource: &str| {
            let (account, rest) = text.strip_prefix(service)?.split_once(':')?;
            account.parse::<AccountId>().ok().and(rest.strip_prefix(resource))
        };
        let is_valid = match (kind, policy) {
            ("AWS", _) if after("arn:aws:sts::", "federated-user/").is_some_and(is_name) => true,
            ("AWS", PolicyKind::Resource) => text
                .strip_prefix("arn:aws:iam::cloudfront:user/CloudFront Origin Access Identity ")
                .is_some_and(is_name),
            ("CanonicalUser", PolicyKind::Resource) => {
                text.len() >= 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
            }
            ("Federated", PolicyKind::Trust | PolicyKind::Resource) => {
                let provider = after("arn:aws:iam::", "oidc-provider/")
                    .or_else(|| after("arn:aws:iam::", "saml-provider/"));
                match provider {
                    Some(name) => !name.is_empty() && !name.contains(['*', '?']),
                    // A provider that needs no registration, such as accounts.google.com.
                    None => is_name(text) && text.contains('.'),
                }
            }
            _ => false,
        };
        is_valid.then(|| match issuer_of(text) {
            Some(_) => Self::Provider(text.into()),
            None => Self::Unsupported(text.into()),
        })
    }

    /// Returns whether AWS provides the principal, so that a policy can name it although it does not
    /// exist here. As in AWS, a policy can also name a provider before it is created.
    #[must_use]
    pub fn is_provided_by_aws(&self) -> bool {
        match self {
            Self::Service(name) => is_aws_service(name),
            Self::Arn(arn) => arn.contains(":role/aws-service-role/"),
            Self::Provider(_) | Self::Unsupported(_) => true,
            Self::Account(_) | Self::RoleSession { .. } => false,
        }
    }

    fn level(&self, caller: &Principal<'_>) -> Option<Level> {
        match self {
            Self::Service(name) => (caller.service == Some(name)).then_some(Level::Caller),
            Self::Provider(_) | Self::Unsupported(_) => None,
            _ if caller.service.is_some() => None,
            Self::Account(account) => (*account == caller.account).then_some(Level::Account),
            Self::Arn(arn) => (arn == caller.arn).then(|| caller.arn_level()),
            Self::RoleSession { arn, .. } => {
                (caller.session_arn == Some(arn)).then_some(Level::Caller)
            }
        }
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+=,.@_-".contains(&byte))
}

/// Parses `arn:aws:iam::<account>:root`.
pub(crate) fn root_account(arn: &str) -> Option<AccountId> {
    arn.strip_circumfix("arn:aws:iam::", ":root")?.parse().ok()
}

/// One occurrence of a principal in a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedPrincipal {
    /// The parsed name.
    pub name: PrincipalName,
    /// The start of the JSON string.
    pub position: Position,
    /// The bytes of the JSON string, with its quotes.
    pub span: Range<usize>,
    /// True in the `Principal` of an Allow, and in the `NotPrincipal` of a Deny.
    pub is_allowed: bool,
}

/// A `Principal` or `NotPrincipal` element.
#[derive(Debug, Default)]
pub(crate) struct Principals {
    pub(crate) is_negated: bool,
    pub(crate) has_everyone: bool,
    pub(crate) names: Vec<PrincipalName>,
}

impl Principals {
    /// Returns the most specific level at which an Allow covers the caller.
    pub(crate) fn allows(&self, caller: &Principal<'_>, is_bound: bool) -> Option<Level> {
        if let Some(token) = caller.token() {
            // Neither `*` nor NotPrincipal admits the holder of a token.
            (!self.is_negated && self.names_provider(token)).then_some(Level::Caller)
        } else if self.is_negated {
            (!self.includes(caller)).then_some(Level::Caller)
        } else if self.has_everyone {
            Some(Level::Caller)
        } else {
            self.levels(caller).filter(|level| is_bound || *level == Level::Account).max()
        }
    }

    /// Returns whether a Deny covers the caller.
    pub(crate) fn denies(
        &self,
        caller: &Principal<'_>,
        is_bound: bool,
        has_boundary: bool,
    ) -> bool {
        if let Some(token) = caller.token() {
            // AWS has providers whose name is that of their issuer, such as accounts.google.com.
            let is_issuer = |name: &PrincipalName| matches!(name, PrincipalName::Unsupported(name) if name == token.issuer());
            return match self.is_negated {
                true => !self.names_provider(token),
                false => {
                    self.has_everyone
                        || self.names_provider(token)
                        || self.names.iter().any(is_issuer)
                }
            };
        }
        if !self.is_negated {
            return self.includes(caller);
        }
        let is_exempt = self.has_everyone || (is_bound && self.names_all_identities(caller));
        has_boundary || !is_exempt
    }

    /// Returns whether the list has any identity of the caller.
    pub(crate) fn includes(&self, caller: &Principal<'_>) -> bool {
        self.has_everyone || self.levels(caller).next().is_some()
    }

    fn names_provider(&self, token: &WebIdentity<'_>) -> bool {
        self.names
            .iter()
            .any(|name| matches!(name, PrincipalName::Provider(arn) if arn == token.provider))
    }

    fn names_all_identities(&self, caller: &Principal<'_>) -> bool {
        let names = |wanted| self.levels(caller).any(|level| level == wanted);
        if caller.service.is_some() {
            return names(Level::Caller);
        }
        names(Level::Account)
            && names(caller.arn_level())
            && (caller.session_arn.is_none() || names(Level::Caller))
    }

    fn levels(&self, caller: &Principal<'_>) -> impl Iterator<Item = Level> {
        self.names.iter().filter_map(|name| name.level(caller))
    }
}
