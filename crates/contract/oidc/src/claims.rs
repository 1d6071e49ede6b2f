//! What a token says about its holder. Everything that is kept has a limit.

use std::collections::BTreeMap;

use keyward_model::Timestamp;
use keyward_model::limits::TAGS_PER_ENTITY_MAX;
use serde_json::Value;

use crate::json::{self, Object};
use crate::{Issuer, TokenError};

/// The most values of `aud` or `amr`. Keycloak lists each client in which the user has a role.
const MAX_NAMES: usize = 100;
/// The end of the year 9999.
const MAX_SECONDS: f64 = 253_402_300_799.0;

const TAGS: &str = "https://aws.amazon.com/tags";
const FLAT_TAG: &str = "https://aws.amazon.com/tags/principal_tags/";
const FLAT_TRANSITIVE_KEYS: &str = "https://aws.amazon.com/tags/transitive_tag_keys";
const ROLES: &str = "https://aws.amazon.com/roles";
const SOURCE_IDENTITY: &str = "https://aws.amazon.com/source_identity";

/// The claims of a verified token. Except in `all`, no string has a control character.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// `iss`.
    pub issuer: Issuer,
    /// `sub`, of 1 to 255 bytes. The condition key `ISSUER:sub`.
    pub subject: String,
    /// `azp`, or else the only `aud`. The condition key `ISSUER:aud`.
    pub audience: String,
    /// `aud`, with 1 to 100 values. The condition key `ISSUER:oaud`.
    pub original_audiences: Vec<String>,
    /// `amr`, with at most 100 values. The condition key `ISSUER:amr`.
    pub methods: Vec<String>,
    /// `exp`.
    pub expires: Timestamp,
    /// The session tags. Their keys are sorted and unique, regardless of case.
    pub tags: Vec<(String, String)>,
    /// The keys of those tags that pass on to later sessions, as `tags` spells them.
    pub transitive_tag_keys: Vec<String>,
    /// The source identity of the session.
    pub source_identity: Option<String>,
    /// The ARNs of the only roles that the token is for, if the issuer restricts it.
    pub roles: Option<Vec<String>>,
    /// The values of all claims but the tags, with any characters. Only the token's size limits them.
    pub all: BTreeMap<String, Vec<String>>,
}

impl Claims {
    /// Returns whether the issuer lets the token's holder assume this role.
    #[must_use]
    pub fn allows_role(&self, arn: &str) -> bool {
        self.roles.as_ref().is_none_or(|roles| roles.iter().any(|role| role == arn))
    }

    pub(crate) fn read(payload: &Object) -> Result<Self, TokenError> {
        let missing = TokenError::MissingClaim;
        let issuer = json::member(payload, "iss").ok_or(missing("iss"))?;
        let issuer = issuer.as_str().ok_or(bad("iss", "a URL"))?;
        let issuer = Issuer::parse(issuer).map_err(TokenError::Issuer)?;
        let subject = name(payload, "sub")?.ok_or(missing("sub"))?;
        let original_audiences = names(payload, "aud")?;
        let audience = match (name(payload, "azp")?, original_audiences.as_slice()) {
            (_, []) => return Err(missing("aud")),
            (Some(party), _) => party,
            (None, [only]) => only.clone(),
            (None, _) => return Err(TokenError::SeveralAudiences),
        };
        let nested = json::member(payload, TAGS).map(|it| it.as_object().ok_or(BAD_TAGS));
        let nested = nested.transpose()?;
        let tags = tags(payload, nested).ok_or(BAD_TAGS)?;
        let transitive_tag_keys = transitive_tag_keys(payload, nested, &tags)
            .ok_or(bad("transitive_tag_keys", "a list of keys of its session tags"))?;
        Ok(Self {
            issuer,
            subject,
            audience,
            original_audiences,
            methods: names(payload, "amr")?,
            expires: time(payload, "exp")?.ok_or(missing("exp"))?,
            tags: tags.into_values().collect(),
            transitive_tag_keys,
            source_identity: source_identity(payload)?,
            roles: roles(payload)?,
            all: all(payload),
        })
    }
}

fn all(payload: &Object) -> BTreeMap<String, Vec<String>> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let nested = payload.get("google").and_then(|it| it.get("organization_number"));
    let claims = payload
        .iter()
        .map(|(name, value)| (name.as_str(), value))
        .chain(nested.map(|it| ("google/organization_number", it)));
    claims
        .filter(|(name, value)| !value.is_null() && !name.starts_with(TAGS))
        .map(|(name, value)| (name.to_owned(), one_or_many(Some(value)).iter().map(text).collect()))
        .collect()
}

const fn bad(name: &'static str, rule: &'static str) -> TokenError {
    TokenError::BadClaim { name, rule }
}

pub(crate) fn name(object: &Object, claim: &'static str) -> Result<Option<String>, TokenError> {
    let read = |value| json::name(value).map(str::to_owned).ok_or(bad(claim, json::NAME));
    json::member(object, claim).map(read).transpose()
}

fn names(payload: &Object, claim: &'static str) -> Result<Vec<String>, TokenError> {
    let values = one_or_many(json::member(payload, claim));
    // Some issuers list an empty method.
    let given = values.iter().filter(|value| claim != "amr" || value.as_str() != Some(""));
    let names = given.map(|value| json::name(value).map(str::to_owned));
    let rule = "at most 100 strings of 1 to 255 bytes, without control characters";
    names.collect::<Option<_>>().filter(|_| values.len() <= MAX_NAMES).ok_or(bad(claim, rule))
}

pub(crate) fn time(payload: &Object, claim: &'static str) -> Result<Option<Timestamp>, TokenError> {
    let read = |value: &Value| match value.as_f64() {
        Some(seconds @ 0.0..=MAX_SECONDS) => Ok(Timestamp((seconds * 1000.0) as i64)),
        _ => Err(bad(claim, "a number of seconds since 1970, before the year 10000")),
    };
    json::member(payload, claim).map(read).transpose()
}

fn one_or_many(value: Option<&Value>) -> &[Value] {
    match value {
        None => &[],
        Some(Value::Array(values)) => values,
        Some(value) => std::slice::from_ref(value),
    }
}

/// Keys and values, by the key in lower case.
type Tags = BTreeMap<String, (String, String)>;

const BAD_TAGS: TokenError = bad(
    "session tags",
    "at most 50, each with its own key of 1 to 128 characters that does not begin with aws:, and \
     one value of at most 256, both made of letters, digits, spaces and _.:/=+-@",
);

/// Reads both of AWS's forms: an object in one claim, and one claim for each tag.
fn tags(payload: &Object, nested: Option<&Object>) -> Option<Tags> {
    let nested = match nested.and_then(|it| json::member(it, "principal_tags")) {
        Some(tags) => Some(tags.as_object()?),
        None => None,
    };
    let nested = nested.into_iter().flatten().map(|(key, value)| (key.as_str(), value));
    let flat = payload.iter().filter_map(|(key, value)| Some((key.strip_prefix(FLAT_TAG)?, value)));
    let is_text = |text: &str, max| {
        text.chars().count() <= max
            && text.chars().all(|c| c.is_alphanumeric() || " _.:/=+-@".contains(c))
    };
    let mut tags = Tags::new();
    for (key, value) in nested.chain(flat) {
        let [Value::String(value)] = one_or_many(Some(value)) else { return None };
        let folded = key.to_lowercase();
        let valid = !key.is_empty() && !folded.starts_with("aws:") && is_text(key, 128);
        if !valid
            || !is_text(value, 256)
            || tags.insert(folded, (key.into(), value.into())).is_some()
        {
            return None;
        }
    }
    (tags.len() <= TAGS_PER_ENTITY_MAX).then_some(tags)
}

fn transitive_tag_keys(
    payload: &Object,
    nested: Option<&Object>,
    tags: &Tags,
) -> Option<Vec<String>> {
    let nested = one_or_many(nested.and_then(|it| json::member(it, "transitive_tag_keys")));
    let listed = nested.iter().chain(one_or_many(json::member(payload, FLAT_TRANSITIVE_KEYS)));
    let keys = listed.map(|key| Some(tags.get(&key.as_str()?.to_lowercase())?.0.clone()));
    let mut keys: Vec<String> = keys.collect::<Option<_>>()?;
    keys.sort();
    keys.dedup();
    Some(keys)
}

fn source_identity(payload: &Object) -> Result<Option<String>, TokenError> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "_+=,.@-".contains(c);
    let read = |value: &Value| match value.as_str() {
        Some(text) if (2..=64).contains(&text.len()) && text.chars().all(allowed) => {
            Ok(text.into())
        }
        _ => Err(bad("source identity", "2 to 64 letters, digits and _+=,.@-")),
    };
    json::member(payload, SOURCE_IDENTITY).map(read).transpose()
}

fn roles(payload: &Object) -> Result<Option<Vec<String>>, TokenError> {
    let read = |value: &Value| {
        let arn = value
            .as_str()
            .filter(|arn| arn.len() <= 2048 && arn.bytes().all(|b| b.is_ascii_graphic()));
        arn.map(str::to_owned).ok_or(bad("roles claim", "the ARN of a role, or a list of them"))
    };
    json::member(payload, ROLES)
        .map(|it| one_or_many(Some(it)).iter().map(read).collect())
        .transpose()
}
