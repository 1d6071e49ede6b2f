//! Web identities: the holders of tokens of OpenID Connect providers, and their condition keys.

use crate::text::strip_prefix_ignore_case;
use crate::{ConditionKey, FurtherClaims, Value};

/// The action that turns a token into a session.
pub const ASSUME_ROLE_WITH_WEB_IDENTITY: &str = "sts:AssumeRoleWithWebIdentity";

/// The claims of a verified token.
#[derive(Clone, Copy, Debug)]
pub struct WebIdentity<'a> {
    /// The ARN of the provider, and the value of `aws:FederatedProvider`.
    pub provider: &'a str,
    /// The value of `ISSUER:sub`.
    pub subject: &'a str,
    /// The value of `ISSUER:aud`.
    pub audience: &'a str,
    /// The values of `ISSUER:oaud`.
    pub original_audiences: &'a [String],
    /// The values of `ISSUER:amr`.
    pub methods: &'a [String],
    /// `None` in the calls of a session.
    pub further: Option<&'a FurtherClaims>,
}

impl<'a> WebIdentity<'a> {
    /// Returns the issuer's URL without `https://`.
    #[must_use]
    pub fn issuer(&self) -> &'a str {
        issuer_of(self.provider).unwrap_or_default()
    }

    /// Returns the claim that a key names, if the key belongs to this identity's issuer.
    #[must_use]
    pub fn claim(&self, key: &ConditionKey) -> Option<Claim> {
        key.claim_of(self.issuer())
    }

    /// Returns the values of a further claim, if the key is one that can be read now.
    #[must_use]
    pub fn further_values(&self, key: &ConditionKey) -> Option<&'a [String]> {
        Some(self.further?.get(key.further_claim_of(self.issuer())?).map_or(&[], Vec::as_slice))
    }

    /// Visits the values of a key. Returns false if the key is not one of this identity.
    pub(crate) fn values(&self, key: &ConditionKey, visit: &mut dyn FnMut(Value<'_>)) -> bool {
        let mut visit = |text: &str| visit(Value::Text(text));
        if let Some(values) = self.further_values(key) {
            values.iter().for_each(|text| visit(text));
            return true;
        }
        match self.claim(key) {
            None if *key == ConditionKey::FederatedProvider => visit(self.provider),
            None => return false,
            Some(Claim::Subject) => visit(self.subject),
            Some(Claim::Audience) => visit(self.audience),
            Some(Claim::OriginalAudience) => {
                self.original_audiences.iter().for_each(|text| visit(text));
            }
            Some(Claim::Methods) => self.methods.iter().for_each(|text| visit(text)),
            Some(Claim::Unsupported) => {}
        }
        true
    }
}

/// Returns the issuer in the ARN of an OpenID Connect provider: its URL without `https://`.
#[must_use]
pub fn issuer_of(provider: &str) -> Option<&str> {
    provider.strip_prefix("arn:aws:iam::")?.split_once(':')?.1.strip_prefix("oidc-provider/")
}

/// The part of a condition key that follows the issuer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// `sub`
    Subject,
    /// `aud`
    Audience,
    /// `oaud`
    OriginalAudience,
    /// `amr`
    Methods,
    /// Any other claim. Policies cannot read it, unless it is one of the [`FurtherClaims`].
    Unsupported,
}

impl Claim {
    fn named(name: &str) -> Self {
        let all = [
            ("sub", Self::Subject),
            ("aud", Self::Audience),
            ("oaud", Self::OriginalAudience),
            ("amr", Self::Methods),
        ];
        let found = all.into_iter().find(|(known, _)| name.eq_ignore_ascii_case(known));
        found.map_or(Self::Unsupported, |(_, claim)| claim)
    }
}

impl ConditionKey {
    /// Returns the claim that the key names, if the key belongs to this issuer.
    #[must_use]
    pub fn claim_of(&self, issuer: &str) -> Option<Claim> {
        let Self::Other(name) = self else { return None };
        let rest = strip_prefix_ignore_case(name, issuer)?.strip_prefix(':')?;
        // The name of a claim can have colons. But a port begins the name of another issuer.
        let has_port = !issuer.contains('/')
            && rest.split_once([':', '/']).is_some_and(|(port, _)| port.parse::<u16>().is_ok());
        (!has_port).then(|| Claim::named(rest))
    }

    /// Returns whether only a token gives the key a value.
    #[must_use]
    pub fn is_of_token(&self) -> bool {
        *self == Self::FederatedProvider || self.is_supported_claim()
    }

    /// Returns whether the key is the `sub`, `aud`, `oaud` or `amr` of some issuer.
    #[must_use]
    pub fn is_supported_claim(&self) -> bool {
        let Self::Other(name) = self else { return false };
        name.rsplit_once(':').is_some_and(|(issuer, claim)| {
            // AWS has the keys `saml:sub` and `saml:aud`.
            is_issuer(issuer)
                && !issuer.eq_ignore_ascii_case("saml")
                && Claim::named(claim) != Claim::Unsupported
        })
    }
}

/// Returns whether text has the form `HOST[:PORT][/PATH]`.
pub(crate) fn is_issuer(text: &str) -> bool {
    let consists_of = |text: &str, others: &[u8]| {
        text.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
    };
    let (authority, path) = text.split_once('/').unwrap_or((text, ""));
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => authority,
    };
    let is_host = match host.strip_circumfix('[', ']') {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && consists_of(host, b"-._"),
    };
    is_host && path.bytes().all(|byte| byte.is_ascii_graphic() && !b"*?${},#".contains(&byte))
}
